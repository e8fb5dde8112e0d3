//! A volume's sessions and mounts at one moment.

use std::path::Path;

use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Host, Mount, Session, Source};
use crate::node::request::VolumeId;

pub(super) struct State {
    pub sessions: Vec<Session>,
    mounts: Vec<Mount>,
}

impl State {
    pub(super) fn observe(host: &dyn Host, volume: &VolumeId) -> Result<Self> {
        Ok(Self { sessions: host.sessions(Some(volume))?, mounts: host.mounts()? })
    }

    pub(super) fn backing(&self, mount: &Mount) -> Option<(&Session, &Disk)> {
        self.sessions
            .iter()
            .find_map(|session| Some((session, session.disk.as_ref().filter(|disk| disk.backs(mount))?)))
    }

    /// The topmost mount at `path`. Fails unless it is this volume's or has lost its disk.
    pub(super) fn mount_at(&self, path: &Path) -> Result<Option<&Mount>> {
        match self.mounts.iter().rfind(|mount| mount.path == path) {
            Some(mount) if self.backing(mount).is_none() && !mount.lost_its_disk() => Err(Fault::Occupied(path.into())),
            mount => Ok(mount),
        }
    }

    /// A mount of the volume other than the one at `staging`.
    pub(super) fn publication(&self, staging: &Path) -> Option<&Mount> {
        let removed =
            self.mounts.iter().rfind(|mount| mount.path == staging && matches!(mount.source, Source::RemovedDisk(_)));
        let mut others = self.mounts.iter().filter(|mount| mount.path != staging);
        others
            .find(|mount| self.backing(mount).is_some() || removed.is_some_and(|staged| staged.source == mount.source))
    }

    pub(super) fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|mount| self.backing(mount).is_some())
    }

    /// Staging a raw block volume mounts nothing, so only its session shows that it is staged.
    pub(super) fn staged_block(&self) -> Option<(&Session, &Disk)> {
        let session = self.sessions.iter().find(|session| session.is_csi())?;
        self.mounts().all(|mount| mount.file_system.is_none()).then_some((session, session.disk.as_ref()?))
    }

    pub(super) fn is_published_as_block(&self) -> bool {
        self.mounts().any(|mount| mount.file_system.is_none())
    }

    /// Why the mount will never work again, if that is so.
    pub(super) fn damage(&self, host: &dyn Host, mount: &Mount) -> Option<&'static str> {
        match self.backing(mount) {
            None => Some("the disk has been removed"),
            Some((_, disk)) if disk.offline => Some("the kernel has taken the disk offline"),
            Some(_) if mount.aborted => Some("the file system became read-only after an error"),
            Some((session, _)) if session.logged_in && mount.file_system.is_some() && host.is_shut_down(mount) => {
                Some("the file system has shut down after an error")
            }
            Some(_) => None,
        }
    }
}

/// Removes every mount of the volume that is stacked at `path`.
pub(super) fn unmount_all(host: &dyn Host, volume: &VolumeId, path: &Path) -> Result<()> {
    while State::observe(host, volume)?.mount_at(path)?.is_some() {
        host.unmount(path)?;
    }
    Ok(())
}
