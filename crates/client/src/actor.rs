//! The task that drives [`Core`]. It owns the stream, the timers and the pending operations.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ballast_api::PoolId;
use ballast_api::replica::detour_client::DetourClient;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::{TakeLeadRequest, VolumeRequest, VolumeResponse};
use ballast_rpc::Endpoint;
use ballast_rpc::busy_poll::{self, Next};
use ballast_rpc::framed::{Connection, Service};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::core::{Action, Core, LEAD_TIMEOUT, Op, OpResult};
use crate::saved::Saved;
use crate::status::{Shared, VolumeState};
use crate::trace::Exchange;

/// How often deadlines are checked. An idle volume is never woken.
const TICK: Duration = Duration::from_millis(250);

/// Longer than any reachable machine takes to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The most commands received from the channel at once.
const BATCH: usize = 64;

pub(crate) type Ticket = oneshot::Sender<Completion>;

/// The outcome of an operation, as sent to its submitter.
pub(crate) struct Completion {
    pub(crate) result: OpResult,
    /// The timing of the request, if a leader responded.
    pub(crate) exchange: Option<Exchange>,
}

/// A message from the volume's handle to the actor.
pub(crate) enum Command {
    Submit(Op, Ticket),
    Replicas(Vec<(PoolId, Endpoint)>),
    Reconnect,
}

type Connected = Result<Stream, String>;

/// The outcome of a connection attempt or a detour.
enum Step {
    Connected(Connected),
    Detoured,
}

struct Stream {
    sender: mpsc::UnboundedSender<VolumeRequest>,
    responses: BoxStream<'static, Result<VolumeResponse, tonic::Status>>,
}

/// Runs until all handles of the volume are gone.
pub(crate) async fn run(
    mut core: Core<Ticket>,
    mut replicas: HashMap<PoolId, Endpoint>,
    mut commands: mpsc::UnboundedReceiver<Command>,
    shared: Arc<Shared>,
) {
    let mut stream: Option<Stream> = None;
    let mut connecting: Option<BoxFuture<'static, Step>> = None;
    let mut batch = Vec::with_capacity(BATCH);
    let mut timer = tokio::time::interval(TICK);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // The time of the event that produced `actions`.
    let mut now = clock();
    let mut actions = core.start(now);
    loop {
        for action in actions.drain(..) {
            match action {
                Action::Send(request) => {
                    busy_poll::message(Next::Answer);
                    // The pending operations bound this channel. A closed stream is detected on the
                    // receiving side.
                    if let Some(stream) = &stream {
                        _ = stream.sender.send(request);
                    }
                }
                Action::Complete(ticket, result, sent) => {
                    busy_poll::message(if core.is_busy() { Next::Answer } else { Next::Request });
                    let exchange = sent.map(|sent| Exchange { sent, answered: now });
                    _ = ticket.send(Completion { result, exchange });
                }
                Action::Capacity(blocks) => _ = shared.blocks.fetch_max(blocks.0, Ordering::AcqRel),
                Action::SavedState(state) => _ = shared.saved.send_replace(Some(Saved::decode(state))),
                Action::Connect { pool, at, pause } => {
                    stream = None;
                    // Prefer the hinted endpoint. The listed endpoint is tried later, in
                    // round-robin order.
                    let hinted = at.as_deref().and_then(|at| at.parse().ok());
                    let endpoint = hinted.or_else(|| replicas.get(&pool).cloned());
                    connecting = Some(Box::pin(async move { Step::Connected(connect(endpoint, pool, pause).await) }));
                }
                Action::Detour { pool, request } => {
                    stream = None;
                    let (endpoint, volume) = (replicas.get(&pool).cloned(), shared.name.clone());
                    connecting = Some(Box::pin(async move {
                        let result = tokio::time::timeout(LEAD_TIMEOUT, request_leadership(endpoint, request)).await;
                        let refusal = result.unwrap_or_else(|_| Err(String::from("no response"))).err();
                        tracing::info!(%volume, %pool, refusal, "no progress through the leader; asked another pool to lead");
                        Step::Detoured
                    }));
                }
            }
        }
        core.validate();
        publish(&core, &shared);
        // Deadlines exist only while an operation is pending or the leader is unknown.
        let has_deadlines = core.is_busy();
        tokio::select! {
            count = commands.recv_many(&mut batch, BATCH) => {
                if count == 0 {
                    return;
                }
                now = clock();
                for command in batch.drain(..) {
                    match command {
                        Command::Submit(op, ticket) => actions.extend(core.submit(now, op, ticket)),
                        Command::Reconnect if core.is_online() => actions.extend(core.on_disconnected(now)),
                        Command::Reconnect => {}
                        Command::Replicas(new) => {
                            core.set_replicas(new.iter().map(|(pool, _)| *pool).collect());
                            replicas = new.into_iter().collect();
                        }
                    }
                }
            }
            received = next_response(&mut stream), if stream.is_some() => match received {
                Ok(response) => {
                    now = clock();
                    actions = core.on_response(now, response);
                }
                Err(why) => {
                    tracing::info!(volume = %shared.name, why, "the stream to the leader ended");
                    // A fenced core never reconnects, and polling the ended stream would spin.
                    stream = None;
                    actions = core.on_disconnected(clock());
                }
            },
            result = poll_connecting(&mut connecting), if connecting.is_some() => {
                connecting = None;
                match result {
                    Step::Detoured => actions = core.on_detour_finished(clock()),
                    Step::Connected(Ok(new)) => {
                        stream = Some(new);
                        actions.extend([core.present_receipt(), core.on_connected()]);
                    }
                    Step::Connected(Err(why)) => {
                        tracing::debug!(volume = %shared.name, why, "no stream");
                        actions = core.on_disconnected(clock());
                    }
                }
            }
            _ = timer.tick(), if has_deadlines => actions = core.tick(clock()),
        }
    }
}

