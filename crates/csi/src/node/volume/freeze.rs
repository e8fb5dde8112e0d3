//! Freezes a volume's file system. A raw block volume or a read-only mount needs no freeze.
//!
//! Like trimming, this does not take the volume's lock, because it can hang until a logout.

use super::state::State;
use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Frozen, Host, Mount};
use crate::node::request::VolumeId;

/// Writes back the cache while the application still runs, which shortens the freeze.
pub(in crate::node) fn prepare(host: &dyn Host, volume: &VolumeId) -> Result<()> {
    writable(&State::observe(host, volume)?)?.map_or(Ok(()), |(mount, _)| host.sync(&mount.path))
}

/// `None` if there is nothing to freeze.
pub(in crate::node) fn freeze(host: &dyn Host, volume: &VolumeId) -> Result<Option<Box<dyn Frozen>>> {
    writable(&State::observe(host, volume)?)?.map(|(mount, disk)| host.freeze(disk, &mount.path)).transpose()
}

/// Fails if the file system may have changed since [`freeze`].
pub(in crate::node) fn thaw(host: &dyn Host, volume: &VolumeId, frozen: Option<Box<dyn Frozen>>) -> Result<()> {
    match frozen {
        Some(frozen) => frozen.thaw(),
        None if writable(&State::observe(host, volume)?)?.is_none() => Ok(()),
        None => Err(Fault::Freeze(String::from("the file system was mounted during the snapshot"))),
    }
}

fn writable(state: &State) -> Result<Option<(&Mount, &Disk)>> {
    let Some(mount) = state.mounts().find(|mount| mount.file_system.is_some() && !mount.read_only) else {
        return Ok(None);
    };
    if mount.aborted {
        return Err(Fault::Freeze(String::from("the file system became read-only after an error")));
    }
    // A freeze would hang, and could not be thawed, until the session is back.
    let working = state.backing(mount).filter(|(session, disk)| session.logged_in && !disk.offline);
    Ok(Some((mount, working.ok_or(Fault::Reconnecting)?.1)))
}
