//! A kept volume, and the writes to it. Each is conditional, because the operator may delete the volume meanwhile.

use std::collections::BTreeMap;

use ballast_api::k8s::records::{SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::undelete::{KEPT, Kept, UNDELETING};
use ballast_api::k8s::{CStorVolume, labels};
use ballast_kubeutil::internal::reclaim::KEEPING_ENDED;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::problem::Problem;
use crate::error::Error;
use crate::mover::cluster::{Cluster, unless};

/// Annotation on a PVC that an undelete has created: the uid of its CStorVolume.
pub(super) const UNDELETED: &str = "openebs.io/undeleted";
/// The CSI controller's record of VolumeSnapshots.
const SNAPSHOTS: &str = "openebs.io/snapshots";
/// Of a write that conflicts with another.
const ATTEMPTS: u32 = 10;

pub(super) struct KeptVolume {
    pub(super) object: CStorVolume,
    pub(super) kept: Kept,
}

impl KeptVolume {
    /// Oldest first.
    pub(super) async fn list(cluster: &Cluster, ballast_namespace: Option<&str>) -> Result<Vec<Self>, Error> {
        let api: Api<CStorVolume> = ballast_namespace.map_or_else(|| cluster.all(), |name| cluster.within(name));
        let is_retired = |one: &CStorVolume| is_set(one, SNAPSHOTS_ONLY) && one.metadata.deletion_timestamp.is_none();
        let read = |object: CStorVolume| Some(Self { kept: Kept::of(&object)?.ok()?, object });
        let mut all: Vec<Self> = cluster.list(&api, "", is_retired).await?.into_iter().filter_map(read).collect();
        all.sort_by_key(|one| one.kept.deleted_s);
        Ok(all)
    }

    /// The namespace of its PVC.
    pub(super) fn namespace(&self) -> String {
        self.kept.claim.namespace().unwrap_or_default()
    }

    /// `NAMESPACE/NAME` of the Secret with an encrypted volume's passphrase.
    pub(super) fn secret(&self) -> Option<String> {
        let secret = self.kept.persistent_volume.spec.as_ref()?.csi.as_ref()?.node_stage_secret_ref.as_ref()?;
        Some(format!("{}/{}", secret.namespace.as_ref()?, secret.name.as_ref()?))
    }

    /// Whether an undelete of this volume has created the claim.
    pub(super) fn owns(&self, claim: &PersistentVolumeClaim) -> bool {
        let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
        claim.metadata.deletion_timestamp.is_none()
            && claim.annotations().get(UNDELETED) == self.object.metadata.uid.as_ref()
            && volume == self.kept.persistent_volume.metadata.name.as_ref()
    }

    /// Stops the volume from expiring and yielding.
    pub(super) async fn reserve(&self, cluster: &Cluster, claim: &str) -> Result<(), Error> {
        let metadata = json!({"annotations": {UNDELETING: format!("{}/{claim}", self.namespace())}});
        self.change(cluster, Some(claim), metadata).await
    }

    /// Undoes [`Self::reserve`], unless the PVC was created.
    pub(super) async fn release(&self, cluster: &Cluster) -> Result<(), Error> {
        self.change(cluster, None, json!({"annotations": {UNDELETING: null}})).await
    }

    /// Makes it an ordinary volume again.
    pub(super) async fn revive(&self, cluster: &Cluster, claim: &str) -> Result<(), Error> {
        let label = claim[..claim.floor_char_boundary(63)].trim_end_matches(['-', '.']);
        let key = labels::PERSISTENT_VOLUME_CLAIM;
        let annotations = json!({key: claim, SNAPSHOTS_ONLY: null, KEPT: null, UNDELETING: null});
        let result =
            self.change(cluster, Some(claim), json!({"labels": {key: label}, "annotations": annotations})).await;
        // The response to a successful write may have been lost.
        if result.is_err() && self.current(cluster).await?.is_some_and(|now| !is_set(&now, SNAPSHOTS_ONLY)) {
            return Ok(());
        }
        result
    }

    /// Returns false if the volume remains for its VolumeSnapshots.
    pub(super) async fn purge(&self, cluster: &Cluster) -> Result<bool, Error> {
        let (api, name) = (self.api(cluster), self.object.name_any());
        for _ in 0..ATTEMPTS {
            let Some(current) = self.current(cluster).await? else { return Ok(true) };
            if is_set(&current, SNAPSHOTS_ONLY) && !current.annotations().contains_key(KEPT) {
                return Ok(false);
            }
            self.check(cluster, &current, None).await?;
            let deleted_s = Kept::of(&current).and_then(Result::ok).map(|kept| kept.deleted_s.to_string());
            let result = if has_snapshots(&current) {
                self.patch(cluster, &current, json!({"annotations": {KEPT: null, UNDELETING: null}})).await
            } else if deleted_s.is_some() && current.annotations().get(KEEPING_ENDED) != deleted_s.as_ref() {
                // Without it, the operator takes the deletion for an accident.
                self.patch(cluster, &current, json!({"annotations": {KEEPING_ENDED: deleted_s}})).await
            } else {
                let unchanged = Preconditions { uid: current.uid(), resource_version: current.resource_version() };
                let (doing, params) =
                    (format!("delete volume {name}"), DeleteParams::default().preconditions(unchanged));
                cluster.call(&doing, async || api.delete(&name, &params).await).await.map(drop)
            };
            unless(&[404, 409], result)?;
        }
        Err(Problem::Busy(name).into())
    }

    fn api(&self, cluster: &Cluster) -> Api<CStorVolume> {
        cluster.within(&self.object.namespace().unwrap_or_default())
    }

    /// `None` once it is being deleted.
    async fn current(&self, cluster: &Cluster) -> Result<Option<CStorVolume>, Error> {
        let found = cluster.get(&self.api(cluster), &self.object.name_any()).await?;
        Ok(found.filter(|found| found.uid() == self.object.uid() && found.metadata.deletion_timestamp.is_none()))
    }

    /// Fails if the volume is no longer kept, or if an undelete has created a PVC other than `claim`.
    async fn check(&self, cluster: &Cluster, current: &CStorVolume, claim: Option<&str>) -> Result<(), Error> {
        if current.annotations().get(KEPT) != self.object.annotations().get(KEPT) {
            return Err(Problem::Gone(current.name_any()).into());
        }
        if let Some((namespace, other)) = current.annotations().get(UNDELETING).and_then(|text| text.split_once('/'))
            && Some(other) != claim
            && let Some(found) = cluster.get(&cluster.within::<PersistentVolumeClaim>(namespace), other).await?
            && self.owns(&found)
        {
            return Err(Problem::Unfinished(other.to_owned()).into());
        }
        Ok(())
    }

    async fn change(&self, cluster: &Cluster, claim: Option<&str>, metadata: Value) -> Result<(), Error> {
        for _ in 0..ATTEMPTS {
            let current = self.current(cluster).await?.ok_or_else(|| Problem::Gone(self.object.name_any()))?;
            self.check(cluster, &current, claim).await?;
            match self.patch(cluster, &current, metadata.clone()).await {
                Err(Error::Request { code: Some(404 | 409), .. }) => {}
                result => return result,
            }
        }
        Err(Problem::Busy(self.object.name_any()).into())
    }

    async fn patch(&self, cluster: &Cluster, current: &CStorVolume, mut metadata: Value) -> Result<(), Error> {
        metadata["resourceVersion"] = json!(current.resource_version());
        cluster.merge(&self.api(cluster), &current.name_any(), &json!({"metadata": metadata})).await
    }
}

/// Also true if the record is malformed.
fn has_snapshots(volume: &CStorVolume) -> bool {
    let Some(text) = volume.annotations().get(SNAPSHOTS) else { return false };
    !serde_json::from_str::<BTreeMap<String, Value>>(text).is_ok_and(|snapshots| snapshots.is_empty())
}
