//! The full feature phase of one session (RFC 7143 sections 4.2.2-4.2.5 and 11) as a state machine.
//!
//! ```text
//! on_pdu ---> tasks ---> next_work ---> (the caller runs it on the device) --> on_completion ---> next_output
//!               ^  Data-Out / R2T                                                   |
//!               '------------------------------- barriers (abort, reset, logout) <--'
//! ```
//! Invariants:
//! * StatSN, ExpCmdSN and MaxCmdSN are set when a PDU is queued, and PDUs are sent in queue order.
//! * MaxCmdSN = ExpCmdSN + window - 1 - tasks in progress. It never decreases (section 4.2.2.1).
//! * A task with a device call in flight stays in the task table. Abort, reset and logout are
//!   acknowledged, and the session ends, only after the call has returned. No write can therefore
//!   take effect after the initiator considers it aborted.
//! * Write buffers are granted, and reads started, within the session's memory limit, which is at
//!   most [`MAX_SESSION_DATA`]. The oldest command always gets its write buffer.

mod commands;
mod control;
mod data_out;
mod respond;
mod tasks;
#[cfg(test)]
mod tests;
mod tmf;

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;

use super::framing::FrameError;
use super::keys::Params;
use super::login::LoginOutcome;
use super::pdu::{Numbers, OutPdu, Pdu, Reject, RejectReason, opcode, opcode_of};
pub use super::window::COMMAND_WINDOW;
use crate::scsi::{Attention, Command, Completion, Nexus, UnitState};
pub use control::AsyncEvent;
use control::TextExchange;
use tasks::{Task, Tasks};
use tmf::Barrier;

/// Most immediate commands in progress. They bypass the window; section 4.2.2.1 requires at least two.
const MAX_IMMEDIATE: usize = 16;
/// Most bytes buffered per session in each direction: a full window of 512 KiB requests. One
/// command may always proceed, regardless of this limit.
pub const MAX_SESSION_DATA: usize = 64 * 1024 * 1024;

/// A command for the device.
#[derive(Debug)]
pub struct Work {
    /// Initiator task tag, to pass to [`Session::on_completion`].
    pub itt: u32,
    /// The decoded command.
    pub command: Command,
    /// The command's Data-Out buffer.
    pub data: Bytes,
    /// When the last byte of the command and its data was read from the socket.
    pub read: Instant,
}

/// An action for the caller, other than sending PDUs and running commands.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// Abort the tasks of all other sessions of this target and establish the unit attention for
    /// them. Then call [`Session::on_others_done`] with the ticket.
    ResetOthers {
        /// Identifies the waiting task management request.
        ticket: u64,
        /// The unit attention for the other sessions.
        attention: Attention,
        /// TARGET COLD RESET: also drop the other sessions, and this session after its response.
        drop_sessions: bool,
    },
    /// The tasks aborted by [`Session::reset_by_other`] with this ticket have ended.
    ResetDone(u64),
    /// The initiator responded to the [`Session::ask_alive`] probe with this tag.
    Alive(u32),
}

/// Source of the names and addresses that SendTargets reports (RFC 7143 appendix C).
pub trait TargetList {
    /// Returns TargetName and TargetAddress (with portal group tag) for all targets, or only for
    /// `name`. A target with several addresses has one consecutive entry for each.
    fn send_targets(&self, name: Option<&str>) -> Vec<(String, String)>;
}

/// The outside state that a session needs to handle a PDU.
pub struct Env<'a> {
    /// State of LUN 0; `None` in a discovery session.
    pub unit: Option<UnitState>,
    /// The targets that SendTargets reports.
    pub targets: &'a dyn TargetList,
}

/// An error that ends the session. Queued PDUs are still sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// Framing was lost.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The initiator broke the protocol in a way that error recovery level 0 cannot repair.
    #[error("protocol error: {0}; closing the session so that the initiator reconnects")]
    Protocol(&'static str),
}

