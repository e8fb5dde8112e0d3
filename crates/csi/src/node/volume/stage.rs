//! Logs in and mounts the file system once per node, and undoes that.

use std::path::Path;

use ballast_share::handle::is_server_user;
use tracing::warn;

use super::state::{State, unmount_all};
use super::{expand, format, multipath, session, sweep, unlock};
use crate::content::Content;
use crate::node::catalog::{Catalog, Entry};
use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Host};
use crate::node::request::{Stage, VolumeId};

enum Finding<'a> {
    Staged(&'a Disk),
    /// Nothing is mounted yet. A session, if there is one, is healthy and belongs to this attachment.
    Incomplete,
    Stale(&'static str),
}

pub(in crate::node) fn stage(host: &dyn Host, catalog: &dyn Catalog, request: &Stage) -> Result<Disk> {
    let state = State::observe(host, &request.volume)?;
    let stale = match examine(host, &state, request)? {
        Finding::Staged(disk) => {
            check_serial(disk, request)?;
            return fill_disk(host, request, disk).map(|()| disk.clone());
        }
        Finding::Incomplete => None,
        Finding::Stale(reason) => Some(reason),
    };
    // Comes first, so that a delayed request cannot tear down a newer attachment.
    let entry = format::current_entry(catalog, request)?;
    if let Some(reason) = stale {
        discard(host, &state, request, reason)?;
    }
    let needs_login = stale.is_some() || state.sessions.is_empty();
    bring_up(host, catalog, request, entry, needs_login).inspect_err(|_| {
        // The kubelet does not unstage a volume whose staging has failed.
        if let Err(error) = unstage(host, &request.volume, &request.path) {
            warn!(volume = request.volume.as_str(), %error, "cannot undo a failed stage");
        }
    })
}

fn examine<'a>(host: &dyn Host, state: &'a State, request: &Stage) -> Result<Finding<'a>> {
    let staged = state.mount_at(&request.path)?;
    if state.sessions.iter().any(|session| session.user != request.attachment.chap_user) {
        return Ok(Finding::Stale("the session belongs to a revoked attachment"));
    }
    let Some(mount) = staged.or_else(|| state.publication(&request.path)) else {
        let usable = state
            .sessions
            .iter()
            .all(|session| session.logged_in && session.disk.as_ref().is_some_and(|disk| !disk.offline));
        return Ok(if usable { Finding::Incomplete } else { Finding::Stale("the session has no working disk") });
    };
    if let Some(reason) = state.damage(host, mount) {
        return Ok(Finding::Stale(reason));
    }
    if mount.file_system != request.file_system
        || staged.is_some_and(|mount| mount.read_only != request.options.is_read_only())
    {
        return Err(Fault::Incompatible(mount.path.clone()));
    }
    let (_, disk) = state.backing(mount).filter(|(session, _)| session.logged_in).ok_or(Fault::Reconnecting)?;
    if staged.is_none() && request.file_system.is_some() {
        return Ok(Finding::Stale("the staging mount is missing"));
    }
    Ok(Finding::Staged(disk))
}

/// A stale session may hold queued writes, and its file system dirty pages. Neither may reach the
/// volume, so the session ends before the unmount, and before new credentials are stored.
fn discard(host: &dyn Host, state: &State, request: &Stage, reason: &'static str) -> Result<()> {
    if let Some(mount) = state.publication(&request.path) {
        return Err(Fault::StaleInUse { reason, path: mount.path.clone() });
    }
    warn!(volume = request.volume.as_str(), reason, "discarding the previous session and mount");
    state.sessions.iter().try_for_each(|stale| session::end(host, stale))?;
    unmount_all(host, &request.volume, &request.path)
}

