//! What a replica may have lost, and the stamps by which pools detect that their disks were reverted.

use ballast_api::PoolId;

use super::{Pool, Replica};
use crate::error::PoolError;
use crate::format::integrity::{FORKED, LostTail, Stamp};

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
