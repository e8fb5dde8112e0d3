//! Full copies of a volume, for groups with a member that is too old for a delta rebuild (`rebuild/`).
//!
//! What is sent is the volume as it was when the sending began, with its own snapshots (`ballast_pool::Exporter`). That is somewhat
//! newer than the index the image is named after, and correct: every entry after that index still reaches the receiver through
//! the log and does again what it did before, and the receiver serves no read before it has applied everything committed. What
//! must not happen is that the sender drops those entries meanwhile: [`Sending`] holds purging back, or lets another round follow
//! (`rounds.rs`). Nor may a snapshot of the volume lie between the two: then the group makes a newer image first.

mod receive;
mod rounds;
mod send;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::ReplicaId;
use ballast_pool::{Installer, Replica};
use bytes::Bytes;
use tokio::sync::watch;

pub(crate) use receive::held_snapshot as snapshot_from_wire;
pub use receive::{ReceiveError, receive};
pub use rounds::Kept;
use rounds::{Round, Rounds};
pub use send::{SendError, send};
pub(crate) use send::{held_snapshot as snapshot_to_wire, send_to_witness};

/// The contents of a volume on their way into or out of a replica.
pub enum VolumeImage {
    /// In the replica's own map: on the sender, and on the receiver of a delta rebuild.
    Local {
        /// The replica to read.
        replica: Replica,
        /// Epoch, owner and members at the snapshot's index.
        state: Bytes,
    },
    /// On the receiver: all blocks are in the pool, and wait for the moment that makes them the volume.
    Received {
        /// What completes it.
        installer: Installer,
        /// Epoch, owner and members at the snapshot's index.
        state: Bytes,
    },
}

/// The snapshots that a replica is sending.
#[derive(Clone, Default)]
pub struct Sending {
    under_way: Arc<Mutex<Vec<Arc<Progress>>>>,
    given_up: watch::Sender<()>,
    rounds: Rounds,
}

/// What is with the log behind an image: it is kept; it is not, and there will be another round; it is kept to the end.
const HELD: u8 = 0;
const RELEASED: u8 = 1;
const ENDING: u8 = 2;

/// How far a snapshot is.
#[derive(Debug)]
struct Progress {
    to: ReplicaId,
    /// The receiver then needs the entries behind this one.
    at: u64,
    started: tokio::time::Instant,
    sent: AtomicU64,
    total: AtomicU64,
    /// What [`Replica::held_for_readers`] was when this began.
    held_before: AtomicU64,
    /// [`HELD`], [`RELEASED`] or [`ENDING`].
    log: AtomicU8,
}

impl Sending {
    /// While the result lives, the log behind `at` is not purged.
    pub fn begin(&self, to: ReplicaId, at: u64) -> Transfer {
        let (sent, total, held_before) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(u64::MAX));
        let progress = Arc::new(Progress {
            to,
            at,
            started: tokio::time::Instant::now(),
            sent,
            total,
            held_before,
            log: AtomicU8::new(HELD),
        });
        self.list().push(progress.clone());
        Transfer { sending: self.clone(), progress }
    }

    /// Whether a snapshot is under way, or will go on in a moment.
    pub fn is_sending(&self) -> bool {
        !self.list().is_empty() || !self.rounds.list().is_empty()
    }

    /// The last entry that none of them needs for whom the log is kept.
    pub fn at(&self) -> Option<u64> {
        let list = self.list();
        list.iter().filter(|one| one.log.load(Ordering::SeqCst) != RELEASED).map(|one| one.at).min()
    }

    /// Keeps the log no longer for those under way: they get another round. `false`: one of them is about to end.
    pub fn release(&self) -> bool {
        let is_about_to_end = |one: &&Arc<Progress>| {
            one.log.compare_exchange(HELD, RELEASED, Ordering::SeqCst, Ordering::SeqCst) == Err(ENDING)
        };
        self.list().iter().filter(is_about_to_end).count() == 0
    }

    /// Blocks that were overwritten since an image is being sent, and stay for it; of all that were held for readers until now.
    pub fn holds(&self, held_now: u64) -> u64 {
        let under_way = self.list().iter().map(|one| one.held_before.load(Ordering::Relaxed)).min();
        let between = self.rounds.list().values().map(|round| round.held_before).min();
        let before = under_way.into_iter().chain(between).min();
        held_now.saturating_sub(before.unwrap_or(u64::MAX))
    }

    /// Ends all that are under way. They begin anew.
    pub fn give_up(&self) {
        self.rounds.list().clear();
        self.given_up.send_replace(());
    }

    /// Returns when those are given up that are under way now.
    pub fn given_up(&self) -> impl Future<Output = ()> + use<> {
        let mut told = self.given_up.subscribe();
        async move { _ = told.changed().await }
    }

    /// Blocks sent and blocks in all, by receiver.
    pub fn progress(&self) -> BTreeMap<ReplicaId, (u64, u64)> {
        let count = |value: &AtomicU64| value.load(Ordering::Relaxed);
        self.list().iter().map(|one| (one.to, (count(&one.sent), count(&one.total)))).collect()
    }

    /// The blocks left for a receiver once they are counted, and the seconds that they will take.
    pub(crate) fn remaining(&self, to: ReplicaId) -> Option<(u64, Option<u64>)> {
        let one = self.list().iter().find(|one| one.to == to).cloned()?;
        let (sent, total) = (one.sent.load(Ordering::Relaxed), one.total.load(Ordering::Relaxed));
        let left = total.saturating_sub(sent);
        let seconds =
            (sent > 0).then(|| (one.started.elapsed().as_secs_f64() * left as f64 / sent as f64).ceil() as u64);
        (total > 0).then_some((left, seconds))
    }

    fn list(&self) -> MutexGuard<'_, Vec<Arc<Progress>>> {
        // The list is changed in single steps; a panic elsewhere cannot leave it half changed.
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A snapshot under way.
pub struct Transfer {
    sending: Sending,
    progress: Arc<Progress>,
}

