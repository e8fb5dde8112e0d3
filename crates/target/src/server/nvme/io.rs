//! The task of an I/O queue. As for an iSCSI session, one task reads, executes and writes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ballast_client::{BlockDevice, DeviceError, LOGICAL_BLOCK, traced};
use ballast_shard::{FutureSet, batch};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{timeout, timeout_at};

use super::controllers::Controller;
use super::fabric::Fabric;
use super::link::Link;
use super::login::Reauthentication;
use crate::latency::{Kind, Trace};
use crate::nvme::admin::Phase;
use crate::nvme::auth::is_authentication;
use crate::nvme::command::{Completion, Status};
use crate::nvme::io::{Fenced, Operation};
use crate::nvme::queue::{Request, Ticket};
use crate::server::budget::Share;
use crate::server::reason::EndReason;
use crate::server::registry::Target;
use crate::server::throttle::Gate;

/// How long a command waits for a volume that is known to be unavailable, or for a standby to take over. Linux resets
/// a controller whose command takes 30 s, and retries without a limit. After an error it tries five more times.
const SHORT_WAIT: Duration = Duration::from_secs(10);

type Finished = (Ticket, Result<Completion, Fenced>, Trace);

/// A command that may start.
struct Job<'a, D> {
    target: &'a Target<D>,
    operation: Operation,
    request: Request,
}

async fn execute<D: BlockDevice>(job: Job<'_, D>, started: Instant) -> Finished {
    let Job { target, operation, request } = job;
    let kind = operation.kind();
    let (outcome, exchange) = if target.is_unavailable.load(Ordering::Relaxed) && !Box::pin(recovers(target)).await {
        (Ok(Status::NOT_READY.into()), None)
    } else {
        traced(operation.execute(&*target.unit.device, request.data)).await
    };
    if outcome.as_ref().is_ok_and(|completion| completion.status == Status::NOT_READY) {
        target.is_unavailable.store(true, Ordering::Relaxed);
    }
    if let Ok(completion) = &outcome {
        target.health.count(kind == Kind::Write, completion.status);
    }
    (request.ticket, outcome, Trace { kind, read: request.received, started, exchange })
}

/// Tests the device with a read, which unlike a write can be abandoned.
async fn recovers(target: &Target<impl BlockDevice>) -> bool {
    let read = timeout(SHORT_WAIT, target.unit.device.read(0, LOGICAL_BLOCK as u32)).await;
    let is_unavailable = matches!(read, Err(_) | Ok(Err(DeviceError::Unavailable(_))));
    target.is_unavailable.store(is_unavailable, Ordering::Relaxed);
    !is_unavailable
}

struct Engine<'a, D> {
    fabric: &'a Fabric<D>,
    controller: &'a Controller<D>,
    link: Link,
    memory: Share,
    /// Created with the first command, because a standby has no limits to share.
    gate: Option<Gate>,
    /// The wait of a write for its controller to become the primary.
    promotion: Option<BoxFuture<'a, ()>>,
    /// The wait of a command for a standby to take over. Only a host that ignores ANA sends it one.
    activation: Option<BoxFuture<'a, ()>>,
    reauthentication: Reauthentication,
    /// Commands with a queued response, by the stream offset at which it ends.
    responses: VecDeque<(u64, Trace)>,
}

/// Runs a queue until it closes and its last device call has returned.
pub(super) async fn run<D: BlockDevice>(fabric: &Fabric<D>, mut link: Link, controller: &Controller<D>) -> EndReason {
    link.queue.allow_io();
    let mut engine = Engine {
        fabric,
        controller,
        link,
        memory: fabric.shared.budget.share(),
        gate: None,
        promotion: None,
        activation: None,
        reauthentication: Reauthentication::default(),
        responses: VecDeque::new(),
    };
    let mut running = FutureSet::default();
    let work = poll_fn(|cx| {
        loop {
            if let Err(reason) = ready!(engine.turn(cx, &mut running, execute)) {
                return Poll::Ready(reason);
            }
        }
    });
    let reason = tokio::select! {
        biased;
        () = controller.reaches(Phase::Stopped) => EndReason::ClosedByTarget(controller.reason()),
        reason = work => reason,
    };
    // Close the socket and discard the commands that have not started. The others keep their memory.
    drop((engine.link, engine.gate, engine.promotion));
    while running.next().await.is_some() {}
    reason
}

