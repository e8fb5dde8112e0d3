//! Shared volumes on this node: their logins to the servers, and the CSI calls that need those.

mod expander;
mod grants;
mod keeper;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use ballast_share::records::Server;
use kube::Api;
use tokio::time::timeout;
use tracing::{info, warn};

pub(super) use self::expander::expand_servers;
use self::grants::Grants;
use self::keeper::{Keeper, Link, is_revoked};
use super::catalog::call;
use super::error::{Fault, Result};
use super::host::{Host, Usage};
use super::request::{Share, VolumeId};
use super::runner::Runner;
use super::volume::nfs;
use super::volume::stats::Stats;
use crate::attachment::Grant;

/// Usually enough for a server to start, and less than the kubelet's timeout.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Shares {
    volumes: Api<CStorVolume>,
    runner: Arc<Runner>,
    grants: Grants,
    keepers: Mutex<BTreeMap<VolumeId, Keeper>>,
}

impl Shares {
    /// Resumes the logins of the volumes that an earlier plugin has mounted.
    pub(super) async fn open(volumes: Api<CStorVolume>, runner: Arc<Runner>, directory: PathBuf) -> Self {
        let shares = Self { volumes, runner, grants: Grants::new(directory), keepers: Mutex::default() };
        for (volume, grant) in shares.grants.load() {
            shares.keepers().insert(volume.clone(), shares.keeper(&volume, grant));
            shares.release_if_unmounted(&volume).await;
        }
        shares
    }

    pub(super) async fn stage(&self, request: Share) -> Result<()> {
        let volume = request.volume.clone();
        let result = async {
            self.log_in(&request).await?;
            self.change("stage", &volume, move |host, _| nfs::stage(host, &request)).await
        };
        let result = result.await;
        // The kubelet does not unstage a volume whose staging has failed.
        if result.is_err() {
            self.release_if_unmounted(&volume).await;
        }
        result
    }

    /// After a forced detach, only this call brings the new grant.
    pub(super) async fn publish(&self, request: Share, target: PathBuf, read_only: bool) -> Result<()> {
        self.log_in(&request).await?;
        let volume = request.volume.clone();
        self.change("publish", &volume, move |host, _| nfs::publish(host, &request, &target, read_only)).await
    }

    /// Whether the path is an NFS mount of the volume.
    pub(super) async fn is_mounted_at(&self, volume: &VolumeId, path: &Path) -> Result<bool> {
        Ok(self.mount_points(volume).await?.iter().any(|found| found == path))
    }

    pub(super) async fn unpublish(&self, volume: &VolumeId, target: PathBuf) -> Result<()> {
        self.change("unpublish", volume, move |host, volume| nfs::unpublish(host, volume, &target)).await
    }

    /// Returns whether the path was an NFS mount of the volume.
    pub(super) async fn unstage(&self, volume: &VolumeId, path: PathBuf) -> Result<bool> {
        let is_shared = self.is_mounted_at(volume, &path).await?;
        if is_shared {
            let is_reachable = self.is_logged_in(volume);
            self.change("unstage", volume, move |host, volume| nfs::unstage(host, volume, &path, is_reachable)).await?;
        }
        self.release_if_unmounted(volume).await;
        Ok(is_shared)
    }

    pub(super) async fn stats(&self, volume: &VolumeId, path: PathBuf) -> Result<Stats> {
        if !self.is_logged_in(volume) {
            return Ok(Stats { bytes: Usage::default(), inodes: None, problem: Some("the NFS server is unreachable") });
        }
        let key = format!("/nfs/stats/{}", volume.as_str());
        let (bytes, inodes) = self.runner.inspect(&key, move |host| host.usage(&path)).await?;
        Ok(Stats { bytes, inodes: Some(inodes), problem: None })
    }

    async fn log_in(&self, Share { volume, grant, path, .. }: &Share) -> Result<()> {
        // The server admits the node's address, so a new login would let a fenced pod write through its old mount.
        let previous = self.keepers().get(volume).map(|keeper| keeper.grant.clone());
        if let Some(previous) = previous
            && previous != *grant
            && is_revoked(&self.volumes, volume, &previous).await?
        {
            let path = path.clone();
            self.change("discard", volume, move |host, volume| nfs::discard(host, volume, &path)).await?;
        }
        let mut link = {
            let mut keepers = self.keepers();
            if keepers.get(volume).is_none_or(|keeper| keeper.grant != *grant) {
                self.grants.store(volume, grant).map_err(Fault::io("store the NFS credentials"))?;
                keepers.insert(volume.clone(), self.keeper(volume, grant.clone()));
            }
            keepers[volume].link.clone()
        };
        _ = timeout(LOGIN_TIMEOUT, link.wait_for(|link| *link == Link::Up)).await;
        let Link::Down(error) = link.borrow().clone() else { return Ok(()) };
        let object = call(self.volumes.get_opt(volume.as_str())).await.ok().flatten();
        let problem = object.and_then(|object| Server::read(&object).ok()??.problem);
        let advice = || format!("{error}; check the pod of the Deployment {}-nfs", volume.as_str());
        Err(Fault::NoServer(problem.unwrap_or_else(advice)))
    }

    fn keeper(&self, volume: &VolumeId, grant: Grant) -> Keeper {
        Keeper::spawn(self.volumes.clone(), self.runner.clone(), volume.clone(), grant)
    }

    fn is_logged_in(&self, volume: &VolumeId) -> bool {
        self.keepers().get(volume).is_some_and(|keeper| *keeper.link.borrow() == Link::Up)
    }

    async fn release_if_unmounted(&self, volume: &VolumeId) {
        if !self.keepers().contains_key(volume) {
            return;
        }
        // Under the lock, because an unmount that is still running needs the login.
        let (key, id) = (lock_of(volume), volume.clone());
        if self.runner.inspect(&key, move |host| nfs::mounts(host, &id)).await.is_ok_and(|mounts| mounts.is_empty()) {
            self.keepers().remove(volume);
            self.grants.remove(volume).unwrap_or_else(|error| warn!(%error, "cannot remove the NFS credentials"));
        }
    }

    async fn mount_points(&self, volume: &VolumeId) -> Result<Vec<PathBuf>> {
        let (key, id) = (format!("/nfs/mounts/{}", volume.as_str()), volume.clone());
        let mounts = self.runner.inspect(&key, move |host| nfs::mounts(host, &id)).await?;
        Ok(mounts.into_iter().map(|mount| mount.path).collect())
    }

    async fn change<F>(&self, operation: &'static str, volume: &VolumeId, work: F) -> Result<()>
    where
        F: FnOnce(&dyn Host, &VolumeId) -> Result<()> + Send + 'static,
    {
        let id = volume.clone();
        let result = self.runner.inspect(&lock_of(volume), move |host| work(host, &id)).await;
        result
            .inspect(|()| info!(volume = volume.as_str(), "NFS {operation} finished"))
            .inspect_err(|error| warn!(volume = volume.as_str(), %error, "NFS {operation} failed"))
    }

    fn keepers(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Keeper>> {
        self.keepers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn lock_of(volume: &VolumeId) -> String {
    format!("/nfs/change/{}", volume.as_str())
}