/// The runtime's clock, so that the simulator controls the deadlines.
fn clock() -> Instant {
    tokio::time::Instant::now().into_std()
}

fn publish(core: &Core<Ticket>, shared: &Shared) {
    let state = if core.is_fenced() {
        VolumeState::Fenced
    } else if core.is_online() {
        VolumeState::Online
    } else if core.epoch().0 == 0 {
        VolumeState::Opening
    } else {
        VolumeState::Waiting
    };
    shared.retries.store(core.retries(), Ordering::Relaxed);
    let new = (state, core.epoch(), core.leader());
    shared.status.send_if_modified(|old| {
        let changed = *old != new;
        if changed {
            tracing::info!(volume = %shared.name, ?state, epoch = new.1.0, "volume state");
            *old = new;
        }
        changed
    });
}

async fn next_response(stream: &mut Option<Stream>) -> Result<VolumeResponse, String> {
    match stream {
        Some(stream) => match stream.responses.next().await.transpose() {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err("closed by the replica".to_owned()),
            Err(status) => Err(status.message().to_owned()),
        },
        None => std::future::pending().await,
    }
}

async fn request_leadership(endpoint: Option<Endpoint>, request: TakeLeadRequest) -> Result<(), String> {
    let endpoint = endpoint.ok_or("its address is not known")?;
    let channel = endpoint.connect().await.map_err(|error| error.to_string())?;
    DetourClient::new(channel).take_lead(request).await.map(drop).map_err(|status| status.message().to_owned())
}

async fn poll_connecting(connecting: &mut Option<BoxFuture<'static, Step>>) -> Step {
    match connecting {
        Some(connecting) => connecting.await,
        None => std::future::pending().await,
    }
}

async fn connect(endpoint: Option<Endpoint>, pool: PoolId, pause: Duration) -> Connected {
    tokio::time::sleep(pause).await;
    let endpoint = endpoint.ok_or_else(|| format!("the address of pool {pool} is not known"))?;
    let (sender, requests) = mpsc::unbounded_channel();
    let (requests, failed) = (UnboundedReceiverStream::new(requests), |error| format!("{endpoint}: {error}"));
    if let Some(connection) = Connection::open(&endpoint, Service::Volume, DIAL_TIMEOUT).await.map_err(failed)? {
        return Ok(Stream { sender, responses: connection.start(requests).boxed() });
    }
    let mut client = ReplicaClient::new(endpoint.connect().await.map_err(failed)?)
        .max_decoding_message_size(ballast_rpc::MAX_MESSAGE)
        .max_encoding_message_size(ballast_rpc::MAX_MESSAGE);
    let response = client.volume(requests).await.map_err(|status| format!("{endpoint}: {}", status.message()))?;
    Ok(Stream { sender, responses: response.into_inner().boxed() })
}
