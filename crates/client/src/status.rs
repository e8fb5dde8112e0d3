//! The state that the driver publishes for the volume's handle.

use std::sync::atomic::{AtomicU64, Ordering};

use ballast_api::{BlockCount, Epoch, PoolId};
use tokio::sync::watch;

use crate::saved::Saved;

/// The state of a client's connection to its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeState {
    /// Searching for the leader for the first time.
    Opening,
    /// Connected to the leader.
    Online,
    /// Searching for the leader again; I/O is queued.
    Waiting,
    /// Another target has taken the volume over. This state is final.
    Fenced,
    /// Another target serves the volume, and this process is its standby.
    Standby,
}

impl VolumeState {
    /// Every state.
    pub const ALL: [Self; 5] = [Self::Opening, Self::Online, Self::Waiting, Self::Fenced, Self::Standby];

    /// The name in status reports and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Opening => "opening",
            Self::Online => "online",
            Self::Waiting => "waiting",
            Self::Fenced => "fenced",
            Self::Standby => "standby",
        }
    }
}

/// State and counters of a volume.
#[derive(Clone, Copy, Debug)]
pub struct VolumeStats {
    /// The state of the connection.
    pub state: VolumeState,
    /// The newest epoch granted to this client.
    pub epoch: Epoch,
    /// The leader's pool, while the volume is online.
    pub leader: Option<PoolId>,
    /// Reads completed or in flight.
    pub reads: u64,
    /// Writes completed or in flight.
    pub writes: u64,
    /// Times the connection to the leader was lost.
    pub retries: u64,
}

/// State shared by a volume's handle and its driver.
pub(crate) struct Shared {
    pub(crate) name: String,
    /// Capacity in blocks. It never decreases once the volume has been taken over.
    pub(crate) blocks: AtomicU64,
    /// The capacity that the caller gave.
    configured: BlockCount,
    /// The state, the epoch and the leader.
    pub(crate) status: watch::Sender<(VolumeState, Epoch, Option<PoolId>)>,
    pub(crate) retries: AtomicU64,
    /// The saved state in effect; `None` until the volume has been taken over.
    pub(crate) saved: watch::Sender<Option<Saved>>,
}

impl Shared {
    pub(crate) fn new(name: String, blocks: BlockCount) -> Self {
        Self {
            name,
            blocks: AtomicU64::new(blocks.0),
            configured: blocks,
            status: watch::Sender::new((VolumeState::Opening, Epoch(0), None)),
            retries: AtomicU64::new(0),
            saved: watch::Sender::new(None),
        }
    }

    /// Takes the capacity that a leader reports. At the takeover, that also corrects a configured one which is too large.
    pub(crate) fn learn_capacity(&self, reported: BlockCount) {
        let BlockCount(configured) = self.configured;
        let is_takeover = self.saved.borrow().is_none();
        // An expansion since then may be newer than the report.
        let correct = || self.blocks.compare_exchange(configured, reported.0, Ordering::AcqRel, Ordering::Acquire);
        if is_takeover && (1..configured).contains(&reported.0) && correct().is_ok() {
            tracing::warn!(
                volume = self.name,
                configured,
                blocks = reported.0,
                "the volume has fewer blocks than configured"
            );
        }
        self.blocks.fetch_max(reported.0, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_takeover_lowers_the_capacity_and_not_after_an_expansion() {
        let learn = |prepare: fn(&Shared)| {
            let shared = Shared::new(String::from("v"), BlockCount(20));
            prepare(&shared);
            shared.learn_capacity(BlockCount(10));
            shared.blocks.load(Ordering::Acquire)
        };
        assert_eq!(learn(|_| {}), 10);
        assert_eq!(learn(|shared| shared.blocks.store(30, Ordering::Release)), 30);
        assert_eq!(learn(|shared| _ = shared.saved.send_replace(Some(Saved::decode(bytes::Bytes::new())))), 20);
    }
}
