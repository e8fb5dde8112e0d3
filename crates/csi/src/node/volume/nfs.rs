//! The NFS mounts of a shared volume.
//!
//! These hang while the server is down, and the server may be starting on this node. So they do not
//! take the volume's lock, but one of their own.

use std::path::Path;

use crate::node::error::{Fault, Result};
use crate::node::host::{Host, Mount, Source};
use crate::node::request::{Share, VolumeId};

pub(in crate::node) fn mounts(host: &dyn Host, volume: &VolumeId) -> Result<Vec<Mount>> {
    let mut mounts = host.mounts()?;
    mounts.retain(|mount| is_of(mount, volume));
    Ok(mounts)
}

fn is_of(mount: &Mount, volume: &VolumeId) -> bool {
    matches!(&mount.source, Source::Nfs(name) if name == volume.as_str())
}

/// Whether the volume is mounted at `path`. Fails if something else is, or if the access differs.
fn is_mounted(host: &dyn Host, volume: &VolumeId, path: &Path, read_only: bool) -> Result<bool> {
    match host.mounts()?.into_iter().rfind(|mount| mount.path == path) {
        Some(mount) if !is_of(&mount, volume) => Err(Fault::Occupied(path.into())),
        Some(mount) if mount.read_only != read_only => Err(Fault::Incompatible(path.into())),
        mount => Ok(mount.is_some()),
    }
}

pub(in crate::node) fn stage(host: &dyn Host, request: &Share) -> Result<()> {
    let Share { volume, grant, path, options } = request;
    if is_mounted(host, volume, path, options.is_read_only())? {
        return Ok(());
    }
    host.mount_nfs(volume, grant.server, path, options)
}

pub(in crate::node) fn publish(host: &dyn Host, request: &Share, target: &Path, read_only: bool) -> Result<()> {
    stage(host, request)?;
    let options = request.options.clone().or_read_only(read_only);
    let is_published = || is_mounted(host, &request.volume, target, options.is_read_only());
    if !is_published()? {
        host.bind_directory(&request.path, target, &options)?;
    }
    if is_published()? { Ok(()) } else { Err(Fault::NotPropagated(target.into())) }
}

pub(in crate::node) fn unpublish(host: &dyn Host, volume: &VolumeId, target: &Path) -> Result<()> {
    mounts(host, volume)?.iter().filter(|mount| mount.path == target).try_for_each(|_| host.unmount(target))?;
    host.remove_mount_point(target)
}

/// Closing a file writes it back. So once no pod is left, an abort loses no acknowledged write.
pub(in crate::node) fn unstage(host: &dyn Host, volume: &VolumeId, path: &Path, is_reachable: bool) -> Result<()> {
    let mounts = mounts(host, volume)?;
    if let Some(publication) = mounts.iter().find(|mount| mount.path != path) {
        return Err(Fault::Published(publication.path.clone()));
    }
    if !is_reachable {
        abort(host, volume)?;
    }
    mounts.iter().try_for_each(|_| host.unmount(path))
}

/// Removes a mount whose access was revoked, with the requests that wait in it.
pub(in crate::node) fn discard(host: &dyn Host, volume: &VolumeId, path: &Path) -> Result<()> {
    match unstage(host, volume, path, false) {
        Err(Fault::Published(target)) => Err(Fault::StaleMount(target)),
        result => result,
    }
}

/// All mounts of a volume share one client, so one abort reaches them all.
pub(in crate::node) fn abort(host: &dyn Host, volume: &VolumeId) -> Result<()> {
    mounts(host, volume)?.first().map_or(Ok(()), |mount| host.abort_nfs(&mount.path))
}
