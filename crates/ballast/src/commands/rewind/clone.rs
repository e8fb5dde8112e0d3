//! Clones of past seconds, and `ballast volume rewind --open`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use ballast_input::time;
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol;
use ballast_local::report::ClonePurpose;
use ballast_overview::command::quote;
use serde_json::json;

use super::Volume;
use crate::output::nvme::reachable;
use crate::output::{Format, command};

/// Covers an election and the restart of a target.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// A clone that initiators can log in to.
pub(super) struct ServedClone {
    pub(super) name: VolumeName,
    pub(super) portal: SocketAddr,
}

impl ServedClone {
    pub(super) async fn wait(dir: &DataDir, name: VolumeName) -> anyhow::Result<Self> {
        let began = Instant::now();
        loop {
            let status = protocol::detailed_status(dir).await?.report;
            if status.volumes.iter().any(|volume| volume.name == name.as_str() && volume.target_state == "online") {
                return Ok(Self { name, portal: reachable(status.portal.parse()?) });
            }
            ensure!(began.elapsed() < SERVE_TIMEOUT, "the target does not serve clone {name}; see `ballast status`");
            tokio::time::sleep(POLL).await;
        }
    }

    pub(super) fn url(&self) -> String {
        format!("iscsi://{}/{}/0", self.portal, self.name.iqn())
    }
}

pub(super) async fn open(volume: &Volume, second: u64, output: Format) -> anyhow::Result<()> {
    let name = protocol::clone_at(&volume.dir, volume.name.clone(), second, ClonePurpose::Inspection).await?;
    output.message(&format!("clone {name} shows volume {} at {}", volume.name, time::format(second)));
    let clone = ServedClone::wait(&volume.dir, name).await?;
    let portal = quote(&clone.portal.to_string());
    let node = format!("sudo iscsiadm --mode node --portal {portal} --targetname {}", clone.name.iqn());
    output.message(&format!("  {}\nto attach it:\n  {node} --op new\n  {node} --login", clone.url()));
    output
        .message(&format!("to delete it:\n  {}", command(&volume.dir, &format!("volume delete {} --yes", clone.name))));
    output.message(&volume.suggest_rewind(second));
    output.result(&json!({"name": clone.name.as_str(), "iqn": clone.name.iqn(), "url": clone.url()}))
}
