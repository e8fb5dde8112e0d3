//! The Raft snapshot type, which connects the state machine to rebuilds.

use ballast_pool::{Installer, Replica};
use bytes::Bytes;

use crate::model::types::{LeaderId, Membership};

/// A Raft snapshot: a log position, a membership and the data to rebuild a replica from.
pub type Snapshot = openraft::storage::Snapshot<LeaderId, Membership, RebuildData>;

/// The data of a Raft snapshot: a volume's contents, as the source or the result of a rebuild.
pub enum RebuildData {
    /// In the replica's own map: on the sender, and on the receiver of a delta rebuild.
    Local {
        /// The replica to read.
        replica: Replica,
        /// Epoch, owner and members at the Raft snapshot's index.
        state: Bytes,
    },
    /// On the receiver of a full rebuild: all blocks are in the pool, ready to be installed.
    Received {
        /// Installs the blocks.
        installer: Installer,
        /// Epoch, owner and members at the Raft snapshot's index.
        state: Bytes,
    },
}
