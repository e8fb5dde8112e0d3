//! The 1 MiB pieces of a region that were punched out of a sparse file, one bit each.

use super::codec::{Reader, seal, unseal};

pub(crate) fn holes_key(device: usize, region: u32) -> Vec<u8> {
    [b"H".as_slice(), &[device as u8], &region.to_be_bytes()].concat()
}

pub(crate) fn encode_holes(pieces: u64) -> Vec<u8> {
    let mut value = pieces.to_le_bytes().to_vec();
    seal(&mut value);
    value
}

pub(crate) fn decode_holes(value: &[u8]) -> Option<u64> {
    let mut body = Reader::new(unseal(value)?);
    body.u64().filter(|_| body.is_empty())
}
