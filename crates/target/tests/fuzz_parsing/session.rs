//! Fuzzes the session with an initiator that violates the protocol at random, and a device that
//! completes commands late and out of order.

use std::sync::LazyLock;

use ballast_target::iscsi::digest::Digests;
use ballast_target::iscsi::framing::Deframer;
use ballast_target::iscsi::keys::Params;
use ballast_target::iscsi::pdu::*;
use ballast_target::iscsi::session::{AsyncEvent, Event, Session, Work};
use ballast_target::scsi::sense::code;
use ballast_target::scsi::{Attention, Command, Completion, Sense, UnitState};
use ballast_test_support::Rng;
use bytes::Bytes;

use crate::framing::{self, LIMIT, deframe, wire};
use crate::model::Model;
use crate::pdus::PduGenerator;
use crate::random::{Coverage, Fuzz as _};
use crate::rig::{self, Unit};
use crate::{cdb, pdus};

/// Data for the largest read. Smaller reads use slices of it.
static BIG: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(vec![0; 16 << 20]));

/// Most steps that a well-behaved initiator needs to finish all requests.
const MAX_DRAIN_STEPS: usize = 100_000;

struct Scenario {
    session: Session,
    model: Model,
    generator: PduGenerator,
    /// The unit. Large scenarios have none, and their commands complete without a device.
    unit: Option<Unit>,
    /// The unit's state for admission; `None` in a discovery session.
    state: Option<UnitState>,
    stream: Option<(Deframer, Digests)>,
    running: Vec<Work>,
    tickets: Vec<u64>,
    resets_of_others: Vec<u64>,
}

impl Scenario {
    fn new(rng: &mut Rng) -> Self {
        let big = rng.percent(15);
        let max_burst = *rng.pick(&[512, 8192, 65536, 262_144, 16_773_120]);
        let params = Params {
            digests: framing::digests(rng),
            max_send_data: if big { 262_144 } else { *rng.pick(&[512, 1000, 8192, 65536]) },
            max_burst: if big { max_burst.max(65536) } else { max_burst },
            first_burst: max_burst.min(*rng.pick(&[512, 2048, 65536, 262_144])),
            initial_r2t: rng.percent(50),
            immediate_data: rng.percent(70),
            max_outstanding_r2t: 1 + rng.below(8) as u32,
            ..Params::default()
        };
        let normal = rng.percent(95);
        let (exp_cmd_sn, stat_sn) = (rng.edge(), rng.edge());
        let unit = (normal && !big).then(|| rig::unit(cdb::BLOCKS, rng.percent(3)));
        let state = match &unit {
            Some(unit) => Some(unit.state()),
            None => normal.then_some(UnitState { blocks: 1 << 20, read_only: false }),
        };
        let mutation_percent = *rng.pick(&[0, 3, 10, 30]);
        let stream = rng.percent(25).then(|| {
            let mut deframer = Deframer::new(LIMIT);
            deframer.set_full_feature(params.digests, LIMIT);
            (deframer, params.digests)
        });
        Self {
            model: Model::new(exp_cmd_sn, stat_sn, params.max_send_data, params.max_burst),
            session: rig::session(params.clone(), normal, exp_cmd_sn, stat_sn),
            generator: PduGenerator::new(params, mutation_percent, big, rng.edge()),
            unit,
            state,
            stream,
            running: Vec::new(),
            tickets: Vec::new(),
            resets_of_others: Vec::new(),
        }
    }

    /// Feeds a PDU to the session, in some scenarios through the deframer. Returns false if the
    /// session ends.
    fn send(&mut self, rng: &mut Rng, pdu: Pdu, coverage: &mut Coverage) -> bool {
        let Some((deframer, digests)) = &mut self.stream else { return self.take(pdu, coverage) };
        let mut bytes = wire(&pdu, *digests);
        if self.generator.mutation_percent > 0 && rng.percent(2) {
            rng.damage(&mut bytes);
        }
        let mut whole = Vec::new();
        let end = deframe(rng, deframer, &bytes, |pdu| whole.push(pdu));
        whole.into_iter().all(|pdu| self.take(pdu, coverage)) && end.is_ok()
    }

    fn take(&mut self, pdu: Pdu, coverage: &mut Coverage) -> bool {
        self.model.input(&mut self.session, pdu, self.state, coverage)
    }

    fn start(&mut self, queued: usize) -> bool {
        let Some(work) = self.session.next_work(queued) else { return false };
        self.model.started(&work);
        self.running.push(work);
        true
    }

