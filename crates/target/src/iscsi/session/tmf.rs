//! Task management and logout (RFC 7143 sections 11.5, 11.6, 11.14): the requests that abort tasks.
//!
//! A [`Barrier`] defers a response until the device calls of aborted tasks have returned and the
//! other sessions have been reset.

use super::tasks::Task;
use super::{Event, Session, SessionError};
use crate::iscsi::pdu::{
    LogoutRequest, LogoutResponse, OutPdu, Pdu, RejectReason, TaskFunction, TaskRequest, TaskResponse, TaskResponseCode,
};
use crate::scsi::nexus::is_lun0;
use crate::scsi::sense::code;
use crate::scsi::{Attention, Command, Completion};

/// Most task management and logout requests pending at once. Initiators send them one at a time.
const MAX_BARRIERS: usize = 64;

/// The response that a barrier sends when it completes.
#[derive(Debug)]
enum Deferred {
    Task {
        itt: u32,
        close: bool,
    },
    Logout {
        itt: u32,
        response: u8,
    },
    /// The acknowledgement of another session's reset, with its ticket.
    ResetAck(u64),
}

/// A deferred response.
#[derive(Debug)]
pub(super) struct Barrier {
    /// Tags of the tasks that must end first.
    waiting: Vec<u32>,
    /// Ticket of the reset of the other sessions, while it is in progress.
    others: Option<u64>,
    deferred: Deferred,
}

impl Session {
    pub(super) fn on_task_request(&mut self, pdu: &Pdu) -> Result<(), SessionError> {
        let request = TaskRequest::decode(&pdu.bhs);
        if !self.take_cmd_sn(request.immediate, request.cmd_sn)? {
            return Ok(());
        }
        if self.barriers.len() >= MAX_BARRIERS {
            self.reject(RejectReason::TooManyImmediate, pdu);
            return Ok(());
        }
        use TaskFunction as F;
        let on_lun = matches!(request.function, F::AbortTaskSet | F::ClearTaskSet | F::LogicalUnitReset);
        if on_lun && !is_lun0(request.lun) {
            self.send_task_response(request.itt, TaskResponseCode::NoLun);
            return Ok(());
        }
        match request.function {
            F::AbortTask if self.tasks.contains(request.referenced) => {
                let tags = vec![request.referenced];
                self.barrier(tags, None, Deferred::Task { itt: request.itt, close: false });
            }
            // Section 11.5.1: on a single connection, every earlier command has arrived. A task
            // that is not in the table has therefore completed.
            F::AbortTask => self.send_task_response(request.itt, TaskResponseCode::NoTask),
            F::AbortTaskSet => {
                let tags = self.tasks.tags(|t| is_lun0(t.lun));
                self.barrier(tags, None, Deferred::Task { itt: request.itt, close: false });
            }
            F::ClearTaskSet => self.reset(request.itt, Attention::CommandsCleared, false),
            F::LogicalUnitReset | F::TargetWarmReset => self.reset(request.itt, Attention::Reset, false),
            F::TargetColdReset => self.reset(request.itt, Attention::Reset, true),
            F::TaskReassign => self.send_task_response(request.itt, TaskResponseCode::NoReassign),
            F::ClearAca => self.send_task_response(request.itt, TaskResponseCode::Unsupported), // NORMACA=0
            F::Unknown(_) => self.send_task_response(request.itt, TaskResponseCode::Rejected),
        }
        Ok(())
    }

    /// Aborts all tasks of all sessions. A reset establishes a unit attention on every nexus (SAM-5
    /// sections 6.3.3 and 7.5).
    fn reset(&mut self, itt: u32, attention: Attention, drop_sessions: bool) {
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        if attention == Attention::Reset {
            self.nexus.attention(attention);
        }
        self.events.push_back(Event::ResetOthers { ticket, attention, drop_sessions });
        let tags = self.tasks.tags(|_| true);
        self.barrier(tags, Some(ticket), Deferred::Task { itt, close: drop_sessions });
    }

    /// Completes the [`Event::ResetOthers`] with this ticket.
    pub fn on_others_done(&mut self, ticket: u64) {
        for barrier in &mut self.barriers {
            if barrier.others == Some(ticket) {
                barrier.others = None;
            }
        }
        self.complete_barriers(None);
    }

