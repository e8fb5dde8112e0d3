//! NOP, text and asynchronous messages (RFC 7143 sections 11.9-11.11, 11.18, 11.19).

use bytes::Bytes;

use super::{Event, Session, SessionError, TargetList};
use crate::iscsi::pdu::{
    AsyncMessage, NopIn, NopOut, OutPdu, Pdu, RESERVED_TAG, RejectReason, TextRequest, TextResponse,
};
use crate::iscsi::text::{self, number};

/// Most request text accepted in one exchange.
const MAX_TEXT: usize = 64 * 1024;
/// Largest text segment sent, even if the initiator accepts more.
const MAX_TEXT_SEGMENT: usize = 32 * 1024;

/// An unfinished text exchange: the request has the C bit set, or the response needs several PDUs.
pub(super) struct TextExchange {
    itt: u32,
    ttt: u32,
    request: Vec<u8>,
    response: Bytes,
}

/// Asynchronous events (section 11.9.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AsyncEvent {
    /// The initiator must log out within this many seconds.
    RequestLogout(u16),
    /// The target is dropping the session. The initiator must wait this many seconds to reconnect.
    DropSession(u16),
}

impl Session {
    pub(super) fn on_nop_out(&mut self, pdu: &Pdu) -> Result<(), SessionError> {
        let nop = NopOut::decode(&pdu.bhs);
        if nop.ttt != RESERVED_TAG {
            if self.ping == Some(nop.ttt) {
                self.ping = None;
            }
            if let Some(at) = self.probes.iter().position(|ttt| *ttt == nop.ttt) {
                self.events.push_back(Event::Alive(self.probes.swap_remove(at)));
            }
        }
        if nop.itt == RESERVED_TAG {
            return Ok(()); // section 11.18.1: a ping response or acknowledgement uses no CmdSN
        }
        if !self.take_cmd_sn(nop.immediate, nop.cmd_sn)? {
            return Ok(());
        }
        // Copy the data, which is a slice of a read buffer. Otherwise an initiator that never reads
        // its responses could pin a whole buffer with each one-byte ping.
        let n = pdu.data.len().min(self.params.max_send_data as usize);
        let data = Bytes::copy_from_slice(&pdu.data[..n]);
        let numbers = self.take_numbers();
        let response = NopIn { lun: nop.lun, itt: nop.itt, ttt: RESERVED_TAG, numbers };
        self.send(OutPdu::new(response.encode(), data));
        Ok(())
    }

    /// Pings the initiator. Returns false, without sending, if the previous ping is still outstanding.
    pub fn ping(&mut self) -> bool {
        if self.ping.is_some() {
            return false;
        }
        self.ping = Some(self.send_ping());
        true
    }

    /// Clears the outstanding ping, because the initiator has sent other traffic since.
    pub fn forgive_ping(&mut self) {
        self.ping = None;
    }

    /// Sends a liveness probe and returns its tag. [`Event::Alive`] with that tag shows that the
    /// initiator still uses this session. PDUs that it sent before receiving the probe do not
    /// count.
    pub fn ask_alive(&mut self) -> u32 {
        let ttt = self.send_ping();
        self.probes.push(ttt);
        ttt
    }

    fn send_ping(&mut self) -> u32 {
        let ttt = self.new_ttt();
        // Section 11.19.2: a ping carries the next StatSN without advancing it.
        let ping = NopIn { lun: 0, itt: RESERVED_TAG, ttt, numbers: self.numbers() };
        self.send(OutPdu::bare(ping.encode()));
        ttt
    }

    /// Sends an Asynchronous Message for `event`.
    pub fn announce(&mut self, event: AsyncEvent) {
        let numbers = self.take_numbers();
        let (event, parameter2, parameter3) = match event {
            AsyncEvent::RequestLogout(seconds) => (1, 0, seconds),
            AsyncEvent::DropSession(seconds) => (3, seconds, 0),
        };
        let message = AsyncMessage { lun: 0, event, numbers, parameter1: 0, parameter2, parameter3 };
        self.send(OutPdu::bare(message.encode()));
    }

