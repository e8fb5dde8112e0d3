//! The state that the driver publishes for the volume's handle.

use std::sync::atomic::AtomicU64;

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
    /// Capacity in blocks; never decreases.
    pub(crate) blocks: AtomicU64,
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
            status: watch::Sender::new((VolumeState::Opening, Epoch(0), None)),
            retries: AtomicU64::new(0),
            saved: watch::Sender::new(None),
        }
    }
}
