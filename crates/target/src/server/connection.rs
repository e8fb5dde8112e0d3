//! The life of one connection: login, the full feature phase, and draining its device calls.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ballast_api::VolumeId;
use ballast_client::BlockDevice;
use ballast_rpc::accept::Slot;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::engine::{self, ConnectionInfo, Engine};
use super::hosts::{Refusal, Visit};
use super::reason::EndReason;
use super::registry::{Control, Registration, Shared};
use super::writer::Writer;
use crate::hosts::rules::{Attachment, Route};
use crate::iscsi::framing::Deframer;
use crate::iscsi::keys::DEFAULT_RECV_DATA;
use crate::iscsi::login::{LoginMachine, LoginOutcome, LoginStatus, LoginStep};
use crate::iscsi::pdu::OutPdu;
use crate::iscsi::session::Session;
use crate::iscsi::text;
use crate::scsi::Attention;

/// A normal session's registration and control channel; `None` for a discovery session.
type Claim<D> = Option<(Registration<D>, mpsc::UnboundedReceiver<Control>)>;

/// The result of a login.
struct Login<D> {
    outcome: LoginOutcome,
    claim: Claim<D>,
    attention: Attention,
    /// `None` for a discovery session, or if the process records no hosts.
    visit: Option<Visit>,
}

/// Serves a connection until it closes.
pub(super) async fn serve<D: BlockDevice>(
    shared: Arc<Shared<D>>,
    mut stream: TcpStream,
    peer: SocketAddr,
    mut slot: Slot,
    mut stop: watch::Receiver<bool>,
) {
    let mut deframer = Deframer::new(DEFAULT_RECV_DATA as usize);
    let login = async { slot.guard(login(&shared, &mut stream, &mut deframer, peer)).await? };
    let done = tokio::select! {
        done = login => done,
        () = super::stopped(&mut stop) => return,
    };
    let Login { outcome, claim, attention, visit } = match done {
        Ok(done) => done,
        Err(reason) => {
            tracing::debug!(%peer, %reason, "connection ended before login was complete");
            return;
        }
    };
    let name = outcome.target.clone().unwrap_or_else(|| "discovery".into());
    tracing::info!(%peer, initiator = %outcome.initiator, target = %name, tsih = outcome.tsih, "session opened");
    let digests = outcome.params.digests;
    deframer.set_full_feature(digests, shared.config.offer.max_recv_data as usize);
    let mut writer = Writer::new();
    writer.set_digests(digests);
    let session = Session::new(&outcome, attention);
    let (arrival, recorded) = visit.map(Visit::check_arrival).unzip();
    let (local, initiator) = (stream.local_addr().unwrap_or(peer), outcome.initiator.clone());
    let info = ConnectionInfo { local, initiator, arrival: arrival.unwrap_or_default() };
    let discovery = claim.is_none();
    // Discovery often needs no credentials, so such sessions must not be able to use up the slots.
    if discovery {
        slot.set_anonymous()
    } else {
        slot.set_trusted()
    }
    let engine = Engine::new(shared, stream, info, deframer, writer, session, claim);
    let run = async {
        let (reason, visit) = futures_util::future::join(engine::run(engine), async { recorded?.await }).await;
        if let (EndReason::Logout, Some(visit)) = (&reason, visit) {
            visit.log_out().await;
        }
        reason
    };
    let reason = tokio::select! {
        reason = run => reason,
        expired = slot.expired(), if discovery => expired.into(),
        // Normal sessions get a logout request on their control channel. A discovery session has no
        // state to save.
        () = super::stopped(&mut stop), if discovery => EndReason::ClosedByTarget("the target is shutting down"),
    };
    tracing::info!(%peer, initiator = %outcome.initiator, target = %name, tsih = outcome.tsih, %reason, "session ended");
}

async fn login<D: BlockDevice>(
    shared: &Shared<D>,
    stream: &mut TcpStream,
    deframer: &mut Deframer,
    peer: SocketAddr,
) -> Result<Login<D>, EndReason> {
    let mut machine = LoginMachine::new(shared.config.offer.clone(), shared.new_tsih(), shared.new_challenge()?);
    loop {
        let Some(pdu) = deframer.next_pdu()? else {
            if stream.read_buf(&mut deframer.space()).await? == 0 {
                return Err(EndReason::ClosedByInitiator);
            }
            continue;
        };
        // The device stores the attached users, so it must be ready before authentication starts.
        if let Some((_, iqn)) =
            text::parse(&pdu.data).unwrap_or_default().into_iter().find(|(key, _)| key == "TargetName")
        {
            shared.wait_ready(&iqn).await;
        }
        match machine.on_pdu(&pdu, shared) {
            LoginStep::Continue(reply) => send(stream, reply).await?,
            LoginStep::Fail(reply, status) => {
                send(stream, reply).await?;
                return Err(EndReason::Login(status));
            }
            LoginStep::Drop => return Err(EndReason::NotLogin),
            LoginStep::Done(reply, outcome) => {
                // The claim may wait for older sessions to drain. Respond before the login times out.
                let opened = open(shared, *outcome, machine.chap_user(), peer);
                let opened = timeout(shared.config.login_timeout * 3 / 4, opened).await;
                return match opened.unwrap_or(Err(LoginStatus::ServiceUnavailable)) {
                    Ok(login) => Ok(send(stream, reply).await.map(|()| login)?),
                    Err(status) => {
                        // The rejection skips the StatSN of the unsent response. Initiators
                        // tolerate that.
                        send(stream, machine.refuse(status)).await?;
                        Err(EndReason::Login(status))
                    }
                };
            }
        }
    }
}

/// Registers and records a normal session. The registration comes first, because it keeps a revert from starting.
async fn open<D: BlockDevice>(
    shared: &Shared<D>,
    outcome: LoginOutcome,
    chap_user: Option<&str>,
    peer: SocketAddr,
) -> Result<Login<D>, LoginStatus> {
    let Some(iqn) = outcome.target.as_deref() else {
        return Ok(Login { outcome, claim: None, attention: Attention::PowerOn, visit: None });
    };
    let (registration, control, has_replaced) = shared.claim(iqn, &outcome, chap_user, peer).await?;
    let mut visit = None;
    if let Some(hosts) = shared.hosts.get() {
        let attachment = Attachment {
            host: outcome.initiator.clone(),
            address: peer.ip().to_canonical(),
            volume: VolumeId::from_bytes(registration.target.unit.geometry.naa),
            route: Route::Iscsi { isid: outcome.isid },
        };
        visit = Some(hosts.admit(iqn, attachment).await.map_err(|refusal| {
            tracing::warn!(%peer, initiator = %outcome.initiator, target = iqn, "login refused: {refusal}");
            match refusal {
                Refusal::Outdated => LoginStatus::Forbidden,
                Refusal::Unreadable(_) => LoginStatus::ServiceUnavailable,
            }
        })?);
    }
    let attention = if has_replaced { Attention::NexusLoss } else { Attention::PowerOn };
    Ok(Login { outcome, claim: Some((registration, control)), attention, visit })
}

/// Sends a login response. Digests start with the full feature phase (RFC 7143 section 6.3).
async fn send(stream: &mut TcpStream, pdu: OutPdu) -> io::Result<()> {
    let mut writer = Writer::new();
    writer.push(pdu);
    std::future::poll_fn(|cx| writer.poll_flush(cx, stream)).await?;
    stream.flush().await
}
