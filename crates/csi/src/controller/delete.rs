//! Deletion. Snapshots live in their volume's replicas, so a deleted volume keeps its CStorVolume
//! until its last snapshot is gone, and for as long as it can be undeleted.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::{Origin, SNAPSHOTS_ONLY};
use ballast_api::k8s::undelete::KEPT;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, Preconditions};
use tonic::Status;

use super::cluster::{Cluster, api_error, get, retry};
use super::records::{CLONE_PREFIX, Published, Snapshots, is_live, read, read_or_empty, split_snapshot_handle};
use super::{keep, share, snapshots};

pub(super) async fn volume(cluster: &Cluster, name: &str) -> Result<(), Status> {
    let lock = cluster.lock(name).await;
    let Some(volume) = get(&cluster.volumes, name).await? else { return Ok(()) };
    if is_live(&volume) {
        let kept = keep::record(cluster, &volume).await?.map(|kept| serde_json::json!(kept).to_string());
        // Left behind by clones whose creation was abandoned.
        for snapshot in read_or_empty::<Snapshots>(&volume)?.0.into_keys() {
            if snapshot.starts_with(CLONE_PREFIX) {
                snapshots::remove(cluster, name, &snapshot).await?;
            }
        }
        let retire = cluster.update(name, |volume| {
            share::check_no_clients(volume)?;
            if let Some(node) = read_or_empty::<Published>(volume)?.nodes.keys().next() {
                return Err(Status::failed_precondition(format!("volume {name} is still published to node {node}")));
            }
            volume.annotations_mut().insert(SNAPSHOTS_ONLY.to_owned(), "true".to_owned());
            if let Some(kept) = &kept {
                volume.annotations_mut().insert(KEPT.to_owned(), kept.clone());
            }
            Ok(())
        });
        retire.await?;
    }
    collect(cluster, name).await?;
    drop(lock);
    clone_snapshot(cluster, &volume).await
}

pub(super) async fn snapshot(cluster: &Cluster, handle: &str) -> Result<(), Status> {
    let Some((source, name)) = split_snapshot_handle(handle) else { return Ok(()) };
    // CSI 1.12, DeleteSnapshot Errors: "Snapshot is part of a group".
    if snapshots::find(cluster, source, name).await?.is_some_and(|record| record.group.is_some()) {
        return Err(Status::invalid_argument(format!("snapshot {handle} can only be deleted with its group")));
    }
    remove_and_collect(cluster, source, name).await
}

/// Removes the temporary snapshot that a PVC clone was created from.
pub(super) async fn clone_snapshot(cluster: &Cluster, clone: &CStorVolume) -> Result<(), Status> {
    match read::<Origin>(clone)?.filter(|origin| !origin.source.contains('@')) {
        Some(origin) => {
            remove_and_collect(cluster, &origin.source, &format!("{CLONE_PREFIX}{}", clone.name_any())).await
        }
        None => Ok(()),
    }
}

async fn remove_and_collect(cluster: &Cluster, source: &str, name: &str) -> Result<(), Status> {
    let _lock = cluster.lock(source).await;
    snapshots::remove(cluster, source, name).await?;
    collect(cluster, source).await
}

/// Deletes the object if neither the volume nor any snapshot is wanted; the operator frees the data.
pub(super) async fn collect(cluster: &Cluster, name: &str) -> Result<(), Status> {
    retry(|| async {
        let Some(volume) = cluster.find(name).await? else { return Ok(()) };
        let is_kept = volume.annotations().contains_key(KEPT);
        if is_live(&volume) || is_kept || !read_or_empty::<Snapshots>(&volume)?.0.is_empty() {
            return Ok(());
        }
        let unchanged = Preconditions { uid: volume.uid(), resource_version: volume.resource_version() };
        cluster
            .volumes
            .delete(name, &DeleteParams::default().preconditions(unchanged))
            .await
            .map(drop)
            .map_err(api_error)
    })
    .await
}
