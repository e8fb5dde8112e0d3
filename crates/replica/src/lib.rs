//! The Raft group members of a pool, and the gRPC services of a pool process.
//!
//! # Layers
//!
//! Each layer imports only from those listed before it. None knows iSCSI or SCSI.
//!
//! | Layer | Responsibility |
//! |---|---|
//! | `model` | Types, encodings, settings and decisions, without I/O |
//! | `transport` | Connections to other pools; read repair |
//! | `storage` | openraft's log store and state machine, on the pool |
//! | `rebuild` | Delta and full rebuilds |
//! | `replication` | openraft's network: the append pipeline, witnesses, the choice of a rebuild |
//! | `group` | Member lifecycle, log compaction, salvage and export |
//! | `server` | The gRPC services and the pool process |
//!
//! The public modules re-export items from these layers. Code in this crate imports from the layers
//! directly.
//!
//! # The write path
//!
//! `server/session.rs` receives a write from the target and proposes it. openraft passes it to
//! [`raft::log_store`], which appends it to the pool's journal, and to [`raft::network`], which
//! sends it to the followers. There, [`peer::server`] verifies it and passes it to their Raft
//! cores. When it is durable on a majority, [`raft::state_machine`] points the volume's map at it,
//! and the write is acknowledged.

mod group;
mod model;
mod rebuild;
mod replication;
mod server;
mod storage;
mod transport;

pub use group::{export, members, salvage};
#[cfg(feature = "sim")]
pub use model::planted;
pub use model::{membership, volume};
pub use server::process as serve;
pub use server::process::{ServeError, ServeOptions, serve, serve_with};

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
    pub use crate::model::{codec, settings};
    pub use crate::replication::{network, pipeline};
    pub use crate::storage::{log_store, state_machine};

    /// Follower acknowledgements, which bound the leader's read lease.
    pub mod answered {
        pub use crate::replication::acks::{Acks, Acks as Answered, Message};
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
