//! Removes a pool that holds no replica. It deletes no replica itself: a drain does that, after an audit.
//!
//! ```text
//! check -> rename the directory -> stop the process -> remove the record -> delete the files
//! ```
//! The rename commits the removal. After a crash, the next start deletes the renamed directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ballast_api::control::PoolStatus;
use ballast_api::{PoolId, VolumeId};

use super::error::RepairError;
use super::{Cluster, Node, RegistryError};
use crate::datadir::DataDirError;
use crate::report::ProcessState;
use crate::supervisor::STOP_GRACE;

/// A pool's removal was refused, or is unfinished.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RemovalError {
    #[error(transparent)]
    Repair(#[from] RepairError),
    #[error("{0} is the only pool; add another with `ballast up --pools 2`")]
    Last(String),
    #[error("{0} is a copy of this pool, and would replace it at the next start; move that directory away first")]
    Duplicate(String),
    #[error("{0} is offline or has an unhealthy device, so it may hold the last copy of data; see `ballast pool list`")]
    Unhealthy(String),
    #[error("{} is not a device of the running pool; move it out of the pool's directory", .0.display())]
    ForeignFile(PathBuf),
    #[error(
        "the pool is empty, but was kept: {0}. If it is a mount point, stop `ballast up`, unmount it and delete it"
    )]
    Detach(DataDirError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("the pool is removed, but its files remain until the next start: {0}")]
    Registry(#[from] RegistryError),
    #[error("the pool is removed, but its files remain until the next start: {0}")]
    Purge(std::io::Error),
}

impl Cluster {
    /// Removes a pool, unless volumes still use it. Returns those volumes.
    pub(crate) async fn remove_pool(&self, name: &str) -> Result<Vec<String>, RemovalError> {
        let change = self.changes.lock().await;
        let node = self.pools().find(|node| node.name == name);
        let node = node.ok_or_else(|| RepairError::NoSuchPool(name.to_owned()))?;
        if let Some(copy) = self.pools().find(|other| other.original().as_deref() == Some(name)) {
            return Err(RemovalError::Duplicate(copy.name.clone()));
        }
        if self.pools().count() == 1 {
            return Err(RemovalError::Last(name.to_owned()));
        }
        let (id, status) = self.healthy_status(node).await?;
        let pid = node.status.borrow().pid;
        for file in self.dir.pool_files(name)? {
            if !pid.is_some_and(|pid| is_device(&status, pid, &file)) {
                return Err(RemovalError::ForeignFile(file));
            }
        }
        let volumes = self.volumes_using(id, &status);
        if !volumes.is_empty() {
            return Ok(volumes);
        }

        let detached = self.dir.detach_pool(name, id).map_err(RemovalError::Detach)?;
        node.removed.send_replace(true);
        node.stop.send_replace(Some(STOP_GRACE));
        self.table.send_modify(|table| _ = table.pools.remove(&id));
        // The retry sends the new peer table.
        self.retry_needed.notify_one();
        tracing::info!(pool = name, "a pool was removed on request");
        self.registry.save_pools(&self.table()).await?;
        drop(change);

        // The space is freed only once the process has closed its files.
        let mut process = node.status.clone();
        _ = tokio::time::timeout(2 * STOP_GRACE, process.wait_for(|now| now.state == ProcessState::Stopped)).await;
        let dir = self.dir.clone();
        let purged = tokio::task::spawn_blocking(move || dir.purge_pool(&detached)).await;
        purged.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(RemovalError::Purge)?;
        Ok(Vec::new())
    }

    /// A mirror leg that is out may hold replicas that the status does not list.
    async fn healthy_status(&self, node: &Node) -> Result<(PoolId, PoolStatus), RemovalError> {
        let unhealthy = || RemovalError::Unhealthy(node.name.clone());
        let status = node.rpc.pool_status().await.map_err(|_| unhealthy())?;
        let id = self.table().pool_named(&node.name).map(|pool| pool.id).ok_or_else(unhealthy)?;
        let is_known = node.accepts_peers() && status.pool == id.to_bytes();
        if is_known && status.devices.iter().all(|device| device.healthy) { Ok((id, status)) } else { Err(unhealthy()) }
    }

