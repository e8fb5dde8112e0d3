//! Moves a verified volume from the temporary PVC to one with the exported name. Every step can be repeated.
//!
//! ```text
//! mark the PV, and set Retain -> delete the temporary PVC -> reserve the PV for the name -> create the PVC
//!   -> restore its field managers -> rename the CStorVolume's claim -> set the PV's own reclaim policy, and unmark it
//! ```

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::owners::Owners;
use super::plan::{RESTORED_FROM, final_claim, identity, temporary_name};
use super::record::Record;
use super::runner::LABEL;
use crate::error::Error;
use crate::mover::cluster::{Cluster, POLL};
use crate::mover::handover::{rename_claim, reused_volume};
use crate::mover::managers;

/// On a marked PersistentVolume: the reclaim policy of its class.
const POLICY: &str = "openebs.io/restore-reclaim-policy";
const STEP_LIMIT: Duration = Duration::from_secs(300);

async fn patch(cluster: &Cluster, volume: &PersistentVolume, mut change: Value) -> Result<(), Error> {
    change["metadata"]["uid"] = json!(volume.uid());
    cluster.merge(&cluster.all::<PersistentVolume>(), &volume.name_any(), &change).await
}

async fn wait(what: &str, is_done: impl AsyncFn() -> Result<bool, Error>) -> Result<(), Error> {
    let began = Instant::now();
    while !is_done().await? {
        if began.elapsed() > STEP_LIMIT {
            return Err(Error::Export(format!("{what} for 5 minutes; see its events, and run the command again")));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// Deletes the temporary PVC, if there is one, and waits until it is gone. A reused volume is retained.
pub(super) async fn delete_temporary(cluster: &Cluster, record: &Record) -> Result<(), Error> {
    let (claims, name) = (cluster.within::<PersistentVolumeClaim>(&record.claim.namespace), temporary_name(record));
    let is_gone = async || match cluster.get(&claims, &name).await? {
        Some(claim) => {
            if let Some(volume) = reused_volume(&claim) {
                let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
                cluster.merge(&cluster.all::<PersistentVolume>(), volume, &retain).await?;
            }
            cluster.delete(&claims, &claim).await.map(|()| false)
        }
        None => Ok(true),
    };
    wait(&format!("PVC {name} has been terminating"), is_gone).await
}

/// Records that the volume holds the export, and keeps it from being deleted with the temporary PVC.
pub(super) async fn mark(
    cluster: &Cluster,
    record: &Record,
    volume: &PersistentVolume,
) -> Result<PersistentVolume, Error> {
    let own = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_ref());
    let annotations = json!({RESTORED_FROM: identity(record), POLICY: volume.annotations().get(POLICY).or(own)});
    let change = json!({
        "metadata": {"labels": {LABEL: record.claim.hash()}, "annotations": annotations},
        "spec": {"persistentVolumeReclaimPolicy": "Retain"},
    });
    patch(cluster, volume, change).await?;
    let marked = cluster.get(&cluster.all(), &volume.name_any()).await?;
    marked.ok_or_else(|| Error::Export(format!("PersistentVolume {} was deleted", volume.name_any())))
}

/// `volume` is marked. Returns warnings about what the PVC did not get back.
pub(super) async fn hand_over(
    cluster: &Cluster,
    record: &Record,
    volume: &PersistentVolume,
) -> Result<Vec<String>, Error> {
    let claim = &record.claim;
    let claims = cluster.within::<PersistentVolumeClaim>(&claim.namespace);
    delete_temporary(cluster, record).await?;
    let holder = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.name.as_ref());
    if holder != Some(&claim.name) || cluster.get(&claims, &claim.name).await?.is_none() {
        let reference = json!({"namespace": claim.namespace, "name": claim.name, "uid": null, "resourceVersion": null});
        patch(cluster, volume, json!({"spec": {"claimRef": reference, "accessModes": claim.attachable_modes()}}))
            .await?;
    }
    let Owners { existing, mut warnings } = Owners::find(cluster, claim).await;
    let mut wanted = final_claim(record, volume)?;
    wanted.owner_references_mut().extend(existing);
    cluster.create(&claims, &wanted, false).await?;
    let is_bound = async || {
        let found = cluster.get(&claims, &claim.name).await?.unwrap_or_default();
        match found.spec.and_then(|spec| spec.volume_name) {
            Some(other) if other != volume.name_any() => Err(Error::Export(format!(
                "another PVC has taken this name; delete it, and run the command again. PersistentVolume {} holds the data",
                volume.name_any()
            ))),
            _ => Ok(found.status.and_then(|status| status.phase).as_deref() == Some("Bound")),
        }
    };
    wait("the PVC has not been bound", is_bound).await?;
    if let Some(bound) = cluster.get(&claims, &claim.name).await?.filter(|bound| !managers::are_restored(bound)) {
        warnings.extend(managers::restore(cluster, &bound, &claim.managers).await?);
    }
    rename_claim(cluster, &volume.name_any(), &claim.name).await?;
    let mut change = json!({"metadata": {"labels": {LABEL: null}, "annotations": {POLICY: null}}});
    if let Some(policy) = volume.annotations().get(POLICY) {
        change["spec"] = json!({"persistentVolumeReclaimPolicy": policy});
    }
    patch(cluster, volume, change).await?;
    Ok(warnings)
}
