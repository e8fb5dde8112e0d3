//! Tracks the rebuilds that a leader is sending: their progress, and the log and blocks they pin.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::ReplicaId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::rounds::{Round, Rounds};
use crate::model::rewind::catch_up::CatchUp;
use crate::model::rewind::expiry::Rebuild;

/// An interrupted rebuild counts as unfinished for this long, because it is usually retried at once.
const RETRY_WAIT: Duration = Duration::from_secs(10);

/// The time for deleted history to show as awaiting collection.
const YIELD_PAUSE: Duration = Duration::from_secs(5);

/// The blocks by which a replica is too large for its receiver's pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shortfall {
    /// To fit at all.
    pub(crate) least: u64,
    /// To fit without making the pool short of space.
    pub(crate) wanted: u64,
}

#[derive(Default)]
struct Refusals {
    last: Option<(Shortfall, Instant)>,
    yielded_at: Option<Instant>,
}

/// The rebuilds that a replica is sending.
#[derive(Clone, Default)]
pub struct Transfers {
    in_flight: Arc<Mutex<Vec<Arc<Progress>>>>,
    aborted: watch::Sender<()>,
    rounds: Rounds,
    /// The unfinished delta rebuilds, and when each was last seen in flight.
    catching_up: Arc<Mutex<BTreeMap<ReplicaId, (CatchUp, Instant)>>>,
    refusals: Arc<Mutex<Refusals>>,
}

/// The state of the log that follows a rebuild: retained; released, so that another round follows;
/// or retained until the rebuild ends.
const HELD: u8 = 0;
const RELEASED: u8 = 1;
const ENDING: u8 = 2;

/// The progress of one rebuild.
#[derive(Debug)]
struct Progress {
    to: ReplicaId,
    /// The receiver needs the entries after this one.
    at: u64,
    started: tokio::time::Instant,
    sent: AtomicU64,
    total: AtomicU64,
    /// The value of `Replica::held_for_readers` when the rebuild started.
    held_before: AtomicU64,
    /// [`HELD`], [`RELEASED`] or [`ENDING`].
    log: AtomicU8,
}