    /// The volumes that list the pool as a member, and those of which it holds a replica in any state.
    fn volumes_using(&self, pool: PoolId, status: &PoolStatus) -> Vec<String> {
        let table = self.table();
        let members = table.live().filter(|volume| volume.members.iter().any(|member| member.pool == pool));
        let held = status.replicas.iter().map(|replica| match VolumeId::from_slice(&replica.volume) {
            Ok(id) => table.volumes.get(&id).map_or_else(|| id.to_string(), |volume| volume.name.to_string()),
            Err(_) => replica.name.clone(),
        });
        let mut names: Vec<String> = members.map(|volume| volume.name.to_string()).chain(held).collect();
        names.sort();
        names.dedup();
        names
    }
}

/// A path proves nothing: another file may have been moved there since the pool opened its device.
fn is_device(status: &PoolStatus, pid: u32, file: &Path) -> bool {
    has_device_name(status, file) && is_open_in(pid, file)
}

/// False if the file or the process cannot be examined.
fn is_open_in(pid: u32, file: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
    let Some(wanted) = identity(file) else { return false };
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    descriptors.flatten().any(|descriptor| identity(&descriptor.path()) == Some(wanted))
}

/// Compares only file names, because `pool grow` may have reached the data directory by another path.
fn has_device_name(status: &PoolStatus, file: &Path) -> bool {
    let is_file = |path: &str| Path::new(path).file_name() == file.file_name();
    status.devices.iter().any(|device| is_file(&device.path) || device.sides.iter().any(|leg| is_file(&leg.path)))
}

#[cfg(test)]
mod tests {
    use ballast_api::control::{DeviceStatus, ReplicaStatus};

    use super::*;
    use crate::cluster::fake::Fixture;

    #[test]
    fn a_file_that_replaced_a_device_is_foreign_but_a_link_to_the_device_is_not() {
        let temp = tempfile::tempdir().unwrap();
        let (path, moved) = (temp.path().join("disk-0.img"), temp.path().join("moved.img"));
        let device = DeviceStatus { path: path.display().to_string(), ..DeviceStatus::default() };
        let status = PoolStatus { devices: vec![device], ..PoolStatus::default() };
        let pid = std::process::id();
        let _open = fs::File::create(&path).unwrap();
        assert!(is_device(&status, pid, &path));

        fs::rename(&path, &moved).unwrap();
        fs::write(&path, "the last copy").unwrap();
        assert!(!is_device(&status, pid, &path));

        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&moved, &path).unwrap();
        assert!(is_device(&status, pid, &path));
    }

    #[tokio::test]
    async fn a_pool_that_may_hold_data_is_kept() {
        let fixture = Fixture::new();
        let mut session = fixture.all_up().await;
        let directory = fixture.dir.pool("pool-0");
        fs::create_dir(&directory).unwrap();

        let unknown = VolumeId::random();
        let failed = ReplicaStatus { volume: unknown.to_bytes(), role: "failed".into(), ..ReplicaStatus::default() };
        fixture.pools[0].state().replicas.insert(unknown, failed);
        assert_eq!(session.cluster.remove_pool("pool-0").await.unwrap(), [unknown.to_string()]);

        session.create("db", 3).await.unwrap();
        fixture.pools[0].state().replicas.clear();
        assert_eq!(session.cluster.remove_pool("pool-0").await.unwrap(), ["db"]);

        fs::write(directory.join("disk-7.img"), "data").unwrap();
        assert!(matches!(session.cluster.remove_pool("pool-0").await, Err(RemovalError::ForeignFile(_))));

        session.kill(0).await;
        assert!(matches!(session.cluster.remove_pool("pool-0").await, Err(RemovalError::Unhealthy(_))));

        session.cluster.nodes[1].original.send_replace(Some("pool-0".into()));
        assert!(matches!(session.cluster.remove_pool("pool-0").await, Err(RemovalError::Duplicate(_))));
        assert!(directory.exists());
    }
}
