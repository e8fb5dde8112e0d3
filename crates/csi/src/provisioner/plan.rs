//! Plans the next step for one volume, without I/O. PV is its PersistentVolume.
//!
//! ```text
//! claim only                -> CreateVolume
//! claim and formed volume   -> [SetRetained, unless the policy is Delete] -> CreatePersistentVolume
//! PV released, Delete       -> DeleteVolume -> DeletePersistentVolume -> RemoveFinalizer
//! PV deleted, Delete        -> DeleteVolume -> RemoveFinalizer
//! PV deleted, other policy  -> SetRetained -> RemoveFinalizer
//! volume only               -> DeleteOrphan, unless it is retained
//! ```

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::labels::STS_TARGET_AFFINITY;
use ballast_api::k8s::records::{ADOPT, AllowedTopologies, Record as _};
use ballast_kubeutil::internal::reclaim::BOUND_TO;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;

use super::claim::{Refusal, bound_to, class_name, needs_provisioning, parse_request};
use super::objects::{self, PROVISIONED_BY};
use super::{FINALIZER, Options};

/// The objects that belong to one key.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    /// The claim whose uid is in the key.
    pub(super) claim: Option<PersistentVolumeClaim>,
    /// The claim's class.
    pub(super) class: Option<StorageClass>,
    pub(super) volume: Option<CStorVolume>,
    pub(super) pv: Option<PersistentVolume>,
}

impl View {
    pub(super) fn is_empty(&self) -> bool {
        self.claim.is_none() && self.volume.is_none() && self.pv.is_none()
    }
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Wait for a change.
    Nothing,
    /// Publish a warning event on the claim.
    Refuse(Refusal),
    CreateVolume(Box<CStorVolume>),
    CreatePersistentVolume(Box<PersistentVolume>),
    /// Set or clear the annotation that lets the CStorVolume outlive its PersistentVolume.
    SetRetained(bool),
    /// Add the finalizer to the PersistentVolume.
    AddFinalizer,
    /// Remove the finalizer from the PersistentVolume.
    RemoveFinalizer,
    /// Delete the CStorVolume behind a PersistentVolume.
    DeleteVolume,
    DeletePersistentVolume,
    /// Delete a volume that has neither claim nor PersistentVolume.
    DeleteOrphan,
}

pub(super) fn next(name: &str, view: &View, options: &Options, pool_claim_exists: impl Fn(&str) -> bool) -> Step {
    match (&view.pv, &view.volume, &view.claim) {
        (Some(pv), volume, _) => plan_persistent_volume(name, pv, volume.as_ref(), options),
        (None, Some(volume), Some(claim)) => plan_claim_with_volume(name, claim, view.class.as_ref(), volume, options),
        (None, Some(volume), None) => plan_unclaimed_volume(volume, options),
        (None, None, Some(claim)) => plan_claim(name, claim, view.class.as_ref(), options, pool_claim_exists),
        (None, None, None) => Step::Nothing,
    }
}

fn plan_claim(
    name: &str,
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    options: &Options,
    pool_claim_exists: impl Fn(&str) -> bool,
) -> Step {
    // Without its class, the claim's provisioner cannot be confirmed.
    let Some(class) = class.filter(|class| needs_provisioning(claim, class, &options.provisioner)) else {
        return Step::Nothing;
    };
    match parse_request(claim, class, pool_claim_exists) {
        Ok(request) => {
            let mut volume = objects::volume(name, claim, &request, options);
            if let Some(value) = class.labels().get(STS_TARGET_AFFINITY) {
                volume.labels_mut().insert(STS_TARGET_AFFINITY.to_owned(), value.clone());
            }
            if let Some(topologies) = AllowedTopologies::of_class(class) {
                topologies.write(&mut volume);
            }
            Step::CreateVolume(Box::new(volume))
        }
        Err(refusal) => Step::Refuse(refusal),
    }
}