fn bring_up(host: &dyn Host, catalog: &dyn Catalog, request: &Stage, entry: Entry, needs_login: bool) -> Result<Disk> {
    if needs_login {
        host.login(&request.attachment)?;
    }
    let disk = session::wait_for(host, "the volume's disk", || {
        let disk = session::disk(host, &request.volume, &request.attachment.chap_user)?;
        Ok(disk.filter(|disk| disk.bytes > 0 && host.can_open(disk)))
    })?;
    check_serial(&disk, request)?;
    check_holder(&disk, request)?;
    let (entry, disk) = if request.encrypted && disk.ciphertext.is_none() {
        unlock::unlock(host, catalog, request, entry, &disk)?
    } else {
        (entry, disk)
    };
    let Some(file_system) = request.file_system else {
        return format::advance(catalog, request, entry, Content::Used).map(|_| disk);
    };
    let mounted = format::prepare(host, catalog, request, entry, &disk, file_system)
        .and_then(|()| host.mount(&disk, file_system, &request.path, &request.options));
    // multipathd may have claimed the disk since the first check, which explains the failure.
    if mounted.is_err()
        && let Some(disk) = session::disk(host, &request.volume, &request.attachment.chap_user)?
    {
        check_holder(&disk, request)?;
    }
    mounted?;
    fill_disk(host, request, &disk).map(|()| disk)
}

fn check_serial(disk: &Disk, request: &Stage) -> Result<()> {
    let expected = &request.attachment.serial;
    if disk.serial == *expected {
        return Ok(());
    }
    Err(Fault::WrongSerial { disk: disk.name.clone(), found: disk.serial.clone(), expected: expected.clone() })
}

/// The user of a raw block volume may stack LVM or dm-crypt on it.
fn check_holder(disk: &Disk, request: &Stage) -> Result<()> {
    match &disk.holder {
        Some(holder) if holder.multipath || request.file_system.is_some() => {
            Err(Fault::Held { disk: disk.name.clone(), holder: holder.name.clone() })
        }
        _ => Ok(()),
    }
}

/// Kubernetes does not call NodeExpandVolume after a restore or clone into a larger claim.
fn fill_disk(host: &dyn Host, request: &Stage, disk: &Disk) -> Result<()> {
    match request.file_system {
        Some(file_system) if !request.options.is_read_only() && expand::has_unused_space(host, disk)? => {
            host.grow(disk, file_system, &request.path)
        }
        _ => Ok(()),
    }
}

/// Whether the volume's session was staged under its other handle. A repeated unstage of an NFS mount
/// finds nothing to unmount, and must not end the session of a server on the same node.
pub(in crate::node) fn is_staged_otherwise(host: &dyn Host, volume: &VolumeId, is_server: bool) -> Result<bool> {
    let sessions = host.sessions(Some(volume))?;
    Ok(sessions.iter().any(|session| session.is_csi() && is_server_user(&session.user) != is_server))
}

/// Like [`unstage`], but first ends a session that was revoked, as after a failover. Unmounting would
/// wait for that session's queued writes until it times out, and the periodic sweep could not get in.
pub(in crate::node) fn release(host: &dyn Host, catalog: &dyn Catalog, volume: &VolumeId, path: &Path) -> Result<()> {
    if host.sessions(Some(volume))?.iter().any(|session| !session.logged_in)
        && let Err(error) = sweep::sweep(host, catalog, volume)
    {
        warn!(volume = volume.as_str(), %error, "cannot check whether the attachment was revoked");
    }
    let state = State::observe(host, volume)?;
    if state.publication(path).is_none() && state.mounts().next().is_some() {
        multipath::end_if_stranded(host, volume)?;
    }
    unstage(host, volume, path)
}

/// Needs neither the API server nor the target.
fn unstage(host: &dyn Host, volume: &VolumeId, path: &Path) -> Result<()> {
    let mut state = State::observe(host, volume)?;
    let has_in_tree_session = state.sessions.iter().any(|session| !session.is_csi());
    state.sessions.retain(|session| session.is_csi());
    if let Some(mount) = state.publication(path) {
        return Err(Fault::Published(mount.path.clone()));
    }
    // Unmounting does not write back while another mount namespace holds a copy of the mount.
    // A write error is final, so it must not keep the volume on this node.
    let report = |error| warn!(volume = volume.as_str(), %error, "cached writes may be lost");
    if state.mount_at(path)?.is_some() {
        host.sync(path).unwrap_or_else(report);
        unmount_all(host, volume, path)?;
    }
    for own in &state.sessions {
        if let Some(disk) = own.disk.as_ref().filter(|_| own.logged_in) {
            host.flush(disk).unwrap_or_else(report);
        }
        session::end(host, own)?;
    }
    // A session that was ended by someone else leaves its dm-crypt device behind.
    host.lock(volume)?;
    if has_in_tree_session {
        return Ok(());
    }
    session::delete_record(host, volume)
}
