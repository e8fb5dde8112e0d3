//! The I/O layer around the NVMe/TCP state machines.
//!
//! A controller is an admin queue and its I/O queues, each with its own connection and task. It is one
//! session of its target, so revocation, probes and limits work as for iSCSI.

mod admin;
mod controllers;
mod fabric;
mod io;
mod link;
mod login;
mod subsystem;

use std::net::SocketAddr;
use std::sync::Arc;

use ballast_client::BlockDevice;
use ballast_rpc::accept::Slot;
use tokio::net::TcpStream;
use tokio::sync::watch;

pub(super) use self::fabric::Fabric;
use self::link::Link;
use self::login::Role;
pub(crate) use self::subsystem::Subsystem;
use super::reason::EndReason;
use crate::nvme::admin::Phase;
use crate::nvme::connect::Names;

/// Serves a connection until it closes and its last device call has returned.
pub(super) async fn serve<D: BlockDevice>(
    fabric: Arc<Fabric<D>>,
    stream: TcpStream,
    peer: SocketAddr,
    mut slot: Slot,
    mut stop: watch::Receiver<bool>,
) {
    let mut link = Link::new(stream, peer);
    let login = tokio::select! {
        login = slot.guard(login::run(&fabric, &mut link)) => login.unwrap_or_else(|expired| Err(expired.into())),
        () = super::stopped(&mut stop) => return,
    };
    let (connect, controller, role) = match login {
        Ok(login) => login,
        Err(reason) => return tracing::debug!(%peer, %reason, "connection ended before login was complete"),
    };
    // Discovery often needs no credentials, so such connections must not be able to use up the slots.
    if connect.names.is_discovery() {
        slot.set_anonymous();
    } else {
        slot.set_trusted();
    }
    let Names { host, subsystem, .. } = &connect.names;
    let visit = match role {
        Role::Admin(visit) => visit,
        Role::Io(queue) => {
            match io::run(&fabric, link, &controller).await {
                EndReason::ClosedByInitiator | EndReason::ClosedByTarget(_) => {}
                reason => tracing::info!(%peer, host, subsystem, queue = connect.queue, %reason, "I/O queue ended"),
            }
            return drop(queue);
        }
    };
    tracing::info!(%peer, host, subsystem, id = controller.id, "controller connected");
    let reason = tokio::select! {
        Err(reason) = admin::run(&fabric, link, &controller, visit.as_ref(), connect.keep_alive_ms) => reason,
        () = controller.closed() => EndReason::ClosedByTarget(controller.reason()),
        expired = slot.expired() => expired.into(),
        () = super::stopped(&mut stop) => EndReason::ClosedByTarget("the target is shutting down"),
    };
    controller.advance(Phase::Closed);
    tracing::info!(%peer, host, subsystem, id = controller.id, %reason, "controller ended");
    let visit = visit.filter(|_| controller.is_shut_down());
    // The session ends first, so that a command that follows the disconnect does not wait for the disk.
    drop(controller);
    if let Some(visit) = visit {
        visit.log_out().await;
    }
}
