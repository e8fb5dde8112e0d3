//! The states of an NVMe session that the kernel does not leave by itself.

use super::session;
use crate::node::error::{Fault, Result};
use crate::node::host::{Host, Link, PATH_TIMEOUT, Session};
use crate::node::request::VolumeId;

/// The kernel reconnects a controller, but does not retry one whose first connect failed.
fn lacks_path(session: &Session) -> bool {
    session.is_csi() && matches!(session.link, Link::Nvme { lacks_path: true, .. })
}

/// Volumes to [`restore`].
pub(in crate::node) fn candidates(host: &dyn Host) -> Result<Vec<VolumeId>> {
    Ok(host.sessions(None)?.into_iter().filter(lacks_path).map(|session| session.volume).collect())
}

pub(in crate::node) fn restore(host: &dyn Host, volume: &VolumeId) -> Result<()> {
    host.sessions(Some(volume))?.into_iter().filter(lacks_path).try_for_each(|session| host.restore_paths(&session))
}

/// Ends a session that reaches only a standby for [`PATH_TIMEOUT`]. An unmount would wait for it without a limit.
pub(super) fn end_if_stranded(host: &dyn Host, volume: &VolumeId) -> Result<()> {
    let stranded = || -> Result<Option<Session>> {
        let mut own = host.sessions(Some(volume))?.into_iter().filter(Session::is_csi);
        Ok(own.find(|session| matches!(session.link, Link::Nvme { only_standby: true, .. })))
    };
    match session::wait_up_to(host, PATH_TIMEOUT, "a path", || Ok(stranded()?.is_none().then_some(()))) {
        Err(Fault::Timeout(_)) => {
            tracing::warn!(volume = volume.as_str(), "the serving target is unreachable; cached writes may be lost");
            stranded()?.map_or(Ok(()), |found| session::end(host, &found))
        }
        result => result,
    }
}
