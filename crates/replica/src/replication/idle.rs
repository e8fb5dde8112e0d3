//! The idle check: one message between two pools that replaces the heartbeats of all their quiet groups.

use ballast_api::replica::peer_request::Op;
use ballast_api::{ReplicaId, VolumeId, protocol};
use bytes::Bytes;

use crate::model::codec::DecodeError;
use crate::model::idle::{Check, ROUND};
use crate::transport::link::{Link, LinkError};

/// Whether the peer responds to idle checks.
pub(crate) fn is_supported(link: &Link) -> bool {
    link.protocol().is_some_and(|version| version >= protocol::IDLE_CHECK)
}

async fn call(link: &Link, checks: Bytes) -> Result<Bytes, LinkError> {
    // The message is for the pool, so it names no member.
    link.call(VolumeId::from_bytes([0; 16]), ReplicaId(0), Op::IdleCheck(checks)).await
}

/// Returns whether each check was confirmed; `None` without a valid response within a round.
pub(crate) async fn send(link: &Link, checks: &[Check]) -> Option<Vec<bool>> {
    let request = postcard::to_stdvec(checks).ok()?;
    let response = tokio::time::timeout(ROUND, call(link, request.into())).await.ok()?.ok()?;
    (response.len() == checks.len()).then(|| response.iter().map(|byte| *byte == 1).collect())
}

/// Encodes the response to a request of [`send`]: one byte for each check.
pub(crate) fn respond(request: &[u8], confirm: impl Fn(&Check) -> bool) -> Result<Vec<u8>, DecodeError> {
    let checks: Vec<Check> =
        postcard::from_bytes(request).map_err(|source| DecodeError::Structure { what: "idle check", source })?;
    Ok(checks.iter().map(|check| u8::from(confirm(check))).collect())
}