    /// Aborts all tasks on behalf of another session; [`Event::ResetDone`] with the ticket follows.
    /// Every task gets a response. Running tasks report their real outcome, before that event.
    pub fn reset_by_other(&mut self, attention: Option<Attention>, ticket: u64) {
        // With TAS=1, cleared commands are reported only by their status (SPC-4 section 7.5.8).
        if let Some(attention) = attention.filter(|attention| *attention != Attention::CommandsCleared) {
            self.nexus.attention(attention);
        }
        let all = self.tasks.tags(|_| true);
        // Do not wait for PERSISTENT RESERVE OUT. It writes no blocks, and it may be waiting for
        // the very command that caused this abort.
        let waits = |task: &Task| !matches!(task.command, Command::PersistentReserveOut { .. });
        let waiting = all
            .into_iter()
            .filter(|itt| !self.abort_with_status(*itt) && self.tasks.get_mut(*itt).is_some_and(|task| waits(task)));
        let waiting = waiting.collect();
        self.barriers.push(Barrier { waiting, others: None, deferred: Deferred::ResetAck(ticket) });
        self.complete_barriers(None);
        self.grant_waiting();
    }

    /// Aborts a task that has not started, with a response. Returns false if the task is running.
    fn abort_with_status(&mut self, itt: u32) -> bool {
        let Some(task) = self.tasks.get_mut(itt) else { return true };
        if task.is_in_flight() {
            return false;
        }
        if let Some(pending_write) = task.pending_write.as_deref_mut() {
            // The initiator keeps sending the requested data, so the response has to wait for it.
            pending_write.fail(code::COMMANDS_CLEARED);
            self.waiting_grant.retain(|waiting| *waiting != itt);
            self.advance(itt);
        } else if let Some(task) = self.remove_task(itt) {
            self.ready.retain(|ready| *ready != itt);
            self.respond(itt, &task, Completion::aborted());
        }
        true
    }

    pub(super) fn on_logout(&mut self, pdu: &Pdu) -> Result<(), SessionError> {
        let request = LogoutRequest::decode(&pdu.bhs);
        if !self.take_cmd_sn(request.immediate, request.cmd_sn)? {
            return Ok(());
        }
        if self.barriers.len() >= MAX_BARRIERS {
            self.reject(RejectReason::TooManyImmediate, pdu);
            return Ok(());
        }
        let response = match request.reason {
            0 => 0,
            1 if request.cid == self.cid => 0,
            1 => 1, // CID not found
            2 => 2, // recovery is not supported at level 0
            _ => {
                self.reject(RejectReason::InvalidField, pdu);
                return Ok(());
            }
        };
        let tags = if response == 0 { self.tasks.tags(|_| true) } else { Vec::new() };
        self.barrier(tags, None, Deferred::Logout { itt: request.itt, response });
        Ok(())
    }

    fn barrier(&mut self, tags: Vec<u32>, others: Option<u64>, deferred: Deferred) {
        let waiting = tags.into_iter().filter(|itt| self.abort(*itt)).collect();
        self.barriers.push(Barrier { waiting, others, deferred });
        self.complete_barriers(None);
        self.grant_waiting();
    }

    /// Aborts a task without a response. Returns true if its device call is still in flight.
    fn abort(&mut self, itt: u32) -> bool {
        if self.tasks.get_mut(itt).is_some_and(|t| t.mark_aborted()) {
            return true;
        }
        self.remove_task(itt);
        self.ready.retain(|i| *i != itt);
        self.waiting_grant.retain(|i| *i != itt);
        false
    }

    /// Sends the response of every barrier that has nothing left to wait for. `ended` is a task
    /// that has just ended.
    pub(super) fn complete_barriers(&mut self, ended: Option<u32>) {
        let mut done = Vec::new();
        self.barriers.retain_mut(|b| {
            if let Some(itt) = ended {
                b.waiting.retain(|i| *i != itt);
            }
            let pending = !b.waiting.is_empty() || b.others.is_some();
            if !pending {
                done.push(std::mem::replace(&mut b.deferred, Deferred::ResetAck(0)));
            }
            pending
        });
        for deferred in done {
            match deferred {
                Deferred::ResetAck(ticket) => self.events.push_back(Event::ResetDone(ticket)),
                Deferred::Task { itt, close } => {
                    self.send_task_response(itt, TaskResponseCode::Complete);
                    self.closing |= close;
                }
                Deferred::Logout { itt, response } => {
                    let numbers = self.take_numbers();
                    let (time2wait, time2retain) = (self.params.time2wait, 0);
                    let logout = LogoutResponse { response, itt, numbers, time2wait, time2retain };
                    self.send(OutPdu::bare(logout.encode()));
                    self.closing |= response == 0;
                    self.has_logged_out |= response == 0;
                }
            }
        }
    }

    fn send_task_response(&mut self, itt: u32, code: TaskResponseCode) {
        let numbers = self.take_numbers();
        self.send(OutPdu::bare(TaskResponse { response: code as u8, itt, numbers }.encode()));
    }
}
