//! SCSI Command PDUs (RFC 7143 section 11.3): admission and immediate data. An admitted command
//! either waits for Data-Out or is ready for the device.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::tasks::{PendingWrite, Task};
use super::{Env, MAX_IMMEDIATE, Session, SessionError};
use crate::iscsi::pdu::{Pdu, RESERVED_TAG, RejectReason, ScsiRequest};
use crate::scsi::sense::{SenseKey, code};
use crate::scsi::{Command, Completion, Sense};

/// The ORDERED task attribute (section 11.3.1). HEAD OF QUEUE needs no handling, because commands
/// start as they arrive.
const ORDERED: u8 = 2;

impl Session {
    pub(super) fn on_command(&mut self, pdu: Pdu, env: &Env<'_>) -> Result<(), SessionError> {
        let request = ScsiRequest::decode(&pdu.bhs);
        if !self.take_cmd_sn(request.immediate, request.cmd_sn)? {
            return Ok(());
        }
        let Some(unit) = env.unit else { return Ok(()) };
        if request.itt == RESERVED_TAG {
            self.reject(RejectReason::InvalidField, &pdu);
            return Ok(());
        }
        if self.tasks.contains(request.itt) {
            self.reject(RejectReason::TaskInProgress, &pdu);
            return Ok(());
        }
        if request.immediate && self.tasks.immediate() >= MAX_IMMEDIATE {
            self.reject(RejectReason::TooManyImmediate, &pdu);
            return Ok(());
        }
        let admitted = self.nexus.admit(request.lun, &request.cdb, unit);
        let fault = self.check_unsolicited_data(&request, pdu.data.len());
        let (command, failure) = match (admitted, fault) {
            (Ok(command), None) => {
                let offered = if request.write { request.expected } else { 0 };
                let length_error = command.exact_data_out().filter(|n| *n != offered).map(|wanted| match wanted {
                    // A block count of 0 with data: the intended count overflowed the CDB's
                    // one-byte field.
                    0 => Sense::illegal(code::INVALID_FIELD),
                    _ => Sense::illegal(code::INVALID_FIELD_IN_IU),
                });
                // A short transfer stores its whole blocks, but a partial block cannot be stored.
                let stores =
                    matches!(command, Command::Write { .. } | Command::WriteVerify { .. } | Command::OrWrite { .. });
                let partial = stores && u64::from(offered) < command.data_out() && !offered.is_multiple_of(512);
                (command, length_error.or(partial.then(|| Sense::illegal(code::INVALID_FIELD_IN_IU))))
            }
            (Ok(command), Some(sense)) => (command, Some(sense)),
            (Err(sense), _) => (Command::TestUnitReady, Some(sense)),
        };
        let mut task = Task::new(command, request.lun, request.immediate);
        task.read = request.read;
        task.write = request.write;
        task.ordered = request.attribute == ORDERED;
        task.expected = if request.read || request.write { request.expected } else { 0 };
        let wanted = if request.write { command.data_out().min(u64::from(request.expected)) as u32 } else { 0 };
        let more = request.write && !request.last;
        self.accept(request.itt, task, wanted, more, failure, pdu.data);
        Ok(())
    }

    /// Checks immediate and unsolicited data against the negotiated parameters (sections 13.10,
    /// 13.11, 13.14). A violation fails the command but not the session. Section 11.4.7.2 lists the
    /// sense codes.
    fn check_unsolicited_data(&self, request: &ScsiRequest, immediate: usize) -> Option<Sense> {
        let fault = |code| Some(Sense::new(SenseKey::AbortedCommand, code));
        let limit = self.params.first_burst.min(request.expected) as usize;
        if immediate > 0 && (!request.write || !self.params.immediate_data) {
            return fault(code::UNEXPECTED_DATA);
        }
        if request.write && !request.last && self.params.initial_r2t {
            return fault(code::UNEXPECTED_DATA);
        }
        if immediate > limit {
            return fault(code::NOT_ENOUGH_DATA);
        }
        None
    }

    /// Queues a command that has all of its data, fails it, or starts collecting its Data-Out.
    /// `more` is set if unsolicited Data-Out PDUs follow.
    fn accept(&mut self, itt: u32, mut task: Task, wanted: u32, more: bool, failure: Option<Sense>, mut data: Bytes) {
        let unsolicited_len = data.len() as u32;
        data.truncate(wanted as usize);
        if !more && failure.is_none() && data.len() == wanted as usize {
            task.set_ready(data, self.now);
            self.tasks.insert(itt, task);
            self.ready.push_back(itt);
            return;
        }
        if let (false, Some(sense)) = (more, failure) {
            // No Data-Out follows, so the command can fail immediately.
            self.respond(itt, &task, Completion::check(sense));
            return;
        }
        let mut buf = BytesMut::new();
        if failure.is_none() {
            buf.reserve(wanted.min(self.params.first_burst) as usize);
            buf.extend_from_slice(&data);
        }
        let next_offset = data.len() as u32;
        let unsolicited = more.then_some(0);
        let pending_write = PendingWrite {
            buf,
            wanted,
            unsolicited,
            unsolicited_len,
            outstanding: VecDeque::new(),
            next_offset,
            failure,
            has_grant: false,
        };
        task.pending_write = Some(Box::new(pending_write));
        self.tasks.insert(itt, task);
        self.advance(itt);
    }
}
