//! Why a volume, replica or pool needs attention.
//!
//! Programs decide on a [`Cause`], never on the text beside it. Causes are derived from the typed
//! fields of a pool's status, and the operator stores them as the reasons of conditions.

use std::fmt;

use crate::ReplicaRole;
use crate::control::{PoolStatus, Slowness};

macro_rules! causes {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// One reason why something is not fully healthy. The names of the variants are stored in
        /// conditions and exported as label values, so they never change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Cause {
            $($(#[$doc])* $name,)*
        }

        impl Cause {
            const ALL: &[Self] = &[$(Self::$name),*];

            /// The name of the variant.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

causes! {
    /// A pool is over its threshold or out of metadata space, so its volumes refuse new writes.
    PoolFull,
    /// A pool will soon be full.
    Filling,
    /// A pool has a faulted device, or a mirror leg that is out or resilvering.
    DeviceUnhealthy,
    /// Another running pool has the same id.
    DuplicatePool,
    /// A pool writes much more slowly than its peers.
    SlowWrites,
    /// A pool reads much more slowly than its peers.
    SlowReads,
    /// The link from a volume's leader to a pool is slow.
    SlowLink,

    /// A volume's target does not serve it.
    TargetNotServing,
    /// A volume's leader cannot reach a majority of the voters.
    NoQuorum,
    /// A volume has no leader.
    NoLeader,
    /// A volume has fewer healthy replicas than configured.
    ReplicasMissing,
    /// A volume's witness is unavailable or behind.
    WitnessMissing,
    /// Some blocks of a volume or its snapshots cannot be read or repaired.
    BlocksLost,
    /// A volume's replicas differ, and none is in a majority.
    ReplicasDiffer,
    /// A replica is in a pool that a required placement rule excludes.
    RuleViolated,
    /// Another pool would suit a replica's preferred placement rules better.
    PoorlySpread,

    /// A replica's pool was deleted.
    PoolGone,
    /// A replica's pool was recreated on other devices.
    PoolReplaced,
    /// A replica's pool does not respond.
    PoolNotResponding,
    /// A replica is missing from its pool.
    ReplicaAbsent,
    /// A replica has failed, or could not be started.
    ReplicaFailed,
    /// A replica runs, but its map is corrupt or it may have lost acknowledged writes.
    ReplicaDamaged,
    /// A replica does not respond to the leader.
    Unreachable,
    /// The leader has not determined a replica's position yet.
    Probing,
    /// A replica is reading the leader's log.
    CatchingUp,
    /// A replica is behind the leader's log, and receives the changed blocks.
    Rebuilding,
    /// The last attempt to update a replica failed.
    RebuildStalled,

    /// The API server refuses a pod, for example because of a ResourceQuota, a LimitRange or Pod Security.
    PodRefused,
    /// No node can take a pod.
    PodUnschedulable,
    /// A pod's node cannot pull its image.
    ImageUnavailable,
    /// A pod's container cannot be started, or keeps exiting.
    ContainerFailing,
    /// No Node has the hostname of a pool.
    NodeGone,

    /// A replica may hold acknowledged writes that its group lacks.
    ReplicaForked,

    /// The clock of a pool's node differs from those of its peers.
    ClockWrong,

    /// A pool has yet to restart with the configured storage network.
    StorageNetworkPending,
    /// A pool's node has no address in the storage network.
    NoStorageAddress,
    /// A pool reaches some of its peers only outside the storage network.
    StoragePeerUnreachable,

    /// A volume is not served while a restore fills it.
    Restoring,
    /// A volume is not served, because its restore has failed or was deleted.
    RestoreFailed,
    /// A volume is not served while a revert holds it.
    Reverting,
    /// A volume is partly reverted, and nothing is finishing or undoing that.
    RevertAbandoned,
    /// A volume follows backups, and is not served until it is promoted.
    Standby,
    /// A pool keeps a replica from before a salvage, until an administrator discards it.
    ReplicaKept,
}

impl Cause {
    /// Whether it keeps a volume from being served on purpose.
    #[doc(hidden)]
    pub fn is_planned(self) -> bool {
        matches!(self, Self::Restoring | Self::Reverting | Self::Standby)
    }

    /// The inverse of [`Self::as_str`]. `None` for any other name, such as one from a later version.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|cause| cause.as_str() == name)
    }

    /// `None` if nothing is slow.
    pub fn of_slowness(slowness: Slowness) -> Option<Self> {
        match slowness {
            Slowness::None => None,
            Slowness::Writes => Some(Self::SlowWrites),
            Slowness::Reads => Some(Self::SlowReads),
            Slowness::Link => Some(Self::SlowLink),
        }
    }

    /// Every cause in a pool's status, the most serious first.
    pub fn of_pool(status: &PoolStatus) -> Vec<Self> {
        let flags = [
            (status.duplicate, Self::DuplicatePool),
            (status.devices.iter().any(|device| !device.healthy), Self::DeviceUnhealthy),
            (status.replicas.iter().any(|replica| replica.role() == ReplicaRole::Failed), Self::ReplicaFailed),
            (status.read_only, Self::PoolFull),
            (status.filling, Self::Filling),
        ];
        let raised = flags.into_iter().filter_map(|(is_raised, cause)| is_raised.then_some(cause));
        raised.chain(Self::of_slowness(status.slow())).collect()
    }

    /// Whether a pool or a link is slow.
    pub fn is_slowness(self) -> bool {
        matches!(self, Self::SlowWrites | Self::SlowReads | Self::SlowLink)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::DeviceStatus;

    #[test]
    fn every_cause_is_found_by_its_name() {
        for cause in Cause::ALL {
            assert_eq!(Cause::from_name(cause.as_str()), Some(*cause));
        }
        assert_eq!(Cause::PoolFull.to_string(), "PoolFull");
        assert_eq!(Cause::from_name("FromALaterVersion"), None);
    }

    #[test]
    fn the_causes_of_a_pool_come_from_its_typed_fields() {
        let device = DeviceStatus { healthy: true, detail: String::from("it is failing"), ..DeviceStatus::default() };
        let mut status = PoolStatus { devices: vec![device], ..PoolStatus::default() };
        assert_eq!(Cause::of_pool(&status), []);
        (status.devices[0].healthy, status.read_only, status.slow) = (false, true, Slowness::Reads.into());
        assert_eq!(Cause::of_pool(&status), [Cause::DeviceUnhealthy, Cause::PoolFull, Cause::SlowReads]);
    }
}
