//! What a replica may have lost, and the stamps by which pools detect that their disks were reverted.

use ballast_api::PoolId;

use super::{Pool, Replica};
use crate::error::PoolError;
use crate::format::integrity::{FORKED, LostTail, Stamp};
use crate::replica::repair::{Pinned, read_place};
use crate::replica::version::{self, BlockVersion};
use crate::state::ReplicaState;

impl Replica {
    /// Whether the replica is marked as holding writes that its group lacks.
    pub fn is_forked(&self) -> bool {
        self.with_state(|rs| rs.integrity().diverged_at == Some(FORKED)).unwrap_or(false)
    }

    /// Sets [`Replica::is_forked`], durably. The replica then also counts as diverged.
    pub async fn mark_forked(&self) -> Result<(), PoolError> {
        self.mark_diverged(FORKED).await
    }

    /// Undoes [`Replica::mark_forked`], durably.
    pub async fn clear_fork(&self) -> Result<(), PoolError> {
        self.change(|rs| rs.clear_fork());
        self.pool().checkpoint().await
    }

    /// What the replica may have acknowledged and no longer has. The pool only records this. The caller
    /// must keep the replica from vouching for its log until the loss is made good.
    pub fn lost_tail(&self) -> Option<LostTail> {
        self.with_state(|rs| rs.integrity().lost_tail)?
    }

    /// Replaces [`Replica::lost_tail`] with a smaller loss, if it still is `known`. That is durable with
    /// the next checkpoint.
    pub fn narrow_lost_tail(&self, known: LostTail, remaining: Option<LostTail>) {
        self.change(|rs| rs.narrow_lost_tail(known, remaining));
        self.request_checkpoint();
    }
}

/// A damaged tail that recovery has kept, because the pool was opened with [`super::Opener::WITH_PEERS`].
#[doc(hidden)]
impl Replica {
    /// The first entry whose payload is torn or corrupt. It and its successors must not count as stored.
    pub fn doubtful_from(&self) -> Option<u64> {
        self.with_state(ReplicaState::doubtful_from)?
    }

    /// The blocks of an unapplied entry that the media do not have.
    pub async fn damaged_in_entry(&self, index: u64) -> Result<Vec<BlockVersion>, PoolError> {
        self.blocking(move |engine, slot| {
            let (places, _pinned) = {
                let mut state = engine.state();
                let places = version::logged(state.replicas().live(slot)?, index);
                let pinned = Pinned::new(engine, &mut state, places.iter().map(|place| place.addr));
                (places, pinned)
            };
            let damaged = places.into_iter().filter(|place| read_place(engine, place).is_none());
            Ok(damaged.map(|place| place.version).collect())
        })
        .await
    }

    /// Ends the doubt, durably. The entries from `dropped_from` on go, and the others count as stored.
    pub async fn end_doubt(&self, dropped_from: Option<u64>) -> Result<(), PoolError> {
        self.flush_repairs().await?;
        match (dropped_from, self.lost_tail()) {
            (Some(index), _) => self.truncate_after(index.checked_sub(1)).await?,
            (None, Some(lost @ LostTail::Upto(mark))) if self.log_mark(mark.index) == Some(mark) => {
                self.narrow_lost_tail(lost, None);
            }
            (None, _) => {}
        }
        self.checkpoint().await?;
        self.change(ReplicaState::end_doubt);
        Ok(())
    }
}

/// A stamp that is stored outside all pools.
#[doc(hidden)]
impl Pool {
    /// The stamp to store. It leaves out the last batch, whose loss recovery notices by itself, and which often only
    /// seals the journal.
    pub fn lasting_stamp(&self) -> Stamp {
        let state = self.engine().state();
        state.stamps().lasting(state.journal().durable().seq)
    }

    /// Like [`Pool::check_stamp`], but a stamp that is checked again after a restart shows no second reversion.
    pub async fn check_stored_stamp(&self, stored: Stamp) -> Result<bool, PoolError> {
        let is_known = self.engine().state().stamps().has_accepted(stored);
        let is_reverted = !is_known && self.check_stamp(stored).await?;
        if is_reverted {
            self.checkpoint().await?;
        }
        Ok(is_reverted)
    }
}

impl Pool {
    /// The position of this pool's journal.
    pub fn stamp(&self) -> Stamp {
        let state = self.engine().state();
        state.stamps().own(state.journal().durable().seq)
    }

    /// The latest stamp that was seen of another pool.
    pub fn stamp_of(&self, peer: PoolId) -> Option<Stamp> {
        self.engine().state().stamps().of(peer)
    }

    /// Remembers another pool's stamp, durably within a second. Up to 1024 pools are remembered; beyond
    /// that, those that are not `known` are forgotten.
    pub fn note_stamp(&self, peer: PoolId, stamp: Stamp, known: &[PoolId]) {
        self.engine().state().note_stamp(peer, stamp, known);
    }

    /// Compares what another pool has seen of this one with its journal. If batches are
    /// missing, every replica gets [`LostTail::Flushed`], durably, and the result is `true`.
    pub async fn check_stamp(&self, seen: Stamp) -> Result<bool, PoolError> {
        {
            let mut state = self.engine().state();
            if !state.stamps().shows_reversion(seen, state.journal().durable().seq) {
                return Ok(false);
            }
            state.lose_all_tails(LostTail::Flushed);
        }
        self.checkpoint().await?;
        self.engine().state().accept_reversion(seen);
        Ok(true)
    }
}
