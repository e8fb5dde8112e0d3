//! Requests that backups, restores and reverts send to the running `ballast up`.

use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use ballast_api::{PoolId, VolumeId};
use ballast_backup_volume::Headroom;
use ballast_local::backups::{self, VolumeLock};
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{Request, Response, ask};
use ballast_local::report::{SnapshotReport, StatusReport, VolumeReport};
use ballast_local::rpc::Rpc;
use ballast_rpc::Endpoint;
use futures_util::future::join_all;

/// A standby target waits 2 s before it takes over a volume that has had an owner.
const SERVE_TIMEOUT: Duration = Duration::from_secs(30);

/// A volume name in the local cluster, locked against other backups, restores and reverts.
pub(super) struct LocalVolume {
    pub(super) dir: DataDir,
    pub(super) name: VolumeName,
    status: Box<StatusReport>,
    _lock: VolumeLock,
}

fn unexpected<T>(response: &Response) -> anyhow::Result<T> {
    bail!("unexpected response from `ballast up` ({response:?}); use the same version for both")
}

pub(super) fn refuse_standby(dir: &DataDir, name: &VolumeName, id: VolumeId) -> anyhow::Result<()> {
    if backups::is_standby(dir, id) {
        let status = crate::output::command(dir, &format!("standby status {name}"));
        bail!("volume {name} is a standby, and cannot be copied, reverted or replaced; see `{status}`");
    }
    Ok(())
}

impl LocalVolume {
    /// Fails unless the cluster runs. The volume need not exist, and must not be a standby.
    pub(super) async fn lock(dir: DataDir, name: VolumeName) -> anyhow::Result<Self> {
        let status = match ask(&dir, &Request::Status).await? {
            Response::Status(status) => status,
            other => return unexpected(&other),
        };
        if let Some(volume) = status.volumes.iter().find(|volume| volume.name == name.as_str()) {
            refuse_standby(&dir, &name, volume.id.parse()?)?;
        }
        let lock = backups::try_lock(&dir, &name)
            .map_err(|error| anyhow!("cannot lock volume {name} in {}: {error}", dir.root().display()))?
            .ok_or_else(|| {
                anyhow!("an import, export, revert, backup or restore of volume {name} is already running; wait for it to end")
            })?;
        Ok(Self { dir, name, status, _lock: lock })
    }

    /// The volume's status when it was locked.
    pub(super) fn report(&self) -> anyhow::Result<&VolumeReport> {
        let volume = self.status.volumes.iter().find(|volume| volume.name == self.name.as_str());
        volume.ok_or_else(|| anyhow!("there is no volume {}; see `{}`", self.name, self.command("volume list")))
    }

    /// The pools with the volume's replicas, as far as their ids are known.
    pub(super) fn pools(&self, volume: &VolumeReport) -> Vec<(PoolId, Endpoint)> {
        let locate = |name: &String| {
            let pool = self.status.pools.iter().find(|pool| pool.name == *name)?;
            Some((pool.id.as_ref()?.parse().ok()?, self.endpoint(name)))
        };
        volume.replicas.iter().filter_map(|replica| locate(&replica.pool)).collect()
    }

    /// The pools of a volume's replicas, and then all others, because a drain can move a replica while it is filled.
    pub(super) fn and_other_pools(&self, own: impl IntoIterator<Item = (PoolId, Endpoint)>) -> Vec<(PoolId, Endpoint)> {
        let mut pools = Vec::from_iter(own);
        for pool in &self.status.pools {
            let id = pool.id.as_ref().and_then(|id| id.parse().ok());
            let other = id.filter(|id| pools.iter().all(|(known, _)| known != id));
            pools.extend(other.map(|id| (id, self.endpoint(&pool.name))));
        }
        pools
    }

    /// The volume's id, and the pools with its replicas.
    pub(super) fn locate(&self) -> anyhow::Result<(VolumeId, Vec<Endpoint>)> {
        let volume = self.report()?;
        Ok((volume.id.parse()?, volume.replicas.iter().map(|replica| self.endpoint(&replica.pool)).collect()))
    }

    /// The volume and its pools, if it holds an incomplete restore of `backup` and has the wanted shape.
    pub(super) fn incomplete_restore(
        &self,
        backup: &str,
        size: u64,
        replicas: Option<usize>,
    ) -> Option<(VolumeId, Vec<(PoolId, Endpoint)>)> {
        let volume = self.status.volumes.iter().find(|volume| volume.name == self.name.as_str())?;
        let id = volume.id.parse().ok()?;
        let fits = volume.size_bytes == size && replicas.is_none_or(|count| count == volume.replicas.len());
        let pools = self.pools(volume);
        // A volume that has lost its quorum is replaced instead.
        let has_quorum = 2 * pools.len() > volume.replicas.len();
        (fits && has_quorum && backups::is_restoring(&self.dir, id, backup)).then(|| (id, self.and_other_pools(pools)))
    }

    pub(super) fn endpoint(&self, pool: &str) -> Endpoint {
        Endpoint::Unix(self.dir.socket(pool))
    }

    /// A command for this cluster that the user can paste. `arguments` are quoted already.
    pub(super) fn command(&self, arguments: &str) -> String {
        crate::output::command(&self.dir, arguments)
    }

    /// The space for a revert, according to the pools that respond.
    pub(super) async fn headroom(&self, volume: VolumeId) -> anyhow::Result<Headroom> {
        let report = async |name: &str| Rpc::at(name, &self.endpoint(name)).pool_report().await;
        let calls = self.status.pools.iter().map(|pool| report(&pool.name));
        let reports: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        Headroom::of(volume, &reports).ok_or_else(|| anyhow!("no pool of volume {} reports its free space", self.name))
    }

    /// Waits until initiators can log in. Returns `false` after a timeout.
    pub(super) async fn wait_until_served(&self) -> bool {
        let began = Instant::now();
        while began.elapsed() < SERVE_TIMEOUT {
            let Ok(Response::Status(status)) = ask(&self.dir, &Request::Status).await else { break };
            if status.volumes.iter().any(|volume| volume.name == self.name.as_str() && volume.target_state == "online")
            {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        false
    }

    /// Oldest first.
    pub(super) async fn snapshots(&self) -> anyhow::Result<Vec<SnapshotReport>> {
        match ask(&self.dir, &Request::ListSnapshots { volume: self.name.clone() }).await? {
            Response::Snapshots(snapshots) => Ok(snapshots),
            other => unexpected(&other),
        }
    }

    pub(super) async fn take_snapshot(&self, name: &str) -> anyhow::Result<()> {
        match ask(&self.dir, &Request::TakeSnapshot { volume: self.name.clone(), name: name.to_owned() }).await? {
            Response::SnapshotDone => Ok(()),
            other => unexpected(&other),
        }
    }

    pub(super) async fn delete_snapshot(&self, name: &str) -> anyhow::Result<()> {
        match ask(&self.dir, &Request::DeleteSnapshot { volume: self.name.clone(), name: name.to_owned() }).await? {
            Response::SnapshotDeleted { .. } => Ok(()),
            other => unexpected(&other),
        }
    }
}