/// The state of one session in the full feature phase.
pub struct Session {
    params: Params,
    /// `None` in a discovery session.
    target: Option<String>,
    cid: u16,
    exp_cmd_sn: u32,
    stat_sn: u32,
    nexus: Nexus,
    tasks: Tasks,
    /// Tasks whose data is complete, in order of arrival.
    ready: VecDeque<u32>,
    /// Data-In bytes reserved for running commands.
    reading: usize,
    /// Data-Out bytes granted to tasks.
    granted: usize,
    /// Limit for each of `reading` and `granted`, in bytes.
    memory_limit: usize,
    /// Writes waiting for a memory grant, in FIFO order.
    waiting_grant: VecDeque<u32>,
    next_ttt: u32,
    barriers: Vec<Barrier>,
    next_ticket: u64,
    text: Option<TextExchange>,
    /// Target transfer tag of the outstanding keepalive ping.
    ping: Option<u32>,
    /// Tags of outstanding liveness probes; see [`Session::ask_alive`].
    probes: Vec<u32>,
    out: VecDeque<OutPdu>,
    events: VecDeque<Event>,
    closing: bool,
    /// Whether it closes because of a logout, and not because of a cold reset.
    has_logged_out: bool,
    fenced: bool,
    /// When the PDUs being handled were read from the socket.
    now: Instant,
}

impl Session {
    /// Creates the session for a successful login. `attention` is the first unit attention of the
    /// nexus.
    pub fn new(login: &LoginOutcome, attention: Attention) -> Self {
        Self {
            params: login.params.clone(),
            target: login.target.clone(),
            cid: login.cid,
            exp_cmd_sn: login.exp_cmd_sn,
            stat_sn: login.stat_sn,
            nexus: Nexus::new(attention),
            tasks: Tasks::default(),
            ready: VecDeque::new(),
            reading: 0,
            granted: 0,
            memory_limit: MAX_SESSION_DATA,
            waiting_grant: VecDeque::new(),
            next_ttt: 0,
            barriers: Vec::new(),
            next_ticket: 0,
            text: None,
            ping: None,
            probes: Vec::new(),
            out: VecDeque::new(),
            events: VecDeque::new(),
            closing: false,
            has_logged_out: false,
            fenced: false,
            now: Instant::now(),
        }
    }

    /// Sets the receive time of the PDUs that [`Self::on_pdu`] handles next. It is used only for
    /// [`Work::read`].
    pub fn set_now(&mut self, now: Instant) {
        self.now = now;
    }

    /// Bytes of memory that the session's commands use or have reserved.
    pub fn held(&self) -> usize {
        self.reading + self.granted
    }

    /// Sets the memory limit for each direction, capped at [`MAX_SESSION_DATA`]. A single command
    /// may exceed it.
    pub fn set_room(&mut self, bytes: usize) {
        self.memory_limit = bytes.min(MAX_SESSION_DATA);
    }

    /// Handles one PDU.
    pub fn on_pdu(&mut self, pdu: Pdu, env: &Env<'_>) -> Result<(), SessionError> {
        if self.closing {
            return Ok(()); // PDUs after the Logout Response are ignored (section 11.15)
        }
        let op = opcode_of(&pdu.bhs);
        if !pdu.data_ok && op != opcode::DATA_OUT {
            // Section 7.8: reject and discard the PDU. Its CmdSN is lost with it, which ends the
            // session at level 0.
            self.reject(RejectReason::DataDigest, &pdu);
            return Err(SessionError::Protocol("data digest mismatch in a PDU that is not Data-Out"));
        }
        match op {
            opcode::SCSI_COMMAND if env.unit.is_some() => self.on_command(pdu, env),
            opcode::DATA_OUT if env.unit.is_some() => {
                self.on_data_out(&pdu);
                Ok(())
            }
            opcode::TASK_REQUEST if env.unit.is_some() => self.on_task_request(&pdu),
            opcode::NOP_OUT => self.on_nop_out(&pdu),
            opcode::TEXT_REQUEST => self.on_text(&pdu, env.targets),
            opcode::LOGOUT_REQUEST => self.on_logout(&pdu),
            opcode::SNACK => {
                self.reject(RejectReason::Snack, &pdu); // section 11.16: level 0 has no SNACK
                Ok(())
            }
            opcode::LOGIN_REQUEST => {
                self.reject(RejectReason::Protocol, &pdu);
                Err(SessionError::Protocol("login request in the full feature phase"))
            }
            // Unknown opcodes, target opcodes, and commands in a discovery session (section 4.3
            // allows only text and logout).
            _ => {
                self.reject(RejectReason::Unsupported, &pdu);
                Ok(())
            }
        }
    }

    /// Whether any command has all of its data and is waiting to start.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the next command to run, if memory allows. `queued` is the number of bytes in the
    /// send queue.
    pub fn next_work(&mut self, queued: usize) -> Option<Work> {
        self.next_work_if(queued, |_, _| true)
    }

    /// Whether a command has gone to a logical unit that does not exist.
    pub(crate) fn has_missed_unit(&self) -> bool {
        self.nexus.has_missed_unit
    }

