//! Records again the snapshots that an older copy of a CStorVolume does not know.

use std::collections::BTreeSet;

use ballast_api::SnapshotId;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use ballast_kubeutil::internal::contents::{self, Content};
use kube::ResourceExt as _;
use tonic::Status;

use super::cluster::{Cluster, api_error};
use super::records::{CLONE_PREFIX, SnapshotRecord, SnapshotState, Snapshots, read_or_empty, volume_id};
use super::snapshots;

/// The names of the volume's snapshots that have a VolumeSnapshotContent which is not being deleted.
pub(super) async fn wanted(cluster: &Cluster, volume: &str) -> Result<BTreeSet<String>, Status> {
    wanted_by(cluster, volume, |_| true).await
}

/// Those of [`wanted`] whose content an administrator has created for an existing snapshot.
pub(super) async fn imported(cluster: &Cluster, volume: &str) -> Result<BTreeSet<String>, Status> {
    wanted_by(cluster, volume, |content| content.is_imported).await
}

async fn wanted_by(cluster: &Cluster, volume: &str, counts: fn(&Content) -> bool) -> Result<BTreeSet<String>, Status> {
    let all = contents::of_volume(&cluster.client, volume).await.map_err(api_error)?;
    let names = all.into_iter().filter(counts).map(|content| content.snapshot);
    Ok(names.filter(|name| !name.starts_with(CLONE_PREFIX)).collect())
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
