//! Decides what removing cStor would leave behind. No I/O.

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::labels::{CAS_TYPE, IQN_PREFIX};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde::Serialize;

use super::inventory::{Inventory, Kind, Listed};

/// On a volume of OpenEBS's Local PV Device, whose disk is wiped when its BlockDeviceClaim is deleted.
const DEVICE_CLAIM: &str = "local.openebs.io/blockdeviceclaim";
/// On a CStorVolume that is a clone.
const SOURCE_VOLUME: &str = "openebs.io/source-volume";

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) object: String,
    /// Whether removing cStor would destroy data that has no export, or may do so.
    pub(super) blocks: bool,
    pub(super) detail: String,
}

fn finding(blocks: bool, object: String, detail: impl Into<String>) -> Finding {
    Finding { object, blocks, detail: detail.into() }
}

pub(super) fn depends_on_cstor(volume: &PersistentVolume) -> bool {
    let spec = volume.spec.clone().unwrap_or_default();
    spec.csi.is_some_and(|csi| csi.driver == DRIVER)
        || spec.iscsi.is_some_and(|iscsi| iscsi.iqn.starts_with(IQN_PREFIX))
        || volume.labels().get(CAS_TYPE).is_some_and(|kind| kind == "cstor")
        || volume.annotations().contains_key(DEVICE_CLAIM)
}

/// The volume that the claim is bound to.
pub(super) fn volume_of<'a>(inventory: &'a Inventory, claim: &PersistentVolumeClaim) -> Option<&'a PersistentVolume> {
    let name = claim.spec.as_ref()?.volume_name.as_ref()?;
    let volume = inventory.volumes.iter().find(|volume| volume.metadata.name.as_ref() == Some(name))?;
    (volume.spec.as_ref()?.claim_ref.as_ref()?.uid == claim.metadata.uid).then_some(volume)
}

fn title(object: &impl kube::Resource) -> String {
    object.namespace().map_or_else(|| object.name_any(), |namespace| format!("{namespace}/{}", object.name_any()))
}

/// Everything but the claims with the UIDs in `selected`, which have their own results.
pub(super) fn left_behind(inventory: &Inventory, selected: &[&str]) -> Vec<Finding> {
    let (mut found, mut claimed) = (Vec::new(), Vec::new());
    for claim in &inventory.claims {
        let (object, volume) = (format!("PVC {}", title(claim)), volume_of(inventory, claim));
        claimed.extend(volume.map(|volume| volume.name_any()));
        if claim.metadata.uid.as_deref().is_some_and(|uid| selected.contains(&uid)) {
            if let Some(owner) = claim.owner_references().first() {
                found.push(finding(
                    false,
                    object,
                    format!("is restored without its owner, {} {}", owner.kind, owner.name),
                ));
            }
            continue;
        }
        found.push(match volume.map(depends_on_cstor) {
            Some(true) => finding(true, object, "depends on cStor and is not selected; add -A, or delete it"),
            Some(false) => finding(false, object, "is not selected, and does not depend on cStor"),
            None => finding(false, object, "is not bound, so it has no data to export"),
        });
    }
    for volume in inventory.volumes.iter().filter(|volume| depends_on_cstor(volume)) {
        if !claimed.contains(&volume.name_any()) {
            let detail = "has no PVC; bind a PVC to it and export that, or delete it";
            found.push(finding(true, format!("PersistentVolume {}", volume.name_any()), detail));
        }
    }
    for Listed { kind, resource, objects } in &inventory.others {
        match objects {
            Err(error) => found.push(finding(
                !matches!(kind, Kind::Backup | Kind::VeleroSchedule),
                resource.clone(),
                error.to_string(),
            )),
            Ok(objects) if *kind == Kind::Backup && !objects.is_empty() => {
                let detail =
                    "Ballast cannot restore cStor's backups; restore the ones that you need now, and export those PVCs";
                found.push(finding(false, format!("{} {resource}", objects.len()), detail));
            }
            Ok(objects) => found.extend(objects.iter().filter_map(|object| judge(inventory, *kind, object))),
        }
    }
    found.sort_by_key(|finding| !finding.blocks);
    found
}

fn judge(inventory: &Inventory, kind: Kind, object: &DynamicObject) -> Option<Finding> {
    const SNAPSHOT: &str =
        "snapshots are not exported; create a PVC from it and export that if you need it, then delete it";
    let (name, spec) = (title(object), &object.data["spec"]);
    let is_its_volume =
        |volume: &PersistentVolume| volume.metadata.name == object.metadata.name && depends_on_cstor(volume);
    match kind {
        Kind::SnapshotContent if spec["driver"] == DRIVER => {
            let text = |field: &str| spec["volumeSnapshotRef"][field].as_str().unwrap_or_default();
            let object = format!("VolumeSnapshotContent {name} of {}/{}", text("namespace"), text("name"));
            Some(finding(true, object, SNAPSHOT))
        }
        Kind::LegacySnapshot => Some(finding(true, format!("legacy VolumeSnapshot {name}"), SNAPSHOT)),
        Kind::Volume if !inventory.volumes.iter().any(is_its_volume) => {
            let detail = "has no PersistentVolume; create one with a PVC and export that, or delete it";
            Some(finding(true, format!("CStorVolume {name}"), detail))
        }
        Kind::Volume => object.labels().get(SOURCE_VOLUME).map(|source| {
            let detail = format!("is a clone of {source}; it is restored as a full copy, and must be deleted first");
            finding(false, format!("CStorVolume {name}"), detail)
        }),
        Kind::VeleroSchedule => {
            let detail = "cStor's plugin for Velero does not work with Ballast; use a VolumeSchedule afterwards";
            Some(finding(false, format!("Velero schedule {name}"), detail))
        }
        Kind::SnapshotContent | Kind::Backup => None,
    }
}
