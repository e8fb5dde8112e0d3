//! Receipts: how a target learns the log position of its acknowledged writes, and presents it to each
//! replica that it connects to.
//!
//! The messages of a volume's stream are frozen, so a [`Receipt`] travels in their opaque `state` fields.
//!
//! * Before `Open`, the target sends a `SaveState` with the id [`REQUEST_ID`]. A pool does not respond to
//!   it. An older pool refuses it, and still accepts the `Open`.
//! * On such a stream, the leader may acknowledge a command with `Opened` in place of `Done`.

use prost::Message as _;

use crate::replica::volume_request::Op;
use crate::replica::{LogId, Opened, Receipt, SaveState, VolumeRequest};

/// The id of the request that presents a receipt. Other requests start at 1.
pub const REQUEST_ID: u64 = 0;

impl Receipt {
    /// The acknowledgement of a command that is in the log at or before `committed`.
    pub fn acknowledgement(committed: LogId) -> Opened {
        Opened { state: Self { committed: Some(committed) }.encode_to_vec().into(), ..Opened::default() }
    }

    /// The inverse of [`Self::acknowledgement`].
    pub fn from_acknowledgement(reply: &Opened) -> Option<Self> {
        Self::decode(&reply.state[..]).ok().filter(|receipt| receipt.committed.is_some())
    }

    /// The request that presents this receipt, and asks for further ones.
    pub fn to_request(&self) -> VolumeRequest {
        let save = SaveState { epoch: 0, state: self.encode_to_vec().into() };
        VolumeRequest { id: REQUEST_ID, op: Some(Op::SaveState(save)) }
    }

    /// The inverse of [`Self::to_request`]; `None` for any other request.
    pub fn from_request(request: &VolumeRequest) -> Option<Self> {
        match &request.op {
            Some(Op::SaveState(save)) if request.id == REQUEST_ID => Self::decode(&save.state[..]).ok(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_survives_both_directions() {
        let committed = LogId { term: 1 << 40, node: 3, index: 77 };
        let receipt = Receipt::from_acknowledgement(&Receipt::acknowledgement(committed)).unwrap();
        assert_eq!(Receipt::from_request(&receipt.to_request()).unwrap().committed, Some(committed));
        assert_eq!(Receipt::from_request(&VolumeRequest { id: 1, ..receipt.to_request() }), None);
        assert_eq!(Receipt::from_acknowledgement(&Opened::default()), None);
    }
}