impl<'a, D: BlockDevice> Engine<'a, D> {
    /// Collects completions, starts commands, writes once and reads once. Pending if nothing is left to do.
    fn turn<F: Future<Output = Finished>>(
        &mut self,
        cx: &mut Context<'_>,
        running: &mut FutureSet<F>,
        launch: impl Fn(Job<'a, D>, Instant) -> F,
    ) -> Poll<Result<(), EndReason>> {
        // New commands start here, and their requests to the leader share a write.
        batch(|| {
            while let Poll::Ready(Some(finished)) = running.poll_next_unpin(cx) {
                self.finish(finished);
            }
        });
        if !self.controller.is_enabled() {
            _ = self.link.poll_flush(cx);
            return Poll::Ready(Err(EndReason::ClosedByTarget(self.controller.reason())));
        }
        let (queue, unsent) = (&mut self.link.queue, self.link.writer.backlog());
        queue.set_allowance(self.memory.update(queue.held() + unsent));
        queue.admit(unsent);
        let mut started = None;
        while let Some(job) = self.next_job(cx)? {
            running.push(launch(job, *started.get_or_insert_with(Instant::now)));
        }
        if started.is_some() {
            return Poll::Ready(Ok(()));
        }
        let written = self.link.writer.written();
        _ = self.link.poll_flush(cx)?;
        let has_written = self.link.writer.written() > written;
        if has_written {
            self.record_latencies();
        }
        let has_read = self.link.queue.wants_input(self.link.writer.backlog()) && self.link.poll_input(cx)?.is_ready();
        if has_written || has_read { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn finish(&mut self, (ticket, outcome, trace): Finished) {
        let Ok(completion) = outcome else { return self.controller.close("another target has taken over the volume") };
        self.link.queue.complete(ticket, completion);
        self.link.collect_output();
        self.responses.push_back((self.link.writer.end(), trace));
    }

    /// The next command, unless it must wait. Those that need no device call are completed on the way.
    fn next_job(&mut self, cx: &mut Context<'_>) -> Result<Option<Job<'a, D>>, EndReason> {
        while let Some(next) = self.link.queue.peek() {
            if self.controller.target().is_none() && !is_authentication(&next.command) {
                let (controller, deadline) = (self.controller, next.received + SHORT_WAIT);
                let wait = || timeout_at(deadline.into(), controller.activated()).map(drop).boxed();
                if self.activation.get_or_insert_with(wait).poll_unpin(cx).is_pending() {
                    break;
                }
                self.activation = None;
            }
            let namespace = self.controller.namespace();
            let parse = |target: &'a Target<D>| {
                Ok((target, Operation::parse(&next.command, &next.data, namespace, target.unit.state())?))
            };
            let parsed = self.controller.target().ok_or(Status::INACCESSIBLE).and_then(parse);
            if let Ok((target, operation)) = &parsed
                && self.poll_admit(cx, target, operation).is_pending()
            {
                break;
            }
            let Some(request) = self.link.queue.take() else { break };
            match parsed {
                Ok((target, operation)) => return Ok(Some(Job { target, operation, request })),
                Err(_) if is_authentication(&request.command) => {
                    self.reauthentication.on_request(
                        self.fabric,
                        &self.controller.names,
                        request,
                        &mut self.link.queue,
                    )?;
                }
                Err(status) => {
                    // A waiting write fails if the volume turns read-only. Its place would block other queues.
                    self.gate = None;
                    self.promotion = None;
                    self.link.queue.complete(request.ticket, status.into());
                }
            }
        }
        Ok(None)
    }

    fn poll_admit(&mut self, cx: &mut Context<'_>, target: &Target<D>, operation: &Operation) -> Poll<()> {
        let (fabric, controller) = (self.fabric, self.controller);
        if operation.writes() && !controller.may_write() {
            ready!(self.promotion.get_or_insert_with(|| fabric.controllers.promote(controller).boxed()).poll_unpin(cx));
        }
        let Some(bytes) = operation.io_bytes() else { return Poll::Ready(()) };
        self.gate.get_or_insert_with(|| Gate::new(target.throttle.clone())).poll_admit(cx, bytes)
    }

    fn record_latencies(&mut self) {
        let Some(target) = self.controller.target() else { return };
        let (now, written) = (Instant::now(), self.link.writer.written());
        while let Some((_, trace)) = self.responses.pop_front_if(|(end, _)| *end <= written) {
            target.latency.record(&trace, now);
        }
    }
}
