//! A reference model of a session. It is driven only by PDU headers, and compared with the session
//! after every step.
//!
//! The rules come from RFC 7143, not from the session's code: sequence numbers have no gaps, the
//! command window never moves back (section 4.2.2.1), every accepted request gets exactly one
//! response, and an aborted command gets none (section 11.5.1).

use std::collections::BTreeMap;

use ballast_target::iscsi::pdu::*;
use ballast_target::iscsi::session::{COMMAND_WINDOW, MAX_SESSION_DATA, Session, Work};
use ballast_target::scsi::nexus::is_lun0;
use ballast_target::scsi::{Completion, UnitState};

use crate::random::Coverage;
use crate::rig;

/// Most requests, other than commands, that may be waiting for a response.
const MAX_WAITING: usize = 64;
/// Immediate commands in progress.
const MAX_IMMEDIATE: usize = 16;

/// An R2T, and the initiator's progress in sending its data.
#[derive(Clone, Copy)]
pub struct OutstandingR2t {
    pub ttt: u32,
    pub offset: u32,
    pub length: u32,
    pub sent: u32,
    pub sn: u32,
}

/// A command in progress.
#[derive(Default)]
pub struct Task {
    immediate: bool,
    lun: u64,
    pub expected: u32,
    /// The part of `expected` that the initiator sends.
    offered: u32,
    /// Next DataSN and offset of an unfinished unsolicited sequence.
    pub unsolicited: Option<(u32, u32)>,
    pub r2ts: Vec<OutstandingR2t>,
    solicited_end: u32,
    data_sn: u32,
    received: u32,
    running: Option<usize>,
    aborted: bool,
    reset_by_other: bool,
}

/// The required effect of an input PDU.
enum Expected {
    /// No output.
    Silence,
    /// The session ends.
    End,
    /// One Reject.
    Reject,
    /// A command that is in progress, completed or rejected.
    Command,
    /// Data for a command.
    Data,
    /// One response with this opcode, now or later, or a Reject.
    Response(u8),
}

pub struct Model {
    pub exp_cmd_sn: u32,
    stat_sn: u32,
    max_cmd_sn: u32,
    max_send: usize,
    max_burst: u32,
    pub tasks: BTreeMap<u32, Task>,
    /// Opcode and tag of each pending response to a request other than a command.
    pending_responses: Vec<(u8, u32)>,
    /// Target transfer tag of the last text response.
    pub text_ttt: u32,
    closing: bool,
}

impl Model {
    pub fn new(exp_cmd_sn: u32, stat_sn: u32, max_send: u32, max_burst: u32) -> Self {
        let max_cmd_sn = exp_cmd_sn.wrapping_add(COMMAND_WINDOW - 1);
        let (max_send, tasks, pending_responses) = (max_send as usize, BTreeMap::new(), Vec::new());
        let text_ttt = RESERVED_TAG;
        Self {
            exp_cmd_sn,
            stat_sn,
            max_cmd_sn,
            max_send,
            max_burst,
            tasks,
            pending_responses,
            text_ttt,
            closing: false,
        }
    }

    fn windowed(&self) -> u32 {
        self.tasks.values().filter(|t| !t.immediate).count() as u32
    }

