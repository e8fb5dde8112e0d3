//! Rewrites a login: the initiator's `DataDigest` offer becomes `CRC32C`, and the target's response becomes `None`.
//!
//! If the initiator omits the key, it is added to the request for the full feature phase and removed from the response.
//! With the C bit, text can be split across PDUs at any byte, so an incomplete pair is buffered.

use anyhow::{Result, ensure};

use super::pdu::Pdu;

const KEY: &[u8] = b"DataDigest=";
const REQUEST: u8 = 0x03;
const RESPONSE: u8 = 0x23;
const TRANSIT: u8 = 0x80;
const CONTINUE: u8 = 0x40;
/// The NSG field in the second byte of a request or response.
const NEXT_STAGE: u8 = 0x03;
const FULL_FEATURE: u8 = 0x03;
const STATUS_CLASS: usize = 36;
/// The default `MaxRecvDataSegmentLength` (RFC 7143 section 13.12).
const MAX_DATA: usize = 8192;

/// The state of a login after a response from the target.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Another request follows.
    Continue,
    /// The target rejected or redirected the login, and closes the connection.
    Refused,
    /// The full feature phase begins, with a data digest between relay and target.
    Done {
        /// Whether the initiator and target negotiated header digests.
        header_digest: bool,
    },
}

/// The login of one connection.
#[derive(Default)]
pub(super) struct Login {
    requests: Text,
    responses: Text,
    /// The initiator sent the `DataDigest` key and expects a response to it.
    initiator_sent_key: bool,
    offered: bool,
    agreed: bool,
    header_digest: bool,
}

impl Login {
    /// Rewrites a request for the target.
    pub(super) fn on_request(&mut self, pdu: &mut Pdu) -> Result<()> {
        ensure!(pdu.header(0) & 0x3f == REQUEST, "the initiator sent a PDU {:#04x} in its login", pdu.header(0));
        for pair in self.requests.pairs(pdu) {
            if let Some(list) = pair.strip_prefix(KEY) {
                let none = list.split(|&byte| byte == b',').any(|value| value == b"None");
                ensure!(none, "the initiator insists on a data digest of its own; it needs no relay");
                (self.initiator_sent_key, self.offered) = (true, true);
                self.requests.put(b"DataDigest=CRC32C");
            } else {
                self.requests.put(&pair);
            }
        }
        if enters_full_feature(pdu) && !std::mem::replace(&mut self.offered, true) {
            self.requests.put(b"DataDigest=CRC32C");
        }
        self.requests.fill(pdu)
    }

    /// Rewrites a response for the initiator.
    pub(super) fn on_response(&mut self, pdu: &mut Pdu) -> Result<Step> {
        ensure!(pdu.header(0) & 0x3f == RESPONSE, "the target responded to a login with a PDU {:#04x}", pdu.header(0));
        for pair in self.responses.pairs(pdu) {
            if let Some(value) = pair.strip_prefix(KEY) {
                let value = String::from_utf8_lossy(value);
                ensure!(value == "CRC32C", "the target responded to DataDigest=CRC32C with DataDigest={value}");
                self.agreed = true;
                if self.initiator_sent_key {
                    self.responses.put(b"DataDigest=None");
                }
                continue;
            }
            self.header_digest |= pair == b"HeaderDigest=CRC32C";
            self.responses.put(&pair);
        }
        self.responses.fill(pdu)?;
        if pdu.header(STATUS_CLASS) != 0 {
            return Ok(Step::Refused);
        }
        if !enters_full_feature(pdu) {
            return Ok(Step::Continue);
        }
        ensure!(self.agreed, "the target accepted a login and did not respond to its DataDigest=CRC32C");
        Ok(Step::Done { header_digest: self.header_digest })
    }
}

/// Whether the PDU requests or grants the transition to the full feature phase.
fn enters_full_feature(pdu: &Pdu) -> bool {
    pdu.header(1) & TRANSIT != 0 && pdu.header(1) & NEXT_STAGE == FULL_FEATURE
}

/// The text of one side, which may be spread over PDUs.
#[derive(Default)]
struct Text {
    /// The start of an incomplete pair.
    partial: Vec<u8>,
    /// Complete pairs that are waiting to be forwarded.
    ready: Vec<u8>,
}

impl Text {
    /// The pairs that end with this PDU.
    fn pairs(&mut self, pdu: &Pdu) -> Vec<Vec<u8>> {
        self.partial.extend(pdu.data());
        let last = self.partial.iter().rposition(|&byte| byte == 0).map_or(0, |at| at + 1);
        let end = if pdu.header(1) & CONTINUE != 0 { last } else { self.partial.len() };
        let complete: Vec<u8> = self.partial.drain(..end).collect();
        complete.split(|&byte| byte == 0).filter(|pair| !pair.is_empty()).map(<[u8]>::to_vec).collect()
    }

    fn put(&mut self, pair: &[u8]) {
        self.ready.extend(pair);
        self.ready.push(0);
    }

    /// Moves the waiting pairs into a PDU. If another PDU follows, any excess is kept for it.
    fn fill(&mut self, pdu: &mut Pdu) -> Result<()> {
        let more = pdu.header(1) & CONTINUE != 0;
        let len = if more { self.ready.len().min(MAX_DATA) } else { self.ready.len() };
        ensure!(len <= MAX_DATA, "{len} bytes of login text do not fit into one PDU");
        pdu.set_data(self.ready.drain(..len).collect());
        Ok(())
    }
}
