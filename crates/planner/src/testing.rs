//! Statuses for the tests of this crate.

use ballast_api::control::{MemberStatus, ReplicaStatus};

/// A replica with some log entries, whose `voters` are all current.
pub(crate) fn status(replica: u64, role: &str, term: u64, voters: &[u64]) -> ReplicaStatus {
    let voter = |id: &u64| MemberStatus {
        replica: *id,
        voter: true,
        matched_index: Some(9),
        in_contact: Some(true),
        ..MemberStatus::default()
    };
    let members = voters.iter().map(voter).collect();
    ReplicaStatus { replica, role: role.to_owned(), term, last_index: 9, members, ..ReplicaStatus::default() }
}

/// The first term after one salvage.
pub(crate) const SALVAGED: u64 = (1 << 32) + 1;
