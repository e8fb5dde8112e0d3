//! Online expansion.

use std::path::Path;

use super::session;
use super::state::State;
use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Host};
use crate::node::request::VolumeId;
use crate::node::superblock::Probe;

/// Returns the size of the disk, which is at least `bytes`.
pub(in crate::node) fn expand(host: &dyn Host, volume: &VolumeId, path: &Path, bytes: u64) -> Result<u64> {
    let state = State::observe(host, volume)?;
    let not_mounted = || Fault::NotMounted(path.into());
    let mount = state.mount_at(path).ok().flatten();
    let (current, disk) = match mount {
        Some(mount) => state.backing(mount),
        None => state.staged_block(),
    }
    .ok_or_else(not_mounted)?;
    if !current.logged_in {
        return Err(Fault::Reconnecting);
    }
    let mut disk = session::wait_for(host, &format!("the disk to reach {bytes} bytes"), || {
        host.rescan(current, disk)?;
        Ok(session::disk(host, volume, &current.user)?.filter(|disk| disk.volume_bytes() >= bytes))
    })?;
    if let Some(below) = &disk.ciphertext {
        host.resize_unlocked(volume, below)?;
        disk = session::disk(host, volume, &current.user)?.ok_or_else(not_mounted)?;
    }
    if let Some(view) = &disk.view {
        host.resize_view(view)?;
    }
    if let Some(file_system) = mount.and_then(|mount| mount.file_system)
        && has_unused_space(host, &disk)?
    {
        // `path` may be a read-only publication of a writable file system.
        let writable = state.mounts().find(|mount| !mount.read_only).ok_or(Fault::ReadOnly)?;
        host.grow(&disk, file_system, &writable.path)?;
    }
    Ok(disk.volume_bytes())
}

/// Like [`expand`], wherever the file system is mounted. `None` if it is not.
pub(in crate::node) fn expand_mounted(host: &dyn Host, volume: &VolumeId, bytes: u64) -> Result<Option<u64>> {
    let state = State::observe(host, volume)?;
    state.mounts().next().map(|mount| expand(host, volume, &mount.path, bytes)).transpose()
}

pub(super) fn has_unused_space(host: &dyn Host, disk: &Disk) -> Result<bool> {
    Ok(matches!(host.probe(disk)?, Probe::Formatted { bytes, .. } if bytes < disk.bytes))
}
