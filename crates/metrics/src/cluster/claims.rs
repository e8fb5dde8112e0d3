//! The PVC that each volume is bound to now.
//!
//! A CStorVolume records only its first claim, which for CDI and Velero's data mover is a temporary one.

use std::collections::HashMap;

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::labels;
use k8s_openapi::api::core::v1::PersistentVolume;

use super::summaries::{Summaries, Summary};

/// All that is kept of a PersistentVolume, which takes several KiB.
#[derive(PartialEq)]
pub(crate) struct Claim {
    volume: String,
    is_bound: bool,
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Summary for Claim {
    type Object = PersistentVolume;

    fn of(persistent: PersistentVolume) -> Option<Self> {
        let spec = persistent.spec?;
        let volume = match spec.csi {
            Some(csi) if csi.driver == DRIVER => csi.volume_handle,
            _ => spec.iscsi?.iqn.strip_prefix(labels::IQN_PREFIX)?.to_owned(),
        };
        let is_bound = persistent.status.is_some_and(|status| status.phase.as_deref() == Some("Bound"));
        let reference = spec.claim_ref?;
        Some(Self { volume, is_bound, namespace: reference.namespace?, name: reference.name? })
    }
}

pub(crate) type Claims = Summaries<Claim>;

impl Claims {
    /// If several PersistentVolumes name one volume, a bound one wins.
    pub(super) fn by_volume(&self) -> HashMap<&str, &Claim> {
        let mut claims: Vec<&Claim> = self.iter().collect();
        claims.sort_by_key(|claim| claim.is_bound);
        claims.into_iter().map(|claim| (claim.volume.as_str(), claim)).collect()
    }
}
