//! Data-Out and R2T (RFC 7143 sections 11.7 and 11.8): unsolicited and solicited data, always in order.
//!
//! A command with invalid data (DataSN, BufferOffset, length or digest) does not fail immediately,
//! because the initiator keeps sending the requested data. The rest of each sequence is discarded
//! up to its F bit, and then the command ends with CHECK CONDITION.

use super::Session;
use super::tasks::{PendingWrite, R2t};
use crate::iscsi::pdu::{DataOut, OutPdu, Pdu, RESERVED_TAG, ReadyToTransfer, RejectReason};
use crate::scsi::sense::{SenseKey, code};
use crate::scsi::{Completion, Sense};

const fn aborted(code: u16) -> Sense {
    Sense::new(SenseKey::AbortedCommand, code)
}

impl Session {
    pub(super) fn on_data_out(&mut self, pdu: &Pdu) {
        let d = DataOut::decode(&pdu.bhs);
        let first_burst = self.params.first_burst;
        // Data for a task that has been aborted is discarded (section 11.5.1).
        let Some(task) = self.tasks.get_mut(d.itt) else { return };
        let expected = task.expected;
        let accepted = match task.pending_write.as_deref_mut() {
            Some(c) if d.ttt == RESERVED_TAG => c.take_unsolicited(&d, pdu, first_burst.min(expected)),
            Some(c) => c.take_solicited(&d, pdu),
            None => false,
        };
        if accepted {
            self.advance(d.itt);
        } else {
            self.reject(RejectReason::Protocol, pdu); // the data was neither announced nor requested
        }
    }

    /// Advances a write: requests more data, marks it ready, or fails it.
    pub(super) fn advance(&mut self, itt: u32) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(itt) else { return };
        let Some(c) = task.pending_write.as_deref_mut() else { return };
        if c.unsolicited.is_some() {
            return;
        }
        if let Some(sense) = c.failure {
            if c.outstanding.is_empty()
                && let Some(task) = self.remove_task(itt)
            {
                self.respond(itt, &task, Completion::check(sense));
                self.grant_waiting();
            }
            return;
        }
        if c.buf.len() == c.wanted as usize {
            let data = std::mem::take(&mut c.buf).freeze();
            task.set_ready(data, now);
            self.ready.push_back(itt);
            return;
        }
        if c.has_grant {
            self.send_r2ts(itt);
        } else {
            self.waiting_grant.push_back(itt);
            self.grant_waiting();
        }
    }

    /// Sends R2Ts up to MaxOutstandingR2T, each of at most MaxBurstLength (section 11.8).
    fn send_r2ts(&mut self, itt: u32) {
        let (burst, max_outstanding) = (self.params.max_burst, self.params.max_outstanding_r2t as usize);
        let numbers = self.numbers();
        let Some(task) = self.tasks.get_mut(itt) else { return };
        let (lun, mut r2t_sn) = (task.lun, task.r2ts_sent);
        let Some(c) = task.pending_write.as_deref_mut() else { return };
        while c.outstanding.len() < max_outstanding && c.next_offset < c.wanted {
            let length = burst.min(c.wanted - c.next_offset);
            let ttt = self.next_ttt;
            self.next_ttt = if ttt + 1 == RESERVED_TAG { 0 } else { ttt + 1 };
            c.outstanding.push_back(R2t { ttt, offset: c.next_offset, length, received: 0, data_sn: 0 });
            let r2t = ReadyToTransfer { lun, itt, ttt, numbers, r2t_sn, offset: c.next_offset, length };
            self.out.push_back(OutPdu::bare(r2t.encode()));
            c.next_offset += length;
            r2t_sn += 1;
        }
        task.r2ts_sent = r2t_sn;
    }

    /// Grants memory to waiting writes in FIFO order, so that small writes cannot starve a large
    /// write. The limit is ignored if nothing is granted, and also for the session's oldest
    /// command, because the other commands may depend on it.
    pub(super) fn grant_waiting(&mut self) {
        while let Some(first) = self.waiting_grant.front() {
            let need = self.tasks.get_mut(*first).map_or(0, |task| task.wanted());
            let fits = self.granted == 0 || self.granted + need <= self.memory_limit;
            let oldest = || self.waiting_grant.iter().position(|itt| self.tasks.is_oldest(*itt));
            let next = if fits { Some(0) } else { oldest() };
            let Some(itt) = next.and_then(|at| self.waiting_grant.remove(at)) else { return };
            if let Some(task) = self.tasks.get_mut(itt) {
                self.granted += task.grant_wanted();
                self.send_r2ts(itt);
            }
        }
    }
}

impl PendingWrite {
    fn take_unsolicited(&mut self, d: &DataOut, pdu: &Pdu, limit: u32) -> bool {
        let Some(sn) = self.unsolicited else { return false };
        self.unsolicited = (!d.last).then_some(sn.wrapping_add(1));
        let len = pdu.data.len() as u32;
        if d.data_sn != sn {
            self.fail(code::CRC); // section 7.9: a missing DataSN counts as a digest error
        } else if d.offset != self.unsolicited_len || len > limit.saturating_sub(self.unsolicited_len) {
            self.fail(code::NOT_ENOUGH_DATA);
        } else if !pdu.data_ok {
            self.fail(code::CRC);
        }
        self.unsolicited_len = self.unsolicited_len.saturating_add(len);
        if self.failure.is_none() {
            // Data beyond the command's transfer length is dropped (residual underflow).
            let remaining = self.wanted as usize - self.buf.len();
            self.buf.extend_from_slice(&pdu.data[..pdu.data.len().min(remaining)]);
            self.next_offset = self.buf.len() as u32;
        }
        true
    }

    fn take_solicited(&mut self, d: &DataOut, pdu: &Pdu) -> bool {
        // DataSequenceInOrder=Yes: data arrives in the order of the R2Ts.
        let Some(r2t) = self.outstanding.front_mut().filter(|r| r.ttt == d.ttt) else { return false };
        let len = pdu.data.len() as u32;
        let error = if d.data_sn != r2t.data_sn {
            Some(code::CRC)
        } else if d.offset != r2t.offset.wrapping_add(r2t.received) || len > r2t.length - r2t.received {
            Some(code::NOT_ENOUGH_DATA)
        } else if !pdu.data_ok {
            Some(code::CRC)
        } else if d.last && r2t.received + len < r2t.length {
            Some(code::NOT_ENOUGH_DATA)
        } else {
            None
        };
        r2t.data_sn = d.data_sn.wrapping_add(1);
        r2t.received = r2t.received.saturating_add(len).min(r2t.length);
        let ends = d.last || (r2t.received == r2t.length && self.failure.is_none() && error.is_none());
        match error {
            Some(code) => self.fail(code),
            None if self.failure.is_none() => self.buf.extend_from_slice(&pdu.data),
            None => {}
        }
        if ends {
            self.outstanding.pop_front();
        }
        true
    }

    /// Fails the write with ABORTED COMMAND and discards its data. The first error wins.
    pub(super) fn fail(&mut self, code: u16) {
        self.failure.get_or_insert(aborted(code));
        self.buf.clear();
    }
}
