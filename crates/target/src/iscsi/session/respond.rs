//! Data-In and SCSI Response (RFC 7143 sections 11.4 and 11.7): splitting, residuals, status.

use bytes::Bytes;

use super::Session;
use super::tasks::Task;
use crate::iscsi::pdu::{DataIn, Numbers, OutPdu, ScsiResponse};
use crate::scsi::sense::code;
use crate::scsi::{Completion, Status};

/// Residual overflow and underflow (section 11.4.5).
#[derive(Clone, Copy, Default)]
struct Residual {
    overflow: bool,
    underflow: bool,
    count: u32,
}

impl Residual {
    fn of(task: &Task, completion: &Completion) -> Self {
        let data_out = task.command.data_out();
        let is_length_error = completion.sense.is_some_and(|sense| sense.code == code::INVALID_FIELD_IN_IU);
        // Compare the bytes transferred with the initiator's expected length in that direction.
        let (transferred, expected) = match completion.status {
            Status::Good if data_out > 0 => (data_out, if task.write { task.expected } else { 0 }),
            Status::Good if task.write && !task.read => (0, task.expected),
            Status::Good => (completion.data.len() as u64, if task.read { task.expected } else { 0 }),
            // A write that was refused for a short transfer reports the missing bytes.
            _ if task.write && data_out > task.expected.into() && is_length_error => (data_out, task.expected),
            // Linux treats all but the residual of a failed command as transferred, up to the block
            // in the sense data.
            _ if task.read || task.write => (0, task.expected),
            _ => return Self::default(),
        };
        let expected = u64::from(expected);
        let count = u32::try_from(transferred.abs_diff(expected)).unwrap_or(u32::MAX);
        Self { overflow: transferred > expected, underflow: transferred < expected, count }
    }
}

impl Session {
    /// Queues the final PDUs of a task, which must not be in the task table.
    pub(super) fn respond(&mut self, itt: u32, task: &Task, completion: Completion) {
        let residual = Residual::of(task, &completion);
        let mut data = completion.data;
        let wanted = if task.read { task.expected as usize } else { 0 };
        if wanted < data.len() {
            // Copy, so that the excess is not kept in memory until the initiator reads the response.
            data = Bytes::copy_from_slice(&data[..wanted]);
        }
        let mut data_sn = 0;
        if !data.is_empty() {
            // Section 11.7.3: the last Data-In may carry the status if there is no sense data.
            let ended = self.send_data(itt, data, residual, &mut data_sn);
            if ended {
                return;
            }
        }
        let response = ScsiResponse {
            overflow: residual.overflow,
            underflow: residual.underflow,
            response: 0,
            status: completion.status as u8,
            itt,
            numbers: self.take_numbers(),
            exp_data_sn: data_sn + task.r2ts_sent,
            residual: residual.count,
        };
        let sense = match completion.sense {
            None => Bytes::new(),
            Some(sense) => {
                // Section 11.4.7: SenseLength, then the sense data.
                let fixed = sense.fixed();
                let mut segment = Vec::with_capacity(2 + fixed.len());
                segment.extend((fixed.len() as u16).to_be_bytes());
                segment.extend(fixed);
                Bytes::from(segment)
            }
        };
        self.send(OutPdu::new(response.encode(), sense));
    }

    /// Queues Data-In PDUs in sequences of at most MaxBurstLength, each ending with the F bit.
    /// Returns true if the last PDU carried the status.
    fn send_data(&mut self, itt: u32, mut data: Bytes, residual: Residual, data_sn: &mut u32) -> bool {
        let (segment, burst) = (self.params.max_send_data as usize, self.params.max_burst as usize);
        let (mut offset, mut left_in_burst) = (0, burst);
        loop {
            let n = segment.min(left_in_burst).min(data.len());
            let piece = data.split_to(n);
            left_in_burst -= n;
            let end = data.is_empty();
            let header = DataIn {
                last: end || left_in_burst == 0,
                overflow: end && residual.overflow,
                underflow: end && residual.underflow,
                status: end.then_some(Status::Good as u8),
                itt,
                // Section 11.7.4: StatSN is valid only with status.
                numbers: if end { self.take_numbers() } else { Numbers { stat: 0, ..self.numbers() } },
                data_sn: *data_sn,
                offset,
                residual: if end { residual.count } else { 0 },
            };
            self.send(OutPdu::new(header.encode(), piece));
            *data_sn += 1;
            offset += n as u32;
            if end {
                return true;
            }
            if left_in_burst == 0 {
                left_in_burst = burst;
            }
        }
    }
}
