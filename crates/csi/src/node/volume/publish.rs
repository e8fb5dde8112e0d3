//! Binds a staged volume into a pod's directory, and undoes that.

use std::path::Path;

use super::stage::stage;
use super::state::{State, unmount_all};
use crate::node::catalog::Catalog;
use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Host};
use crate::node::request::{Publish, VolumeId};

pub(in crate::node) fn publish(host: &dyn Host, catalog: &dyn Catalog, request: &Publish) -> Result<()> {
    let Publish { stage: staging, target, .. } = request;
    // The kubelet skips NodeStageVolume while it believes the volume to be staged. A staging mount
    // that has died or vanished since then can only be repaired here.
    let disk = stage(host, catalog, staging)?;
    let state = State::observe(host, &staging.volume)?;
    match state.mount_at(target)? {
        Some(mount) if mount.lost_its_disk() => unmount_all(host, &staging.volume, target)?,
        Some(mount) if disk.is_read_only_at(mount) == request.read_only => return Ok(()),
        Some(_) => return Err(Fault::Incompatible(target.clone())),
        None => {}
    }
    if request.exclusive
        && let Some(other) = state.publication(&staging.path)
    {
        return Err(Fault::Published(other.path.clone()));
    }
    bind(host, request, &disk)?;
    State::observe(host, &staging.volume)?
        .mount_at(target)?
        .map(drop)
        .ok_or_else(|| Fault::NotPropagated(target.clone()))
}

fn bind(host: &dyn Host, request: &Publish, disk: &Disk) -> Result<()> {
    if request.stage.file_system.is_some() {
        let options = request.stage.options.clone().or_read_only(request.read_only);
        return host.bind_directory(&request.stage.path, &request.target, &options);
    }
    // A read-only mount does not stop writes through a device node; a read-only loop device does.
    match (request.read_only, &disk.view) {
        (false, _) => host.bind_device(&disk.name, &request.target),
        (true, Some(view)) => host.bind_device(view, &request.target),
        (true, None) => host.bind_device(&host.create_view(disk)?, &request.target),
    }
}

pub(in crate::node) fn unpublish(host: &dyn Host, volume: &VolumeId, target: &Path) -> Result<()> {
    unmount_all(host, volume, target)?;
    host.remove_mount_point(target)
}
