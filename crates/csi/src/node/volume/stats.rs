//! Usage and condition of a mounted volume.

use std::path::Path;

use super::state::State;
use crate::node::error::{Fault, Result};
use crate::node::host::{Host, Usage};
use crate::node::request::VolumeId;

#[derive(Debug)]
pub(in crate::node) struct Stats {
    /// Only the total is known for raw block and for a failed file system.
    pub bytes: Usage,
    pub inodes: Option<Usage>,
    pub problem: Option<&'static str>,
}

pub(in crate::node) fn stats(host: &dyn Host, volume: &VolumeId, path: &Path) -> Result<Stats> {
    let state = State::observe(host, volume)?;
    let mount = state.mount_at(path).ok().flatten().ok_or_else(|| Fault::NotMounted(path.into()))?;
    let backing = state.backing(mount);
    let damage = state.damage(host, mount);
    let (bytes, inodes) = if mount.file_system.is_some() && damage.is_none() {
        host.usage(path).map(|(bytes, inodes)| (bytes, Some(inodes)))?
    } else {
        (Usage { total: backing.map_or(0, |(_, disk)| disk.bytes), ..Usage::default() }, None)
    };
    let disconnected = backing.is_some_and(|(session, _)| !session.logged_in);
    Ok(Stats { bytes, inodes, problem: damage.or(disconnected.then_some("the session is disconnected")) })
}
