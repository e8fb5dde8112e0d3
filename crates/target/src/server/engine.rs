//! The full feature phase of a connection. One task reads, executes and writes, with no handoff.
//!
//! Each iteration collects device completions, starts admitted commands, sends all responses in one
//! vectored write, reads once, and parses the input. The loop repeats until it makes no progress.
//! The task then sleeps until the socket, the device, a control message or a timer wakes it.
//!
//! The task also yields after each text request. SendTargets takes time in proportion to the number
//! of targets, and one read can hold thousands of them, which would starve the other sessions.

use std::collections::VecDeque;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use ballast_client::{BlockDevice, traced};
use ballast_shard::{FutureSet, batch};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::FuturesUnordered;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Interval, MissedTickBehavior, Sleep, interval_at, sleep};

use super::budget::Share;
use super::hosts::ArrivalCheck;
use super::reason::EndReason;
use super::registry::{Control, Portal, Registration, Shared, Target};
use super::throttle::{Gate, Throttle};
use super::writer::Writer;
use crate::iscsi::framing::Deframer;
use crate::iscsi::pdu::{opcode, opcode_of};
use crate::iscsi::session::{AsyncEvent, Env, Event, MAX_SESSION_DATA, Session, Work};
use crate::latency::{Kind, Trace};
use crate::scsi::sense::code;
use crate::scsi::{Completion, InitiatorPort, LogicalUnit, Sense, execute};

/// Seconds that an initiator should wait before it reconnects to a target that dropped it.
const RECONNECT_AFTER: u16 = 1;

/// What the login has established about a connection.
pub(super) struct ConnectionInfo {
    pub(super) local: SocketAddr,
    pub(super) initiator: String,
    pub(super) arrival: ArrivalCheck,
}

/// A connection in the full feature phase.
pub(super) struct Engine<D> {
    shared: Arc<Shared<D>>,
    stream: TcpStream,
    info: ConnectionInfo,
    deframer: Deframer,
    /// Whether parsing stopped early, so that the deframer may still hold complete PDUs.
    parsing_paused: bool,
    writer: Writer,
    session: Session,
    memory: Share,
    gate: Gate,
    registration: Option<Registration<D>>,
    control: Option<mpsc::UnboundedReceiver<Control>>,
    ticks: Interval,
    /// Whether any input has arrived since the last tick.
    received_input: bool,
    opened_at: Instant,
    last_input: Instant,
    /// The tag and send time of the outstanding liveness probe. It may delay new commands; see
    /// [`Self::may_start_commands`].
    probe: Option<(u32, Instant)>,
    /// Whether the initiator has ever responded to a probe. Some firmware initiators never do.
    responds_to_probes: bool,
    /// When input resumed after the connection had been idle.
    resumed_at: Option<Instant>,
    /// When the connection closes, even if the initiator does not cooperate.
    deadline: Option<Pin<Box<Sleep>>>,
    /// Close with this reason after the send queue is flushed.
    closing: Option<EndReason>,
    /// Close with this reason immediately, because the initiator is unresponsive.
    aborting: Option<EndReason>,
    /// Resets of other sessions in flight. Each yields its ticket.
    resets: FuturesUnordered<BoxFuture<'static, u64>>,
    /// Acknowledgements, by ticket, for other sessions that wait for a reset of this session.
    acks: Vec<(u64, oneshot::Sender<()>)>,
    next_ack: u64,
    /// Logins that wait for the response to a probe of this session, by tag.
    probe_waiters: Vec<(u32, oneshot::Sender<()>)>,
    /// Commands with a queued response, ordered by the stream offset at which the response ends.
    queued_responses: VecDeque<(u64, Trace)>,
}

