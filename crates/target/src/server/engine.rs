//! The full feature phase of a connection in one task: read, run, write, without hand-over to other tasks.
//!
//! One turn: take what the device finished, start what is admitted, send all answers in one gathered write, read
//! once, parse everything that came. Turns go on until nothing moves; then the task sleeps until the socket, the
//! device, a control message or the timer wakes it.

use std::collections::VecDeque;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use ballast_client::{BlockDevice, traced};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::FuturesUnordered;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Interval, MissedTickBehavior, Sleep, interval_at, sleep};

use super::budget::Share;
use super::reason::EndReason;
use super::registry::{Control, Portal, Registration, Shared, Target};
use super::throttle::{Gate, Throttle};
use super::writer::Writer;
use crate::iscsi::framing::Deframer;
use crate::iscsi::session::{AsyncEvent, Env, Event, MAX_SESSION_DATA, Session, Work};
use crate::latency::{Kind, Trace};
use crate::scsi::{Completion, InitiatorPort, LogicalUnit, execute};

/// Seconds an initiator should wait before it comes back to a target that dropped it.
const RECONNECT_AFTER: u16 = 1;

/// Who talks to whom.
pub(super) struct Ends {
    pub(super) local: SocketAddr,
    pub(super) initiator: String,
}

/// A connection in the full feature phase.
pub(super) struct Engine<D> {
    shared: Arc<Shared<D>>,
    stream: TcpStream,
    ends: Ends,
    deframer: Deframer,
    writer: Writer,
    session: Session,
    memory: Share,
    gate: Gate,
    place: Option<Registration<D>>,
    control: Option<mpsc::UnboundedReceiver<Control>>,
    ticks: Interval,
    heard: bool,
    since: Instant,
    last_heard: Instant,
    /// It was silent for long, and was asked whether it is there: what it has to answer before its next command begins, and since when.
    asked: Option<(u32, Instant)>,
    /// It has answered such a question before. The firmware of some machines never does.
    answers: bool,
    /// When the initiator was heard again after it had been silent for long.
    back: Option<Instant>,
    /// Set when the session has to end whatever the initiator does.
    deadline: Option<Pin<Box<Sleep>>>,
    /// Send what is queued, then end with this.
    ending: Option<EndReason>,
    /// End with this at once: the initiator takes nothing any more.
    cut: Option<EndReason>,
    /// Resets of other sessions under way; yield their ticket.
    resets: FuturesUnordered<BoxFuture<'static, u64>>,
    /// Other sessions that wait for ours, by ticket.
    acks: Vec<(u64, oneshot::Sender<()>)>,
    next_ack: u64,
    /// Logins that want to know whether the initiator still uses this session, by the tag of the question.
    questions: Vec<(u32, oneshot::Sender<()>)>,
    /// Commands whose response waits for the socket, and where in the stream it ends; in order.
    answering: VecDeque<(u64, Trace)>,
}

