//! Taking and removing snapshots. A record exists for as long as the pools may hold the snapshot.
//!
//! The caller of a function that changes a snapshot holds the volume's lock.

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{SnapshotAtRequest, SnapshotRequest, SnapshotStatus};
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::labels::REVERT_WRITING;
use ballast_api::k8s::records::{Origin, Record};
use ballast_api::k8s::undelete::is_live_or_kept;
use ballast_api::{BLOCK_SIZE, SnapshotId};
use kube::ResourceExt as _;
use tonic::{Code, Status};

use super::cluster::{Cluster, no_volume, retry};
use super::records::{
    SnapshotRecord, SnapshotState, Snapshots, Taken, check_present, check_restored, is_formed, is_live, read,
    read_or_empty, volume_id,
};
use crate::content::Content;
use crate::proto::{Snapshot, Timestamp};

/// Keeps the records well below Kubernetes' 256 KiB limit for annotations.
const MAX_SNAPSHOTS: usize = 512;

/// The first and last second of each period in which reverts wrote. The operator records them.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct RevertPeriods(Vec<(u64, Option<u64>)>);

impl Record for RevertPeriods {
    const KEY: &'static str = "openebs.io/revert-periods";
}

/// Refuses a second at which the volume's content was incomplete.
fn check_past(volume: &CStorVolume, second: u64) -> Result<(), Status> {
    let RevertPeriods(periods) = read_or_empty(volume)?;
    if periods.iter().any(|(first, last)| (*first..=last.unwrap_or(u64::MAX)).contains(&second)) {
        return Err(Status::out_of_range("at that second, a revert had changed only part of the volume"));
    }
    check_restored(volume)
}

/// `None` unless the snapshot is ready.
pub(super) fn describe(volume: &str, name: &str, record: &SnapshotRecord) -> Option<Snapshot> {
    let taken = record.taken()?;
    let time = Timestamp { seconds: taken.unix_ms / 1000, nanos: (taken.unix_ms % 1000) as i32 * 1_000_000 };
    Some(Snapshot {
        size_bytes: taken.bytes,
        snapshot_id: format!("{volume}@{name}"),
        source_volume_id: volume.to_owned(),
        creation_time: Some(time),
        ready_to_use: true,
        group_snapshot_id: record.group.map(|_| name.to_owned()).unwrap_or_default(),
    })
}

pub(super) async fn find(cluster: &Cluster, source: &str, name: &str) -> Result<Option<SnapshotRecord>, Status> {
    let Some(volume) = cluster.find(source).await? else { return Ok(None) };
    Ok(read_or_empty::<Snapshots>(&volume)?.0.remove(name))
}

/// Takes a snapshot of the present, or of a past `second`.
pub(super) async fn take(
    cluster: &Cluster,
    source: &str,
    name: &str,
    second: Option<u64>,
) -> Result<(SnapshotId, Taken), Status> {
    let new = SnapshotRecord { second, ..SnapshotRecord::creating(SnapshotId::random()) };
    let record = record(cluster, source, name, &new).await?;
    match record.state {
        SnapshotState::Ready(taken) => return Ok((record.id, taken)),
        SnapshotState::Creating => {}
        // It was never ready, so no DeleteSnapshot will come to finish this.
        SnapshotState::Deleting if record.discarded => {
            discard(cluster, source, name).await?;
            return Err(Status::aborted(format!("an earlier attempt at snapshot {name:?} has been removed")));
        }
        SnapshotState::Deleting => return Err(Status::aborted(format!("snapshot {name:?} is being deleted"))),
    }
    match retry(|| request(cluster, source, name, &record)).await {
        Ok(()) => Ok((record.id, finish(cluster, source, name, &record).await?)),
        Err(status) if status.code() == Code::Unavailable => Err(status),
        Err(status) => discard(cluster, source, name).await.and(Err(status)),
    }
}

