//! Full rebuilds in several rounds.
//!
//! During a rebuild, the leader retains the log that follows it. For a large, busy volume that may
//! exceed what the pool can hold. The log is then released, and the finished copy cannot be
//! installed, because it lacks the writes made meanwhile. The receiver keeps it, and another round
//! sends what changed since the previous round began. This repeats until the log can be retained
//! for a whole round. Each round sends less than the one before.
//!
//! Both pools discard the state after [`ROUND_TIMEOUT`] without a new round, and the rebuild
//! restarts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::ReplicaId;
use ballast_pool::{Exporter, Installer};
use bytes::Bytes;
use tokio::time::Instant;

/// The longest gap between two rounds. openraft's backoff is much shorter.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// The leader's record of a finished round.
pub(super) struct Round {
    /// Identifies the partial rebuild on the receiver.
    pub(super) id: Bytes,
    /// The contents that the receiver has.
    pub(super) export: Exporter,
    /// See `Progress::held_before`.
    pub(super) held_before: u64,
    ended: Instant,
}

impl Round {
    pub(super) fn new(id: Bytes, export: Exporter, held_before: u64) -> Self {
        Self { id, export, held_before, ended: Instant::now() }
    }
}

/// The last round of each receiver.
#[derive(Clone, Default)]
pub(super) struct Rounds(Arc<Mutex<BTreeMap<ReplicaId, Round>>>);

impl Rounds {
    pub(super) fn list(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, Round>> {
        // The list is changed in single steps; a panic elsewhere cannot leave it half changed.
        let mut list = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        list.retain(|_, round| round.ended.elapsed() < ROUND_TIMEOUT);
        list
    }
}

/// The full rebuild that a receiver keeps between two rounds.
#[derive(Clone, Default)]
pub struct PartialRebuild(Arc<Mutex<Option<(Bytes, Installer)>>>);

impl PartialRebuild {
    fn slot(&self) -> MutexGuard<'_, Option<(Bytes, Installer)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps `installer` for [`ROUND_TIMEOUT`], replacing any other.
    pub(super) fn keep(&self, id: Bytes, installer: Installer) {
        *self.slot() = Some((id.clone(), installer));
        let slot = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            tokio::time::sleep(ROUND_TIMEOUT).await;
            let Some(slot) = slot.upgrade() else { return };
            drop(Self(slot).take(&id));
        });
    }

    /// Frees the blocks that are kept, if any.
    pub(crate) fn discard(&self) {
        let kept = self.slot().take();
        drop(kept);
    }

    pub(super) fn take(&self, id: &Bytes) -> Option<Installer> {
        self.slot().take_if(|(kept, _)| kept == id).map(|(_, installer)| installer)
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{BlockCount, VolumeId};
    use ballast_pool::sim::SimDisks;
    use ballast_pool::{History, LogMark, OpenOptions, Pool, PoolConfig};

    use super::*;
    use crate::group::member::{Member, MemberConfig};
    use crate::transport::directory::Directory;

    /// A target's idle session keeps a member alive after its replica has been deleted.
    #[tokio::test]
    async fn a_stopped_member_holds_no_round() {
        let disks = SimDisks::new(&[64 << 20]);
        let sizes = PoolConfig { journal_bytes: Some(512 << 10), meta_bytes: Some(8 << 20), ..PoolConfig::default() };
        Pool::create_on(&disks.devices(), &PoolConfig { name: "rounds".to_owned(), ..sizes }).unwrap();
        let pool = Pool::open_on(disks.devices(), OpenOptions::default()).unwrap();
        let (volume, directory) = (VolumeId::random(), Directory::new(pool.id()));
        let config = MemberConfig { name: String::new(), replica: ReplicaId(1), members: Vec::new() };
        let store = pool.create_replica(volume, config.to_replica_config(BlockCount(8)).unwrap()).await.unwrap();
        let member = Member::start(pool, volume, directory).await.unwrap();

        let round = Round::new(Bytes::new(), store.begin_export().await.unwrap(), 0);
        member.transfers().begin(ReplicaId(2), 0).put_round(round);
        assert!(member.transfers().is_sending());
        let (id, at) = (Bytes::from_static(b"round"), LogMark { index: 1, tag: [0; 16] });
        member.kept().keep(id.clone(), store.begin_install(at, Bytes::new(), &History::default()).unwrap());
        member.stop().await;
        assert!(!member.transfers().is_sending());
        assert!(member.kept().take(&id).is_none());
    }
}