impl Transfer {
    /// Who receives it.
    pub fn to(&self) -> ReplicaId {
        self.progress.to
    }

    /// So many blocks were held for readers until now; what comes on top of them meanwhile is held for this one.
    pub fn begins_with(&self, held: u64) {
        self.progress.held_before.store(held, Ordering::Relaxed);
    }

    /// Whether the log is kept until the receiver can go on with it; from now on that stays so.
    fn may_end(&self) -> bool {
        let log = &self.progress.log;
        log.compare_exchange(HELD, ENDING, Ordering::SeqCst, Ordering::SeqCst) != Err(RELEASED)
    }

    /// The last round of this receiver.
    fn take_round(&self) -> Option<Round> {
        self.sending.rounds.list().remove(&self.to())
    }

    /// There will be another one.
    fn put_round(&self, round: Round) {
        self.sending.rounds.list().insert(self.to(), round);
    }

    /// It is this far.
    pub fn note(&self, sent: u64, total: u64) {
        self.progress.total.store(total, Ordering::Relaxed);
        self.progress.sent.store(sent, Ordering::Relaxed);
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.sending.list().retain(|one| !Arc::ptr_eq(one, &self.progress));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_seen_until_it_ends() {
        let sending = Sending::default();
        let (a, b) = (sending.begin(ReplicaId(1), 7), sending.begin(ReplicaId(2), 5));
        a.note(5, 9);
        assert_eq!(sending.progress(), BTreeMap::from([(ReplicaId(1), (5, 9)), (ReplicaId(2), (0, 0))]));
        assert_eq!(sending.at(), Some(5));
        assert!(sending.release());
        assert_eq!((sending.at(), a.may_end()), (None, false));
        let c = sending.begin(ReplicaId(3), 9);
        assert!(c.may_end() && !sending.release(), "it is about to end");
        assert_eq!(sending.at(), Some(9));
        drop((a, c));
        assert!(sending.is_sending());
        drop(b);
        assert!(!sending.is_sending());
    }

    #[tokio::test]
    async fn only_those_under_way_are_given_up() {
        let sending = Sending::default();
        assert_eq!(sending.holds(70), 0);
        let transfer = sending.begin(ReplicaId(1), 5);
        assert_eq!(sending.holds(70), 0, "it has not begun to read");
        transfer.begins_with(50);
        assert_eq!(sending.holds(70), 20);
        let given_up = sending.given_up();
        sending.give_up();
        given_up.await;
        let later = tokio::time::timeout(std::time::Duration::from_millis(1), sending.given_up()).await;
        assert!(later.is_err(), "it began after that");
    }
}
