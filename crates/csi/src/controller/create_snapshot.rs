//! CreateSnapshot: of the present, of a frozen file system, or of a past second.

use kube::ResourceExt as _;
use tonic::Status;

use super::cluster::Cluster;
use super::instant::{self, Plan};
use super::records::{Snapshots, check_snapshot_name, read_or_empty};
use super::snapshot_options::{self, Class, SNAPSHOT};
use super::{delete, snapshots};
use crate::capability::required;
use crate::proto::{CreateSnapshotRequest, Snapshot};

pub(super) async fn create(cluster: &Cluster, request: CreateSnapshotRequest) -> Result<Snapshot, Status> {
    let name = check_snapshot_name(&request.name)?;
    let source = required("source_volume_id", &request.source_volume_id)?;
    let class = Class::parse(&request.parameters)?;
    let _lock = cluster.lock(source).await;
    let mut existing = None;
    for volume in cluster.all().await? {
        match read_or_empty::<Snapshots>(&volume).ok().and_then(|mut snapshots| snapshots.0.remove(name)) {
            Some(record) if volume.name_any() == source && record.group.is_none() => existing = Some(record),
            Some(_) => {
                let volume = volume.name_any();
                return Err(Status::already_exists(format!("name {name:?} is a snapshot of volume {volume}")));
            }
            None => {}
        }
    }
    let second = match existing {
        Some(record) => record.second,
        None => snapshot_options::time(cluster, &SNAPSHOT, name, &request.parameters).await?,
    };
    let class = if second.is_some() { class.for_the_past() } else { class };
    class.warn(cluster, source).await?;
    let taken = if class.freeze {
        instant::take(cluster, &Plan { volumes: &[source], name, is_group: false, freeze: true }).await
    } else {
        snapshots::take(cluster, source, name, second).await.map(drop)
    };
    if taken.is_err() {
        // The failed attempt may have been all that kept a deleted volume.
        delete::collect(cluster, source).await?;
    }
    taken?;
    let record = snapshots::find(cluster, source, name).await?;
    let snapshot = record.and_then(|record| snapshots::describe(source, name, &record));
    snapshot.ok_or_else(|| Status::aborted("the snapshot was deleted concurrently"))
}