    /// Completes a random running command. Returns false if that ends the session.
    fn finish(&mut self, rng: &mut Rng, coverage: &mut Coverage) -> bool {
        let work = self.running.swap_remove(rng.index(self.running.len()));
        let done = match &self.unit {
            Some(unit) => rig::run(unit, work.command, work.data),
            None => match work.command {
                Command::Read { blocks, .. } => Completion::data(BIG.slice(..blocks as usize * 512)),
                _ => Completion::good(),
            },
        };
        cdb::check(&work.command, &done);
        let done = match rng.below(100) {
            0 => Completion::busy(),
            1 => Completion::check(Sense::illegal(code::OUT_OF_RANGE).at(rng.next_u64())),
            2 if self.generator.mutation_percent > 0 => Completion { fenced: true, ..Completion::busy() },
            _ => done,
        };
        self.model.complete(&mut self.session, work.itt, done, coverage);
        !self.session.is_fenced()
    }

    fn events(&mut self) {
        while let Some(event) = self.session.next_event() {
            match event {
                Event::ResetOthers { ticket, .. } => self.tickets.push(ticket),
                Event::Alive(tag) => panic!("no probe has the tag {tag}"),
                Event::ResetDone(ticket) => {
                    let at = self.resets_of_others.iter().position(|t| *t == ticket);
                    self.resets_of_others.swap_remove(at.expect("each requested reset completes once"));
                }
            }
        }
    }

    /// Injects one event other than a PDU. Returns false if the session ends.
    fn inject_event(&mut self, rng: &mut Rng, coverage: &mut Coverage) -> bool {
        match rng.below(8) {
            0 => {
                self.session.ping();
            }
            1 => self.session.announce(AsyncEvent::RequestLogout(3)),
            2 if self.state.is_some() => {
                let attention = *rng.pick(&[Some(Attention::Reset), Some(Attention::CommandsCleared), None]);
                let ticket = rng.next_u64();
                self.resets_of_others.push(ticket);
                self.model.reset_by_other();
                self.session.reset_by_other(attention, ticket);
            }
            3 if !self.tickets.is_empty() => {
                let ticket = self.tickets.swap_remove(rng.index(self.tickets.len()));
                self.session.on_others_done(ticket);
            }
            _ if !self.running.is_empty() => return self.finish(rng, coverage),
            _ => {}
        }
        self.model.take_outputs(&mut self.session, coverage);
        true
    }

    /// Finishes every outstanding request, and asserts that none remains.
    fn drain(&mut self, rng: &mut Rng, coverage: &mut Coverage) {
        for _ in 0..MAX_DRAIN_STEPS {
            while self.start(0) {}
            self.events();
            if let Some(ticket) = self.tickets.pop() {
                self.session.on_others_done(ticket);
                self.model.take_outputs(&mut self.session, coverage);
            } else if !self.running.is_empty() {
                if !self.finish(rng, coverage) {
                    return coverage.count("session: fenced");
                }
            } else if let Some(end) = self.end_of_data() {
                assert!(self.take(end, coverage), "data does not end a session");
            } else {
                break;
            }
            if self.session.is_closing() {
                return coverage.count("session: logged out");
            }
        }
        assert!(self.model.is_idle(), "tasks without a response: {:?}", self.model.tasks.keys());
        assert!(self.resets_of_others.is_empty());
        coverage.count("session: drained");
    }

    /// An empty Data-Out with the F bit, which ends the first unfinished data sequence.
    fn end_of_data(&self) -> Option<Pdu> {
        self.model.tasks.iter().find_map(|(itt, task)| {
            let (ttt, data_sn, offset) = match (task.unsolicited, task.r2ts.first()) {
                (Some((sn, at)), _) => (RESERVED_TAG, sn, at),
                (None, Some(a)) => (a.ttt, a.sn, a.offset + a.sent),
                (None, None) => return None,
            };
            let end = DataOut { last: true, lun: 0, itt: *itt, ttt, exp_stat_sn: 0, data_sn, offset };
            Some(Pdu { bhs: end.encode(), ahs: Bytes::new(), data: pdus::zeroes(0), data_ok: true })
        })
    }
}

pub fn run(rng: &mut Rng, coverage: &mut Coverage) {
    let mut scenario = Scenario::new(rng);
    // A flood repeats one kind of request, mostly while the device is stalled.
    let flood = rng.percent(3).then(|| rng.below(6));
    let steps = if flood.is_some() { 300 } else { 3 + rng.below(40) };
    let pace = if flood.is_some() { 1 } else { 10 + rng.below(40) };
    for _ in 0..steps {
        let Scenario { generator, model, .. } = &mut scenario;
        let pdu = match flood {
            Some(0) => generator.command(rng, model),
            Some(1) => generator.nop(rng, model),
            Some(2) => generator.text(rng, model),
            Some(3) => generator.task_management(rng, model),
            Some(4) if rng.percent(70) => generator.logout(rng, model),
            _ => generator.any(rng, model),
        };
        if !scenario.send(rng, pdu, coverage) {
            return coverage.count("session: ended");
        }
        if rng.percent(50) {
            scenario.start(rng.below(1000) as usize);
        }
        scenario.events();
        if rng.percent(pace) && !scenario.inject_event(rng, coverage) {
            return coverage.count("session: ended");
        }
        if scenario.session.is_closing() {
            return coverage.count("session: logged out");
        }
    }
    scenario.drain(rng, coverage);
}
