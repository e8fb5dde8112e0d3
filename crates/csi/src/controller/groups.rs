//! Group snapshots. A group has no object of its own: it is the snapshot of the same name on each member.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::class::csi::is_object_name;
use ballast_api::k8s::labels::SNAPSHOT_TIME;
use ballast_api::rewind::MAX_GROUP_MEMBERS;
use kube::ResourceExt as _;
use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use super::cluster::{Cluster, no_volume};
use super::instant::{self, Plan};
use super::records::{SnapshotRecord, Snapshots, check_snapshot_name, read_or_empty};
use super::snapshot_options::{self, Class, GROUP_SNAPSHOT};
use super::{delete, snapshots, unrecorded};
use crate::capability::{missing, required};
use crate::proto::{CreateVolumeGroupSnapshotRequest, VolumeGroupSnapshot};

pub(super) async fn create(
    cluster: &Cluster,
    request: CreateVolumeGroupSnapshotRequest,
) -> Result<VolumeGroupSnapshot, Status> {
    let name = check_snapshot_name(&request.name)?;
    let volumes = Vec::from_iter(BTreeSet::from_iter(request.source_volume_ids.iter().map(String::as_str)));
    if volumes.len() != request.source_volume_ids.len() || !(1..=MAX_GROUP_MEMBERS).contains(&volumes.len()) {
        let rule = format!("source_volume_ids must be 1 to {MAX_GROUP_MEMBERS} different volumes");
        return Err(Status::invalid_argument(rule));
    }
    if let Some(volume) = volumes.iter().find(|volume| !is_object_name(volume)) {
        return Err(no_volume(volume));
    }
    let class = Class::parse(&request.parameters)?;
    let _group = lock_group(cluster, name).await;
    let _locks = cluster.lock_all(&volumes).await;
    let existing = holders(cluster, name).await?;
    for (volume, record) in &existing {
        if !volumes.contains(&volume.as_str()) || record.group.is_none_or(|group| group.size != volumes.len()) {
            return Err(Status::already_exists(format!("name {name:?} is a different snapshot of volume {volume}")));
        }
    }
    if existing.is_empty() {
        if snapshot_options::time(cluster, &GROUP_SNAPSHOT, name, &request.parameters).await?.is_some() {
            return Err(Status::invalid_argument(format!("a group snapshot cannot have {SNAPSHOT_TIME}")));
        }
        class.warn(cluster, volumes[0]).await?;
    }
    let plan = Plan { volumes: &volumes, name, is_group: true, freeze: class.freeze };
    if let Err(status) = instant::take(cluster, &plan).await {
        // The failed attempt may have been all that kept a deleted volume.
        for volume in volumes {
            delete::collect(cluster, volume).await?;
        }
        return Err(status);
    }
    let group = describe(name, &holders(cluster, name).await?);
    group.ok_or_else(|| Status::aborted(format!("group snapshot {name:?} was changed concurrently")))
}

pub(super) async fn get(cluster: &Cluster, id: &str, snapshot_ids: &[String]) -> Result<VolumeGroupSnapshot, Status> {
    let members = holders(cluster, required("group_snapshot_id", id)?).await?;
    let group = describe(id, &members);
    let group = group.ok_or_else(|| Status::not_found(format!("group snapshot {id:?} does not exist")))?;
    check_listed(id, &members, snapshot_ids)?;
    Ok(group)
}

pub(super) async fn delete(cluster: &Cluster, id: &str, snapshot_ids: &[String]) -> Result<(), Status> {
    let _group = lock_group(cluster, required("group_snapshot_id", id)?).await;
    let mut members = holders(cluster, id).await?;
    members.retain(|_, record| record.group.is_some());
    if !members.is_empty() {
        check_listed(id, &members, snapshot_ids)?;
    }
    // An interrupted call may have removed a deleted volume's last snapshot, but not the volume.
    let listed = snapshot_ids.iter().filter_map(|handle| handle.split_once('@')).filter(|(_, name)| *name == id);
    let volumes: Vec<&str> = listed.map(|(volume, _)| volume).filter(|volume| is_object_name(volume)).collect();
    let _locks = cluster.lock_all(&volumes).await;
    // Check all members first, so that a group in use is not partly deleted.
    for (volume, record) in &members {
        snapshots::check_unused(cluster, volume, id, record.id).await?;
    }
    for volume in volumes {
        match members.get(volume) {
            // The members' own contents may still exist, so only one that names the handle counts.
            Some(record) if unrecorded::imported(cluster, volume).await?.contains(id) => {
                snapshots::ungroup(cluster, volume, record.id).await?;
            }
            Some(_) => snapshots::remove(cluster, volume, id).await?,
            None => {}
        }
        delete::collect(cluster, volume).await?;
    }
    Ok(())
}

/// Comes before the volumes' locks. The key is not a valid name of a volume.
async fn lock_group(cluster: &Cluster, name: &str) -> OwnedMutexGuard<()> {
    cluster.lock(&format!("\0{name}")).await
}

/// The snapshots with this name, by volume.
async fn holders(cluster: &Cluster, name: &str) -> Result<BTreeMap<String, SnapshotRecord>, Status> {
    // Another volume's malformed record must not block this group.
    let record = |volume| read_or_empty::<Snapshots>(volume).ok()?.0.remove(name);
    let volumes = cluster.all().await?;
    Ok(volumes.iter().filter_map(|volume| Some((volume.name_any(), record(volume)?))).collect())
}

/// `None` unless all members exist, are ready, and come from one attempt.
fn describe(id: &str, members: &BTreeMap<String, SnapshotRecord>) -> Option<VolumeGroupSnapshot> {
    let group = members.values().next()?.group.filter(|group| group.size == members.len())?;
    let member = |(volume, record): (&String, &SnapshotRecord)| {
        snapshots::describe(volume, id, record).filter(|_| record.group == Some(group))
    };
    let snapshots: Vec<_> = members.iter().map(member).collect::<Option<_>>()?;
    let creation_time = snapshots.first()?.creation_time;
    Some(VolumeGroupSnapshot { group_snapshot_id: id.to_owned(), snapshots, creation_time, ready_to_use: true })
}

/// `snapshot_ids` may include members that an interrupted deletion has removed.
fn check_listed(id: &str, members: &BTreeMap<String, SnapshotRecord>, snapshot_ids: &[String]) -> Result<(), Status> {
    if snapshot_ids.is_empty() {
        return Err(missing("snapshot_ids"));
    }
    let size = members.values().find_map(|record| record.group).map(|group| group.size);
    let is_member = |handle: &String| handle.split_once('@').is_some_and(|(_, name)| name == id);
    let is_listed = |volume: &String| snapshot_ids.contains(&format!("{volume}@{id}"));
    if size == Some(snapshot_ids.len()) && snapshot_ids.iter().all(is_member) && members.keys().all(is_listed) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("snapshot_ids are not the members of group snapshot {id:?}")))
}