    pub(super) fn on_text(&mut self, pdu: &Pdu, targets: &dyn TargetList) -> Result<(), SessionError> {
        let request = TextRequest::decode(&pdu.bhs);
        if !self.take_cmd_sn(request.immediate, request.cmd_sn)? {
            return Ok(());
        }
        let mut exchange = match self.text.take() {
            Some(e) if request.ttt == e.ttt && request.itt == e.itt => e,
            // A new exchange discards an unfinished exchange (section 11.10.4).
            _ if request.ttt == RESERVED_TAG => {
                let ttt = self.new_ttt();
                TextExchange { itt: request.itt, ttt, request: Vec::new(), response: Bytes::new() }
            }
            _ => {
                self.reject(RejectReason::InvalidField, pdu);
                return Ok(());
            }
        };
        if exchange.request.len() + pdu.data.len() > MAX_TEXT || (request.more && request.last) {
            self.reject(RejectReason::Protocol, pdu);
            return Ok(());
        }
        exchange.request.extend_from_slice(&pdu.data);
        if exchange.response.is_empty() && !request.more {
            match text::parse(&std::mem::take(&mut exchange.request)) {
                Ok(pairs) => exchange.response = self.text_response(&pairs, targets),
                Err(_) => {
                    self.reject(RejectReason::Protocol, pdu);
                    return Ok(());
                }
            }
        }
        let limit = (self.params.max_send_data as usize).min(MAX_TEXT_SEGMENT);
        let n = exchange.response.len().min(limit);
        let segment = exchange.response.split_to(n);
        let more = !exchange.response.is_empty();
        let last = request.last && !more;
        let ttt = if last { RESERVED_TAG } else { exchange.ttt };
        let numbers = self.take_numbers();
        let response = TextResponse { last, more, lun: request.lun, itt: request.itt, ttt, numbers };
        self.send(OutPdu::new(response.encode(), segment));
        self.text = (!last).then_some(exchange);
        Ok(())
    }

    fn text_response(&mut self, pairs: &[(String, String)], targets: &dyn TargetList) -> Bytes {
        let mut out = Vec::new();
        for (key, value) in pairs {
            match key.as_str() {
                // Appendix C: a normal session reports only its own target.
                "SendTargets" => {
                    let found = match (&self.target, value.as_str()) {
                        (None, "All") => targets.send_targets(None),
                        (None, name) => targets.send_targets(Some(name)),
                        (Some(current), "") => targets.send_targets(Some(current)),
                        (Some(current), name) if current == name => targets.send_targets(Some(current)),
                        (Some(_), "All") => {
                            text::put(&mut out, key, "Reject");
                            continue;
                        }
                        _ => Vec::new(),
                    };
                    let mut last = None;
                    for (name, address) in found {
                        // Each TargetName is sent once, followed by all of its addresses.
                        if last.as_ref() != Some(&name) {
                            text::put(&mut out, "TargetName", &name);
                            last = Some(name);
                        }
                        text::put(&mut out, "TargetAddress", &address);
                    }
                }
                // Section 13.12: the only key that may change in the full feature phase. It is
                // declarative.
                "MaxRecvDataSegmentLength" => match number(value).filter(|n| (512..1 << 24).contains(n)) {
                    Some(n) => self.params.max_send_data = n,
                    None => text::put(&mut out, key, "Reject"),
                },
                _ => text::put(&mut out, key, "NotUnderstood"),
            }
        }
        Bytes::from(out)
    }

    fn new_ttt(&mut self) -> u32 {
        let ttt = self.next_ttt;
        self.next_ttt = if ttt + 1 == RESERVED_TAG { 0 } else { ttt + 1 };
        ttt
    }
}
