//! The messages that framed streams carry, and where their payloads are.

use ballast_api::replica::{PeerRequest, PeerResponse, VolumeRequest, VolumeResponse};
use ballast_api::replica::{peer_request, volume_request, volume_response};
use bytes::Bytes;

/// A protobuf message whose block payloads travel after it rather than inside it.
pub trait Message: prost::Message + Default + Unpin + 'static {
    /// Visits the payload fields, always in the same order.
    fn payloads(&mut self, visit: impl FnMut(&mut Bytes));
}

impl Message for VolumeRequest {
    fn payloads(&mut self, mut visit: impl FnMut(&mut Bytes)) {
        if let Some(volume_request::Op::Write(write)) = &mut self.op {
            visit(&mut write.payload);
        }
    }
}

impl Message for VolumeResponse {
    fn payloads(&mut self, mut visit: impl FnMut(&mut Bytes)) {
        if let Some(volume_response::Result::Data(data)) = &mut self.result {
            visit(&mut data.payload);
        }
    }
}

impl Message for PeerRequest {
    fn payloads(&mut self, mut visit: impl FnMut(&mut Bytes)) {
        if let Some(peer_request::Op::Append(append)) = &mut self.op {
            append.entries.iter_mut().for_each(|entry| visit(&mut entry.payload));
        }
    }
}

impl Message for PeerResponse {
    fn payloads(&mut self, _: impl FnMut(&mut Bytes)) {}
}