impl<D: BlockDevice> Engine<D> {
    pub(super) fn new(
        shared: Arc<Shared<D>>,
        stream: TcpStream,
        info: ConnectionInfo,
        deframer: Deframer,
        writer: Writer,
        session: Session,
        claim: Option<(Registration<D>, mpsc::UnboundedReceiver<Control>)>,
    ) -> Self {
        let period = shared.config.nop_interval;
        let mut ticks = interval_at(tokio::time::Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (registration, control) = claim.unzip();
        let memory = shared.budget.share();
        let gate = Gate::new(
            registration.as_ref().map_or_else(Throttle::unlimited, |registration| registration.target.throttle.clone()),
        );
        Self {
            shared,
            stream,
            info,
            deframer,
            parsing_paused: false,
            writer,
            session,
            memory,
            gate,
            registration,
            control,
            ticks,
            received_input: false,
            opened_at: Instant::now(),
            last_input: Instant::now(),
            probe: None,
            responds_to_probes: false,
            resumed_at: None,
            deadline: None,
            closing: None,
            aborting: None,
            resets: FuturesUnordered::new(),
            acks: Vec::new(),
            next_ack: 0,
            probe_waiters: Vec::new(),
            queued_responses: VecDeque::new(),
        }
    }
}

async fn start<D: BlockDevice>(
    target: Arc<Target<D>>,
    port: Arc<InitiatorPort>,
    started: Instant,
    work: Work,
    preempting: Arc<AtomicUsize>,
) -> (u32, Completion, Trace) {
    let Work { itt, command, data, read } = work;
    let (mut completion, exchange) = traced(execute(target.unit.clone(), &port, command, data)).await;
    if !completion.abort.is_empty() {
        let preempted = std::mem::take(&mut completion.abort);
        // Wait without a timeout: GOOD guarantees that no preempted command can still take effect.
        // Every device call ends eventually.
        preempting.fetch_add(1, Ordering::Relaxed);
        for ack in target.abort_tasks(&preempted) {
            let _ = ack.await;
        }
        preempting.fetch_sub(1, Ordering::Relaxed);
    }
    (itt, completion, Trace { kind: Kind::of(&command), read, started, exchange })
}

/// Runs a connection until it closes and its last device call has returned.
pub(super) async fn run<D: BlockDevice>(mut engine: Engine<D>) -> EndReason {
    let target =
        engine.registration.as_ref().map(|registration| (registration.target.clone(), registration.port.clone()));
    let unit = target.as_ref().map(|(target, _)| target.unit.clone());
    let mut running = FutureSet::default();
    let preempting = Arc::new(AtomicUsize::new(0));
    let reason = std::future::poll_fn(|cx| {
        let launch =
            |started, work| target.clone().map(|(target, port)| start(target, port, started, work, preempting.clone()));
        engine.poll(cx, &mut running, launch, unit.as_deref())
    })
    .await;
    // Close the socket immediately. The session stays registered until its device calls return.
    let Engine { stream, registration, control, acks, writer, gate, info, .. } = engine;
    drop((stream, writer, gate, info));
    // A command that is only waiting for preempted sessions writes nothing more. Those sessions may
    // be waiting for this one, so acknowledge their resets before waiting for such commands.
    std::future::poll_fn(|cx| {
        while let Poll::Ready(Some(_)) = running.poll_next_unpin(cx) {}
        if running.len() == preempting.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    drop((control, acks));
    while running.next().await.is_some() {}
    drop(registration);
    reason
}

impl<D: BlockDevice> Engine<D> {
    fn poll<F: Future<Output = (u32, Completion, Trace)>>(
        &mut self,
        cx: &mut Context<'_>,
        running: &mut FutureSet<F>,
        launch: impl Fn(Instant, Work) -> Option<F>,
        unit: Option<&LogicalUnit<D>>,
    ) -> Poll<EndReason> {
        self.poll_control(cx);
        self.poll_timers(cx);
        if let Some(reason) = self.aborting.take() {
            return Poll::Ready(reason);
        }
        loop {
            // New commands start here, and their requests to the leader share a write.
            batch(|| {
                while let Poll::Ready(Some((itt, completion, trace))) = running.poll_next_unpin(cx) {
                    if self.session.on_completion(itt, completion) {
                        self.queue_output();
                        self.queued_responses.push_back((self.writer.end(), trace));
                    }
                }
            });
            if self.session.is_fenced() && self.closing.is_none() {
                self.session.announce(AsyncEvent::DropSession(RECONNECT_AFTER));
                self.close_after_flush(EndReason::ClosedByTarget("another target has taken over the volume"));
            }
            self.queue_output(); // queued output counts against the memory allowance
            self.session.set_room(self.memory.update(self.session.held() + self.writer.backlog()));
            let mut started = None;
            self.info.arrival.has_missed_unit = self.session.has_missed_unit();
            self.handle_events(); // commands may be waiting for one of these events
            let may_start = self.closing.is_none() && self.session.has_ready() && self.may_start_commands();
            if !may_start {
                self.gate.leave_queue();
            }
            while may_start && let Some(work) = self.gate.next_work(cx, &mut self.session, self.writer.backlog()) {
                if !self.info.arrival.allows(&work.command) {
                    self.session.on_completion(work.itt, Completion::check(Sense::illegal(code::NO_ACCESS)));
                } else if let Some(command) = launch(*started.get_or_insert_with(Instant::now), work) {
                    running.push(command);
                }
            }
            self.handle_events(); // first, so that the poll registers a waker for new resets
            while let Poll::Ready(Some(ticket)) = self.resets.poll_next_unpin(cx) {
                self.session.on_others_done(ticket);
            }
            if started.is_some() {
                continue; // many commands complete immediately, and their responses can share a write
            }
            self.queue_output();
            let before = self.writer.backlog();
            if let Poll::Ready(Err(error)) = self.writer.poll_flush(cx, &mut self.stream) {
                return Poll::Ready(EndReason::Io(error));
            }
            self.record_written();
            if self.writer.is_empty() {
                if let Some(reason) = self.closing.take() {
                    return Poll::Ready(reason);
                }
                if self.session.is_closing() {
                    // A request to log out sets the deadline.
                    let is_voluntary = self.session.has_logged_out() && self.deadline.is_none();
                    return Poll::Ready(if is_voluntary { EndReason::Logout } else { EndReason::Dismissed });
                }
            }
            let flushed_some = self.writer.backlog() < before;
            match self.poll_input(cx, unit) {
                // Unlike a plain wake-up, this lets the runtime poll the other sockets first.
                Poll::Ready(Ok(())) if self.parsing_paused => ready!(pin!(tokio::task::yield_now()).poll(cx)),
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(reason)) => return Poll::Ready(reason),
                Poll::Pending if flushed_some => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Reads at most once and handles the input. Also returns `Pending` while the send queue is full.
    fn poll_input(&mut self, cx: &mut Context<'_>, unit: Option<&LogicalUnit<D>>) -> Poll<Result<(), EndReason>> {
        if self.closing.is_some() || self.session.is_closing() || self.writer.backlog() > MAX_SESSION_DATA {
            return Poll::Pending;
        }
        if !std::mem::take(&mut self.parsing_paused) {
            ready!(self.poll_read(cx))?;
        }
        self.parse_input(unit);
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), EndReason>> {
        let n = {
            let mut space = self.deframer.space();
            let mut read = pin!(self.stream.read_buf(&mut space));
            match read.poll_unpin(cx) {
                Poll::Ready(Ok(n)) => n,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(EndReason::Io(error))),
                Poll::Pending => return Poll::Pending,
            }
        };
        if n == 0 {
            return Poll::Ready(Err(EndReason::ClosedByInitiator));
        }
        self.received_input = true;
        let now = Instant::now();
        if now.duration_since(self.last_input) >= self.shared.config.idle_threshold() {
            self.resumed_at = Some(now);
        }
        self.last_input = now;
        self.session.set_now(now);
        Poll::Ready(Ok(()))
    }

    /// Handles the complete PDUs, up to and including the first text request.
    fn parse_input(&mut self, unit: Option<&LogicalUnit<D>>) {
        let ConnectionInfo { local, initiator, .. } = &self.info;
        let portal = Portal { shared: &*self.shared, initiator, local: *local };
        let env = Env { unit: unit.map(LogicalUnit::state), targets: &portal };
        let parsed = loop {
            match self.deframer.next_pdu() {
                Ok(None) => break Ok(()),
                Ok(Some(pdu)) => {
                    self.parsing_paused = opcode_of(&pdu.bhs) == opcode::TEXT_REQUEST;
                    match self.session.on_pdu(pdu, &env) {
                        Ok(()) if self.parsing_paused => break Ok(()),
                        Ok(()) => {}
                        Err(error) => break Err(error.into()),
                    }
                }
                Err(error) => break Err(error.into()),
            }
        };
        if let Err(reason) = parsed {
            // Queued PDUs, including any Reject, are still sent.
            self.close_after_flush(reason);
        }
    }

    fn queue_output(&mut self) {
        while let Some(pdu) = self.session.next_output() {
            self.writer.push(pdu);
        }
    }

    /// Records the latency of the commands whose responses have been written.
    fn record_written(&mut self) {
        let written = self.writer.written();
        let done = self.queued_responses.iter().take_while(|(end, _)| *end <= written).count();
        if done == 0 {
            return;
        }
        let now = Instant::now();
        for (_, trace) in self.queued_responses.drain(..done) {
            if let Some(registration) = &self.registration {
                registration.target.latency.record(&trace, now);
            }
        }
    }

    fn close_after_flush(&mut self, reason: EndReason) {
        self.closing.get_or_insert(reason);
        self.deadline.get_or_insert_with(|| Box::pin(sleep(self.shared.config.logout_grace)));
    }

    fn poll_control(&mut self, cx: &mut Context<'_>) {
        let Some(mut control) = self.control.take() else { return };
        while let Poll::Ready(Some(message)) = control.poll_recv(cx) {
            match message {
                Control::Close(why) => self.close_after_flush(EndReason::ClosedByTarget(why)),
                Control::RequestLogout => {
                    let grace = self.shared.config.logout_grace;
                    let seconds = u16::try_from(grace.as_secs()).unwrap_or(u16::MAX).max(1);
                    self.session.announce(AsyncEvent::RequestLogout(seconds));
                    self.deadline.get_or_insert_with(|| Box::pin(sleep(grace)));
                }
                Control::Drop => {
                    self.session.announce(AsyncEvent::DropSession(RECONNECT_AFTER));
                    self.close_after_flush(EndReason::ClosedByTarget("dropped by the target"));
                }
                Control::Reset(attention, ack) => {
                    self.next_ack += 1;
                    self.acks.push((self.next_ack, ack));
                    self.session.reset_by_other(attention, self.next_ack);
                }
                Control::Probe(alive) if self.is_active() => {
                    // The initiator may have given up this connection just now, with a command in transit.
                    if self.responds_to_probes {
                        self.probe = Some((self.session.ask_alive(), Instant::now()));
                    }
                    let _ = alive.send(());
                }
                Control::Probe(alive) => self.probe_waiters.push((self.session.ask_alive(), alive)),
            }
        }
        self.control = Some(control);
    }

    /// Whether new commands may start. After an idle period, the initiator must first respond to a
    /// probe. Commands that were waiting for memory or were in transit may have been retried on
    /// another path, and their blocks overwritten since.
    ///
    /// This requires knowing whether the initiator responds to probes at all. It is therefore
    /// probed once while it is active, and no command waits for that probe. A path that fails before
    /// that goes by the initiator's other paths.
    fn may_start_commands(&mut self) -> bool {
        if !self.responds_to_probes && !self.is_active() {
            self.responds_to_probes =
                self.registration.as_ref().is_some_and(Registration::initiator_responds_to_probes);
        }
        let needs_first_probe =
            !self.responds_to_probes && self.opened_at.elapsed() >= self.shared.config.idle_threshold();
        if self.probe.is_none() && (needs_first_probe || !self.is_active()) {
            self.probe = Some((self.session.ask_alive(), Instant::now()));
        }
        self.probe.is_none() || !self.responds_to_probes
    }

    /// Handles the response to a probe. After an idle period, a late response may be as stale as
    /// the commands, so the probe is repeated.
    fn on_probe_response(&mut self, tag: u32) {
        let Some((_, at)) = self.probe.take_if(|(expected, _)| *expected == tag) else { return };
        if !std::mem::replace(&mut self.responds_to_probes, true) {
            self.registration.iter().for_each(Registration::note_probe_response);
        }
        if at.elapsed() < self.shared.config.idle_threshold() || self.resumed_at.is_none() {
            self.resumed_at = None;
        } else {
            self.probe = Some((self.session.ask_alive(), Instant::now()));
        }
    }

    /// Whether input has been arriving without a recent gap. The first input after an outage may
    /// have been sent before the outage.
    fn is_active(&self) -> bool {
        let idle_threshold = self.shared.config.idle_threshold();
        self.last_input.elapsed() < idle_threshold
            && self.resumed_at.is_none_or(|resumed_at| resumed_at.elapsed() >= idle_threshold)
    }

    fn poll_timers(&mut self, cx: &mut Context<'_>) {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            self.deadline = None;
            self.aborting = self.closing.take().or(Some(EndReason::ClosedByTarget("the target is shutting down")));
        }
        while self.ticks.poll_tick(cx).is_ready() {
            let probe_expired = self
                .probe
                .is_some_and(|(_, at)| self.responds_to_probes && at.elapsed() >= self.shared.config.nop_interval);
            let received_input = std::mem::take(&mut self.received_input);
            if received_input {
                self.session.forgive_ping();
                // Probe an initiator that sends no commands, too.
                if !self.responds_to_probes && self.probe.is_none() && self.registration.is_some() {
                    self.probe = Some((self.session.ask_alive(), Instant::now()));
                }
            }
            if probe_expired || (!received_input && !self.session.ping()) {
                self.aborting = Some(EndReason::PingTimeout);
            }
        }
    }

    fn handle_events(&mut self) {
        while let Some(event) = self.session.next_event() {
            match event {
                Event::ResetDone(ticket) => {
                    if let Some(i) = self.acks.iter().position(|(t, _)| *t == ticket) {
                        let _ = self.acks.swap_remove(i).1.send(());
                    }
                }
                Event::Alive(tag) => {
                    self.on_probe_response(tag);
                    if let Some(i) = self.probe_waiters.iter().position(|(t, _)| *t == tag) {
                        let _ = self.probe_waiters.swap_remove(i).1.send(());
                    }
                }
                Event::ResetOthers { ticket, attention, drop_sessions } => {
                    let acks = match &self.registration {
                        Some(registration) => registration.target.reset_others(registration, attention, drop_sessions),
                        None => Vec::new(),
                    };
                    self.resets.push(
                        async move {
                            // Their writes can take effect until they acknowledge, which each does
                            // eventually. A session that ends meanwhile drops its sender, which
                            // counts as an acknowledgement.
                            for ack in acks {
                                let _ = ack.await;
                            }
                            ticket
                        }
                        .boxed(),
                    );
                }
            }
        }
    }
}
