//! Finds the volumes of a standby, and reports on those that a drill or a promotion yields.

use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{detailed_status, placements, set_standby_stage};
use ballast_local::standby::{Placement, Stage};
use ballast_standby::rfc3339;
use serde_json::json;

use crate::commands::access::Access;
use crate::commands::continuous::{connect, share};
use crate::output::Format;

/// The lock that `follow` holds on each volume.
pub(super) const FOLLOWING: &str = "follow";
pub(super) const WAIT_PAUSE: Duration = Duration::from_millis(50);
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The remaining volumes of each standby, including the promoted ones. Sorted by name.
pub(super) async fn all(dir: &DataDir) -> anyhow::Result<Vec<Vec<Placement>>> {
    let id = |volume: &Placement| volume.standby.as_ref().map(|record| record.group);
    let mut groups: Vec<Vec<Placement>> = Vec::new();
    for volume in placements(dir, None).await?.into_iter().filter(|volume| volume.standby.is_some()) {
        match groups.iter().position(|group| id(&group[0]) == id(&volume)) {
            Some(index) => groups[index].push(volume),
            None => groups.push(vec![volume]),
        }
    }
    Ok(groups)
}

/// Makes the supervisor know a standby again after its data directory has lost the records. The pools still do.
async fn recover(dir: &DataDir, name: &VolumeName) -> anyhow::Result<()> {
    let mut volumes = placements(dir, None).await?;
    let Some(served) = volumes.iter().find(|volume| volume.name == *name && !volume.is_restoring) else {
        return Ok(());
    };
    let group = ballast_standby::status(&connect(dir, std::slice::from_ref(served))).await?.group;
    volumes.retain(|volume| group.contains(&volume.id));
    if !volumes.is_empty() {
        set_standby_stage(dir, &volumes, Stage::Following).await?;
    }
    Ok(())
}

pub(super) async fn find(dir: &DataDir, name: &VolumeName) -> anyhow::Result<Vec<Placement>> {
    recover(dir, name).await?;
    let found = all(dir).await?.into_iter().find(|group| group.iter().any(|volume| volume.name == *name));
    found.ok_or_else(|| anyhow!("there is no standby volume {name}; see `ballast standby status`"))
}

pub(super) fn refuse_promoted(group: &[Placement], name: &VolumeName) -> anyhow::Result<()> {
    if !Stage::of(group).has_ended() {
        return Ok(());
    }
    if group.iter().any(|volume| volume.is_restoring) {
        bail!("volume {name} is being promoted; if that has stopped, run `ballast standby promote {name}`");
    }
    bail!("volume {name} has been promoted, and is not a standby any more; it was left unchanged")
}

pub(super) fn is_followed(dir: &DataDir, group: &[Placement]) -> anyhow::Result<bool> {
    Ok(share(dir, &group[0].name, FOLLOWING)?.is_none())
}

/// Waits until the volumes are served, and prints the result. `event` is what has happened to each.
pub(super) async fn announce(
    dir: &DataDir,
    names: &[VolumeName],
    event: &str,
    instant_ms: u64,
    output: Format,
) -> anyhow::Result<()> {
    let (deadline, instant) = (Instant::now() + SERVE_TIMEOUT, rfc3339(instant_ms));
    for name in names {
        let event = format!("volume {name} {event} with the state of {instant}");
        while !is_served(dir, name).await {
            ensure!(Instant::now() < deadline, "{event}, but the target does not serve it yet; see `ballast status`");
            tokio::time::sleep(WAIT_PAUSE).await;
        }
        Access::of(dir, name).await?.announce(output, &event);
    }
    output.result(&json!({"volumes": names, "instant": instant, "instant_ms": instant_ms}))
}

async fn is_served(dir: &DataDir, name: &VolumeName) -> bool {
    let Ok(status) = detailed_status(dir).await else { return false };
    status.report.volumes.iter().any(|volume| volume.name == name.as_str() && volume.target_state == "online")
}
