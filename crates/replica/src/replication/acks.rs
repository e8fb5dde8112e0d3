//! Tracks when a quorum last acknowledged this leader, which bounds its read lease.
//!
//! The lease counts from the time that an acknowledged message was *sent*. The follower has
//! accepted this leader since then, and waits at least `ELECTION_MAX_MS` from then before it votes
//! for another. openraft tracks similar times (`last_quorum_acked`), but treats a commit-only
//! message as acknowledged as soon as an earlier message is. After a pause of the whole process,
//! that would make old acknowledgements look new.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::ReplicaId;
use tokio::time::Instant;

/// The latest acknowledged message of each follower.
#[derive(Clone, Debug, Default)]
pub struct Acks(Arc<Mutex<BTreeMap<ReplicaId, Message>>>);

/// A message to a follower. Ordered by term first, because a newer term supersedes all
/// acknowledgements of older terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message {
    /// The sender's term.
    pub term: u64,
    /// When it was sent, or somewhat earlier.
    pub sent: Instant,
}

impl Acks {
    /// Records that `by` accepted the sender of `message` as its leader.
    pub fn note(&self, by: ReplicaId, message: Message) {
        self.latest().entry(by).and_modify(|latest| *latest = message.max(*latest)).or_insert(message);
    }

    fn latest(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, Message>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a majority of each of `sets` has acknowledged a message from `leader` that is no
    /// older than `oldest`. The leader counts in the sets where it votes.
    pub fn by_quorum(&self, sets: &[BTreeSet<u64>], leader: ReplicaId, oldest: Message) -> bool {
        let latest = self.latest();
        let follows = |id: &&u64| {
            let id = ReplicaId(**id);
            id == leader || latest.get(&id).is_some_and(|last| last.term == oldest.term && last.sent >= oldest.sent)
        };
        !sets.is_empty() && sets.iter().all(|set| set.iter().filter(follows).count() > set.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_quorum_needs_a_majority_of_every_voter_set() {
        let start = Instant::now();
        let at = |term, ms| Message { term, sent: start + Duration::from_millis(ms) };
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let (three, leader) = ([set(&[1, 2, 3])], ReplicaId(1));
        let acks = Acks::default();
        assert!(acks.by_quorum(&[set(&[1])], leader, at(5, 0)), "a sole voter");
        assert!(!acks.by_quorum(&[], leader, at(5, 0)), "no group yet");
        assert!(!acks.by_quorum(&three, leader, at(5, 0)));

        acks.note(ReplicaId(2), at(5, 10));
        assert!(acks.by_quorum(&three, leader, at(5, 10)) && !acks.by_quorum(&three, leader, at(5, 11)));
        assert!(!acks.by_quorum(&three, leader, at(6, 0)), "the acknowledgement was for another term");
        assert!(!acks.by_quorum(&[set(&[2, 3])], leader, at(5, 0)), "a leader that does not vote");
        let joint = [set(&[1, 2, 3]), set(&[1, 4, 5])];
        assert!(!acks.by_quorum(&joint, leader, at(5, 0)));
        acks.note(ReplicaId(4), at(5, 20));
        assert!(acks.by_quorum(&joint, leader, at(5, 0)));

        // Acknowledgements from two connections may arrive in any order; one for an older term is ignored.
        acks.note(ReplicaId(2), at(5, 5));
        acks.note(ReplicaId(2), at(4, 90));
        assert!(acks.by_quorum(&three, leader, at(5, 10)));
        acks.note(ReplicaId(2), at(6, 1));
        assert!(acks.by_quorum(&three, leader, at(6, 1)) && !acks.by_quorum(&three, leader, at(5, 0)));
    }
}
