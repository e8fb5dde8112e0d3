//! Names, ids and wire types of Ballast. No I/O.
//!
//! `docs/ARCHITECTURE.md` defines the terms, under "Terms".

pub mod build;
mod cause;
#[cfg(feature = "kubernetes")]
mod compat;
mod fault;
pub mod findings;
mod frontend;
pub mod health;
mod ids;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "kubernetes")]
pub mod k8s;
mod limits;
pub mod nvme;
pub mod pacing;
pub mod placement;
pub mod protocol;
pub mod quantity;
pub mod receipt;
pub mod rewind;
mod role;
pub mod size;
pub mod standby;
mod units;

pub use cause::Cause;
pub use fault::ReplicaFault;
pub use frontend::{Frontend, UnknownFrontend};
pub use ids::{Epoch, PoolId, ReplicaId, SnapshotId, TargetId, VolumeId};
pub use limits::IoLimits;
pub use role::ReplicaRole;
pub use units::{BLOCK_SIZE, BlockCount, Lba};

/// The data path: target to leader, replica to replica (`proto/replica.proto`).
#[allow(missing_docs, clippy::all)]
pub mod replica {
    tonic::include_proto!("ballast.replica.v1");
}

/// Control of pool and target processes (`proto/control.proto`).
#[allow(missing_docs, clippy::all)]
pub mod control {
    tonic::include_proto!("ballast.control.v1");
}

/// Which nodes may log in to a volume (`proto/attachment.proto`).
#[allow(missing_docs, clippy::all)]
pub mod attachment {
    tonic::include_proto!("ballast.attachment.v1");
}

/// Reading snapshots, for backups (`proto/snapshot.proto`).
#[allow(missing_docs, clippy::all)]
pub mod snapshot {
    tonic::include_proto!("ballast.snapshot.v1");
}
