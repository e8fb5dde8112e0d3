//! The fault that a replica reports about itself. [`crate::health`] has its leader's view of it.

use crate::ReplicaRole;
use crate::control::ReplicaStatus;

/// Why a replica does not count as an intact copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaFault {
    /// It is [forked](ReplicaRole::Forked).
    Forked,
    /// It has [failed](ReplicaRole::Failed).
    Failed,
    /// It has [stopped](ReplicaRole::Stopped).
    Stopped,
    /// It runs, but may have lost writes or has a corrupt map.
    Damaged,
}

impl ReplicaFault {
    /// Decodes the two fields of a status. The released protocol has no field for [`Self::Damaged`]: a pool
    /// reports it by giving a detail.
    pub fn from_wire(role: &str, detail: &str) -> Option<Self> {
        match (ReplicaRole::from_name(role), detail) {
            (ReplicaRole::Forked, _) => Some(Self::Forked),
            (ReplicaRole::Failed, _) => Some(Self::Failed),
            (ReplicaRole::Stopped, _) => Some(Self::Stopped),
            (_, "") => None,
            _ => Some(Self::Damaged),
        }
    }
}

impl ReplicaStatus {
    /// `None` for an intact replica, even if it is behind.
    pub fn fault(&self) -> Option<ReplicaFault> {
        ReplicaFault::from_wire(&self.role, &self.detail).or(self.recovering.then_some(ReplicaFault::Damaged))
    }
}
