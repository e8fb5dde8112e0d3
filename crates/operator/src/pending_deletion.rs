//! Deferred replica deletions, stored as CStorPool annotations until the pool is reachable.
//!
//! ```text
//! deletion.openebs.io/<volume id>.<Raft id>: "true"    set by the operator: only this replica
//! deletion.openebs.io/<volume id>.<Raft id>: "kept"    the same, after the pool has held it back for an audit
//! deletion.openebs.io/<volume id>: "true"              set by an administrator: any replica of the volume
//! ```

use ballast_api::VolumeId;
use ballast_api::k8s::{CStorPool, labels};
use kube::ResourceExt as _;

/// A replica that is to be deleted from a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingDeletion {
    pub(crate) volume: VolumeId,
    /// The replica's Raft id; 0 matches any replica of the volume.
    pub(crate) replica: u64,
    /// Delete the replica only if no target has opened it. Set when the CStorVolume did not record
    /// a formed group.
    pub(crate) unused: bool,
}

/// Annotation values: delete unconditionally, or only if the replica is unused.
const UNCONDITIONAL: &str = "true";
const UNUSED: &str = "unused";
/// It parses like [`UNUSED`], so that nothing but an audit deletes the replica, also in an older operator.
pub(crate) const KEPT: &str = "kept";

impl PendingDeletion {
    /// The annotation's key.
    pub(crate) fn key(&self) -> String {
        match self.replica {
            0 => format!("{}{}", labels::PENDING_DELETION, self.volume),
            replica => format!("{}{}.{replica}", labels::PENDING_DELETION, self.volume),
        }
    }

    /// Whether `pool` has refused this deletion, or has not finished the audit for it.
    pub(crate) fn is_kept_by(&self, pool: &CStorPool) -> bool {
        pool.annotations().get(&self.key()).is_some_and(|value| value == KEPT)
    }

    /// The annotation's value.
    pub(crate) fn value(&self) -> &'static str {
        if self.unused { UNUSED } else { UNCONDITIONAL }
    }

    fn parse(key: &str, value: &str) -> Option<Self> {
        let text = key.strip_prefix(labels::PENDING_DELETION)?;
        let (volume, replica) = match text.split_once('.') {
            Some((volume, replica)) => (volume, replica.parse().ok().filter(|replica| *replica != 0)?),
            None => (text, 0),
        };
        Some(Self { volume: volume.parse().ok()?, replica, unused: value != UNCONDITIONAL })
    }
}

/// The deletions in a pool's annotations. Malformed keys are ignored.
pub(crate) fn pending_deletions(pool: &CStorPool) -> Vec<PendingDeletion> {
    pool.annotations().iter().filter_map(|(key, value)| PendingDeletion::parse(key, value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_round_trip_and_malformed_keys_are_ignored() {
        let volume = VolumeId::random();
        for replica in [0, 1, u64::MAX] {
            for unused in [false, true] {
                let deletion = PendingDeletion { volume, replica, unused };
                assert_eq!(PendingDeletion::parse(&deletion.key(), deletion.value()), Some(deletion));
                // The name part of an annotation key is limited to 63 characters.
                assert!(deletion.key().split_once('/').unwrap().1.len() <= 63);
            }
        }
        let parse = |text: &str| PendingDeletion::parse(&format!("{}{text}", labels::PENDING_DELETION), UNCONDITIONAL);
        for malformed in [String::from("x"), format!("{volume}."), format!("{volume}.0"), format!("{volume}.x")] {
            assert_eq!(parse(&malformed), None, "{malformed}");
        }
    }
}