/// Stores `new` unless the name has a record already, and returns the stored record.
pub(super) async fn record(
    cluster: &Cluster,
    source: &str,
    name: &str,
    new: &SnapshotRecord,
) -> Result<SnapshotRecord, Status> {
    let insert = |volume: &mut CStorVolume| {
        let mut snapshots: Snapshots = read_or_empty(volume)?;
        if let Some(record) = snapshots.0.get(name) {
            return Ok(record.clone());
        }
        if !is_live(volume) {
            return Err(no_volume(source));
        }
        match new.second {
            Some(second) => check_past(volume, second)?,
            None => check_present(volume)?,
        }
        if snapshots.0.len() >= MAX_SNAPSHOTS {
            return Err(Status::resource_exhausted(format!("volume {source} already has {MAX_SNAPSHOTS} snapshots")));
        }
        snapshots.0.insert(name.to_owned(), new.clone());
        snapshots.write(volume);
        Ok(new.clone())
    };
    cluster.update(source, insert).await
}

async fn request(cluster: &Cluster, source: &str, name: &str, record: &SnapshotRecord) -> Result<(), Status> {
    let object = existing(cluster, source).await?;
    let Some(time_s) = record.second else {
        check_present(&object)?;
        change(cluster, &object, Action::Take, record.id, name).await?;
        // A revert may have begun to write before the pool got the request.
        return check_present(&existing(cluster, source).await?);
    };
    let (volume, snapshot) = (volume_id(&object)?.to_bytes(), record.id.to_bytes());
    let request = SnapshotAtRequest { volume, snapshot, name: name.to_owned(), time_s, ..SnapshotAtRequest::default() };
    cluster.data_plane.snapshot_at(&cluster.leader(&object).await?, request).await
}

/// Asks the volume's leader for a snapshot, which is assumed to hold data.
pub(super) async fn look_up(
    cluster: &Cluster,
    object: &CStorVolume,
    name: &str,
    id: SnapshotId,
) -> Result<Taken, Status> {
    Ok(taken(&listed(cluster, object, name, id).await?))
}

fn taken(held: &SnapshotStatus) -> Taken {
    Taken { bytes: (held.blocks * BLOCK_SIZE as u64).cast_signed(), unix_ms: held.taken_ms.cast_signed(), used: true }
}

async fn listed(cluster: &Cluster, object: &CStorVolume, name: &str, id: SnapshotId) -> Result<SnapshotStatus, Status> {
    let (leader, volume, id) = (cluster.leader(object).await?, volume_id(object)?, id.to_bytes());
    let replicas = cluster.data_plane.pool_status(&leader).await?.replicas;
    let own = replicas.into_iter().filter(|replica| replica.volume == volume.to_bytes());
    let held = own.flat_map(|replica| replica.snapshots).find(|held| held.snapshot == id && held.blocks > 0);
    held.ok_or_else(|| Status::unavailable(format!("the leader does not list snapshot {name:?} yet")))
}

/// Marks a snapshot that the pools have taken as ready.
pub(super) async fn finish(
    cluster: &Cluster,
    source: &str,
    name: &str,
    record: &SnapshotRecord,
) -> Result<Taken, Status> {
    let taken = retry(|| async {
        let object = existing(cluster, source).await?;
        let held = listed(cluster, &object, name, record.id).await?;
        // Read after the snapshot was taken: a volume that is unused now was unused then. That does not hold
        // for a past second, because an administrator can reset the record to erase a volume.
        let used = match Content::of(&object) {
            _ if record.second.is_some() => true,
            // A blank volume has no blocks, so the record comes from an older copy of the object.
            Content::Blank => held.mapped_blocks > 0,
            Content::Formatting => false,
            Content::Used => true,
        };
        Ok(Taken { used, ..taken(&held) })
    })
    .await?;
    let ready = |record: &mut SnapshotRecord, _: &CStorVolume| match record.state {
        SnapshotState::Deleting => Err(deleted()),
        _ => {
            record.state = SnapshotState::Ready(taken);
            Ok(())
        }
    };
    edit(cluster, source, record.id, ready).await.map(|()| taken)
}

/// Makes a member of a group an ordinary snapshot.
pub(super) async fn ungroup(cluster: &Cluster, source: &str, id: SnapshotId) -> Result<(), Status> {
    let leave = |record: &mut SnapshotRecord, _: &CStorVolume| {
        record.group = None;
        Ok(())
    };
    edit(cluster, source, id, leave).await
}

