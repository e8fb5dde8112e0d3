//! Discards a file system's free blocks, in steps, because a running step delays an unmount.
//!
//! Trimming does not take the volume's lock: a step that hangs must not block the logout that ends it.

use super::state::State;
use crate::node::error::Result;
use crate::node::host::{Disk, Host, Mount};
use crate::node::request::VolumeId;

const MIN_STEP_BYTES: u64 = 4 << 30;
/// XFS discards a whole free extent in each step that touches it, so large volumes get larger steps.
const MAX_STEPS: u64 = 32;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::node) enum Progress {
    /// The next step starts at this byte.
    Next(u64),
    Finished,
    /// No pod uses the file system any more, or it has failed.
    Interrupted,
}

/// The volumes that [`step`] would trim now. This does no I/O on them.
pub(in crate::node) fn candidates(host: &dyn Host) -> Result<Vec<VolumeId>> {
    let mut volumes = Vec::new();
    for session in host.sessions(None)? {
        if session.is_csi() && writable_mount(&State::observe(host, &session.volume)?).is_some() {
            volumes.push(session.volume);
        }
    }
    Ok(volumes)
}

pub(in crate::node) fn step(host: &dyn Host, volume: &VolumeId, start: u64) -> Result<Progress> {
    let state = State::observe(host, volume)?;
    let Some((mount, disk)) = writable_mount(&state) else { return Ok(Progress::Interrupted) };
    // The blocks of deleted files are free only after the journal has committed. A full pool can fail
    // the sync, and needs the trim most.
    if start == 0
        && let Err(error) = host.sync(&mount.path)
    {
        tracing::warn!(volume = volume.as_str(), %error, "trimming without a sync");
    }
    // This size excludes some metadata, so it never exceeds the range that the file system accepts.
    let bytes = host.usage(&mount.path)?.0.total;
    let length = Some(bytes.div_ceil(MAX_STEPS).max(MIN_STEP_BYTES)).filter(|length| start + length < bytes);
    host.trim(disk, &mount.path, start, length)?;
    Ok(length.map_or(Progress::Finished, |length| Progress::Next(start + length)))
}

/// The staging mount, while a pod has the file system. Without a pod, the volume is about to be unstaged.
fn writable_mount(state: &State) -> Option<(&Mount, &Disk)> {
    let mut mounts = state.mounts().filter(|mount| mount.file_system.is_some());
    let (staging, _publication) = (mounts.next()?, mounts.next()?);
    let (session, disk) = state.backing(staging)?;
    (session.logged_in && !disk.offline && !staging.read_only && !staging.aborted).then_some((staging, disk))
}
