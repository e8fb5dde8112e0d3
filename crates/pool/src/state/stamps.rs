//! This pool's stamp, and the latest one that it has seen of each other pool.

use std::collections::BTreeMap;

use ballast_api::PoolId;

use crate::format::integrity::{MAX_STAMPS, Stamp, encode_stamps};

#[derive(Debug)]
pub(crate) struct Stamps {
    opening: u64,
    /// The last batch that recovery found.
    opened_at: u64,
    peers: BTreeMap<PoolId, Stamp>,
    is_dirty: bool,
}

impl Stamps {
    pub(super) fn new() -> Self {
        // The last half of a UUID has 62 random bits.
        let opening = u128::from_be_bytes(*PoolId::random().as_bytes()) as u64;
        Self { opening, opened_at: 0, peers: BTreeMap::new(), is_dirty: false }
    }

    pub(super) fn load(&mut self, peers: BTreeMap<PoolId, Stamp>) {
        self.peers = peers;
    }

    pub(super) fn open_at(&mut self, batch: u64) {
        self.opened_at = batch;
    }

    pub(crate) fn own(&self, batch: u64) -> Stamp {
        Stamp::new(self.opening, batch)
    }

    /// Whether an earlier opening had made batches durable that this one did not find.
    pub(crate) fn shows_reversion(&self, seen: Stamp) -> bool {
        seen.opening != self.opening && seen.batch > self.opened_at
    }

    /// Every replica has a durable record of an unknown loss, which covers whatever else is revealed.
    pub(super) fn accept_reversion(&mut self) {
        self.opened_at = u64::MAX;
    }

    pub(crate) fn of(&self, peer: PoolId) -> Option<Stamp> {
        self.peers.get(&peer).copied()
    }

    pub(super) fn note(&mut self, peer: PoolId, stamp: Stamp) {
        if self.peers.len() < MAX_STAMPS || self.peers.contains_key(&peer) {
            self.is_dirty |= self.peers.insert(peer, stamp) != Some(stamp);
        }
    }

    /// Forgets unknown pools when the table is full.
    pub(super) fn prune(&mut self, is_known: impl Fn(&PoolId) -> bool) {
        if self.peers.len() == MAX_STAMPS {
            self.peers.retain(|peer, _| is_known(peer));
        }
    }

    /// The value to store, if it has changed.
    pub(super) fn freeze(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.is_dirty).then(|| encode_stamps(&self.peers))
    }
}