impl<D: BlockDevice> Engine<D> {
    pub(super) fn new(
        shared: Arc<Shared<D>>,
        stream: TcpStream,
        ends: Ends,
        deframer: Deframer,
        writer: Writer,
        session: Session,
        place: Option<(Registration<D>, mpsc::UnboundedReceiver<Control>)>,
    ) -> Self {
        let every = shared.config.nop_interval;
        let mut ticks = interval_at(tokio::time::Instant::now() + every, every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (place, control) = place.unzip();
        let memory = shared.budget.share();
        let gate = Gate::new(place.as_ref().map_or_else(Throttle::unlimited, |place| place.target.throttle.clone()));
        Self {
            shared,
            stream,
            ends,
            deframer,
            writer,
            session,
            memory,
            gate,
            place,
            control,
            ticks,
            heard: false,
            since: Instant::now(),
            last_heard: Instant::now(),
            asked: None,
            answers: false,
            back: None,
            deadline: None,
            ending: None,
            cut: None,
            resets: FuturesUnordered::new(),
            acks: Vec::new(),
            next_ack: 0,
            questions: Vec::new(),
            answering: VecDeque::new(),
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
        // However long the device takes: GOOD says that nothing of the preempted can land any more, and others rely on it. The
        // device ends each of its calls.
        preempting.fetch_add(1, Ordering::Relaxed);
        for ack in target.abort_tasks(&preempted) {
            let _ = ack.await;
        }
        preempting.fetch_sub(1, Ordering::Relaxed);
    }
    (itt, completion, Trace { kind: Kind::of(&command), read, started, exchange })
}

/// Runs a connection to its end; returns when no device call of it is left.
pub(super) async fn run<D: BlockDevice>(mut engine: Engine<D>) -> EndReason {
    let target = engine.place.as_ref().map(|place| (place.target.clone(), place.port.clone()));
    let unit = target.as_ref().map(|(target, _)| target.unit.clone());
    let mut running = FuturesUnordered::new();
    let preempting = Arc::new(AtomicUsize::new(0));
    let reason = std::future::poll_fn(|cx| {
        let begin =
            |started, work| target.clone().map(|(target, port)| start(target, port, started, work, preempting.clone()));
        engine.poll(cx, &mut running, begin, unit.as_deref())
    })
    .await;
    // The initiator is told at once; its place stays taken until the device is done with its commands.
    let Engine { stream, place, control, acks, writer, gate, .. } = engine;
    drop((stream, writer, gate));
    // What only waits for those that it has preempted writes nothing any more. They may wait for us in turn.
    std::future::poll_fn(|cx| {
        while let Poll::Ready(Some(_)) = running.poll_next_unpin(cx) {}
        if running.len() == preempting.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    drop((control, acks));
    while running.next().await.is_some() {}
    drop(place);
    reason
}

impl<D: BlockDevice> Engine<D> {
    fn poll<F: Future<Output = (u32, Completion, Trace)>>(
        &mut self,
        cx: &mut Context<'_>,
        running: &mut FuturesUnordered<F>,
        begin: impl Fn(Instant, Work) -> Option<F>,
        unit: Option<&LogicalUnit<D>>,
    ) -> Poll<EndReason> {
        self.poll_control(cx);
        self.poll_timers(cx);
        if let Some(reason) = self.cut.take() {
            return Poll::Ready(reason);
        }
        loop {
            while let Poll::Ready(Some((itt, completion, trace))) = running.poll_next_unpin(cx) {
                if self.session.on_completion(itt, completion) {
                    self.queue_output();
                    self.answering.push_back((self.writer.end(), trace));
                }
            }
            if self.session.is_fenced() && self.ending.is_none() {
                self.session.announce(AsyncEvent::DropSession(RECONNECT_AFTER));
                self.end(EndReason::ClosedByTarget("another target has taken over the volume"));
            }
            self.queue_output(); // counts for the memory that the next commands may take
            self.session.set_room(self.memory.room(self.session.held() + self.writer.backlog()));
            let mut started = None;
            self.take_events(); // one of them may be what commands wait for
            let may_begin = self.ending.is_none() && self.session.has_ready() && self.may_begin();
            if !may_begin {
                self.gate.leave_queue();
            }
            while may_begin && let Some(work) = self.gate.next_work(cx, &mut self.session, self.writer.backlog()) {
                running.extend(begin(*started.get_or_insert_with(Instant::now), work));
            }
            self.take_events(); // before the poll: a reset that just began has to know whom to wake
            while let Poll::Ready(Some(ticket)) = self.resets.poll_next_unpin(cx) {
                self.session.on_others_done(ticket);
            }
            if started.is_some() {
                continue; // poll what was started: much of it is done at once, and its answers share a write
            }
            self.queue_output();
            let before = self.writer.backlog();
            if let Poll::Ready(Err(error)) = self.writer.poll_flush(cx, &mut self.stream) {
                return Poll::Ready(EndReason::Io(error));
            }
            self.note_written();
            if self.writer.is_empty() {
                if let Some(reason) = self.ending.take() {
                    return Poll::Ready(reason);
                }
                if self.session.is_closing() {
                    return Poll::Ready(EndReason::Logout);
                }
            }
            let room = self.writer.backlog() < before;
            match self.poll_input(cx, unit) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(reason)) => return Poll::Ready(reason),
                Poll::Pending if room => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Reads once and takes all PDUs that are whole. Pending also while the initiator does not take our answers.
    fn poll_input(&mut self, cx: &mut Context<'_>, unit: Option<&LogicalUnit<D>>) -> Poll<Result<(), EndReason>> {
        if self.ending.is_some() || self.session.is_closing() || self.writer.backlog() > MAX_SESSION_DATA {
            return Poll::Pending;
        }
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
        self.heard = true;
        let now = Instant::now();
        if now.duration_since(self.last_heard) >= self.shared.config.quiet() {
            self.back = Some(now);
        }
        self.last_heard = now;
        self.session.set_now(now);
        let Ends { local, initiator } = &self.ends;
        let portal = Portal { shared: &*self.shared, initiator, local: *local };
        let env = Env { unit: unit.map(LogicalUnit::state), targets: &portal };
        let taken = loop {
            match self.deframer.next_pdu() {
                Ok(None) => break Ok(()),
                Ok(Some(pdu)) => match self.session.on_pdu(pdu, &env) {
                    Ok(()) => {}
                    Err(error) => break Err(error.into()),
                },
                Err(error) => break Err(error.into()),
            }
        };
        if let Err(reason) = taken {
            // What is queued, a Reject among it, is still sent.
            self.end(reason);
        }
        Poll::Ready(Ok(()))
    }

    fn queue_output(&mut self) {
        while let Some(pdu) = self.session.next_output() {
            self.writer.push(pdu);
        }
    }

    /// Commands whose response the socket has taken are done.
    fn note_written(&mut self) {
        let written = self.writer.written();
        let done = self.answering.iter().take_while(|(end, _)| *end <= written).count();
        if done == 0 {
            return;
        }
        let now = Instant::now();
        for (_, trace) in self.answering.drain(..done) {
            if let Some(place) = &self.place {
                place.target.latency.record(&trace, now);
            }
        }
    }

    fn end(&mut self, reason: EndReason) {
        self.ending.get_or_insert(reason);
        self.deadline.get_or_insert_with(|| Box::pin(sleep(self.shared.config.logout_grace)));
    }

    fn poll_control(&mut self, cx: &mut Context<'_>) {
        let Some(mut control) = self.control.take() else { return };
        while let Poll::Ready(Some(message)) = control.poll_recv(cx) {
            match message {
                Control::Close(why) => self.end(EndReason::ClosedByTarget(why)),
                Control::RequestLogout => {
                    let grace = self.shared.config.logout_grace;
                    let seconds = u16::try_from(grace.as_secs()).unwrap_or(u16::MAX).max(1);
                    self.session.announce(AsyncEvent::RequestLogout(seconds));
                    self.deadline.get_or_insert_with(|| Box::pin(sleep(grace)));
                }
                Control::Drop => {
                    self.session.announce(AsyncEvent::DropSession(RECONNECT_AFTER));
                    self.end(EndReason::ClosedByTarget("dropped by the target"));
                }
                Control::Reset(attention, ack) => {
                    self.next_ack += 1;
                    self.acks.push((self.next_ack, ack));
                    self.session.reset_by_other(attention, self.next_ack);
                }
                Control::Ask(alive) if self.is_in_use() => {
                    let _ = alive.send(());
                }
                Control::Ask(alive) => self.questions.push((self.session.ask_alive(), alive)),
            }
        }
        self.control = Some(control);
    }

    /// Whether commands may begin. After a silence the initiator is asked first, and has to answer just that: what has waited for memory
    /// meanwhile, or was on its way, may have been done over another path by now, and its blocks written anew. Whether it answers at all has to
    /// be known by then: it is asked once while it is in use, and nothing waits for that.
    fn may_begin(&mut self) -> bool {
        let is_unknown = !self.answers && self.since.elapsed() >= self.shared.config.quiet();
        if self.asked.is_none() && (is_unknown || !self.is_in_use()) {
            self.asked = Some((self.session.ask_alive(), Instant::now()));
        }
        self.asked.is_none() || !self.answers
    }

    /// The initiator has answered a question. After a silence an answer that was on its way for long says no more than a command that was.
    fn answered(&mut self, tag: u32) {
        let Some((_, at)) = self.asked.take_if(|(asked, _)| *asked == tag) else { return };
        self.answers = true;
        if at.elapsed() < self.shared.config.quiet() || self.back.is_none() {
            self.back = None;
        } else {
            self.asked = Some((self.session.ask_alive(), Instant::now()));
        }
    }

    /// Whether the initiator was heard all the time. What comes first after an outage may have been on its way since before that.
    fn is_in_use(&self) -> bool {
        let quiet = self.shared.config.quiet();
        self.last_heard.elapsed() < quiet && self.back.is_none_or(|back| back.elapsed() >= quiet)
    }

    fn poll_timers(&mut self, cx: &mut Context<'_>) {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            self.deadline = None;
            self.cut = self.ending.take().or(Some(EndReason::ClosedByTarget("the target is shutting down")));
        }
        while self.ticks.poll_tick(cx).is_ready() {
            let waits =
                self.asked.is_some_and(|(_, at)| self.answers && at.elapsed() >= self.shared.config.nop_interval);
            let heard = std::mem::take(&mut self.heard);
            if heard {
                self.session.forgive_ping();
                // Also one that is idle.
                if !self.answers && self.asked.is_none() && self.place.is_some() {
                    self.asked = Some((self.session.ask_alive(), Instant::now()));
                }
            }
            if waits || (!heard && !self.session.ping()) {
                self.cut = Some(EndReason::PingTimeout);
            }
        }
    }

    fn take_events(&mut self) {
        while let Some(event) = self.session.next_event() {
            match event {
                Event::ResetDone(ticket) => {
                    if let Some(i) = self.acks.iter().position(|(t, _)| *t == ticket) {
                        let _ = self.acks.swap_remove(i).1.send(());
                    }
                }
                Event::Alive(tag) => {
                    self.answered(tag);
                    if let Some(i) = self.questions.iter().position(|(t, _)| *t == tag) {
                        let _ = self.questions.swap_remove(i).1.send(());
                    }
                }
                Event::ResetOthers { ticket, attention, drop_sessions } => {
                    let acks = match &self.place {
                        Some(place) => place.target.reset_others(place, attention, drop_sessions),
                        None => Vec::new(),
                    };
                    self.resets.push(
                        async move {
                            // Before that their writes may still land. Every one of them ends by itself. A session that ends
                            // meanwhile drops its end: that is done as well.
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
