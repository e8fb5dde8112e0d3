//! Connects and authenticates a queue.
//!
//! I/O queues authenticate too. Otherwise anyone who guessed a controller's id could add one to it.

use std::sync::Arc;

use ballast_api::VolumeId;
use ballast_client::BlockDevice;

use super::controllers::{Controller, QueueSlot};
use super::fabric::Fabric;
use super::link::Link;
use crate::hosts::rules::{Attachment, FIRST_NAMESPACE, Route};
use crate::nvme::admin::Phase;
use crate::nvme::auth::{Keys, Transaction};
use crate::nvme::command::{Completion, Status};
use crate::nvme::connect::{Connect, Names, Parameter};
use crate::nvme::queue::{Queue, Request};
use crate::server::hosts::Visit;
use crate::server::reason::EndReason;

/// What a queue is to its controller.
pub(super) enum Role {
    /// The visit is `None` for discovery, or if the process records no hosts.
    Admin(Option<Visit>),
    Io(QueueSlot),
}

/// The last response of a successful login stays queued, until the caller is ready for commands.
pub(super) async fn run<D: BlockDevice>(
    fabric: &Fabric<D>,
    link: &mut Link,
) -> Result<(Connect, Arc<Controller<D>>, Role), EndReason> {
    let request = link.next_request().await?;
    let (connect, controller) = match accept(fabric, &request).await {
        Ok(accepted) => accepted,
        Err(refusal) => {
            link.queue.complete(request.ticket, refusal);
            return Err(refuse(link, "Connect was refused").await);
        }
    };
    link.queue.configure(connect.queue, connect.depth);
    link.queue.complete(request.ticket, Connect::accepted(controller.id, controller.grant.keys.is_some()));
    if let Some(keys) = controller.grant.keys.clone() {
        let mut transaction = begin(&connect.names, keys)?;
        while transaction.verdict().is_none() {
            let Request { ticket, command, data, .. } = tokio::select! {
                request = link.next_request() => request?,
                // A revocation waits for everything that holds the controller.
                () = controller.reaches(Phase::Stopped) => return Err(EndReason::ClosedByTarget(controller.reason())),
            };
            link.queue.complete(ticket, transaction.on_command(&command, &data));
        }
        if transaction.verdict() != Some(true) {
            drop(controller);
            return Err(refuse(link, "authentication failed").await);
        }
    }
    let role = if connect.queue > 0 {
        tokio::select! {
            slot = controller.add_queue(connect.queue) => Role::Io(slot),
            () = controller.reaches(Phase::Stopped) => return Err(EndReason::ClosedByTarget(controller.reason())),
        }
    } else {
        Role::Admin(record(fabric, link, &controller).await?)
    };
    Ok((connect, controller, role))
}

/// Records a new controller of a volume, which gives it its namespace id.
async fn record<D: BlockDevice>(
    fabric: &Fabric<D>,
    link: &Link,
    controller: &Controller<D>,
) -> Result<Option<Visit>, EndReason> {
    let Names { host, subsystem: nqn, .. } = &controller.names;
    let Some(hosts) = fabric.shared.hosts.get().filter(|_| !controller.names.is_discovery()) else { return Ok(None) };
    let subsystem = fabric.subsystem(nqn).ok_or(EndReason::ClosedByTarget("the volume was removed"))?;
    let attachment = Attachment {
        host: host.clone(),
        address: link.peer.ip().to_canonical(),
        volume: VolumeId::from_bytes(subsystem.uuid),
        route: Route::Nvme { portal: link.local, namespace: FIRST_NAMESPACE },
    };
    let admitted = hosts.admit(nqn, attachment).await;
    let visit = admitted.inspect_err(|refusal| tracing::warn!(host, nqn, "Connect refused: {refusal}"))?;
    controller.set_namespace(visit.namespace().unwrap_or(FIRST_NAMESPACE));
    Ok(Some(visit))
}

/// Lets the host close the connection, within the login timeout. Linux discards a response if the connection
/// closes right behind it, and its user would not learn the cause.
async fn refuse(link: &mut Link, reason: &'static str) -> EndReason {
    _ = link.next_request().await;
    EndReason::ClosedByTarget(reason)
}

async fn accept<D: BlockDevice>(
    fabric: &Fabric<D>,
    request: &Request,
) -> Result<(Connect, Arc<Controller<D>>), Completion> {
    let connect = Connect::parse(&request.command, &request.data)?;
    let nqn = &connect.names.subsystem;
    // The device stores the attached users, so it must be ready before authentication starts.
    fabric.shared.wait_ready(nqn).await;
    let grant = fabric.grant(&connect.names)?;
    let controller = if connect.queue > 0 {
        let is_own =
            |found: &Arc<Controller<D>>| found.names == connect.names && found.grant == grant && found.is_enabled();
        fabric.controllers.find(connect.controller).filter(is_own).ok_or_else(|| Parameter::Controller.invalid())?
    } else if connect.names.is_discovery() || fabric.accepts_controller(nqn) {
        let random = getrandom::u32().map_err(|_| Status::INTERNAL)?;
        let is_standby = fabric.served(nqn).is_none();
        fabric.controllers.create(connect.names.clone(), grant, is_standby, random).ok_or(Status::CONTROLLER_BUSY)?
    } else {
        return Err(Status::CONTROLLER_BUSY.into());
    };
    Ok((connect, controller))
}

fn begin(names: &Names, keys: Keys) -> std::io::Result<Transaction> {
    let mut nonce = [0; _];
    getrandom::fill(&mut nonce)?;
    Ok(Transaction::new(names.clone(), keys, nonce))
}

/// A later transaction on a queue, which a host starts when its key is changed. Other commands continue meanwhile.
#[derive(Default)]
pub(super) struct Reauthentication(Option<Transaction>);

impl Reauthentication {
    pub(super) fn on_request(
        &mut self,
        fabric: &Fabric<impl BlockDevice>,
        names: &Names,
        request: Request,
        queue: &mut Queue,
    ) -> Result<(), EndReason> {
        let mut transaction = match (self.0.take(), fabric.grant(names).ok().and_then(|grant| grant.keys)) {
            (Some(transaction), _) => transaction,
            (None, Some(keys)) => begin(names, keys)?,
            (None, None) => {
                queue.complete(request.ticket, Status::INVALID_FIELD.into());
                return Ok(());
            }
        };
        queue.complete(request.ticket, transaction.on_command(&request.command, &request.data));
        match transaction.verdict() {
            None => self.0 = Some(transaction),
            Some(true) => {}
            Some(false) => return Err(EndReason::ClosedByTarget("reauthentication failed")),
        }
        Ok(())
    }
}