    /// Like [`Self::next_work`], but skips the commands that `admit` refuses. `admit` gets each
    /// command with its Data-Out, oldest first. A skipped command has not started, so an abort does
    /// not wait for it.
    pub(crate) fn next_work_if(
        &mut self,
        queued: usize,
        mut admit: impl FnMut(&Command, &[u8]) -> bool,
    ) -> Option<Work> {
        let held = self.reading + queued;
        for at in 0..self.ready.len() {
            let itt = self.ready[at];
            // ORDERED tasks wait for older tasks.
            if !self.tasks.may_start(itt) {
                continue;
            }
            let task = self.tasks.get_mut(itt)?;
            let need = task.command.data_in();
            if held > 0 && held + need > self.memory_limit {
                return None;
            }
            if admit(&task.command, &task.data) {
                self.ready.remove(at);
                self.reading += need;
                task.start();
                let read = task.received_at().unwrap_or(self.now);
                return Some(Work { itt, command: task.command, data: std::mem::take(&mut task.data), read });
            }
        }
        None
    }

    /// Completes a command. Returns true if a response was queued for [`Self::next_output`].
    /// Aborted and fenced commands get no response.
    pub fn on_completion(&mut self, itt: u32, completion: Completion) -> bool {
        let Some(task) = self.remove_task(itt) else { return false };
        self.reading = self.reading.saturating_sub(task.command.data_in());
        let responds = !task.is_aborted() && !completion.fenced;
        if responds {
            self.respond(itt, &task, completion);
        } else if !task.is_aborted() {
            self.fenced = true;
        }
        self.complete_barriers(Some(itt));
        self.grant_waiting();
        responds
    }

    /// The next PDU to send.
    pub fn next_output(&mut self) -> Option<OutPdu> {
        self.out.pop_front()
    }

    /// The next event for the caller.
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Whether the session has ended normally. The caller sends the queued PDUs, then closes.
    pub fn is_closing(&self) -> bool {
        self.closing
    }

    pub(crate) fn has_logged_out(&self) -> bool {
        self.has_logged_out
    }

    /// Whether another target has taken over the device. The caller must drop the session; the
    /// commands that were fenced get no response.
    pub fn is_fenced(&self) -> bool {
        self.fenced
    }

    /// Number of commands in progress, including aborted commands that are still running.
    pub fn in_progress(&self) -> usize {
        self.tasks.len()
    }

    fn remove_task(&mut self, itt: u32) -> Option<Task> {
        let task = self.tasks.remove(itt)?;
        self.granted -= task.grant();
        Some(task)
    }

    /// Sequence numbers for a PDU that carries status. Advances StatSN.
    fn take_numbers(&mut self) -> Numbers {
        let numbers = self.numbers();
        self.stat_sn = self.stat_sn.wrapping_add(1);
        numbers
    }

    /// Sequence numbers for a PDU without status.
    fn numbers(&self) -> Numbers {
        Numbers { stat: self.stat_sn, exp_cmd: self.exp_cmd_sn, max_cmd: self.max_cmd_sn() }
    }

    fn max_cmd_sn(&self) -> u32 {
        self.exp_cmd_sn.wrapping_add(COMMAND_WINDOW - 1).wrapping_sub(self.tasks.windowed())
    }

    fn send(&mut self, pdu: OutPdu) {
        self.out.push_back(pdu);
    }

    fn reject(&mut self, reason: RejectReason, pdu: &Pdu) {
        let numbers = self.take_numbers();
        let bhs = Reject { reason: reason as u8, numbers }.encode();
        self.send(OutPdu::new(bhs, Bytes::copy_from_slice(&pdu.bhs)));
    }

    /// Applies the CmdSN rules (section 4.2.2.1). Returns true if the request is to be served.
    fn take_cmd_sn(&mut self, immediate: bool, cmd_sn: u32) -> Result<bool, SessionError> {
        if immediate {
            return Ok(true); // carries the next command's CmdSN without advancing it
        }
        let ahead = cmd_sn.wrapping_sub(self.exp_cmd_sn);
        let window = COMMAND_WINDOW.saturating_sub(self.tasks.windowed());
        match ahead {
            0 if window > 0 => {
                self.exp_cmd_sn = self.exp_cmd_sn.wrapping_add(1);
                Ok(true)
            }
            // Commands are sent in order on a session's only connection (section 4.2.2.1), so a gap
            // means a lost PDU. At level 0 it is never retransmitted.
            _ if ahead < window => Err(SessionError::Protocol("gap in CmdSN")),
            _ => Ok(false), // outside the window, or a duplicate: silently ignored
        }
    }
}
