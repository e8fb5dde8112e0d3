//! NOP-Out and NOP-In (RFC 7143 sections 11.18 and 11.19): pings in both directions.

use super::{Bhs, Numbers, blank, get32, get64, opcode, put32, put64};

/// NOP-Out: the initiator's ping, or its response to the target's ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NopOut {
    /// I bit.
    pub immediate: bool,
    /// Logical unit number; copied from the NOP-In in a response.
    pub lun: u64,
    /// Initiator task tag; [`super::RESERVED_TAG`] if no response is wanted.
    pub itt: u32,
    /// Target transfer tag, copied from the NOP-In in a response.
    pub ttt: u32,
    /// CmdSN.
    pub cmd_sn: u32,
    /// ExpStatSN.
    pub exp_stat_sn: u32,
}

impl NopOut {
    /// Decodes the header.
    pub fn decode(b: &Bhs) -> Self {
        Self {
            immediate: b[0] & 0x40 != 0,
            lun: get64(b, 8),
            itt: get32(b, 16),
            ttt: get32(b, 20),
            cmd_sn: get32(b, 24),
            exp_stat_sn: get32(b, 28),
        }
    }

    /// Encodes the header.
    pub fn encode(&self) -> Bhs {
        let mut b = blank(opcode::NOP_OUT | u8::from(self.immediate) << 6);
        b[1] = 0x80;
        put64(&mut b, 8, self.lun);
        put32(&mut b, 16, self.itt);
        put32(&mut b, 20, self.ttt);
        put32(&mut b, 24, self.cmd_sn);
        put32(&mut b, 28, self.exp_stat_sn);
        b
    }
}

/// NOP-In: the target's ping, or its response to the initiator's ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NopIn {
    /// Logical unit number.
    pub lun: u64,
    /// Initiator task tag; [`super::RESERVED_TAG`] when the target pings.
    pub itt: u32,
    /// Target transfer tag; [`super::RESERVED_TAG`] if no response is wanted.
    pub ttt: u32,
    /// StatSN, ExpCmdSN, MaxCmdSN.
    pub numbers: Numbers,
}

impl NopIn {
    /// Decodes the header.
    pub fn decode(b: &Bhs) -> Self {
        Self { lun: get64(b, 8), itt: get32(b, 16), ttt: get32(b, 20), numbers: Numbers::get(b) }
    }

    /// Encodes the header.
    pub fn encode(&self) -> Bhs {
        let mut b = blank(opcode::NOP_IN);
        b[1] = 0x80;
        put64(&mut b, 8, self.lun);
        put32(&mut b, 16, self.itt);
        put32(&mut b, 20, self.ttt);
        self.numbers.put(&mut b);
        b
    }
}