/// Does nothing if there is no such snapshot.
pub(super) async fn remove(cluster: &Cluster, source: &str, name: &str) -> Result<(), Status> {
    let Some(SnapshotRecord { id, .. }) = find(cluster, source, name).await? else { return Ok(()) };
    check_unused(cluster, source, name, id).await?;
    let mark = |record: &mut SnapshotRecord, volume: &CStorVolume| {
        check_no_revert_needs(volume, name, id)?;
        record.state = SnapshotState::Deleting;
        Ok(())
    };
    edit(cluster, source, id, mark).await?;
    erase(cluster, source, name, id).await
}

/// Removes what a failed attempt has left, and refuses a snapshot that is ready.
pub(super) async fn discard(cluster: &Cluster, source: &str, name: &str) -> Result<(), Status> {
    let Some(SnapshotRecord { id, .. }) = find(cluster, source, name).await? else { return Ok(()) };
    let mark = |record: &mut SnapshotRecord, _: &CStorVolume| match record.state {
        SnapshotState::Ready(_) => Err(Status::aborted(format!("snapshot {name:?} was completed concurrently"))),
        _ => {
            (record.state, record.discarded) = (SnapshotState::Deleting, true);
            Ok(())
        }
    };
    edit(cluster, source, id, mark).await?;
    erase(cluster, source, name, id).await
}

pub(super) async fn check_unused(cluster: &Cluster, source: &str, name: &str, id: SnapshotId) -> Result<(), Status> {
    for volume in cluster.all().await? {
        check_no_revert_needs(&volume, name, id)?;
        if !is_formed(&volume) && read::<Origin>(&volume)?.is_some_and(|origin| origin.snapshot == id) {
            let clone = volume.name_any();
            return Err(Status::failed_precondition(format!(
                "volume {clone} is still being created from {source}@{name}"
            )));
        }
    }
    Ok(())
}

fn check_no_revert_needs(volume: &CStorVolume, name: &str, id: SnapshotId) -> Result<(), Status> {
    let needed = volume.annotations().get(REVERT_WRITING).filter(|_| is_live_or_kept(volume));
    if needed.is_some_and(|ids| ids.split(',').any(|other| other.trim().parse().ok() == Some(id))) {
        let volume = volume.name_any();
        return Err(Status::failed_precondition(format!("a VolumeRevert of {volume} still needs snapshot {name:?}")));
    }
    Ok(())
}

/// Deletes a snapshot whose record is marked, and then the record.
async fn erase(cluster: &Cluster, source: &str, name: &str, id: SnapshotId) -> Result<(), Status> {
    retry(|| async { change(cluster, &existing(cluster, source).await?, Action::Delete, id, name).await }).await?;
    let forget = |volume: &mut CStorVolume| {
        let mut snapshots: Snapshots = read_or_empty(volume)?;
        snapshots.0.retain(|_, record| record.id != id);
        snapshots.write(volume);
        Ok(())
    };
    cluster.update(source, forget).await
}

async fn edit(
    cluster: &Cluster,
    source: &str,
    id: SnapshotId,
    change: impl Fn(&mut SnapshotRecord, &CStorVolume) -> Result<(), Status>,
) -> Result<(), Status> {
    let update = |volume: &mut CStorVolume| {
        let mut snapshots: Snapshots = read_or_empty(volume)?;
        change(snapshots.0.values_mut().find(|record| record.id == id).ok_or_else(deleted)?, volume)?;
        snapshots.write(volume);
        Ok(())
    };
    cluster.update(source, update).await
}

fn deleted() -> Status {
    Status::aborted("the snapshot was deleted concurrently")
}

async fn existing(cluster: &Cluster, source: &str) -> Result<CStorVolume, Status> {
    cluster.find(source).await?.ok_or_else(|| no_volume(source))
}

async fn change(
    cluster: &Cluster,
    volume: &CStorVolume,
    action: Action,
    id: SnapshotId,
    name: &str,
) -> Result<(), Status> {
    let request = SnapshotRequest {
        volume: volume_id(volume)?.to_bytes(),
        action: action.into(),
        snapshot: id.to_bytes(),
        name: name.to_owned(),
        ..SnapshotRequest::default()
    };
    cluster.data_plane.change_snapshot(&cluster.leader(volume).await?, request).await
}