    /// Whether every request has had its response.
    pub fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.pending_responses.is_empty()
    }

    /// Applies the CmdSN rules. Returns `None` if the request is accepted.
    fn check_cmd_sn(&mut self, immediate: bool, cmd_sn: u32) -> Option<Expected> {
        let ahead = cmd_sn.wrapping_sub(self.exp_cmd_sn);
        let window = COMMAND_WINDOW.saturating_sub(self.windowed());
        match ahead {
            _ if immediate => None,
            0 if window > 0 => {
                self.exp_cmd_sn = self.exp_cmd_sn.wrapping_add(1);
                None
            }
            _ if ahead < window => Some(Expected::End),
            _ => Some(Expected::Silence),
        }
    }

    fn predict(&mut self, pdu: &Pdu, normal: bool) -> Expected {
        let (op, itt) = (opcode_of(&pdu.bhs), itt_of(&pdu.bhs));
        let cmd_sn = ScsiRequest::decode(&pdu.bhs).cmd_sn; // at the same offset in all requests
        if self.closing {
            return Expected::Silence;
        }
        if !pdu.data_ok && op != opcode::DATA_OUT {
            return Expected::End;
        }
        let response = match op {
            opcode::DATA_OUT if normal && !self.tasks.contains_key(&itt) => return Expected::Silence,
            opcode::DATA_OUT if normal => return Expected::Data,
            opcode::SCSI_COMMAND if normal => opcode::SCSI_RESPONSE,
            opcode::TASK_REQUEST if normal => opcode::TASK_RESPONSE,
            opcode::NOP_OUT if itt == RESERVED_TAG => return Expected::Silence,
            opcode::NOP_OUT => opcode::NOP_IN,
            opcode::TEXT_REQUEST => opcode::TEXT_RESPONSE,
            opcode::LOGOUT_REQUEST => opcode::LOGOUT_RESPONSE,
            opcode::LOGIN_REQUEST => return Expected::End,
            _ => return Expected::Reject,
        };
        match self.check_cmd_sn(is_immediate(&pdu.bhs), cmd_sn) {
            Some(other) => other,
            None if response != opcode::SCSI_RESPONSE => Expected::Response(response),
            None if itt == RESERVED_TAG || self.tasks.contains_key(&itt) => Expected::Reject,
            None => Expected::Command,
        }
    }

    /// Feeds one PDU to the session. Returns false if the session must end.
    pub fn input(&mut self, session: &mut Session, pdu: Pdu, unit: Option<UnitState>, coverage: &mut Coverage) -> bool {
        let expectation = self.predict(&pdu, unit.is_some());
        let (bhs, itt, data_bytes) = (pdu.bhs, itt_of(&pdu.bhs), pdu.data.len() as u32);
        let most = 1 + 8 * (self.tasks.len() + 1);
        let result = rig::feed(session, pdu, unit);
        let out = drain(session);
        assert!(out.len() <= most, "{} PDUs in response to one", out.len());
        let rejected = out.iter().filter(|p| opcode_of(&p.bhs) == opcode::REJECT).count();
        assert!(rejected <= 1 && out.iter().all(|p| opcode_of(&p.bhs) != opcode::REJECT || p.data[..] == bhs));
        assert_eq!(result.is_err(), matches!(expectation, Expected::End), "{result:?}");
        match expectation {
            Expected::Silence => assert!(out.is_empty()),
            Expected::Reject => assert_eq!(rejected, 1),
            Expected::Data => self.on_data_out(&bhs, data_bytes),
            Expected::Command => {
                let request = ScsiRequest::decode(&bhs);
                let immediate = self.tasks.values().filter(|t| t.immediate).count();
                assert!(rejected == 0 || request.immediate && immediate >= MAX_IMMEDIATE);
                if rejected == 0 {
                    self.tasks.insert(itt, Task::new(&request, data_bytes));
                }
            }
            Expected::Response(code) if rejected == 0 => {
                self.pending_responses.push((code, itt));
                let before = self.tasks.len();
                self.abort(&bhs);
                if self.tasks.len() < before {
                    coverage.count("session: aborted before it ran");
                }
            }
            Expected::Response(_) | Expected::End => {}
        }
        if rejected > 0 {
            coverage.count("session: rejected");
        }
        self.outputs(out, Some(itt), coverage);
        if result.is_err() {
            coverage.count("session: ended by an error");
            return false;
        }
        self.compare(session);
        true
    }

    /// Records the initiator's progress after a Data-Out PDU.
    fn on_data_out(&mut self, bhs: &Bhs, len: u32) {
        let d = DataOut::decode(bhs);
        let Some(task) = self.tasks.get_mut(&d.itt) else { return };
        let next = d.data_sn.wrapping_add(1);
        if d.ttt == RESERVED_TAG {
            task.unsolicited = task.unsolicited.filter(|_| !d.last).map(|(_, at)| (next, at.saturating_add(len)));
        } else if let Some(r2ts) = task.r2ts.first_mut().filter(|a| a.ttt == d.ttt) {
            (r2ts.sn, r2ts.sent) = (next, r2ts.sent.saturating_add(len).min(r2ts.length));
            if d.last {
                task.r2ts.remove(0);
            }
        }
    }

    /// Marks the tasks that an accepted request aborts. They must get no response.
    fn abort(&mut self, bhs: &Bhs) {
        let all = |_: u32, _: &Task| true;
        match opcode_of(bhs) {
            opcode::TASK_REQUEST => {
                let request = TaskRequest::decode(bhs);
                use TaskFunction as F;
                match request.function {
                    F::AbortTask => self.abort_tasks(|itt, _| itt == request.referenced),
                    F::AbortTaskSet if is_lun0(request.lun) => self.abort_tasks(|_, t| is_lun0(t.lun)),
                    F::ClearTaskSet | F::LogicalUnitReset if is_lun0(request.lun) => self.abort_tasks(all),
                    F::TargetWarmReset | F::TargetColdReset => self.abort_tasks(all),
                    _ => {}
                }
            }
            opcode::LOGOUT_REQUEST => {
                let request = LogoutRequest::decode(bhs);
                if request.reason == 0 || request.reason == 1 && request.cid == rig::CID {
                    self.abort_tasks(all);
                }
            }
            _ => {}
        }
    }

    /// Records another session's reset: tasks that have not started never start, and all get a
    /// response.
    pub fn reset_by_other(&mut self) {
        self.tasks.values_mut().for_each(|task| task.reset_by_other |= task.running.is_none());
    }

    fn abort_tasks(&mut self, which: impl Fn(u32, &Task) -> bool) {
        for (itt, task) in &mut self.tasks {
            task.aborted |= which(*itt, task);
        }
        self.tasks.retain(|_, t| !t.aborted || t.running.is_some());
    }

    /// Records that the session has started a command.
    pub fn started(&mut self, work: &Work) {
        let task = self.tasks.get_mut(&work.itt).expect("a command that is in progress");
        assert!(
            !task.aborted && !task.reset_by_other && task.running.is_none(),
            "a command that was aborted or is already running"
        );
        let whole = work.command.data_out().min(task.offered.into());
        assert_eq!(work.data.len() as u64, whole, "{:?} with a part of its data", work.command);
        task.running = Some(work.command.data_in());
        let running: Vec<usize> = self.tasks.values().filter_map(|t| t.running).filter(|n| *n > 0).collect();
        assert!(running.iter().sum::<usize>() <= MAX_SESSION_DATA || running.len() == 1, "{running:?}");
    }

    /// Completes a command on behalf of the device.
    pub fn complete(&mut self, session: &mut Session, itt: u32, done: Completion, coverage: &mut Coverage) {
        let task = &self.tasks[&itt];
        let (aborted, fenced) = (task.aborted, done.fenced);
        let most = 1 + done.data.len().div_ceil(self.max_send.min(self.max_burst as usize)) * 2 + 8 * self.tasks.len();
        coverage.count(match (task.aborted, task.solicited_end > 0) {
            (true, _) => "session: aborted while it ran",
            (false, true) => "session: solicited write",
            (false, false) => "session: command completed",
        });
        session.on_completion(itt, done);
        if aborted || fenced {
            self.tasks.remove(&itt);
        }
        let out = drain(session);
        assert!(out.len() <= most + MAX_WAITING, "{} PDUs in response to one", out.len());
        self.outputs(out, None, coverage);
        assert!(!self.tasks.contains_key(&itt), "no response to {itt:x}");
        self.compare(session);
    }

    /// Checks the output that was not caused by a PDU or a completion.
    pub fn take_outputs(&mut self, session: &mut Session, coverage: &mut Coverage) {
        let out = drain(session);
        self.outputs(out, None, coverage);
        self.compare(session);
    }

    /// `current` is the tag of the request that was just handled.
    fn outputs(&mut self, out: Vec<OutPdu>, current: Option<u32>, coverage: &mut Coverage) {
        for pdu in out {
            self.output(&pdu, current, coverage);
        }
    }

    fn output(&mut self, pdu: &OutPdu, current: Option<u32>, coverage: &mut Coverage) {
        let (op, itt) = (opcode_of(&pdu.bhs), itt_of(&pdu.bhs));
        let numbers = NopIn::decode(&pdu.bhs).numbers; // at the same offset in all responses
        assert!(pdu.data.len() <= self.max_send.max(48) && data_len(&pdu.bhs) == pdu.data.len());
        let data = (op == opcode::DATA_IN).then(|| DataIn::decode(&pdu.bhs));
        let status = data.is_none_or(|d| d.status.is_some());
        if status {
            assert_eq!(numbers.stat, self.stat_sn, "StatSN of {op:02x}");
        }
        let advances = status && op != opcode::R2T && !(op == opcode::NOP_IN && itt == RESERVED_TAG);
        self.stat_sn = self.stat_sn.wrapping_add(u32::from(advances));
        assert_eq!(numbers.exp_cmd, self.exp_cmd_sn, "ExpCmdSN of {op:02x}");
        assert!(numbers.max_cmd.wrapping_sub(self.max_cmd_sn) as i32 >= 0, "MaxCmdSN went back");
        assert!(numbers.max_cmd.wrapping_sub(numbers.exp_cmd).wrapping_add(1) <= COMMAND_WINDOW);
        self.max_cmd_sn = numbers.max_cmd;
        match op {
            opcode::DATA_IN | opcode::R2T | opcode::SCSI_RESPONSE => {
                let task = self.tasks.get_mut(&itt).unwrap_or_else(|| panic!("{op:02x}: no task has the tag {itt:x}"));
                assert!(!task.aborted, "a response to an aborted command");
                if op == opcode::R2T && task.solicited_end == 0 && Some(itt) != current {
                    coverage.count("session: waited for memory");
                }
                let ended = match data {
                    Some(d) => task.data_in(&d, pdu.data.len() as u32),
                    None if op == opcode::R2T => task.r2t(&ReadyToTransfer::decode(&pdu.bhs), self.max_burst),
                    None => true,
                };
                if ended && self.tasks.remove(&itt).is_some_and(|t| t.running.is_none() && t.solicited_end > 0) {
                    coverage.count("session: broken write");
                }
            }
            opcode::REJECT | opcode::ASYNC_MESSAGE => {}
            opcode::NOP_IN if itt == RESERVED_TAG => {}
            _ => {
                let at = self.pending_responses.iter().position(|o| *o == (op, itt));
                self.pending_responses
                    .swap_remove(at.unwrap_or_else(|| panic!("{op:02x}: no request has the tag {itt:x}")));
                if op == opcode::TEXT_RESPONSE {
                    self.text_ttt = TextResponse::decode(&pdu.bhs).ttt;
                    coverage.count("session: text response");
                }
            }
        }
    }

    fn compare(&mut self, session: &Session) {
        self.closing = session.is_closing();
        assert_eq!(session.in_progress(), self.tasks.len());
        assert!(self.tasks.len() <= COMMAND_WINDOW as usize + MAX_IMMEDIATE);
        assert!(
            self.pending_responses.len() <= MAX_WAITING,
            "{} requests wait for a response",
            self.pending_responses.len()
        );
        let r2ts: Vec<usize> = self.tasks.values().map(|t| t.solicited_end as usize).filter(|n| *n > 0).collect();
        // The oldest command may exceed the memory limit.
        let others = r2ts.iter().sum::<usize>() - r2ts.iter().max().copied().unwrap_or(0);
        assert!(others <= MAX_SESSION_DATA, "solicited {r2ts:?}");
    }
}

