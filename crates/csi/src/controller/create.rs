//! CreateVolume: empty, from a snapshot, or as a clone of another volume.
//!
//! The provisioner treats most error codes as "nothing was created". So everything that can be
//! refused is checked first, and later failures are UNAVAILABLE, which it retries.

use ballast_api::SnapshotId;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::class::csi::{Attributes, KNOWN, Parameters, check_locality};
use ballast_api::k8s::config::{Config, DATA_LOCALITY, MAX_IOPS, MAX_MIB_PER_SECOND, TRIM_INTERVAL_DAYS, check, typed};
use ballast_api::k8s::policy::{CStorVolumePolicy, CStorVolumePolicySpec};
use ballast_api::k8s::records::{Origin, Placement, REQUIRE_ATTACHMENT, Record as _, is_set};
use ballast_api::k8s::standby::DRILL_SNAPSHOT;
use ballast_api::k8s::{CStorVolume, labels};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use kube::api::PostParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tonic::Status;

use super::capacity::{quantity, size_for};
use super::cluster::{Cluster, api_error, get, retry, waiting};
use super::records::{
    CLONE_PREFIX, LUKS, SnapshotRecord, SnapshotState, Snapshots, Taken, bytes, check_name, is_formed, is_live,
    read_or_empty, split_snapshot_handle, volume_handle, volume_id,
};
use super::{delete, keep, list, pools, snapshots};
use crate::capability::{Capability, missing};
use crate::content::{self, Content};
use crate::identity::{DRIVER, TOPOLOGY_NODE};
use crate::new_volume::{NewVolume, SELECTED_NODE};
use crate::oversize;
use crate::proto::volume_content_source::Type as Source;
use crate::proto::{CapacityRange, CreateVolumeRequest, Volume};

/// Recorded on each new volume, so that volumes of earlier releases stay without a schedule.
const DEFAULT_TRIM_INTERVAL_DAYS: u32 = 7;

pub(super) async fn create(cluster: &Cluster, request: CreateVolumeRequest) -> Result<Volume, Status> {
    let name = volume_handle(check_name(&request.name)?);
    if request.volume_capabilities.is_empty() {
        return Err(missing("volume_capabilities"));
    }
    for capability in &request.volume_capabilities {
        Capability::parse(Some(capability))?;
    }
    let attributes = Attributes::parse(&request.mutable_parameters)?;
    let mut parameters = Parameters::parse(&request.parameters)?;
    parameters.replicas = attributes.replicas.unwrap_or(parameters.replicas);
    // DeleteVolume returns before the operator has removed the object, and the name is free from then on.
    let existing = retry(|| async {
        match get(&cluster.volumes, &name).await? {
            Some(old) if old.metadata.deletion_timestamp.is_some() => Err(waiting(&old, "is still being deleted")),
            other => Ok(other),
        }
    });
    match existing.await? {
        Some(existing) => check_compatible(&existing, &request, &parameters)?,
        None => create_object(cluster, &name, &request, &parameters, attributes).await?,
    }
    let volume = retry(|| async {
        let volume = cluster.live(&name).await?;
        let ready = is_formed(&volume) && volume.spec.target_ip.is_some();
        if ready { Ok(volume) } else { Err(waiting(&volume, "is still being created")) }
    })
    .await?;
    delete::clone_snapshot(cluster, &volume).await.map_err(|status| Status::unavailable(status.message()))?;
    list::describe(&volume)
}

fn check_compatible(
    existing: &CStorVolume,
    request: &CreateVolumeRequest,
    parameters: &Parameters,
) -> Result<(), Status> {
    let Volume { volume_id, capacity_bytes, content_source, .. } = list::describe(existing)?;
    let range = request.capacity_range.unwrap_or_default();
    let difference = if !is_live(existing) {
        return Err(Status::aborted(format!("an earlier volume {volume_id} is kept for its snapshots or an undelete")));
    } else if capacity_bytes < range.required_bytes || (range.limit_bytes > 0 && capacity_bytes > range.limit_bytes) {
        "capacity_range"
    } else if content_source != request.volume_content_source {
        "volume_content_source"
    } else if existing.spec.storage_pool_claim != parameters.pool_claim {
        parameters.pools_parameter
    } else if existing.spec.replication_factor != parameters.replicas.cast_signed() {
        "replicaCount"
    } else if is_set(existing, LUKS) != parameters.encrypted {
        "encrypted"
    } else {
        return Ok(());
    };
    Err(Status::already_exists(format!("volume {volume_id} exists with a different {difference}")))
}