fn plan_claim_with_volume(
    name: &str,
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    volume: &CStorVolume,
    options: &Options,
) -> Step {
    if volume.metadata.deletion_timestamp.is_some() || claim.metadata.deletion_timestamp.is_some() {
        // Once the deletion completes, either the claim is provisioned again or the volume becomes an orphan.
        return Step::Nothing;
    }
    match bound_to(claim) {
        // The PersistentVolume has disappeared for an unknown reason, so keep the data.
        Some(bound) if bound == name => return Step::Nothing,
        // The claim is bound to another volume, and `volumeName` is immutable once set.
        Some(_) => return plan_unclaimed_volume(volume, options),
        None => {}
    }
    if !objects::is_managed(volume, options) {
        // The CSI driver names its volumes the same way.
        let ours = class.is_some_and(|class| class.provisioner == options.provisioner);
        return if ours { Step::Refuse(Refusal::ForeignVolume(name.to_owned())) } else { Step::Nothing };
    }
    let status = volume.status.clone().unwrap_or_default();
    let portal = volume.spec.target_portal.as_deref().filter(|portal| !portal.is_empty());
    let Some(portal) = portal.filter(|_| status.formed) else {
        if status.message.is_empty() {
            return Step::Nothing;
        }
        // The operator also sets a message during normal progress.
        let transient = status.phase != "Invalid";
        return Step::Refuse(Refusal::NotFormed { name: name.to_owned(), message: status.message, transient });
    };
    let Some(class) = class else {
        return Step::Refuse(Refusal::NoClass(class_name(claim).unwrap_or_default().to_owned()));
    };
    let retain = !objects::has_delete_policy(class);
    if retain != objects::is_retained(volume) {
        return Step::SetRetained(retain);
    }
    match objects::persistent_volume(claim, class, volume, portal, options) {
        Ok(pv) => Step::CreatePersistentVolume(Box::new(pv)),
        Err(refusal) => Step::Refuse(refusal),
    }
}

fn plan_unclaimed_volume(volume: &CStorVolume, options: &Options) -> Step {
    let deleting = volume.metadata.deletion_timestamp.is_some();
    let known = objects::is_managed(volume, options) && objects::claim_of(volume).is_some();
    // An adopted volume may have come back without its PersistentVolume.
    let is_adopted = volume.annotations().contains_key(ADOPT);
    // Its PersistentVolume was removed by force, and may have been bound to another PVC, which is Lost now.
    let was_bound = volume.annotations().contains_key(BOUND_TO);
    if deleting || !known || is_adopted || was_bound || objects::is_retained(volume) {
        Step::Nothing
    } else {
        Step::DeleteOrphan
    }
}

