//! The state of an import: an annotation on the old PersistentVolume.
//!
//! That object outlives the PVC, and the namespace's users cannot edit it. Every change carries its
//! resourceVersion, so of two commands only one takes each step.

use ballast_mover::Summary;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::problem::Problem;

/// The annotation with the record, and the label by which the volume and the temporary objects are found.
pub(super) const KEY: &str = "openebs.io/import";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The PVC still has its volume.
    Preparing,
    /// The old volume is bound to a temporary claim, so no other pod can mount it.
    Copying,
    Verifying,
    /// The copy is verified. From here an import can only be finished.
    Swapping,
    Done,
    Aborting,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    /// Part of the names of the temporary objects.
    pub(super) id: String,
    pub(super) phase: Phase,
    /// The old PVC, without what Kubernetes adds to it.
    pub(super) claim: PersistentVolumeClaim,
    /// The old PVC's field managers. `None` once the new PVC has got or refused them.
    pub(super) managers: Option<Vec<ManagedFieldsEntry>>,
    pub(super) class: String,
    /// The class is WaitForFirstConsumer.
    pub(super) binds_late: bool,
    pub(super) size: u64,
    pub(super) old_policy: String,
    /// Counts failed pods. A finished pod is kept, so that a slow second command cannot start it again.
    pub(super) attempt: u32,
    /// Of a block volume.
    pub(super) checkpoint: u64,
    /// Of the claim that holds the copy. The checkpoint and the verification apply only to it.
    pub(super) staging_uid: Option<String>,
    pub(super) copied: Summary,
    pub(super) new_volume: Option<String>,
    pub(super) new_policy: Option<String>,
}

impl Record {
    pub(super) fn of(volume: &PersistentVolume) -> Result<Option<Self>, Problem> {
        let parsed = volume.annotations().get(KEY).map(|text| serde_json::from_str(text)).transpose();
        parsed.map_err(|error| Problem::BadRecord { volume: volume.name_any(), why: error.to_string() })
    }

    pub(super) fn at(&self, phase: Phase) -> Self {
        Self { phase, ..self.clone() }
    }

    pub(super) fn name(&self) -> String {
        self.claim.name_any()
    }

    pub(super) fn namespace(&self) -> String {
        self.claim.namespace().unwrap_or_default()
    }

    pub(super) fn is_block(&self) -> bool {
        self.claim.spec.as_ref().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
    }

    /// The temporary claim of the new volume.
    pub(super) fn staging_name(&self) -> String {
        format!("import-{}-new", self.id)
    }

    /// The temporary claim of the old volume.
    pub(super) fn source_name(&self) -> String {
        format!("import-{}-old", self.id)
    }

    pub(super) fn pod_name(&self) -> String {
        format!("import-{}-{}-{}", self.id, self.verb(), self.attempt)
    }

    /// The mover's subcommand in this phase.
    pub(super) fn verb(&self) -> &'static str {
        if self.phase == Phase::Verifying { "verify" } else { "copy" }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(39), ..ProptestConfig::default() })]

        #[test]
        fn a_damaged_record_is_an_error_and_not_a_missing_one(text in r#"\{?("(id|phase|claim)":("\w{0,8}"|\{\}|\d),?){0,3}\}?"#) {
            let mut volume = PersistentVolume::default();
            volume.annotations_mut().insert(KEY.to_owned(), text);
            prop_assert!(Record::of(&volume).is_err());
        }
    }
}