async fn create_object(
    cluster: &Cluster,
    name: &str,
    request: &CreateVolumeRequest,
    parameters: &Parameters,
    attributes: Attributes,
) -> Result<(), Status> {
    let range = request.capacity_range.unwrap_or_default();
    let size = size_for(range, 0)?;
    let claim = match &parameters.pvc {
        Some((namespace, name)) => {
            get(&Api::<PersistentVolumeClaim>::namespaced(cluster.client.clone(), namespace), name).await?
        }
        None => None,
    };
    let policy = policy(cluster, parameters).await?;
    if let Some(claim) = &claim {
        warn_ignored(cluster, claim, parameters, &policy).await;
    }
    let target = policy.target.clone().unwrap_or_default();
    let placement = Placement {
        pools: policy.replica_pool_info.iter().flatten().map(|pool| pool.pool_name.clone()).collect(),
        target_affinity: target.affinity,
        target_priority_class: target.priority_class_name.filter(|name| !name.is_empty()),
    };
    let config = attributes.settings.over(config(parameters, &policy));
    check_locality(&config, parameters.replicas)?;
    let rules = check::volume(&config).and_then(|_| config.placement_rules());
    let mut rules = rules.map_err(|error| Status::invalid_argument(format!("cstorVolumePolicy: {error}")))?;
    let topologies = pools::allowed_topologies(cluster, claim.as_ref()).await?;
    rules.topologies = topologies.clone().unwrap_or_default().terms;
    let Parameters { pools_parameter, ref pool_claim, replicas, .. } = *parameters;
    let demand = pools::Demand { pools_parameter, pool_claim, replicas };
    let pools = pools::check(cluster, demand, &placement.pools, &rules).await?;
    if let (Some(claim), Some(warning)) = (&claim, oversize::warning(size.unsigned_abs(), parameters.replicas, &pools))
    {
        cluster.events.warning(claim, "LargerThanPools", &warning).await;
    }
    let node = preferred_host(cluster, request, claim.as_ref(), &policy).await?;
    let mut volume = NewVolume {
        name,
        namespace: &cluster.namespace,
        claim: claim.as_ref(),
        pool_claim: &parameters.pool_claim,
        replicas: parameters.replicas,
        capacity: &quantity(size),
        config: &config,
        node,
        manager: "ballast-csi",
        provisioner: DRIVER,
    }
    .build();
    if let Some(claim) = &claim {
        keep::note_labels(&mut volume, claim);
        keep::warn_of_predecessor(cluster, &volume, claim).await;
    }
    if placement != Placement::default() {
        placement.write(&mut volume);
    }
    if let Some(topologies) = topologies {
        topologies.write(&mut volume);
    }
    if parameters.encrypted {
        volume.annotations_mut().insert(LUKS.to_owned(), String::from("true"));
    }

    let mut content = Content::Blank;
    // Held until the object exists; from then on the object protects its snapshot from deletion.
    let _source_lock;
    if let Some(source) = &request.volume_content_source {
        let source = source.r#type.as_ref().ok_or_else(|| missing("volume_content_source.type"))?;
        let (parent, snapshot) = match source {
            Source::Volume(source) => (source.volume_id.as_str(), None),
            Source::Snapshot(source) => {
                let (parent, snapshot) =
                    split_snapshot_handle(&source.snapshot_id).ok_or_else(|| no_snapshot(&source.snapshot_id))?;
                (parent, Some(snapshot))
            }
        };
        _source_lock = cluster.lock(parent).await;
        if cluster.find(parent).await?.is_some_and(|parent| is_set(&parent, LUKS) != parameters.encrypted) {
            return Err(Status::invalid_argument("parameter encrypted must be the same as for the source volume"));
        }
        let (origin, taken) = match snapshot {
            Some(snapshot) => existing_snapshot(cluster, parent, snapshot).await?,
            None => temporary_snapshot(cluster, parent, name, range).await?,
        };
        origin.write(&mut volume);
        // A clone is whole, even if its PVC was copied from a standby's.
        volume.annotations_mut().remove(RESTORING);
        volume.spec.capacity = quantity(size_for(range, taken.bytes)?);
        // The snapshot of a volume that no pod ever had may hold an unfinished mkfs, but no data.
        content = if taken.used { Content::Used } else { Content::Formatting };
    }
    let annotations = [(content::ANNOTATION, content.name()), (REQUIRE_ATTACHMENT, "true")];
    volume.annotations_mut().extend(annotations.map(|(key, value)| (key.to_owned(), value.to_owned())));
    cluster.volumes.create(&PostParams::default(), &volume).await.map(drop).map_err(api_error)
}

fn no_snapshot(handle: &str) -> Status {
    Status::not_found(format!("snapshot {handle:?} does not exist"))
}

async fn existing_snapshot(cluster: &Cluster, parent: &str, name: &str) -> Result<(Origin, Taken), Status> {
    let source = format!("{parent}@{name}");
    let mut parent = cluster.find(parent).await?.ok_or_else(|| no_snapshot(&source))?;
    if !read_or_empty::<Snapshots>(&parent)?.0.contains_key(name) {
        parent = super::unrecorded::recover(cluster, &parent).await?;
    }
    match read_or_empty::<Snapshots>(&parent)?.0.remove(name) {
        Some(SnapshotRecord { id, state: SnapshotState::Ready(taken), .. }) => {
            Ok((Origin { source, volume: volume_id(&parent)?, snapshot: id }, taken))
        }
        _ => Err(no_snapshot(&source)),
    }
}

