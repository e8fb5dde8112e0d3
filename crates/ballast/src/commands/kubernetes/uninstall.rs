//! `ballast uninstall-check` and `ballast uninstall-clean`: the chart's pre-delete and post-delete hooks.
//!
//! The check fails while volumes or pools exist, because only the operator manages them and removes their finalizers.
//! It also waits for the node disk manager to wipe released devices, which a later installation would otherwise mistake
//! for pool members.
//!
//! The cleanup deletes the objects that the components created at run time and no longer maintain. It does nothing
//! while the operator exists, and only stops backup workers while volumes or pools do.
//! CRDs are kept, because deleting one deletes its objects.

use std::fmt::{Debug, Write as _};
use std::time::Duration;

use ballast_api::k8s::undelete::KEPT;
use ballast_api::k8s::{BlockDevice, CStorPool, CStorPoolCluster, CStorVolume, Disk, StoragePoolClaim, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DeleteParams, ListParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::causes::with_causes;
use crate::cli::UninstallArgs;
use crate::output::progress;

/// The maximum number of names listed per kind. The rest are only counted.
const NAMES_SHOWN: usize = 20;
/// Selects the objects that the operator or the provisioner created.
const MANAGED_BY_BALLAST: &str = "app.kubernetes.io/managed-by in (ballast-operator, ballast-provisioner)";
/// Label of the Deployments of continuous backups and standbys.
const WORKER: &str = "openebs.io/worker";
/// Selects the operator's Deployment.
const OPERATOR: &str = "app.kubernetes.io/part-of=ballast,app.kubernetes.io/component=operator";
/// The name prefix of Ballast's own Leases.
const OUR_LEASES: &str = "ballast-";
/// The CSI sidecars end the names of their leases with the driver's name.
const SIDECAR_LEASES: &str = "cstor-csi-openebs-io";
/// How long to wait for released devices to be wiped; a pool process may take 30 s to exit. Twice this must be less
/// than the deadline of the chart's Job.
const WIPE_TIMEOUT: Duration = Duration::from_secs(75);
const POLL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum UninstallError {
    #[error("{0}")]
    Data(String),
    #[error("API error while {doing} {kind}: {}", with_causes(.error))]
    Server { doing: &'static str, kind: String, error: kube::Error },
}

/// The names of the volumes and pools that block an uninstall.
#[derive(Debug, Default, PartialEq, Eq)]
struct Blockers {
    /// Volumes, each with the claim it serves.
    volumes: Vec<String>,
    /// Volumes that can be undeleted. They are not among `volumes`.
    kept: Vec<String>,
    clusters: Vec<String>,
    /// Excludes the claims that belong to one of `clusters`.
    claims: Vec<String>,
    pools: Vec<String>,
}

impl Blockers {
    async fn find(client: &Client, namespace: &str) -> Result<Self, UninstallError> {
        let volumes: Vec<CStorVolume> = list(&Api::namespaced(client.clone(), namespace), "").await?;
        let (kept, volumes): (Vec<_>, Vec<_>) =
            volumes.into_iter().partition(|volume| volume.annotations().contains_key(KEPT));
        let mut claims: Vec<StoragePoolClaim> = list(&Api::all(client.clone()), "").await?;
        let pools: Vec<CStorPool> = list(&Api::all(client.clone()), "").await?;
        let clusters: Vec<CStorPoolCluster> = list(&Api::namespaced(client.clone(), namespace), "").await?;
        let clusters: Vec<String> = clusters.iter().map(ResourceExt::name_any).collect();
        claims.retain(|claim| claim.labels().get(labels::POOL_CLUSTER).is_none_or(|owner| !clusters.contains(owner)));
        Ok(Self {
            volumes: volumes.iter().map(volume_and_claim).collect(),
            kept: kept.iter().map(volume_and_claim).collect(),
            clusters,
            claims: claims.iter().map(ResourceExt::name_any).collect(),
            pools: pools.iter().map(ResourceExt::name_any).collect(),
        })
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Lists the objects and explains how to remove them.
    fn refusal(&self) -> String {
        let mut text = String::from("cannot uninstall while volumes or pools exist:");
        for (what, names) in [
            ("CStorVolumes", &self.volumes),
            ("kept volumes of deleted PVCs", &self.kept),
            ("CStorPoolClusters", &self.clusters),
            ("StoragePoolClaims", &self.claims),
            ("CStorPools", &self.pools),
        ] {
            if !names.is_empty() {
                let shown = names.iter().take(NAMES_SHOWN).cloned().collect::<Vec<_>>().join(", ");
                let more = names.len().saturating_sub(NAMES_SHOWN);
                let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                // Writing to a String cannot fail.
                let _ = write!(text, "\n  {} {what}: {shown}{more}", names.len());
            }
        }
        if !self.volumes.is_empty() {
            text.push_str(
                "\nDelete the PersistentVolumeClaims, which deletes their CStorVolumes and all data. For a \
                 retained PersistentVolume, also run: kubectl delete cstorvolume NAME",
            );
            text.push_str("\nA CSI volume is kept until its last VolumeSnapshot is deleted.");
        }
        if !self.kept.is_empty() {
            text.push_str("\nTo destroy a kept volume, run: kubectl ballast undelete PVC -n NAMESPACE --purge --yes");
        }
        if !self.clusters.is_empty() {
            text.push_str("\nDelete the CStorPoolClusters, which deletes their pools.");
        }
        if !self.claims.is_empty() {
            text.push_str("\nDelete the StoragePoolClaims, which deletes their CStorPools.");
        } else if !self.pools.is_empty() && self.clusters.is_empty() {
            text.push_str(
                "\nThe CStorPools have no StoragePoolClaim. Delete them, or wait for the operator to delete them.",
            );
        }
        text.push_str(
            "\nThen uninstall again. To keep the data for a later installation with the same names, run: helm \
             uninstall --no-hooks",
        );
        text
    }
}

/// Describes each released device that is not wiped yet, with the reason if there is one.
async fn unwiped(client: &Client, namespace: &str) -> Result<Vec<String>, UninstallError> {
    let devices: Vec<BlockDevice> = list(&Api::namespaced(client.clone(), namespace), "").await?;
    let unwiped = |device: &BlockDevice| {
        let status = device.status.as_ref().filter(|status| status.claim_state == "Released")?;
        let why = status.message.as_deref().map(|why| format!(": {why}")).unwrap_or_default();
        Some(format!("{} on {}{why}", device.name_any(), device.spec.node_attributes.node_name))
    };
    Ok(devices.iter().filter_map(unwiped).collect())
}

/// Waits until the node disk managers have wiped all released devices.
async fn wait_for_wipes(client: &Client, namespace: &str) -> Result<(), UninstallError> {
    let begun = Instant::now();
    let mut announced = false;
    loop {
        let devices = unwiped(client, namespace).await?;
        if devices.is_empty() {
            return Ok(());
        }
        if begun.elapsed() >= WIPE_TIMEOUT {
            return Err(UninstallError::Data(format!(
                "these devices of deleted pools are not wiped yet, and uninstalling would leave them \
                 unwiped:\n  {}\nUninstall again when they are Unclaimed: kubectl get blockdevices -n \
                 {namespace}. To skip one, for example on a lost node: kubectl delete blockdevice NAME -n \
                 {namespace}",
                devices.join("\n  ")
            )));
        }
        if !announced {
            progress(&format!("waiting until {} devices of deleted pools are wiped", devices.len()));
            announced = true;
        }
        sleep(POLL).await;
    }
}

/// `pvc-... (claim namespace/name)`
fn volume_and_claim(volume: &CStorVolume) -> String {
    let label = |key: &str| volume.labels().get(key).map(String::as_str);
    match (label(labels::PVC_NAMESPACE), label(labels::PERSISTENT_VOLUME_CLAIM)) {
        (Some(namespace), Some(claim)) => format!("{} (claim {namespace}/{claim})", volume.name_any()),
        _ => volume.name_any(),
    }
}

/// Lists the matching objects. The result is empty if the kind is not installed.
async fn list<K>(api: &Api<K>, selector: &str) -> Result<Vec<K>, UninstallError>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    match api.list(&ListParams::default().labels(selector)).await {
        Ok(found) => Ok(found.items),
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(UninstallError::Server { doing: "listing", kind: K::plural(&()).into_owned(), error }),
    }
}

/// Deletes the objects that match both `selector` and `predicate`, and prints their number.
async fn delete<K>(api: &Api<K>, selector: &str, predicate: impl Fn(&K) -> bool) -> Result<(), UninstallError>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let kind = || K::plural(&()).into_owned();
    let mut deleted = 0;
    for object in list(api, selector).await?.iter().filter(|object| predicate(object)) {
        match api.delete(&object.name_any(), &DeleteParams::background()).await {
            Ok(_) => deleted += 1,
            Err(kube::Error::Api(status)) if status.is_not_found() => {}
            Err(error) => return Err(UninstallError::Server { doing: "deleting", kind: kind(), error }),
        }
    }
    progress(&format!("{deleted} {} deleted", kind()));
    Ok(())
}

pub(super) async fn check(args: UninstallArgs) -> anyhow::Result<()> {
    Ok(check_with(&ballast_kubeutil::connect().await?, &args.namespace).await?)
}

async fn check_with(client: &Client, namespace: &str) -> Result<(), UninstallError> {
    let blockers = Blockers::find(client, namespace).await?;
    if !blockers.is_empty() {
        return Err(UninstallError::Data(blockers.refusal()));
    }
    wait_for_wipes(client, namespace).await?;
    progress("no volumes or pools exist; it is safe to uninstall");
    Ok(())
}

pub(super) async fn clean(args: UninstallArgs) -> anyhow::Result<()> {
    Ok(clean_with(&ballast_kubeutil::connect().await?, &args.namespace).await?)
}

async fn clean_with(client: &Client, namespace: &str) -> Result<(), UninstallError> {
    // `helm template | kubectl apply` starts this hook beside a live installation.
    let operators = list(&Api::<Deployment>::namespaced(client.clone(), namespace), OPERATOR).await?;
    if let Some(operator) = operators.iter().find(|operator| operator.metadata.deletion_timestamp.is_none()) {
        progress(&format!("Deployment {} exists, so Ballast is still installed; nothing to do", operator.name_any()));
        return Ok(());
    }
    // Also after a forced uninstall, because nothing else would stop them. A later operator creates them again.
    let is_worker = |deployment: &Deployment| deployment.labels().contains_key(WORKER);
    delete(&Api::<Deployment>::namespaced(client.clone(), namespace), MANAGED_BY_BALLAST, is_worker).await?;
    if !Blockers::find(client, namespace).await?.is_empty() {
        progress("volumes or pools exist; keeping their devices and settings for a later installation");
        return Ok(());
    }
    delete(&Api::<BlockDevice>::namespaced(client.clone(), namespace), "", |_| true).await?;
    delete(&Api::<Disk>::all(client.clone()), "", |_| true).await?;
    delete(&Api::<ConfigMap>::namespaced(client.clone(), namespace), MANAGED_BY_BALLAST, |_| true).await?;
    delete(&Api::<Secret>::namespaced(client.clone(), namespace), MANAGED_BY_BALLAST, |_| true).await?;
    delete(&Api::<PodDisruptionBudget>::namespaced(client.clone(), namespace), MANAGED_BY_BALLAST, |_| true).await?;
    // The Jobs of failed backups, restores and reverts, which were kept for their logs.
    delete(&Api::<Job>::namespaced(client.clone(), namespace), MANAGED_BY_BALLAST, |_| true).await?;
    let ours = |lease: &Lease| lease.name_any().starts_with(OUR_LEASES) || lease.name_any().ends_with(SIDECAR_LEASES);
    delete(&Api::<Lease>::namespaced(client.clone(), namespace), "", ours).await
}

#[cfg(test)]
mod tests;
