//! Listing volumes and snapshots, and volume health.

use std::collections::BTreeMap;

use ballast_api::k8s::class::csi::ENCRYPTED;
use ballast_api::k8s::conditions::is_read_only;
use ballast_api::k8s::config::Config;
use ballast_api::k8s::records::{Origin, REQUIRE_ATTACHMENT, Record as _, is_set};
use ballast_api::k8s::{CStorVolume, labels};
use ballast_share::handle::{self, is_server_user};
use ballast_share::records::Clients;
use kube::ResourceExt as _;
use tonic::Status;

use super::cluster::Cluster;
use super::records::{
    CLONE_PREFIX, LUKS, Published, Snapshots, bytes, is_live, read, read_or_empty, split_snapshot_handle,
};
use super::snapshots;
use crate::capability::FS_TYPE;
use crate::proto::volume_content_source::{SnapshotSource, Type, VolumeSource};
use crate::proto::{
    ListSnapshotsRequest, ListSnapshotsResponse, ListVolumesRequest, ListVolumesResponse, SnapshotEntry, Volume,
    VolumeCondition, VolumeContentSource, VolumeEntry, VolumeStatus,
};

/// A token names the first handle of the next page, so it stays valid while entries come and go.
const TOKEN_PREFIX: &str = "from:";

