//! This pool's stamp, and the latest one that it has seen of each other pool.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::PoolId;

use crate::format::integrity::{MAX_STAMPS, Stamp, encode_stamps};
use crate::format::openings::Openings;
use crate::planted::PoolBug;

#[derive(Debug)]
pub(crate) struct Stamps {
    opening: u64,
    /// The last batch that recovery found.
    opened_at: u64,
    /// Batches of this opening whose loss is on record.
    known_lost: BTreeSet<u64>,
    openings: Openings,
    peers: BTreeMap<PoolId, Stamp>,
    is_dirty: bool,
}

impl Stamps {
    pub(super) fn new() -> Self {
        // The last half of a UUID has 62 random bits.
        let opening = u128::from_be_bytes(*PoolId::random().as_bytes()) as u64;
        Self {
            opening,
            opened_at: 0,
            known_lost: BTreeSet::new(),
            openings: Openings::default(),
            peers: BTreeMap::new(),
            is_dirty: false,
        }
    }

    pub(super) fn load(&mut self, peers: BTreeMap<PoolId, Stamp>, openings: Openings) {
        self.peers = peers;
        self.openings = openings;
    }

    pub(super) fn open_at(&mut self, batch: u64) {
        self.opened_at = batch;
        self.openings.begin(self.own(batch));
    }

    pub(crate) fn own(&self, batch: u64) -> Stamp {
        Stamp::new(self.opening, batch)
    }

    /// The stamp before batch `durable`, unless that batch is from an earlier opening.
    pub(crate) fn lasting(&self, durable: u64) -> Stamp {
        self.own(durable.saturating_sub(1).max(self.opened_at.min(durable)))
    }

    /// Whether the loss of this stamp's batches is on record.
    pub(crate) fn has_accepted(&self, seen: Stamp) -> bool {
        self.openings.is_lost(seen.opening)
    }

    #[cfg(feature = "sim")]
    pub(super) fn resume_opening(&mut self, opening: u64) {
        self.opening = opening;
        self.openings.begin(self.own(self.opened_at));
    }

    /// Whether a peer has seen a batch that this pool lacks. `durable` is its last batch.
    pub(crate) fn shows_reversion(&self, seen: Stamp, durable: u64) -> bool {
        if seen.opening != self.opening {
            return seen.batch > self.opened_at || self.openings.contradicts(seen);
        }
        // A machine that is restored together with its memory keeps its opening.
        seen.batch > durable && !self.known_lost.contains(&seen.batch) && !PoolBug::TrustedMemory.is_planted()
    }

    /// Every replica has a durable record of an unknown loss, which covers all earlier openings.
    pub(super) fn accept_reversion(&mut self, seen: Stamp) {
        self.opened_at = u64::MAX;
        self.openings = Openings::after_reversion(seen);
        self.is_dirty = true;
        if self.known_lost.len() == MAX_STAMPS {
            self.known_lost.pop_first();
        }
        self.known_lost.insert(seen.batch);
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

    /// The record of openings to store. `durable` is the pool's last batch.
    pub(super) fn freeze_openings(&mut self, durable: u64) -> Vec<u8> {
        self.openings.advance(self.own(durable));
        self.openings.encode()
    }

    /// The value to store, if it has changed.
    pub(super) fn freeze(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.is_dirty).then(|| encode_stamps(&self.peers))
    }
}