impl Task {
    fn new(request: &ScsiRequest, data_bytes: u32) -> Self {
        let expected = if request.read || request.write { request.expected } else { 0 };
        let offered = if request.write { request.expected } else { 0 };
        let unsolicited = (request.write && !request.last).then_some((0, data_bytes));
        Self { immediate: request.immediate, lun: request.lun, expected, offered, unsolicited, ..Self::default() }
    }

    /// Asserts that offsets and DataSN have no gaps and stay within the expected length. Returns
    /// true for the last PDU.
    fn data_in(&mut self, d: &DataIn, len: u32) -> bool {
        assert_eq!((d.offset, d.data_sn), (self.received, self.data_sn));
        self.received += len;
        self.data_sn += 1;
        assert!(len > 0 && self.received <= self.expected, "{} bytes for {}", self.received, self.expected);
        d.status.is_some()
    }

    fn r2t(&mut self, r: &ReadyToTransfer, max_burst: u32) -> bool {
        assert!(r.length > 0 && r.length <= max_burst && r.ttt != RESERVED_TAG);
        assert!(r.offset >= self.solicited_end && r.length <= self.expected - r.offset);
        assert!(self.unsolicited.is_none() && self.running.is_none());
        self.solicited_end = r.offset + r.length;
        self.r2ts.push(OutstandingR2t { ttt: r.ttt, offset: r.offset, length: r.length, sent: 0, sn: 0 });
        false
    }
}

fn drain(session: &mut Session) -> Vec<OutPdu> {
    std::iter::from_fn(|| session.next_output()).collect()
}
