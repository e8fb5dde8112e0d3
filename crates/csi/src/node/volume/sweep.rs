//! Removes sessions and node records that outlived their attachment. The initiator would retry them forever.

use std::collections::BTreeSet;

use super::session;
use super::state::State;
use crate::node::catalog::Catalog;
use crate::node::error::Result;
use crate::node::host::{Host, Session};
use crate::node::request::VolumeId;

/// The target closes revoked sessions, so a connected session is never an orphan.
fn is_suspect(session: &Session) -> bool {
    session.is_csi() && !session.logged_in
}

/// Volumes to [`sweep`], and the result of listing node records. That step may run iscsiadm, so it
/// is optional, and its failure does not hide orphaned sessions.
pub(in crate::node) fn candidates(host: &dyn Host, with_records: bool) -> Result<(BTreeSet<VolumeId>, Result<()>)> {
    let suspects = host.sessions(None)?.into_iter().filter(is_suspect);
    let mut volumes: BTreeSet<_> = suspects.map(|session| session.volume).collect();
    let records = if with_records { host.node_records() } else { Ok(Vec::new()) };
    let listed = records.map(|iqns| volumes.extend(iqns.iter().filter_map(|iqn| VolumeId::from_target(iqn))));
    Ok((volumes, listed))
}

/// Mounts are left to the kubelet. After the logout their I/O fails at once, so their pods can exit.
pub(in crate::node) fn sweep(host: &dyn Host, catalog: &dyn Catalog, volume: &VolumeId) -> Result<()> {
    let state = State::observe(host, volume)?;
    // A pod's device node would come to name the next disk that is given the same number.
    if !state.sessions.iter().all(is_suspect) || state.is_published_as_block() {
        return Ok(());
    }
    for orphan in &state.sessions {
        if catalog.get(volume)?.is_some_and(|entry| entry.users.contains(&orphan.user)) {
            return Ok(());
        }
        tracing::warn!(volume = volume.as_str(), "logging out of a revoked attachment");
        session::end(host, orphan)?;
    }
    session::delete_record(host, volume)
}
