//! Runs the shipper and the follower against a local cluster, whose replicas may move and whose supervisor may restart.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use ballast_api::rewind::MAX_GROUP_MEMBERS;
use ballast_local::backups::{self, VolumeLock};
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::placements;
use ballast_local::standby::Placement;
use ballast_rpc::Endpoint;
use ballast_standby::Volume;
use tokio::time::sleep;

use crate::output::progress;

pub(super) const POLL: Duration = Duration::from_millis(250);
/// A test of a lock holds it for a moment, so one refusal proves nothing.
const LOCK_ATTEMPTS: u32 = 10;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

pub(super) fn check_group(names: &[VolumeName]) -> anyhow::Result<()> {
    let distinct = names.iter().collect::<BTreeSet<_>>().len();
    ensure!(distinct == names.len(), "name each volume only once");
    ensure!(distinct <= MAX_GROUP_MEMBERS, "a group has at most {MAX_GROUP_MEMBERS} volumes");
    Ok(())
}

pub(super) fn names(volumes: &[Placement]) -> Vec<VolumeName> {
    volumes.iter().map(|volume| volume.name.clone()).collect()
}

/// `db, wal`
pub(super) fn title(names: &[VolumeName]) -> String {
    names.iter().map(VolumeName::as_str).collect::<Vec<_>>().join(", ")
}

/// Sorted by name. Fails unless all volumes exist.
pub(super) async fn locate(dir: &DataDir, names: &[VolumeName]) -> anyhow::Result<Vec<Placement>> {
    let found = placements(dir, Some(names.to_vec())).await?;
    if let Some(name) = names.iter().find(|name| found.iter().all(|volume| volume.name != **name)) {
        bail!("there is no volume {name}; see `ballast volume list`");
    }
    Ok(found)
}

pub(super) fn connect(dir: &DataDir, volumes: &[Placement]) -> Vec<Volume> {
    let handle = |volume: &Placement| {
        let pools = volume.pools.iter().map(|(id, name)| (*id, Endpoint::Unix(dir.socket(name))));
        Volume::new(volume.id, pools.collect())
    };
    volumes.iter().map(handle).collect()
}

/// Locks each volume for `task`. `conflict` ends the sentence "volume NAME ..." if another command has the lock.
pub(super) async fn lock(
    dir: &DataDir,
    names: &[VolumeName],
    task: &str,
    conflict: &str,
) -> anyhow::Result<Vec<VolumeLock>> {
    let mut locks = Vec::new();
    'names: for name in names {
        for _ in 0..LOCK_ATTEMPTS {
            if let Some(lock) = backups::try_lock_task(dir, name, task).map_err(|error| lock_error(dir, &error))? {
                locks.push(lock);
                continue 'names;
            }
            sleep(LOCK_PAUSE).await;
        }
        bail!("volume {name} {conflict}");
    }
    Ok(locks)
}

/// Keeps [`lock`] from succeeding. `None` if a command has that lock.
pub(super) fn share(dir: &DataDir, name: &VolumeName, task: &str) -> anyhow::Result<Option<VolumeLock>> {
    backups::try_share_task(dir, name, task).map_err(|error| lock_error(dir, &error))
}

fn lock_error(dir: &DataDir, error: &std::io::Error) -> anyhow::Error {
    anyhow!("cannot lock a volume in {}: {error}", dir.root().display())
}

/// Runs `work`, and restarts it whenever a placement changes. Returns the result of `stop`, if that has ended it.
pub(super) async fn supervise<F: Future<Output = anyhow::Result<()>>>(
    dir: &DataDir,
    mut volumes: Vec<Placement>,
    stop: impl Future<Output = &'static str>,
    work: impl Fn(Vec<Placement>) -> F,
) -> anyhow::Result<Option<&'static str>> {
    let mut stop = std::pin::pin!(stop);
    loop {
        let changed = tokio::select! {
            biased;
            cause = &mut stop => return Ok(Some(cause)),
            changed = next_change(dir, &volumes) => changed?,
            result = Box::pin(work(volumes.clone())) => return result.map(|()| None),
        };
        volumes = changed;
    }
}

async fn next_change(dir: &DataDir, known: &[Placement]) -> anyhow::Result<Vec<Placement>> {
    loop {
        sleep(POLL).await;
        // The pools stop with `ballast up`, so the work reports that outage.
        let Ok(found) = placements(dir, Some(names(known))).await else { continue };
        if let Some(gone) = known.iter().find(|volume| found.iter().all(|other| other.id != volume.id)) {
            bail!("volume {} was deleted", gone.name);
        }
        if found != known {
            return Ok(found);
        }
    }
}

/// Prints a group's state when it changes.
pub(super) struct StateLog {
    title: String,
    last: Mutex<String>,
}

impl StateLog {
    pub(super) fn new(names: &[VolumeName]) -> Self {
        Self { title: title(names), last: Mutex::default() }
    }

    pub(super) fn set(&self, state: &str) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_str() != state {
            progress(&format!("{}: {state}", self.title));
            *last = String::from(state);
        }
    }
}
