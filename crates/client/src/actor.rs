//! The shell around [`Core`]: one task owns the stream, the timers and the unanswered operations.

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

/// How often deadlines are looked at. An idle volume with nothing unanswered is not woken at all.
const TICK: Duration = Duration::from_millis(250);

/// Longer than any reachable machine takes to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Operations taken from the channel in one go.
const BATCH: usize = 64;

pub(crate) type Ticket = oneshot::Sender<Answer>;

/// What the asker gets.
pub(crate) struct Answer {
    pub(crate) result: OpResult,
    /// When the leader was asked and had answered, if it was one.
    pub(crate) exchange: Option<Exchange>,
}

/// What reaches the actor from outside.
pub(crate) enum Command {
    Submit(Op, Ticket),
    Replicas(Vec<(PoolId, Endpoint)>),
    LookAgain,
}

type Connected = Result<Stream, String>;

/// How a step towards the leader has ended.
enum Step {
    Connected(Connected),
    Detoured,
}

struct Stream {
    out: mpsc::UnboundedSender<VolumeRequest>,
    answers: BoxStream<'static, Result<VolumeResponse, tonic::Status>>,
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
    // When what is being done became known.
    let mut now = clock();
    let mut actions = core.start(now);
    loop {
        for action in actions.drain(..) {
            match action {
                Action::Send(request) => {
                    busy_poll::message(Next::Answer);
                    // The channel is bounded by the unanswered operations. If the stream is gone its reader says so.
                    if let Some(stream) = &stream {
                        _ = stream.out.send(request);
                    }
                }
                Action::Complete(ticket, result, sent) => {
                    busy_poll::message(if core.is_busy() { Next::Answer } else { Next::Request });
                    let exchange = sent.map(|sent| Exchange { sent, answered: now });
                    _ = ticket.send(Answer { result, exchange });
                }
                Action::Capacity(blocks) => _ = shared.blocks.fetch_max(blocks.0, Ordering::AcqRel),
                Action::Kept(state) => _ = shared.kept.send_replace(Some(Saved::decode(state))),
                Action::Connect { pool, at, pause } => {
                    stream = None;
                    // Where our own list has it, it is tried when its turn comes.
                    let said = at.as_deref().and_then(|at| at.parse().ok());
                    let endpoint = said.or_else(|| replicas.get(&pool).cloned());
                    connecting = Some(Box::pin(async move { Step::Connected(connect(endpoint, pool, pause).await) }));
                }
                Action::Detour { pool, request } => {
                    stream = None;
                    let (endpoint, volume) = (replicas.get(&pool).cloned(), shared.name.clone());
                    connecting = Some(Box::pin(async move {
                        let result = tokio::time::timeout(LEAD_TIMEOUT, ask_to_lead(endpoint, request)).await;
                        let refusal = result.unwrap_or_else(|_| Err(String::from("no response"))).err();
                        tracing::info!(%volume, %pool, refusal, "no progress through the leader; asked another pool to lead");
                        Step::Detoured
                    }));
                }
            }
        }
        publish(&core, &shared);
        // Deadlines exist only while something is unanswered or no leader is known.
        let timed = core.is_busy();
        tokio::select! {
            count = commands.recv_many(&mut batch, BATCH) => {
                if count == 0 {
                    return;
                }
                now = clock();
                for command in batch.drain(..) {
                    match command {
                        Command::Submit(op, ticket) => actions.extend(core.submit(now, op, ticket)),
                        Command::LookAgain if core.is_online() => actions.extend(core.lost(now)),
                        Command::LookAgain => {}
                        Command::Replicas(new) => {
                            core.set_replicas(new.iter().map(|(pool, _)| *pool).collect());
                            replicas = new.into_iter().collect();
                        }
                    }
                }
            }
            answer = next_answer(&mut stream), if stream.is_some() => match answer {
                Ok(response) => {
                    now = clock();
                    actions = core.response(now, response);
                }
                Err(why) => {
                    tracing::info!(volume = %shared.name, why, "the stream to the leader ended");
                    // A fenced core asks for no other one, and an ended stream would say so again and again, without rest.
                    stream = None;
                    actions = core.lost(clock());
                }
            },
            result = poll_connecting(&mut connecting), if connecting.is_some() => {
                connecting = None;
                match result {
                    Step::Detoured => actions = core.detoured(clock()),
                    Step::Connected(Ok(new)) => {
                        stream = Some(new);
                        actions.push(core.connected());
                    }
                    Step::Connected(Err(why)) => {
                        tracing::debug!(volume = %shared.name, why, "no stream");
                        actions = core.lost(clock());
                    }
                }
            }
            _ = timer.tick(), if timed => actions = core.tick(clock()),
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

async fn next_answer(stream: &mut Option<Stream>) -> Result<VolumeResponse, String> {
    match stream {
        Some(stream) => match stream.answers.next().await.transpose() {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err("closed by the replica".to_owned()),
            Err(status) => Err(status.message().to_owned()),
        },
        None => std::future::pending().await,
    }
}

async fn ask_to_lead(endpoint: Option<Endpoint>, request: TakeLeadRequest) -> Result<(), String> {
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
    let (out, requests) = mpsc::unbounded_channel();
    let (requests, failed) = (UnboundedReceiverStream::new(requests), |error| format!("{endpoint}: {error}"));
    if let Some(connection) = Connection::open(&endpoint, Service::Volume, DIAL_TIMEOUT).await.map_err(failed)? {
        return Ok(Stream { out, answers: connection.start(requests).boxed() });
    }
    let mut client = ReplicaClient::new(endpoint.connect().await.map_err(failed)?)
        .max_decoding_message_size(ballast_rpc::MAX_MESSAGE)
        .max_encoding_message_size(ballast_rpc::MAX_MESSAGE);
    let response = client.volume(requests).await.map_err(|status| format!("{endpoint}: {}", status.message()))?;
    Ok(Stream { out, answers: response.into_inner().boxed() })
}
