//! Connects [`Core`] to the network and the clock.
//!
//! A caller sends its own request. One task receives the responses, reconnects, and checks the deadlines. Each
//! event and its actions share one lock, so that requests reach the stream in the core's order.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use ballast_api::PoolId;
use ballast_rpc::Endpoint;
use ballast_rpc::busy_poll::{self, Next};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Interval, MissedTickBehavior};

use crate::core::{Action, Core, LEAD_TIMEOUT, Op, OpResult};
use crate::saved::Saved;
use crate::status::{Shared, VolumeState};
use crate::stream::{Connected, Requests, Responses, connect, request_leadership};
use crate::trace::Exchange;

/// How often deadlines are checked. An idle volume is never woken.
const TICK: Duration = Duration::from_millis(250);

pub(crate) type Ticket = oneshot::Sender<Completion>;

/// The outcome of an operation, as sent to its submitter.
pub(crate) struct Completion {
    pub(crate) result: OpResult,
    /// The timing of the request, if a leader responded.
    pub(crate) exchange: Option<Exchange>,
}

/// The handle of a running client. Dropping it ends the task.
pub(crate) struct Driver {
    client: Arc<Slot>,
    task: AbortHandle,
}

/// Empty once the task has ended.
type Slot = Mutex<Option<Client>>;

fn lock(slot: &Slot) -> MutexGuard<'_, Option<Client>> {
    // A panic may have left the core half changed, so it closes the client.
    slot.lock().unwrap_or_else(|poisoned| {
        let mut client = poisoned.into_inner();
        *client = None;
        client
    })
}

struct Client {
    core: Core<Ticket>,
    replicas: HashMap<PoolId, Endpoint>,
    shared: Arc<Shared>,
    link: Link,
    timer: Interval,
    /// Cleared by a tick that finds no deadline, so that steady I/O does not wake the task to start the timer.
    is_ticking: bool,
    task: Waker,
}

enum Link {
    Down,
    Connecting(BoxFuture<'static, Connected>),
    Detouring(BoxFuture<'static, ()>),
    Up(Requests, Responses),
}

impl Driver {
    pub(crate) fn start(core: Core<Ticket>, replicas: HashMap<PoolId, Endpoint>, shared: Arc<Shared>) -> Self {
        let mut timer = tokio::time::interval(TICK);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let task = Waker::noop().clone();
        let mut client = Client { core, replicas, shared, link: Link::Down, timer, is_ticking: true, task };
        client.handle(Core::start);
        let client = Arc::new(Mutex::new(Some(client)));
        Self { task: tokio::spawn(Task(client.clone())).abort_handle(), client }
    }

    /// The receiver fails if the task has ended.
    pub(crate) fn submit(&self, op: Op) -> oneshot::Receiver<Completion> {
        let (ticket, completion) = oneshot::channel();
        if let Some(client) = lock(&self.client).as_mut() {
            client.handle(|core, now| core.submit(now, op, ticket));
        }
        completion
    }

    pub(crate) fn reconnect(&self) {
        if let Some(client) = lock(&self.client).as_mut().filter(|client| client.core.is_online()) {
            client.handle(Core::on_disconnected);
        }
    }

    pub(crate) fn set_replicas(&self, replicas: Vec<(PoolId, Endpoint)>) {
        if let Some(client) = lock(&self.client).as_mut() {
            client.core.set_replicas(replicas.iter().map(|(pool, _)| *pool).collect());
            client.replicas = replicas.into_iter().collect();
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Task(Arc<Slot>);

impl Future for Task {
    type Output = ();

    fn poll(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // The lock is released between responses, for callers on other threads.
        let mut is_first = true;
        while let Some(client) = lock(&self.0).as_mut() {
            if std::mem::take(&mut is_first) {
                client.task.clone_from(cx.waker());
                client.poll_timer(cx);
            }
            ready!(client.poll_link(cx));
        }
        Poll::Ready(())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let client = lock(&self.0).take();
        drop(client);
    }
}

impl Client {
    fn poll_timer(&mut self, cx: &mut Context<'_>) {
        while self.is_ticking && self.timer.poll_tick(cx).is_ready() {
            self.handle(Core::tick);
            self.is_ticking = self.core.is_busy();
        }
    }

    /// Handles one event.
    fn poll_link(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.link {
            Link::Down => return Poll::Pending,
            Link::Up(_, responses) => match ready!(responses.poll_next_unpin(cx)) {
                Some(Ok(response)) => self.handle(|core, now| core.on_response(now, response)),
                end => {
                    let why = if let Some(Err(status)) = &end { status.message() } else { "closed by the replica" };
                    tracing::info!(volume = %self.shared.name, why, "the stream to the leader ended");
                    self.link = Link::Down;
                    self.handle(Core::on_disconnected);
                }
            },
            Link::Connecting(attempt) => match ready!(attempt.poll_unpin(cx)) {
                Ok((requests, responses)) => {
                    self.link = Link::Up(requests, responses);
                    self.handle(|core, _| [core.present_receipt(), core.on_connected()]);
                }
                Err(why) => {
                    tracing::debug!(volume = %self.shared.name, why, "no stream");
                    self.link = Link::Down;
                    self.handle(Core::on_disconnected);
                }
            },
            Link::Detouring(request) => {
                ready!(request.poll_unpin(cx));
                self.link = Link::Down;
                self.handle(Core::on_detour_finished);
            }
        }
        Poll::Ready(())
    }

    fn handle<A: IntoIterator<Item = Action<Ticket>>>(&mut self, event: impl FnOnce(&mut Core<Ticket>, Instant) -> A) {
        let now = clock();
        let actions = event(&mut self.core, now);
        actions.into_iter().for_each(|action| self.perform(now, action));
        self.core.validate();
        publish(&self.core, &self.shared);
        if self.core.is_busy() && !std::mem::replace(&mut self.is_ticking, true) {
            self.task.wake_by_ref();
        }
    }

    fn perform(&mut self, now: Instant, action: Action<Ticket>) {
        match action {
            Action::Send(request) => {
                busy_poll::message(Next::Answer);
                if let Link::Up(requests, _) = &self.link {
                    requests.send(request);
                }
            }
            Action::Complete(ticket, result, sent) => {
                busy_poll::message(if self.core.is_busy() { Next::Answer } else { Next::Request });
                let exchange = sent.map(|sent| Exchange { sent, answered: now });
                _ = ticket.send(Completion { result, exchange });
            }
            Action::Capacity(blocks) => self.shared.learn_capacity(blocks),
            Action::SavedState(state) => _ = self.shared.saved.send_replace(Some(Saved::decode(state))),
            Action::Connect { pool, at, pause } => {
                // Prefer the hinted endpoint. The listed endpoint is tried later, in round-robin order.
                let hinted = at.as_deref().and_then(|at| at.parse().ok());
                let endpoint = hinted.or_else(|| self.replicas.get(&pool).cloned());
                self.link = Link::Connecting(connect(endpoint, pool, pause).boxed());
                self.task.wake_by_ref();
            }
            Action::Detour { pool, request } => {
                let (endpoint, volume) = (self.replicas.get(&pool).cloned(), self.shared.name.clone());
                self.link = Link::Detouring(Box::pin(async move {
                    let result = tokio::time::timeout(LEAD_TIMEOUT, request_leadership(endpoint, request)).await;
                    let refusal = result.unwrap_or_else(|_| Err(String::from("no response"))).err();
                    tracing::info!(%volume, %pool, refusal, "no progress through the leader; asked another pool to lead");
                }));
                self.task.wake_by_ref();
            }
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
