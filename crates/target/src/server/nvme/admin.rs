//! The task of an admin queue. It also registers its controller as a session, once the target serves the volume.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;

use ballast_api::VolumeId;
use ballast_client::BlockDevice;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::controllers::Controller;
use super::fabric::Fabric;
use super::link::Link;
use super::login::Reauthentication;
use super::subsystem::Subsystem;
use crate::nvme::admin::{Admin, Subject};
use crate::nvme::auth::is_authentication;
use crate::nvme::health::Health;
use crate::nvme::identify::Namespace;
use crate::server::hosts::Visit;
use crate::server::reason::EndReason;
use crate::server::registry::{Control, SessionInfo};

const REVOKED: EndReason = EndReason::ClosedByTarget("its access has changed, or the volume was removed");

pub(super) async fn run<D: BlockDevice>(
    fabric: &Fabric<D>,
    mut link: Link,
    controller: &Controller<D>,
    visit: Option<&Visit>,
    keep_alive_ms: u32,
) -> Result<Infallible, EndReason> {
    let (names, local) = (&controller.names, link.local);
    let subject = || subject(fabric, controller, local);
    let info = SessionInfo {
        initiator: names.host.clone(),
        isid: [0; 6],
        tsih: controller.id,
        connected_from: link.peer,
        digests: link.queue.digests(),
    };
    let mut changes = fabric.changes();
    let mut admin = Admin::new(controller.id, names.subsystem.clone(), keep_alive_ms, &subject()?);
    let mut activation = pin!(activate(fabric, controller, visit, info));
    let mut control: Option<mpsc::UnboundedReceiver<Control>> = None;
    let mut reauthentication = Reauthentication::default();
    // A controller cannot ping its host, so probes wait for the next Keep Alive.
    let mut probes: Vec<oneshot::Sender<()>> = Vec::new();
    let mut last_command = Instant::now();
    loop {
        tokio::select! {
            // Commands precede the timer, so that a pause of this process is not blamed on the host.
            biased;
            activated = &mut activation, if control.is_none() => control = Some(activated?),
            Some(message) = async { control.as_mut()?.recv().await } => match message {
                Control::Close(reason) => return Err(EndReason::ClosedByTarget(reason)),
                Control::Drop | Control::RequestLogout => return Err(EndReason::ClosedByTarget("dropped by the target")),
                Control::Probe(alive) => {
                    probes.retain(|probe| !probe.is_closed());
                    probes.push(alive);
                }
                // Only SCSI sessions send this, and a target has one protocol.
                Control::Reset(..) => {}
            },
            request = link.next_request() => {
                let request = request?;
                last_command = Instant::now();
                controller.count_admin_command();
                probes.drain(..).for_each(|probe| _ = probe.send(()));
                if is_authentication(&request.command) {
                    reauthentication.on_request(fabric, names, request, &mut link.queue)?;
                } else {
                    admin.on_request(request, &subject()?, &mut link.queue);
                }
            }
            _ = changes.changed() => {}
            () = controller.changed.notified() => {}
            () = sleep_until(last_command + admin.keep_alive_timeout()) => return Err(EndReason::KeepAliveTimeout),
        }
        controller.advance(admin.phase());
        controller.set_shut_down(admin.is_shut_down());
        if names.is_discovery() {
            // Its commands take time in proportion to the number of volumes.
            tokio::task::yield_now().await;
        } else {
            admin.notify(Instant::now().into_std(), &subject()?, &mut link.queue);
            controller.set_listening(admin.is_listening());
        }
    }
}

fn subject<D: BlockDevice>(
    fabric: &Fabric<D>,
    controller: &Controller<D>,
    local: SocketAddr,
) -> Result<Subject, EndReason> {
    let names = &controller.names;
    if names.is_discovery() {
        return Ok(Subject::Discovery(fabric.discover(names), fabric.portals_from(local)));
    }
    let (uuid, state, health) = match controller.target() {
        Some(target) => (target.unit.geometry.naa, target.unit.state(), target.health.get()),
        None => {
            let subsystem = still_granted(fabric.subsystem(&names.subsystem), controller)?;
            (subsystem.uuid, subsystem.state, Health::default())
        }
    };
    Ok(Subject::Volume(Namespace { id: controller.namespace(), uuid, state, ana: controller.ana(), health }))
}

fn still_granted<D>(subsystem: Option<Subsystem>, controller: &Controller<D>) -> Result<Subsystem, EndReason> {
    let stays = |found: &Subsystem| found.grant(&controller.names).is_some_and(|now| controller.grant.outlasts(&now));
    subsystem.filter(stays).ok_or(REVOKED)
}

/// Waits until this process serves the volume, and registers the controller with its target.
async fn activate<D: BlockDevice>(
    fabric: &Fabric<D>,
    controller: &Controller<D>,
    visit: Option<&Visit>,
    info: SessionInfo,
) -> Result<mpsc::UnboundedReceiver<Control>, EndReason> {
    let mut changes = fabric.changes();
    let target = loop {
        match fabric.shared.find(&controller.names.subsystem) {
            Some(target) => break target,
            None => _ = changes.changed().await,
        }
    };
    // This fails on a stored state of unknown form, which might hold a revocation.
    target.unit.reservations.load(&*target.unit.device).await?;
    // A standby authenticated the host against attachments that may have changed since.
    still_granted(Subsystem::of(&target), controller)?;
    let registered = fabric.shared.register(&target, info, controller.grant.user.as_deref());
    let (registration, control) = registered.map_err(EndReason::Login)?;
    // This follows the registration, which keeps a revert from starting.
    if let Some(visit) = visit
        && (!visit.is_for(VolumeId::from_bytes(target.unit.geometry.naa)) || visit.is_outdated().await?)
    {
        return Err(EndReason::ClosedByTarget("the volume was rolled back or replaced"));
    }
    fabric.controllers.activate(controller, registration);
    Ok(control)
}
