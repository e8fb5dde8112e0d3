//! Module paths and aliases of earlier releases, which must keep compiling.
//!
//! Code in this crate imports from the layers directly, never from here.

/// One running member of a volume's Raft group.
pub mod member {
    pub use crate::group::member::{CONTACT, Member, MemberConfig, MemberError};
    pub use crate::group::metrics::{group_view, role};
}

/// Raft messages between pool processes.
pub mod peer {
    pub use crate::server::{departure, peer as server};
    pub use crate::transport::{directory, link, response as answer};
}

/// openraft on a pool: types, encodings, log store, state machine and network.
pub mod raft {
    pub use crate::model::codec;
    pub use crate::replication::{network, pipeline};
    pub use crate::storage::{log_store, state_machine};

    /// Follower acknowledgements, which bound the leader's read lease.
    pub mod answered {
        pub use crate::replication::acks::{Acks, Acks as Answered, Message};
    }

    /// Timing and limits of a volume's Raft group.
    pub mod settings {
        pub use crate::model::settings::REBUILD_ENTRIES as IMAGE_ENTRIES;
        pub use crate::model::settings::*;

        /// Unused: a voter that needs more than the retained log tail gets a delta rebuild.
        pub const AWAY_ENTRIES: u64 = 1 << 19;
    }

    /// The types that openraft is instantiated with.
    pub mod types {
        pub use crate::model::types::{
            Config, Entry, LeaderId, LogId, MemberNode, Membership, SnapshotMeta, StoredMembership, Vote,
        };
        pub use crate::storage::Raft;
        pub use crate::storage::raft_snapshot::Snapshot;
    }
}

/// The gRPC services of a pool process.
pub mod service {
    pub use crate::group::owner;
    pub use crate::server::{change, control, data};
}

/// Full rebuilds, which openraft treats as Raft snapshots. These are not volume snapshots.
pub mod snapshot {
    pub use crate::rebuild::full::receive::{ReceiveError, receive};
    pub use crate::rebuild::full::send::{SendError, send};
    pub use crate::rebuild::rounds::{PartialRebuild, PartialRebuild as Kept};
    pub use crate::rebuild::transfers::{Transfer, Transfers, Transfers as Sending};
    pub use crate::storage::raft_snapshot::{RebuildData, RebuildData as VolumeImage};
}