async fn temporary_snapshot(
    cluster: &Cluster,
    parent: &str,
    clone: &str,
    range: CapacityRange,
) -> Result<(Origin, Taken), Status> {
    let object = cluster.live(parent).await?;
    size_for(range, bytes(&object.spec.capacity))?;
    let (snapshot, taken) = match object.annotations().get(DRILL_SNAPSHOT) {
        // A standby's present content may be part of a backup. Its controller owns this snapshot of a whole one.
        Some(text) if object.annotations().contains_key(RESTORING) => {
            let id = text.parse::<SnapshotId>().map_err(|_| no_snapshot(text))?;
            (id, snapshots::look_up(cluster, &object, text, id).await?)
        }
        _ => snapshots::take(cluster, parent, &format!("{CLONE_PREFIX}{clone}"), None).await?,
    };
    Ok((Origin { source: parent.to_owned(), volume: volume_id(&object)?, snapshot }, taken))
}

async fn policy(cluster: &Cluster, parameters: &Parameters) -> Result<CStorVolumePolicySpec, Status> {
    let Some(name) = &parameters.policy else { return Ok(CStorVolumePolicySpec::default()) };
    let namespace = &cluster.namespace;
    let policy = get(&Api::<CStorVolumePolicy>::namespaced(cluster.client.clone(), namespace), name).await?;
    let policy = policy.ok_or_else(|| {
        Status::invalid_argument(format!("parameter cstorVolumePolicy: {name} does not exist in namespace {namespace}"))
    })?;
    let ignored = policy.spec.ignored_fields();
    if !ignored.is_empty() {
        cluster.events.warning(&policy, "IgnoredField", &format!("Ballast ignores {}", ignored.join(", "))).await;
    }
    Ok(policy.spec)
}

async fn warn_ignored(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    parameters: &Parameters,
    policy: &CStorVolumePolicySpec,
) {
    let unknown = |name: &String| {
        let nearest = typed::nearest(name, KNOWN.iter().copied()).unwrap_or_default();
        format!("StorageClass parameter {name:?} (the nearest known name is {nearest})")
    };
    let mut ignored: Vec<String> = parameters.unknown.iter().map(unknown).collect();
    ignored.extend(policy.ignored_fields().iter().map(|field| format!("CStorVolumePolicy field {field}")));
    if claim.annotations().contains_key(labels::CONFIG) {
        ignored.push(format!("annotation {} on a CSI claim", labels::CONFIG));
    }
    if !ignored.is_empty() {
        cluster.events.warning(claim, "IgnoredField", &format!("Ballast ignores {}", ignored.join(", "))).await;
    }
}

/// The hostname label of the node that the scheduler chose for the first pod.
async fn preferred_host(
    cluster: &Cluster,
    request: &CreateVolumeRequest,
    claim: Option<&PersistentVolumeClaim>,
    policy: &CStorVolumePolicySpec,
) -> Result<Option<String>, Status> {
    let affinity = policy.provision.as_ref().and_then(|provision| provision.replica_affinity);
    let selected = claim.and_then(|claim| claim.annotations().get(SELECTED_NODE));
    let preferred = request
        .accessibility_requirements
        .as_ref()
        .and_then(|topology| topology.preferred.first()?.segments.get(TOPOLOGY_NODE));
    let name = match affinity {
        Some(true) => selected.or(preferred),
        Some(false) => None,
        None => selected,
    };
    let Some(name) = name else { return Ok(None) };
    let node = get(&Api::<Node>::all(cluster.client.clone()), name).await?;
    Ok(node.and_then(|node| node.labels().get(labels::HOSTNAME).cloned()))
}

/// The settings in the form that the operator reads.
fn config(parameters: &Parameters, policy: &CStorVolumePolicySpec) -> Config {
    let target = policy.target.clone().unwrap_or_default();
    let resources = target.resources.unwrap_or_default();
    // The default is recorded, so that volumes of earlier releases stay where they are.
    let follows = policy.provision.as_ref().and_then(|provision| provision.replica_affinity).unwrap_or(true);
    let settings = [
        ("StoragePoolClaim", json!(parameters.pool_claim)),
        ("ReplicaCount", json!(parameters.replicas)),
        ("FSType", json!(parameters.fs_type)),
        ("TargetReplicas", json!(parameters.target_replicas)),
        ("IOWaitSeconds", json!(parameters.io_wait)),
        (MAX_IOPS, json!(parameters.limits.iops)),
        (MAX_MIB_PER_SECOND, json!(parameters.limits.mib_per_second)),
        (TRIM_INTERVAL_DAYS, json!(DEFAULT_TRIM_INTERVAL_DAYS)),
        (DATA_LOCALITY, json!(follows.then_some("follow"))),
        ("TargetResourceRequests", json!(resources.requests)),
        ("TargetResourceLimits", json!(resources.limits)),
        ("TargetTolerations", json!(target.tolerations)),
        ("TargetNodeSelector", json!(target.node_selector)),
    ];
    let settings = settings.into_iter().chain(parameters.settings.iter().map(|(name, value)| (*name, json!(value))));
    settings.filter(|(_, value)| !value.is_null()).map(|(name, value)| (name.to_owned(), value)).collect()
}