impl Transfers {
    /// Registers a rebuild. The log after `at` is not purged while the result lives.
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
        Transfer { transfers: self.clone(), progress }
    }

    /// Whether a rebuild is in flight or between two rounds.
    pub fn is_sending(&self) -> bool {
        !self.list().is_empty() || !self.rounds.list().is_empty()
    }

    /// Whether a delta rebuild is unfinished, and whether new snapshots outrun it.
    pub(crate) fn rebuild_state(&self) -> Rebuild {
        let (in_flight, mut all) = (self.progress(), self.catching_up());
        all.retain(|to, (_, seen)| in_flight.contains_key(to) || seen.elapsed() < RETRY_WAIT);
        match all.values().any(|(state, _)| state.is_outrun()) {
            true => Rebuild::Outrun,
            false if all.is_empty() && self.refusals().yielded_at.is_none_or(|at| at.elapsed() > RETRY_WAIT) => {
                Rebuild::None
            }
            false => Rebuild::Gaining,
        }
    }

    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Set if a receiver has just refused a rebuild for lack of space.
    pub(crate) fn shortfall(&self) -> Option<Shortfall> {
        self.refusals().last.filter(|(_, at)| at.elapsed() < RETRY_WAIT).map(|(shortfall, _)| shortfall)
    }

    /// History is being deleted to cover the shortfall.
    pub(crate) fn note_yielded(&self) {
        *self.refusals() = Refusals { last: None, yielded_at: Some(Instant::now()) };
    }

    fn catching_up(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, (CatchUp, Instant)>> {
        self.catching_up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last entry that can be purged without affecting a rebuild that holds the log.
    pub fn at(&self) -> Option<u64> {
        let list = self.list();
        list.iter().filter(|rebuild| rebuild.log.load(Ordering::SeqCst) != RELEASED).map(|rebuild| rebuild.at).min()
    }

    /// Releases the log for the rebuilds in flight, which then need another round. Returns `false`
    /// if one is about to end.
    pub fn release(&self) -> bool {
        let is_about_to_end = |rebuild: &&Arc<Progress>| {
            rebuild.log.compare_exchange(HELD, RELEASED, Ordering::SeqCst, Ordering::SeqCst) == Err(ENDING)
        };
        self.list().iter().filter(is_about_to_end).count() == 0
    }

    /// The overwritten blocks that rebuilds pin. `held_now` is the current `Replica::held_for_readers`.
    pub fn holds(&self, held_now: u64) -> u64 {
        let in_flight = self.list().iter().map(|rebuild| rebuild.held_before.load(Ordering::Relaxed)).min();
        let between = self.rounds.list().values().map(|round| round.held_before).min();
        let before = in_flight.into_iter().chain(between).min();
        held_now.saturating_sub(before.unwrap_or(u64::MAX))
    }

    /// Aborts the full rebuilds in flight. They restart from the beginning.
    pub fn give_up(&self) {
        self.rounds.list().clear();
        self.aborted.send_replace(());
    }

    /// Resolves at the next call of [`Transfers::give_up`].
    pub fn given_up(&self) -> impl Future<Output = ()> + use<> {
        let mut aborts = self.aborted.subscribe();
        async move { _ = aborts.changed().await }
    }

    /// Blocks sent and total blocks, by receiver.
    pub fn progress(&self) -> BTreeMap<ReplicaId, (u64, u64)> {
        let count = |value: &AtomicU64| value.load(Ordering::Relaxed);
        self.list().iter().map(|rebuild| (rebuild.to, (count(&rebuild.sent), count(&rebuild.total)))).collect()
    }

    /// The blocks left for a receiver once they are counted, and the seconds that they will take.
    pub(crate) fn remaining(&self, to: ReplicaId) -> Option<(u64, Option<u64>)> {
        let rebuild = self.list().iter().find(|rebuild| rebuild.to == to).cloned()?;
        let (sent, total) = (rebuild.sent.load(Ordering::Relaxed), rebuild.total.load(Ordering::Relaxed));
        let left = total.saturating_sub(sent);
        let seconds =
            (sent > 0).then(|| (rebuild.started.elapsed().as_secs_f64() * left as f64 / sent as f64).ceil() as u64);
        (total > 0).then_some((left, seconds))
    }

    fn list(&self) -> MutexGuard<'_, Vec<Arc<Progress>>> {
        // The list is changed in single steps; a panic elsewhere cannot leave it half changed.
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A rebuild in flight.
pub struct Transfer {
    transfers: Transfers,
    progress: Arc<Progress>,
}

impl Transfer {
    /// The receiving replica.
    pub fn to(&self) -> ReplicaId {
        self.progress.to
    }

    /// Records the blocks held for readers at the start. Any increase is charged to this rebuild.
    pub fn begins_with(&self, held: u64) {
        self.progress.held_before.store(held, Ordering::Relaxed);
    }

    /// Whether the log is still retained for the receiver. If so, it can no longer be released.
    pub(super) fn try_finish(&self) -> bool {
        let log = &self.progress.log;
        log.compare_exchange(HELD, ENDING, Ordering::SeqCst, Ordering::SeqCst) != Err(RELEASED)
    }

    /// Releases the blocks that an unfinished full rebuild holds for its next round.
    pub(crate) fn abandon_round(&self) {
        drop(self.take_round());
    }

    /// The last round of this receiver.
    pub(super) fn take_round(&self) -> Option<Round> {
        self.transfers.rounds.list().remove(&self.to())
    }

    /// Saves a round so that the next one can continue from it.
    pub(super) fn put_round(&self, round: Round) {
        self.transfers.rounds.list().insert(self.to(), round);
    }

    /// A pass of a delta rebuild starts, while the receiver lacks `left` snapshots.
    pub(super) fn begin_pass(&self, left: usize) {
        let mut all = self.transfers.catching_up();
        all.entry(self.to()).or_insert((CatchUp::default(), Instant::now())).0.begin_pass(left);
    }

    pub(super) fn note_shortfall(&self, shortfall: Shortfall) {
        let mut refusals = self.transfers.refusals();
        if refusals.yielded_at.is_none_or(|at| at.elapsed() > YIELD_PAUSE) {
            refusals.last = Some((shortfall, Instant::now()));
        }
    }

    /// The receiver needs no further pass.
    pub(super) fn end_passes(&self) {
        self.transfers.catching_up().remove(&self.to());
    }

    /// Records the progress, in blocks.
    pub fn note(&self, sent: u64, total: u64) {
        self.progress.total.store(total, Ordering::Relaxed);
        self.progress.sent.store(sent, Ordering::Relaxed);
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.transfers.catching_up().entry(self.to()).and_modify(|(_, seen)| *seen = Instant::now());
        self.transfers.list().retain(|rebuild| !Arc::ptr_eq(rebuild, &self.progress));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_tracked_until_it_is_dropped() {
        let transfers = Transfers::default();
        let (a, b) = (transfers.begin(ReplicaId(1), 7), transfers.begin(ReplicaId(2), 5));
        a.note(5, 9);
        assert_eq!(transfers.progress(), BTreeMap::from([(ReplicaId(1), (5, 9)), (ReplicaId(2), (0, 0))]));
        assert_eq!(transfers.at(), Some(5));
        assert!(transfers.release());
        assert_eq!((transfers.at(), a.try_finish()), (None, false));
        let c = transfers.begin(ReplicaId(3), 9);
        assert!(c.try_finish() && !transfers.release(), "a rebuild that is about to end keeps its log");
        assert_eq!(transfers.at(), Some(9));
        drop((a, c));
        assert!(transfers.is_sending());
        drop(b);
        assert!(!transfers.is_sending());
    }

    #[tokio::test]
    async fn only_transfers_in_flight_are_aborted() {
        let transfers = Transfers::default();
        assert_eq!(transfers.holds(70), 0);
        let transfer = transfers.begin(ReplicaId(1), 5);
        assert_eq!(transfers.holds(70), 0, "the rebuild has not started to read");
        transfer.begins_with(50);
        assert_eq!(transfers.holds(70), 20);
        let given_up = transfers.given_up();
        transfers.give_up();
        given_up.await;
        let later = tokio::time::timeout(std::time::Duration::from_millis(1), transfers.given_up()).await;
        assert!(later.is_err(), "an abort does not affect later rebuilds");
    }
}
