//! Taking and removing snapshots. A record exists for as long as the pools may hold the snapshot.

use ballast_api::control::SnapshotRequest;
use ballast_api::control::snapshot_request::Action;
use ballast_api::k8s::class::csi::RESERVED;
use ballast_api::k8s::records::{Origin, Record as _};
use ballast_api::{BLOCK_SIZE, SnapshotId, VolumeId};
use kube::ResourceExt as _;
use tonic::Status;

use super::cluster::{Cluster, no_volume, retry};
use super::records::{
    CLONE_PREFIX, SnapshotRecord, SnapshotState, Snapshots, Taken, check_name, check_restored, is_formed, is_live,
    read, read_or_empty, volume_id,
};
use crate::capability::required;
use crate::content::Content;
use crate::proto::{CreateSnapshotRequest, Snapshot, Timestamp};

/// Keeps the records well below Kubernetes' 256 KiB limit for annotations.
const MAX_SNAPSHOTS: usize = 512;

pub(super) fn describe(volume: &str, name: &str, taken: Taken) -> Snapshot {
    let time = Timestamp { seconds: taken.unix_ms / 1000, nanos: (taken.unix_ms % 1000) as i32 * 1_000_000 };
    Snapshot {
        size_bytes: taken.bytes,
        snapshot_id: format!("{volume}@{name}"),
        source_volume_id: volume.to_owned(),
        creation_time: Some(time),
        ready_to_use: true,
    }
}

pub(super) async fn create(cluster: &Cluster, request: CreateSnapshotRequest) -> Result<Snapshot, Status> {
    let name = check_name(&request.name)?;
    let source = required("source_volume_id", &request.source_volume_id)?;
    if name.starts_with(CLONE_PREFIX) {
        return Err(Status::invalid_argument(format!("name must not start with {CLONE_PREFIX}")));
    }
    let _lock = cluster.lock(source).await;
    for volume in cluster.all().await? {
        if volume.name_any() == source {
            if let Some(parameter) = request.parameters.keys().filter(|key| !key.starts_with(RESERVED)).min() {
                let note = format!("VolumeSnapshotClass parameters, such as {parameter:?}, have no effect");
                cluster.events.warning(&volume, "IgnoredField", &note).await;
            }
        } else if read_or_empty::<Snapshots>(&volume).is_ok_and(|snapshots| snapshots.0.contains_key(name)) {
            return Err(Status::already_exists(format!("name {name:?} is a snapshot of volume {}", volume.name_any())));
        }
    }
    let (_, taken) = take(cluster, source, name).await?;
    Ok(describe(source, name, taken))
}

/// The caller holds the volume's lock.
pub(super) async fn take(cluster: &Cluster, source: &str, name: &str) -> Result<(SnapshotId, Taken), Status> {
    let record = cluster.update(source, |volume| {
        let mut snapshots: Snapshots = read_or_empty(volume)?;
        if let Some(record) = snapshots.0.get(name) {
            return Ok(record.clone());
        }
        if !is_live(volume) {
            return Err(no_volume(source));
        }
        check_restored(volume)?;
        if snapshots.0.len() >= MAX_SNAPSHOTS {
            return Err(Status::resource_exhausted(format!("volume {source} already has {MAX_SNAPSHOTS} snapshots")));
        }
        let record = SnapshotRecord { id: SnapshotId::random(), state: SnapshotState::Creating };
        snapshots.0.insert(name.to_owned(), record.clone());
        snapshots.write(volume);
        Ok(record)
    });
    let SnapshotRecord { id, state } = record.await?;
    match state {
        SnapshotState::Ready(taken) => return Ok((id, taken)),
        SnapshotState::Deleting => return Err(Status::aborted(format!("snapshot {name:?} is being deleted"))),
        SnapshotState::Creating => {}
    }
    let held = retry(|| async {
        let (leader, volume) = change(cluster, source, Action::Take, id, name).await?;
        let replicas = cluster.data_plane.pool_status(&leader).await?.replicas;
        let own = replicas.into_iter().filter(|replica| replica.volume == volume.to_bytes());
        let held =
            own.flat_map(|replica| replica.snapshots).find(|held| held.snapshot == id.to_bytes() && held.blocks > 0);
        held.ok_or_else(|| Status::unavailable(format!("the leader does not list snapshot {name:?} yet")))
    })
    .await?;
    // Read after the snapshot was taken: a volume that is unused now was unused then.
    let used = cluster.find(source).await?.is_none_or(|volume| Content::of(&volume) == Content::Used);
    let taken =
        Taken { bytes: (held.blocks * BLOCK_SIZE as u64).cast_signed(), unix_ms: held.taken_ms.cast_signed(), used };
    set_state(cluster, source, id, Some(SnapshotState::Ready(taken))).await?;
    Ok((id, taken))
}

/// Does nothing if there is no such snapshot. The caller holds the volume's lock.
pub(super) async fn remove(cluster: &Cluster, source: &str, name: &str) -> Result<(), Status> {
    let Some(volume) = cluster.find(source).await? else { return Ok(()) };
    let Some(SnapshotRecord { id, .. }) = read_or_empty::<Snapshots>(&volume)?.0.remove(name) else { return Ok(()) };
    for clone in cluster.all().await? {
        if !is_formed(&clone) && read::<Origin>(&clone)?.is_some_and(|origin| origin.snapshot == id) {
            let clone = clone.name_any();
            return Err(Status::failed_precondition(format!(
                "volume {clone} is still being created from {source}@{name}"
            )));
        }
    }
    set_state(cluster, source, id, Some(SnapshotState::Deleting)).await?;
    retry(|| change(cluster, source, Action::Delete, id, name)).await?;
    set_state(cluster, source, id, None).await
}

/// `None` removes the record.
async fn set_state(
    cluster: &Cluster,
    source: &str,
    id: SnapshotId,
    state: Option<SnapshotState>,
) -> Result<(), Status> {
    let update = cluster.update(source, |volume| {
        let mut snapshots: Snapshots = read_or_empty(volume)?;
        match (snapshots.0.values_mut().find(|record| record.id == id), state) {
            (Some(record), Some(state)) if record.state != SnapshotState::Deleting || record.state == state => {
                record.state = state
            }
            (_, Some(_)) => return Err(Status::aborted("the snapshot was deleted concurrently")),
            (_, None) => snapshots.0.retain(|_, record| record.id != id),
        }
        snapshots.write(volume);
        Ok(())
    });
    update.await
}

/// Returns the endpoint of the leader that applied the change, and the volume's id.
async fn change(
    cluster: &Cluster,
    source: &str,
    action: Action,
    id: SnapshotId,
    name: &str,
) -> Result<(String, VolumeId), Status> {
    let object = cluster.find(source).await?.ok_or_else(|| no_volume(source))?;
    let (leader, volume) = (cluster.leader(&object).await?, volume_id(&object)?);
    let request = SnapshotRequest {
        volume: volume.to_bytes(),
        action: action.into(),
        snapshot: id.to_bytes(),
        name: name.to_owned(),
        ..SnapshotRequest::default()
    };
    cluster.data_plane.change_snapshot(&leader, request).await?;
    Ok((leader, volume))
}