pub(super) fn describe(volume: &CStorVolume) -> Result<Volume, Status> {
    let source = read::<Origin>(volume)?.map(|Origin { source, .. }| match source.contains('@') {
        true => Type::Snapshot(SnapshotSource { snapshot_id: source }),
        false => Type::Volume(VolumeSource { volume_id: source }),
    });
    let fs_type = volume.annotations().get(labels::CONFIG).and_then(|text| Config::parse(text).ok()?.text("FSType"));
    let encrypted = is_set(volume, LUKS).then(|| (ENCRYPTED.to_owned(), String::from("true")));
    Ok(Volume {
        capacity_bytes: bytes(&volume.spec.capacity),
        volume_id: volume.name_any(),
        volume_context: fs_type.map(|name| (FS_TYPE.to_owned(), name)).into_iter().chain(encrypted).collect(),
        content_source: source.map(|source| VolumeContentSource { r#type: Some(source) }),
    })
}

pub(super) fn entry(volume: &CStorVolume) -> Result<VolumeEntry, Status> {
    let status = volume.status.clone().unwrap_or_default();
    let phase = if status.phase.is_empty() { "Init" } else { &status.phase };
    // An older operator calls a volume on a full pool Healthy. The oldest has no condition for that, so any message counts.
    let abnormal = phase != "Healthy" || is_read_only(&status.conditions).unwrap_or(!status.message.is_empty());
    let message = if status.message.is_empty() { phase.to_owned() } else { format!("{phase}: {}", status.message) };
    let mut published_node_ids = attached_nodes(volume, false)?;
    published_node_ids.extend(read_or_empty::<Clients>(volume)?.nodes().map(str::to_owned));
    let status = VolumeStatus { published_node_ids, volume_condition: Some(VolumeCondition { abnormal, message }) };
    Ok(VolumeEntry { volume: Some(describe(volume)?), status: Some(status) })
}

fn attached_nodes(volume: &CStorVolume, of_server: bool) -> Result<Vec<String>, Status> {
    let nodes = read_or_empty::<Published>(volume)?.nodes.into_iter();
    Ok(nodes.filter(|(_, one)| is_server_user(&one.chap_user) == of_server).map(|(node, _)| node).collect())
}

/// The attacher would keep attaching a handle that is not listed.
fn server_entry(volume: &CStorVolume) -> Result<VolumeEntry, Status> {
    let VolumeEntry { volume: described, status } = entry(volume)?;
    let (volume_id, published_node_ids) = (handle::of_server(&volume.name_any()), attached_nodes(volume, true)?);
    Ok(VolumeEntry {
        volume: described.map(|described| Volume { volume_id, ..described }),
        status: status.map(|status| VolumeStatus { published_node_ids, ..status }),
    })
}

pub(super) async fn volumes(cluster: &Cluster, request: ListVolumesRequest) -> Result<ListVolumesResponse, Status> {
    let mut all = BTreeMap::new();
    for volume in cluster.all().await? {
        // Created through CSI, or migrated to it.
        let ours = is_set(&volume, REQUIRE_ATTACHMENT) || volume.annotations().contains_key(Published::KEY);
        if ours && is_live(&volume) {
            all.insert(volume.name_any(), entry(&volume)?);
            if volume.annotations().contains_key(Clients::KEY) {
                all.insert(handle::of_server(&volume.name_any()), server_entry(&volume)?);
            }
        }
    }
    let (entries, next_token) = page(all, request.max_entries, &request.starting_token)?;
    Ok(ListVolumesResponse { entries, next_token })
}

pub(super) async fn snapshots(
    cluster: &Cluster,
    request: ListSnapshotsRequest,
) -> Result<ListSnapshotsResponse, Status> {
    let matches = |filter: &str, value: &str| filter.is_empty() || filter == value;
    let volumes = match split_snapshot_handle(&request.snapshot_id) {
        Some((source, _)) => cluster.find(source).await?.into_iter().collect(),
        None => cluster.all().await?,
    };
    let mut all = BTreeMap::new();
    for volume in volumes.iter().filter(|volume| matches(&request.source_volume_id, &volume.name_any())) {
        for (name, record) in read_or_empty::<Snapshots>(volume)?.0 {
            let Some(snapshot) = snapshots::describe(&volume.name_any(), &name, &record) else { continue };
            if !name.starts_with(CLONE_PREFIX) && matches(&request.snapshot_id, &snapshot.snapshot_id) {
                all.insert(snapshot.snapshot_id.clone(), SnapshotEntry { snapshot: Some(snapshot) });
            }
        }
    }
    let (entries, next_token) = page(all, request.max_entries, &request.starting_token)?;
    Ok(ListSnapshotsResponse { entries, next_token })
}

fn page<T>(mut all: BTreeMap<String, T>, max_entries: i32, token: &str) -> Result<(Vec<T>, String), Status> {
    let max = usize::try_from(max_entries).map_err(|_| Status::invalid_argument("max_entries must not be negative"))?;
    let first = token.strip_prefix(TOKEN_PREFIX).or(token.is_empty().then_some(""));
    let mut rest = all.split_off(first.ok_or_else(|| Status::aborted("starting_token is not valid"))?).into_iter();
    let entries = rest.by_ref().take(if max == 0 { usize::MAX } else { max }).map(|(_, entry)| entry).collect();
    Ok((entries, rest.next().map(|(handle, _)| format!("{TOKEN_PREFIX}{handle}")).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use ballast_api::Cause;
    use ballast_api::k8s::Condition;
    use ballast_api::k8s::conditions::{READ_ONLY, problem};
    use ballast_api::k8s::volume::{CStorVolumeSpec, CStorVolumeStatus};

    use super::*;

    #[test]
    fn a_healthy_volume_is_abnormal_if_it_may_be_read_only() {
        let is_abnormal = |conditions, message: &str| {
            let mut volume = CStorVolume::new("v", CStorVolumeSpec::default());
            let (phase, message) = (String::from("Healthy"), message.to_owned());
            volume.status = Some(CStorVolumeStatus { phase, message, conditions, ..CStorVolumeStatus::default() });
            entry(&volume).unwrap().status.unwrap().volume_condition.unwrap().abnormal
        };
        assert!(is_abnormal(vec![problem(READ_ONLY, Cause::PoolFull, "")], ""));
        let writable = Condition::new(READ_ONLY, "False", "Writable", "");
        assert!(!is_abnormal(vec![writable], "8 KiB of snapshot writes are refused cannot be read"));
        // The status of an older operator.
        assert!(is_abnormal(Vec::new(), "new writes are refused: no free space in p"));
        assert!(!is_abnormal(Vec::new(), ""));
    }
}
