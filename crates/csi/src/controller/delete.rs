//! Deletion. Snapshots live in their volume's replicas, so a deleted volume keeps its CStorVolume
//! until its last snapshot is gone, and for as long as it can be undeleted.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::internal::orphan::needs_its_volume;
use ballast_api::k8s::records::{Origin, SNAPSHOTS_ONLY};
use ballast_api::k8s::undelete::KEPT;
use ballast_kubeutil::internal::definition::{self, Definition};
use ballast_kubeutil::internal::reclaim;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, Preconditions};
use tonic::Status;

use super::cluster::{Cluster, api_error, get, retry};
use super::records::{CLONE_PREFIX, Published, Snapshots, is_live, read, read_or_empty, split_snapshot_handle};
use super::{keep, share, snapshots, unrecorded};

const SNAPSHOT_DEFINITIONS: [&str; 4] = [
    "volumesnapshots.snapshot.storage.k8s.io",
    "volumesnapshotcontents.snapshot.storage.k8s.io",
    "volumegroupsnapshots.groupsnapshot.storage.k8s.io",
    "volumegroupsnapshotcontents.groupsnapshot.storage.k8s.io",
];

pub(super) async fn volume(cluster: &Cluster, name: &str) -> Result<(), Status> {
    let lock = cluster.lock(name).await;
    let Some(volume) = get(&cluster.volumes, name).await? else { return Ok(()) };
    if is_live(&volume) {
        if let Some(why) = reason_to_stay(cluster, &volume).await? {
            let note = format!("a PersistentVolume of this volume was deleted, but {why}");
            cluster.events.warning(&volume, "NotDeleted", &note).await;
            return Ok(());
        }
        unrecorded::recover(cluster, &volume).await?;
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
            volume.annotations_mut().remove(reclaim::BOUND_TO);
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

/// Why the reclaiming of a PersistentVolume is no request to delete the volume, if it is none.
async fn reason_to_stay(cluster: &Cluster, volume: &CStorVolume) -> Result<Option<String>, Status> {
    let handle = &volume.name_any();
    let all = keep::persistent_volumes(cluster, handle).await?;
    let Some(needing) = all.iter().find(|persistent| needs_its_volume(persistent)) else {
        // The call may be repeated after the copy has gone.
        let is_copy = volume.annotations().contains_key(reclaim::BOUND_TO)
            && all.iter().all(|persistent| reclaim::is_copy(persistent, volume));
        return Ok(
            is_copy.then(|| format!("it was a restored copy; `kubectl ballast adopt {handle}` binds the volume"))
        );
    };
    if all.iter().all(needs_its_volume) {
        // A delayed repeat of the call that an undelete has undone.
        return Err(Status::failed_precondition(format!("the PersistentVolume of volume {handle} is not released")));
    }
    Ok(Some(format!("{} still needs the volume", needing.name_any())))
}

pub(super) async fn snapshot(cluster: &Cluster, handle: &str) -> Result<(), Status> {
    let Some((source, name)) = split_snapshot_handle(handle) else { return Ok(()) };
    // CSI 1.12, DeleteSnapshot Errors: "Snapshot is part of a group".
    if snapshots::find(cluster, source, name).await?.is_some_and(|record| record.group.is_some()) {
        return Err(Status::invalid_argument(format!("snapshot {handle} can only be deleted with its group")));
    }
    // A second VolumeSnapshotContent can have the same handle, to use the snapshot in another namespace.
    if are_snapshots_lost(cluster).await? || unrecorded::wanted(cluster, source).await?.contains(name) {
        return Ok(());
    }
    remove_and_collect(cluster, source, name).await
}

/// Whether all VolumeSnapshots are being deleted with their CRD. The snapshots then stay in their volumes.
pub(super) async fn are_snapshots_lost(cluster: &Cluster) -> Result<bool, Status> {
    for name in SNAPSHOT_DEFINITIONS {
        if definition::read(&cluster.client, name).await.map_err(api_error)? == Definition::Terminating {
            return Ok(true);
        }
    }
    Ok(false)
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
        if !read_or_empty::<Snapshots>(&unrecorded::recover(cluster, &volume).await?)?.0.is_empty() {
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
