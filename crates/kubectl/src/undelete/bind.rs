//! Creates the PVC and the PersistentVolume of a kept volume. Its record goes last, so a repeat continues.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::{Api, Resource as _, ResourceExt as _};
use serde_json::json;
use tokio::time::sleep;

use super::problem::Problem;
use super::volume::{KeptVolume, UNDELETED};
use crate::error::Error;
use crate::mover::cluster::{Cluster, POLL};

/// How often to look whether the provisioner has removed the old PersistentVolume.
const POLLS: u32 = 60;

pub(super) async fn bind(cluster: &Cluster, volume: &KeptVolume, name: &str) -> Result<(), Error> {
    volume.reserve(cluster, name).await?;
    // The PVC comes first, so that the PersistentVolume can name its uid and binds to no other.
    let claim = match create_claim(cluster, volume, name).await {
        Ok(claim) => claim,
        Err(error) => {
            // If this fails too, the volume stays reserved, which the list shows.
            _ = volume.release(cluster).await;
            return Err(error);
        }
    };
    // It has the old one's reclaim policy and annotations, so the provisioner will delete it in turn.
    let mut wanted = volume.kept.persistent_volume.clone();
    wanted.spec.get_or_insert_default().claim_ref = Some(claim.object_ref(&()));
    let api: Api<PersistentVolume> = cluster.all();
    cluster.create(&api, &wanted, false).await?;
    if !cluster.get(&api, &wanted.name_any()).await?.is_some_and(|found| is_for(&found, &claim)) {
        return Err(Problem::PersistentVolumeExists(wanted.name_any()).into());
    }
    volume.revive(cluster, name).await
}

async fn create_claim(cluster: &Cluster, volume: &KeptVolume, name: &str) -> Result<PersistentVolumeClaim, Error> {
    let api: Api<PersistentVolumeClaim> = cluster.within(&volume.namespace());
    if cluster.get(&api, name).await?.is_none() {
        await_removal(cluster, &volume.kept.persistent_volume.name_any()).await?;
        cluster.create(&api, &new_claim(volume, name)?, false).await?;
    }
    let own = cluster.get(&api, name).await?.filter(|found| volume.owns(found));
    own.ok_or_else(|| Problem::ClaimExists(name.to_owned()).into())
}

/// While the old PersistentVolume exists, the provisioner may repeat its DeleteVolume.
async fn await_removal(cluster: &Cluster, name: &str) -> Result<(), Error> {
    for _ in 0..POLLS {
        if cluster.get(&cluster.all::<PersistentVolume>(), name).await?.is_none() {
            return Ok(());
        }
        sleep(POLL).await;
    }
    Err(Problem::PersistentVolumeExists(name.to_owned()).into())
}

fn is_for(persistent: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let bound = persistent.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    persistent.metadata.deletion_timestamp.is_none() && bound.is_some_and(|bound| bound.uid == claim.uid())
}

fn new_claim(volume: &KeptVolume, name: &str) -> serde_json::Result<PersistentVolumeClaim> {
    let spec = volume.kept.persistent_volume.spec.clone().unwrap_or_default();
    let old = volume.kept.claim.spec.clone().unwrap_or_default();
    let requests = old.resources.and_then(|resources| resources.requests);
    // Under another name, it is not the object that Helm or kubectl has created.
    let mut annotations = volume.kept.claim.annotations().clone();
    annotations.retain(|_, _| name == volume.kept.claim.name_any());
    annotations.insert(UNDELETED.to_owned(), volume.object.uid().unwrap_or_default());
    serde_json::from_value(json!({
        "metadata": {
            "name": name,
            "namespace": volume.namespace(),
            "labels": volume.kept.claim.labels(),
            "annotations": annotations,
        },
        "spec": {
            "accessModes": spec.access_modes,
            // With a volume's name, these have no effect.
            "dataSource": old.data_source,
            "dataSourceRef": old.data_source_ref,
            "selector": old.selector,
            "resources": {"requests": requests.as_ref().or(spec.capacity.as_ref())},
            // Without the field, Kubernetes would fill in the default class.
            "storageClassName": spec.storage_class_name.unwrap_or_default(),
            "volumeAttributesClassName": spec.volume_attributes_class_name,
            "volumeMode": spec.volume_mode,
            "volumeName": volume.kept.persistent_volume.name_any(),
        },
    }))
}