fn plan_persistent_volume(name: &str, pv: &PersistentVolume, volume: Option<&CStorVolume>, options: &Options) -> Step {
    let spec = pv.spec.clone().unwrap_or_default();
    let is_ours = pv.annotations().get(PROVISIONED_BY).is_some_and(|by| *by == options.provisioner);
    // A manually created PersistentVolume of this name may refer to a different volume.
    if !is_ours || spec.iscsi.is_none_or(|iscsi| iscsi.iqn != objects::iqn(name)) {
        return Step::Nothing;
    }
    let has_delete_policy = spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    let deleting = pv.metadata.deletion_timestamp.is_some();
    let has_finalizer = pv.finalizers().iter().any(|finalizer| finalizer == FINALIZER);
    let phase = pv.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
    let live_volume = volume.filter(|volume| volume.metadata.deletion_timestamp.is_none());
    if !has_delete_policy {
        // Mark the volume first: without the finalizer, the PersistentVolume can disappear at any time.
        return match live_volume {
            Some(volume) if !objects::is_retained(volume) => Step::SetRetained(true),
            _ if has_finalizer => Step::RemoveFinalizer,
            _ => Step::Nothing,
        };
    }
    if !deleting {
        if !has_finalizer {
            return Step::AddFinalizer;
        }
        if live_volume.is_some_and(objects::is_retained) {
            return Step::SetRetained(false);
        }
    }
    let is_reclaimable = if deleting { phase != "Bound" } else { phase == "Released" };
    match (is_reclaimable, volume, live_volume) {
        (false, ..) => Step::Nothing,
        (true, _, Some(_)) => Step::DeleteVolume,
        // The CStorVolume is already being deleted.
        (true, Some(_), None) => Step::Nothing,
        (true, None, None) if !deleting => Step::DeletePersistentVolume,
        (true, None, None) if has_finalizer => Step::RemoveFinalizer,
        (true, None, None) => Step::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::claim::tests::{POOLS, claim, class};
    use super::*;

    const NAME: &str = "pvc-u";
    const DELETED_AT: &str = "2026-01-01T00:00:00Z";

    fn options() -> Options {
        Options { provisioner: "p".into(), ..Options::new("openebs", "me") }
    }

    /// Not all of the Kubernetes types implement `PartialEq`, so this compares the `Debug` output.
    impl PartialEq for Step {
        fn eq(&self, other: &Self) -> bool {
            format!("{self:?}") == format!("{other:?}")
        }
    }

    fn step(view: &View) -> Step {
        next(NAME, view, &options(), |name| name == "pools")
    }

    fn view(claim: Option<Value>, volume: Option<CStorVolume>, pv: Option<Value>) -> View {
        View {
            claim: claim.map(|claim| serde_json::from_value(claim).unwrap()),
            class: Some(class(POOLS)),
            volume,
            pv: pv.map(|pv| serde_json::from_value(pv).unwrap()),
        }
    }

    fn volume() -> CStorVolume {
        match step(&view(Some(claim()), None, None)) {
            Step::CreateVolume(volume) => *volume,
            other => panic!("{other:?}"),
        }
    }

    fn formed() -> CStorVolume {
        let mut volume = volume();
        volume.spec.target_portal = Some("10.0.0.1:3260".into());
        volume.status = Some(ballast_api::k8s::volume::CStorVolumeStatus { formed: true, ..Default::default() });
        volume
    }

    fn retained(mut volume: CStorVolume) -> CStorVolume {
        volume.annotations_mut().insert(objects::RETAINED.into(), "true".into());
        volume
    }

    fn deleting(mut volume: CStorVolume) -> CStorVolume {
        volume.metadata.deletion_timestamp = Some(serde_json::from_value(json!(DELETED_AT)).unwrap());
        volume
    }

    fn persistent_volume(policy: &str, phase: &str, has_finalizer: bool, deleted: bool) -> Value {
        let finalizers = if has_finalizer { json!(["kubernetes.io/pv-protection", FINALIZER]) } else { json!([]) };
        json!({
            "metadata": {
                "name": NAME, "annotations": {PROVISIONED_BY: "p"}, "finalizers": finalizers,
                "deletionTimestamp": if deleted { json!(DELETED_AT) } else { Value::Null },
            },
            "spec": {
                "persistentVolumeReclaimPolicy": policy,
                "iscsi": {"iqn": format!("iqn.2016-09.com.openebs.cstor:{NAME}"), "lun": 0, "targetPortal": "a:3260"},
            },
            "status": {"phase": phase},
        })
    }

    #[test]
    fn a_new_volume_has_the_fields_and_labels_of_cstor() {
        let mut claim = claim();
        claim["metadata"]["labels"] =
            json!({"openebs.io/replica-anti-affinity": "db", "openebs.io/target-affinity": "app"});
        claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"] = json!("w1");
        let Step::CreateVolume(volume) = step(&view(Some(claim), None, None)) else { panic!() };
        let spec = &volume.spec;
        assert_eq!((spec.capacity.as_str(), spec.replication_factor, spec.consistency_factor), ("1Gi", 3, 2));
        assert_eq!(spec.iqn.as_deref(), Some("iqn.2016-09.com.openebs.cstor:pvc-u"));
        assert_eq!((spec.target_port.as_deref(), spec.preferred_node.as_deref()), (Some("3260"), Some("w1")));
        let anti_affinity = spec.replica_anti_affinity.as_ref().unwrap();
        assert_eq!((anti_affinity.group.as_str(), anti_affinity.required), ("db", true));
        assert_eq!(volume.labels()["openebs.io/persistent-volume"], NAME);
        assert_eq!(volume.labels()["openebs.io/persistent-volume-claim"], "c");
        assert_eq!(volume.labels()["openebs.io/pvc-namespace"], "n");
        assert_eq!(volume.labels()["openebs.io/target-affinity"], "app");
        assert_eq!(volume.namespace().as_deref(), Some("openebs"));
        assert_eq!(volume.finalizers(), [ballast_api::k8s::labels::VOLUME_FINALIZER]);
    }

    #[test]
    fn a_new_persistent_volume_has_the_fields_and_labels_of_cstor() {
        let mut view = view(Some(claim()), Some(formed()), None);
        view.class.as_mut().unwrap().mount_options = Some(vec!["noatime".into()]);
        let Step::CreatePersistentVolume(created) = step(&view) else { panic!() };
        let created = serde_json::to_value(*created).unwrap();
        assert_eq!(
            created,
            json!({
                "apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {
                    "name": NAME,
                    "labels": {"openebs.io/cas-type": "cstor", "openebs.io/storageclass": "sc"},
                    "annotations": {
                        "openEBSProvisionerIdentity": "me", "openebs.io/cas-type": "cstor", "pv.kubernetes.io/provisioned-by": "p",
                    },
                    "finalizers": [FINALIZER],
                },
                "spec": {
                    "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                    "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": "c", "namespace": "n", "uid": "u"},
                    "iscsi": {
                        "targetPortal": "10.0.0.1:3260", "iqn": "iqn.2016-09.com.openebs.cstor:pvc-u", "lun": 0,
                        "iscsiInterface": "default", "fsType": "ext4",
                    },
                    "mountOptions": ["noatime"], "persistentVolumeReclaimPolicy": "Delete", "storageClassName": "sc",
                    "volumeMode": "Filesystem",
                },
            })
        );
        let mut raw = claim();
        raw["spec"]["volumeMode"] = json!("Block");
        view.claim = Some(serde_json::from_value(raw).unwrap());
        let Step::CreatePersistentVolume(created) = step(&view) else { panic!() };
        let spec = created.spec.unwrap();
        assert_eq!((spec.volume_mode.as_deref(), spec.iscsi.unwrap().fs_type), (Some("Block"), None));
    }

    #[test]
    fn a_persistent_volume_is_created_only_for_a_formed_managed_volume() {
        // Not formed, with and without a reason.
        assert_eq!(step(&view(Some(claim()), Some(volume()), None)), Step::Nothing);
        let mut stuck = volume();
        let status = ballast_api::k8s::volume::CStorVolumeStatus { message: "add a pool".into(), ..Default::default() };
        stuck.status = Some(status);
        let refusal = Refusal::NotFormed { name: NAME.into(), message: "add a pool".into(), transient: true };
        assert_eq!(step(&view(Some(claim()), Some(stuck), None)), Step::Refuse(refusal));
        // Formed, but its address is not known.
        let mut without_portal = formed();
        without_portal.spec.target_portal = None;
        assert_eq!(step(&view(Some(claim()), Some(without_portal), None)), Step::Nothing);
        // Under the policy Retain, the volume is marked first.
        let mut retain = view(Some(claim()), Some(formed()), None);
        retain.class.as_mut().unwrap().reclaim_policy = Some("Retain".into());
        assert_eq!(step(&retain), Step::SetRetained(true));
        retain.volume = Some(retained(formed()));
        let Step::CreatePersistentVolume(created) = step(&retain) else { panic!() };
        assert_eq!(created.spec.unwrap().persistent_volume_reclaim_policy.as_deref(), Some("Retain"));
        assert_eq!(created.metadata.finalizers, None);
        // The class is gone.
        retain.class = None;
        assert_eq!(step(&retain), Step::Refuse(Refusal::NoClass("sc".into())));
        assert_eq!(step(&View { volume: None, ..retain }), Step::Nothing);
        // A volume that this provisioner did not create.
        let mut foreign = formed();
        foreign.labels_mut().clear();
        let mut csi = view(Some(claim()), Some(foreign.clone()), None);
        csi.class.as_mut().unwrap().provisioner = crate::identity::DRIVER.into();
        assert_eq!(step(&csi), Step::Nothing);
        assert_eq!(step(&view(Some(claim()), Some(foreign), None)), Step::Refuse(Refusal::ForeignVolume(NAME.into())));
        // Being deleted.
        assert_eq!(step(&view(Some(claim()), Some(deleting(formed())), None)), Step::Nothing);
    }

    #[test]
    fn an_orphan_is_deleted_only_if_managed_and_not_retained() {
        assert_eq!(step(&view(None, Some(formed()), None)), Step::DeleteOrphan);
        assert_eq!(step(&view(None, Some(volume()), None)), Step::DeleteOrphan);
        assert_eq!(step(&view(None, Some(retained(formed())), None)), Step::Nothing);
        assert_eq!(step(&view(None, Some(deleting(formed())), None)), Step::Nothing);
        for key in [ADOPT, BOUND_TO] {
            let mut marked = formed();
            marked.annotations_mut().insert(key.to_owned(), String::from("id"));
            assert_eq!(step(&view(None, Some(marked), None)), Step::Nothing, "{key}");
        }
        let mut foreign = formed();
        foreign.labels_mut().clear();
        assert_eq!(step(&view(None, Some(foreign), None)), Step::Nothing);
        let mut nameless = formed();
        nameless.annotations_mut().remove(ballast_api::k8s::labels::PVC_NAMESPACE);
        assert_eq!(step(&view(None, Some(nameless), None)), Step::Nothing);
        // The claim is bound to another volume, or to this one without a PersistentVolume.
        let bound = |to: &str| {
            let mut claim = claim();
            claim["spec"]["volumeName"] = json!(to);
            step(&view(Some(claim), Some(formed()), None))
        };
        assert_eq!((bound("other"), bound(NAME)), (Step::DeleteOrphan, Step::Nothing));
    }

    #[test]
    fn reclaim_steps_follow_the_policy_phase_and_finalizer() {
        use Step::*;
        let (some, none, terminating) = (Some(formed()), None, Some(deleting(formed())));
        for (policy, phase, has_finalizer, deleted, volume, expected) in [
            ("Delete", "Bound", true, false, &some, Nothing),
            ("Delete", "Pending", false, false, &some, AddFinalizer),
            ("Delete", "Released", true, false, &some, DeleteVolume),
            ("Delete", "Released", true, false, &terminating, Nothing),
            ("Delete", "Released", true, false, &none, DeletePersistentVolume),
            ("Delete", "Released", true, true, &none, RemoveFinalizer),
            ("Delete", "Released", false, true, &none, Nothing),
            ("Delete", "Bound", true, true, &some, Nothing),
            ("Delete", "Available", true, true, &some, DeleteVolume),
            ("Delete", "Failed", true, true, &terminating, Nothing),
            ("Retain", "Released", false, false, &some, SetRetained(true)),
            ("Retain", "Released", false, true, &some, SetRetained(true)),
            ("Retain", "Bound", true, false, &some, SetRetained(true)),
            ("Retain", "Bound", true, false, &Some(retained(formed())), RemoveFinalizer),
            ("Retain", "Released", false, false, &Some(retained(formed())), Nothing),
            ("Retain", "Released", true, true, &Some(retained(formed())), RemoveFinalizer),
            ("Retain", "Released", true, true, &none, RemoveFinalizer),
            ("Recycle", "Released", false, false, &Some(retained(formed())), Nothing),
            ("Delete", "Bound", false, false, &Some(retained(formed())), AddFinalizer),
            ("Delete", "Bound", true, false, &Some(retained(formed())), SetRetained(false)),
            ("Delete", "Released", true, false, &Some(retained(formed())), SetRetained(false)),
        ] {
            let view = view(None, volume.clone(), Some(persistent_volume(policy, phase, has_finalizer, deleted)));
            assert_eq!(step(&view), expected, "{policy} {phase} finalizer {has_finalizer} deleted {deleted}");
        }
        // A PersistentVolume of another provisioner, and one with another IQN.
        let mut other = persistent_volume("Delete", "Released", true, false);
        other["metadata"]["annotations"] = json!({});
        assert_eq!(step(&view(None, some.clone(), Some(other))), Nothing);
        let mut other = persistent_volume("Delete", "Released", true, false);
        other["spec"]["iscsi"]["iqn"] = json!("iqn.x");
        assert_eq!(step(&view(None, some, Some(other))), Nothing);
    }
}
