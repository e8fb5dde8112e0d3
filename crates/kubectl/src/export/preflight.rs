//! Decides what removing cStor would leave behind. No I/O.

use ballast_api::k8s::attachments::DRIVER;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde::Serialize;

use super::helm::SnapshotCrds;
use super::inventory::{Inventory, Kind, Listed, depends_on_cstor, volume_of};
use super::nfs::{Backing, backing};

/// On a CStorVolume that is a clone.
const SOURCE_VOLUME: &str = "openebs.io/source-volume";

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) object: String,
    /// Whether removing cStor may destroy data that has no export, or leave nowhere to restore an export.
    pub(super) blocks: bool,
    pub(super) detail: String,
}

pub(super) fn finding(blocks: bool, object: String, detail: impl Into<String>) -> Finding {
    Finding { object, blocks, detail: detail.into() }
}

fn title(object: &impl kube::Resource) -> String {
    object.namespace().map_or_else(|| object.name_any(), |namespace| format!("{namespace}/{}", object.name_any()))
}

/// Everything but the claims with the UIDs in `selected`, which have their own results.
pub(super) fn left_behind(inventory: &Inventory, selected: &[&str]) -> Vec<Finding> {
    let (mut found, mut claimed) = (Vec::new(), Vec::new());
    for claim in &inventory.claims {
        claimed.extend(volume_of(inventory, claim).map(|volume| volume.name_any()));
        found.extend(judge_claim(inventory, claim, selected));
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
                !matches!(
                    kind,
                    Kind::Backup | Kind::VeleroSchedule | Kind::Replica | Kind::PoolInstance | Kind::LegacyPool
                ),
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
    found.extend(foreign_snapshots(inventory));
    found
}

fn judge_claim(inventory: &Inventory, claim: &PersistentVolumeClaim, selected: &[&str]) -> Option<Finding> {
    let is_selected = |claim: &PersistentVolumeClaim| claim.uid().is_some_and(|uid| selected.contains(&uid.as_str()));
    let object = format!("PVC {}", title(claim));
    if is_selected(claim) {
        let owner = claim.owner_references().first()?;
        let detail = format!("gets its owner back only if you do not delete {} {}", owner.kind, owner.name);
        return Some(finding(false, object, detail));
    }
    Some(match (backing(inventory, claim), volume_of(inventory, claim).map(depends_on_cstor)) {
        (Backing::InCstor(backing), _) if is_selected(backing) => {
            let detail = format!(
                "is served over NFS from PVC {}, and is restored from its export. Delete both when you remove cStor",
                title(backing)
            );
            finding(false, object, detail)
        }
        (Backing::InCstor(backing), _) => {
            let detail = format!("depends on cStor through PVC {}, which is not selected; add -A", title(backing));
            finding(true, object, detail)
        }
        (Backing::Ambiguous(name), _) => {
            let detail = format!("is served over NFS from one of several PVCs named {name}; delete the others");
            finding(true, object, detail)
        }
        (Backing::None, Some(true)) => {
            finding(true, object, "depends on cStor and is not selected; add -A, or delete it")
        }
        (Backing::None, Some(false)) => finding(false, object, "is not selected, and does not depend on cStor"),
        (Backing::None, None) => finding(false, object, "is not bound, so it has no data to export"),
    })
}

/// Deleting a CRD deletes its objects, and their drivers then delete the data.
fn foreign_snapshots(inventory: &Inventory) -> Option<Finding> {
    const GUIDE: &str = "docs/start/from-cstor.md#keep-the-snapshot-crds";
    let count = inventory.foreign_snapshots();
    let (blocks, why) = match &inventory.snapshot_crds {
        SnapshotCrds::DeletedWith(release) => {
            (true, format!("uninstalling the Helm release {release} would delete their CRDs, and so all of them"))
        }
        SnapshotCrds::Unknown(error) => (true, format!("uninstalling cStor may delete their CRDs: {error}")),
        SnapshotCrds::Independent => (
            false,
            String::from("they need the snapshot CRDs and a snapshot controller, and cStor's manifest has both"),
        ),
    };
    (count > 0).then(|| finding(blocks, format!("Snapshots of other drivers ({count})"), format!("{why}. See {GUIDE}")))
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
        Kind::SnapshotContent | Kind::Backup | Kind::Replica | Kind::PoolInstance | Kind::LegacyPool => None,
    }
}
