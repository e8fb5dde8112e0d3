//! Waits for a session's disk, and ends sessions.

use std::time::Duration;

use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Host, Session};
use crate::node::request::VolumeId;

const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn wait_for<T>(host: &dyn Host, what: &str, poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    wait_up_to(host, TIMEOUT, what, poll)
}

/// Polls quickly at first, because the kernel usually needs only milliseconds.
pub(super) fn wait_up_to<T>(
    host: &dyn Host,
    timeout: Duration,
    what: &str,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let mut waited = Duration::ZERO;
    while waited < timeout {
        if let Some(value) = poll()? {
            return Ok(value);
        }
        let pause = (waited / 4).clamp(Duration::from_millis(10), Duration::from_secs(1));
        host.sleep(pause);
        waited += pause;
    }
    Err(Fault::Timeout(what.to_owned()))
}

pub(super) fn disk(host: &dyn Host, volume: &VolumeId, user: &str) -> Result<Option<Disk>> {
    Ok(host.sessions(Some(volume))?.into_iter().find(|session| session.user == user).and_then(|session| session.disk))
}

/// Returns once the session is gone, and with it any writes that it had queued.
pub(super) fn end(host: &dyn Host, session: &Session) -> Result<()> {
    if let Some(view) = session.disk.as_ref().and_then(|disk| disk.view.as_ref()) {
        host.delete_view(view)?;
    }
    host.lock(&session.volume)?;
    host.logout(session)?;
    wait_for(host, "the logout", || {
        Ok(host.sessions(Some(&session.volume))?.iter().all(|other| !other.is_same(session)).then_some(()))
    })
}

/// An NVMe volume can have an iSCSI node record too, from before its protocol changed.
pub(super) fn delete_record(host: &dyn Host, volume: &VolumeId) -> Result<()> {
    match host.delete_node_record(&volume.iqn()) {
        // The sweep removes the record, if there is one, when iscsid is back.
        Err(Fault::NoIscsid | Fault::NoIscsiadm) => Ok(()),
        result => result,
    }
}
