//! Builds the failure responses of a target's stream.

use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_response::Result as Reply;
use ballast_api::replica::{Failure, VolumeResponse};

use crate::group::member::Member;

pub(super) fn failure(id: u64, code: Code, message: impl ToString) -> VolumeResponse {
    let failure = Failure { code: code.into(), message: message.to_string(), ..Failure::default() };
    VolumeResponse { id, result: Some(Reply::Failure(failure)) }
}

pub(super) fn not_leader(id: u64, member: &Member) -> VolumeResponse {
    VolumeResponse { id, result: Some(Reply::Failure(redirect_to_leader(member))) }
}

/// A `NOT_LEADER` failure that names the last known leader.
pub(super) fn redirect_to_leader(member: &Member) -> Failure {
    let leader = member.leader_pool();
    Failure {
        code: Code::NotLeader.into(),
        message: "this replica is not the volume's leader".to_owned(),
        leader_pool: leader.map(|pool| pool.to_bytes()).unwrap_or_default(),
        leader_endpoint: leader.and_then(|pool| member.endpoint(pool)).unwrap_or_default(),
        ..Failure::default()
    }
}
