//! Records again the snapshots that an older copy of a CStorVolume does not know.

use std::collections::BTreeSet;

use ballast_api::SnapshotId;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use ballast_kubeutil::write::is_status;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, ResourceExt as _};
use tonic::Status;

use super::cluster::{Cluster, api_error};
use super::records::{SnapshotRecord, SnapshotState, Snapshots, read_or_empty, split_snapshot_handle, volume_id};
use super::snapshots;

const PAGE: u32 = 500;

/// The names of the volume's snapshots that have a VolumeSnapshotContent which is not being deleted.
pub(super) async fn wanted(cluster: &Cluster, volume: &str) -> Result<BTreeSet<String>, Status> {
    wanted_by(cluster, volume, |_| true).await
}

/// Those of [`wanted`] whose content an administrator has created for an existing snapshot.
pub(super) async fn imported(cluster: &Cluster, volume: &str) -> Result<BTreeSet<String>, Status> {
    wanted_by(cluster, volume, |content| content.data["spec"]["source"]["snapshotHandle"].is_string()).await
}

async fn wanted_by(
    cluster: &Cluster,
    volume: &str,
    counts: fn(&DynamicObject) -> bool,
) -> Result<BTreeSet<String>, Status> {
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent"));
    let contents: Api<DynamicObject> = Api::all_with(cluster.client.clone(), &kind);
    let (mut params, mut names) = (ListParams::default().limit(PAGE), BTreeSet::new());
    loop {
        let page = contents.list(&params).await;
        // The cluster has no snapshots.
        if is_status(&page, 404) || is_status(&page, 403) {
            return Ok(names);
        }
        let page = page.map_err(api_error)?;
        for content in
            page.items.iter().filter(|content| content.metadata.deletion_timestamp.is_none() && counts(content))
        {
            let handle = content.data["status"]["snapshotHandle"].as_str().and_then(split_snapshot_handle);
            names.extend(handle.filter(|(source, _)| *source == volume).map(|(_, name)| name.to_owned()));
        }
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(names);
        }
    }
}

/// Adds the records of the snapshots that Kubernetes and the pools have. Returns the volume as it is then.
pub(super) async fn recover(cluster: &Cluster, volume: &CStorVolume) -> Result<CStorVolume, Status> {
    let (source, Snapshots(recorded)) = (volume.name_any(), read_or_empty(volume)?);
    let mut missing = wanted(cluster, &source).await?;
    missing.retain(|name| !recorded.contains_key(name));
    if missing.is_empty() {
        return Ok(volume.clone());
    }
    let id = volume_id(volume)?.to_bytes();
    let replicas = cluster.data_plane.pool_status(&cluster.leader(volume).await?).await?.replicas;
    let own = replicas.into_iter().find(|replica| replica.volume == id);
    let own = own.ok_or_else(|| Status::unavailable(format!("the leader of volume {source} has changed")))?;
    let mut found = Vec::new();
    for held in own.snapshots.into_iter().filter(|held| missing.contains(&held.name)) {
        let id = SnapshotId::from_slice(&held.snapshot).map_err(|error| Status::internal(error.to_string()))?;
        let state = SnapshotState::Ready(snapshots::look_up(cluster, volume, &held.name, id).await?);
        found.push((held.name, SnapshotRecord { state, ..SnapshotRecord::creating(id) }));
    }
    let insert = |volume: &mut CStorVolume| {
        let mut snapshots: Snapshots = read_or_empty(volume)?;
        found.iter().cloned().for_each(|(name, record)| _ = snapshots.0.entry(name).or_insert(record));
        snapshots.write(volume);
        Ok(volume.clone())
    };
    cluster.update(&source, insert).await
}
