//! The controller against a simulated API server, operator, pool and target.

mod attributes;
mod freezing;
mod groups;
mod keep;
mod metadata;
mod protocol;
mod rewind;
mod shares;
mod standby;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ballast_api::Cause;
use ballast_api::attachment::{ReplaceRequest, VersionRequest};
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{PoolStatus, ReplicaStatus, SnapshotAtRequest, SnapshotRequest, SnapshotStatus};
use ballast_api::k8s::attachments::{Fence, Published, REVOKING, TARGET_STOPPED};
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::class::csi::{Parameters, is_object_name};
use ballast_api::k8s::conditions::{IMPAIRED, problem};
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::policy::CStorVolumePolicy;
use ballast_api::k8s::records::{Placement, Record as _};
use ballast_api::k8s::{CStorPool, CStorVolume, StoragePoolClaim, labels};
use ballast_api::snapshot::{Change, ChangesReply, ChangesRequest};
use ballast_apisim::{ApiSim, Fault};
use ballast_rpc::group_snapshot::Member;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt as _;
use proptest::prelude::*;
use serde_json::{from_value, json};
use tonic::{Code, Status};

use super::cluster::Cluster;
use super::data_plane::DataPlane;
use super::{capacity, create, create_snapshot, delete, list, publish, records};
use crate::content::{self, Content};
use crate::proto::volume_capability::access_mode::Mode;
use crate::proto::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use crate::proto::volume_content_source::{SnapshotSource, Type as Source, VolumeSource};
use crate::proto::*;

const NS: &str = "openebs";
const GIB: i64 = 1 << 30;

#[derive(Default)]
struct Storage {
    /// By name and volume.
    snapshots: BTreeMap<(String, Vec<u8>), SnapshotStatus>,
    /// Of each new snapshot.
    mapped_blocks: u64,
    /// The seconds that can become a snapshot.
    history: std::ops::Range<u64>,
    /// The number of each attempt at a group is the time of its snapshots.
    attempts: u64,
    /// The number of attempts that fail after their first member.
    group_failures: u64,
    /// The first block and the length of each change between any two snapshots.
    changes: Vec<(u64, u64)>,
    /// The number of requests for changes that reach a pool without the snapshots.
    lost_pages: u64,
    version: u64,
    users: Vec<String>,
    target_down: bool,
    operator_down: bool,
}

impl Storage {
    fn take(&mut self, volume: &[u8], name: &str, id: &[u8], taken_ms: u64) {
        let (snapshot, name) = (id.to_vec().into(), name.to_owned());
        let new = SnapshotStatus { snapshot, name: name.clone(), blocks: 1 << 18, taken_ms, ..Default::default() };
        let new = SnapshotStatus { mapped_blocks: self.mapped_blocks, ..new };
        let held = self.snapshots.entry((name, volume.to_vec())).or_insert(new);
        assert_eq!(held.snapshot, id, "a retry used another snapshot id");
    }

    fn names(&self) -> Vec<String> {
        self.snapshots.keys().map(|(name, _)| name.clone()).collect()
    }
}

#[tonic::async_trait]
impl DataPlane for Mutex<Storage> {
    async fn snapshot_at(&self, _: &str, request: SnapshotAtRequest) -> Result<(), Status> {
        let mut storage = self.lock().unwrap();
        if !storage.history.contains(&request.time_s) {
            return Err(Status::out_of_range(format!("the history has {:?}", storage.history)));
        }
        storage.take(&request.volume, &request.name, &request.snapshot, request.time_s * 1000);
        Ok(())
    }

    async fn changes(&self, _: &str, request: ChangesRequest) -> Result<ChangesReply, Status> {
        let mut storage = self.lock().unwrap();
        if let Some(left) = storage.lost_pages.checked_sub(1) {
            storage.lost_pages = left;
            return Err(Status::not_found("no replica of this volume"));
        }
        let mut rest =
            storage.changes.iter().filter(|(lba, blocks)| lba + blocks > request.from).map(|(first, blocks)| {
                let lba = request.from.max(*first);
                Change { lba, blocks: first + blocks - lba, hole: false }
            });
        Ok(ChangesReply { changes: rest.by_ref().take(2).collect(), next: rest.next().map(|change| change.lba) })
    }

    async fn take_group(&self, members: &[Member]) -> Result<(), Status> {
        let mut storage = self.lock().unwrap();
        storage.attempts += 1;
        for member in members {
            assert!(storage.snapshots.values().all(|held| held.snapshot != member.snapshot.to_bytes()), "id reused");
            let attempt = storage.attempts;
            storage.take(member.volume.as_bytes(), &member.name, member.snapshot.as_bytes(), attempt);
            if attempt <= storage.group_failures {
                return Err(Status::unavailable("the pause has ended"));
            }
        }
        Ok(())
    }

    async fn pool_status(&self, _: &str) -> Result<PoolStatus, Status> {
        let replica = |((_, volume), held): (&(String, Vec<u8>), &SnapshotStatus)| ReplicaStatus {
            volume: volume.clone().into(),
            snapshots: vec![held.clone()],
            ..Default::default()
        };
        let replicas = self.lock().unwrap().snapshots.iter().map(replica).collect();
        Ok(PoolStatus { replicas, capacity_bytes: 1000, allocated_bytes: 100, free_bytes: 900, ..Default::default() })
    }

    async fn change_snapshot(&self, _: &str, request: SnapshotRequest) -> Result<(), Status> {
        let mut storage = self.lock().unwrap();
        match request.action() {
            Action::Take => storage.take(&request.volume, &request.name, &request.snapshot, 0),
            _ => storage.snapshots.retain(|_, held| held.snapshot != request.snapshot),
        }
        Ok(())
    }

    async fn attachments_version(&self, _: &str, _: VersionRequest) -> Result<u64, Status> {
        let storage = self.lock().unwrap();
        if storage.target_down { Err(Status::unavailable("down")) } else { Ok(storage.version) }
    }

    async fn replace_attachments(&self, _: &str, request: ReplaceRequest) -> Result<HashMap<String, String>, Status> {
        let mut storage = self.lock().unwrap();
        assert_eq!(request.version, storage.version);
        assert!(request.users.iter().all(|user| user.len() <= 36), "a target refuses longer names");
        (storage.version, storage.users) = (request.version + 1, request.users);
        Ok(storage.users.iter().map(|user| (user.clone(), format!("secret-{user}"))).collect())
    }
}

struct World {
    sim: ApiSim,
    storage: Arc<Mutex<Storage>>,
    _operator: tokio::task::JoinSet<()>,
}

impl World {
    fn new() -> Self {
        let (sim, storage) = (ApiSim::new(1), Arc::<Mutex<Storage>>::default());
        sim.namespace(NS).unwrap();
        let mut claim = StoragePoolClaim::new("fast", Default::default());
        claim.labels_mut().insert(labels::POOL_CLUSTER.into(), "fast".into());
        sim.insert(&claim).unwrap();
        sim.insert(&StoragePoolClaim::new("plain", Default::default())).unwrap();
        let pool = json!({ "metadata": { "name": "p", "labels": { labels::STORAGE_POOL_CLAIM: "fast" } }, "spec": {}, "status": { "endpoint": "p:1" } });
        sim.insert::<CStorPool>(&from_value(pool).unwrap()).unwrap();
        for name in ["a", "b"] {
            sim.insert::<Node>(&from_value(json!({ "metadata": { "name": name } })).unwrap()).unwrap();
        }
        let mut operator = tokio::task::JoinSet::new();
        operator.spawn(operate(sim.clone(), storage.clone()));
        Self { sim, storage, _operator: operator }
    }

    /// A new controller for every call, so that no test can pass through state in memory.
    fn controller(&self) -> Cluster {
        Cluster::new(self.sim.client("csi"), NS, self.storage.clone())
    }

    fn volume(&self, name: &str) -> CStorVolume {
        self.sim.get(NS, name).unwrap()
    }

    async fn create(&self, name: &str, source: Option<Source>) -> Result<Volume, Status> {
        let volume_content_source = source.map(|source| VolumeContentSource { r#type: Some(source) });
        create::create(&self.controller(), CreateVolumeRequest { volume_content_source, ..request(name) }).await
    }

    async fn snapshot(&self, name: &str) -> Result<Snapshot, Status> {
        self.snapshot_with(name, &[]).await
    }

    async fn snapshot_with(&self, name: &str, parameters: &[(&str, &str)]) -> Result<Snapshot, Status> {
        let parameters = parameters.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        let request = CreateSnapshotRequest { source_volume_id: "v".into(), name: name.into(), parameters };
        create_snapshot::create(&self.controller(), request).await
    }

    /// Neither in the records nor in the pools.
    fn has_no_snapshot(&self) -> bool {
        let is_empty = |volume| records::read_or_empty::<records::Snapshots>(volume).unwrap().0.is_empty();
        self.sim.list::<CStorVolume>().iter().all(is_empty) && self.storage.lock().unwrap().snapshots.is_empty()
    }

    async fn publish(&self, node: &str, mode: Mode) -> Result<String, Status> {
        let volume_capability = Some(capability(AccessType::Block(BlockVolume {}), mode));
        let request = ControllerPublishVolumeRequest {
            volume_id: "v".into(),
            node_id: node.into(),
            volume_capability,
            readonly: false,
        };
        Ok(publish::publish(&self.controller(), request).await?["chapUser"].clone())
    }

    async fn unpublish(&self, node: &str) -> Result<(), Status> {
        publish::unpublish(
            &self.controller(),
            ControllerUnpublishVolumeRequest { volume_id: "v".into(), node_id: node.into() },
        )
        .await
    }

    fn users(&self) -> Vec<String> {
        self.storage.lock().unwrap().users.clone()
    }
}

async fn operate(sim: ApiSim, storage: Arc<Mutex<Storage>>) {
    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        for volume in sim.list::<CStorVolume>().iter().filter(|_| !storage.lock().unwrap().operator_down) {
            let reconcile = |volume: &mut CStorVolume| {
                volume.spec.target_ip = Some("::1".into());
                let status =
                    json!({ "formed": true, "phase": "Healthy", "leader": "p", "capacity": volume.spec.capacity });
                volume.status = from_value(status).ok();
                volume.finalizers_mut().clear();
            };
            sim.edit(NS, &volume.name_any(), reconcile).unwrap();
        }
    }
}

fn capability(access: AccessType, mode: Mode) -> VolumeCapability {
    VolumeCapability { access_type: Some(access), access_mode: Some(AccessMode { mode: mode.into() }) }
}

fn request(name: &str) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.into(),
        volume_capabilities: vec![capability(AccessType::Mount(MountVolume::default()), Mode::SingleNodeWriter)],
        parameters: from_value(json!({ "cas-type": "cstor", "cstorPoolCluster": "fast", "replicaCount": "1" }))
            .unwrap(),
        ..Default::default()
    }
}

fn from_snapshot(handle: &str) -> Option<Source> {
    Some(Source::Snapshot(SnapshotSource { snapshot_id: handle.into() }))
}

fn from_volume(handle: &str) -> Option<Source> {
    Some(Source::Volume(VolumeSource { volume_id: handle.into() }))
}

/// Abandons a call that hangs, as a crash would, and repeats it.
async fn persist<T>(call: impl AsyncFn() -> Result<T, Status>) -> T {
    match tokio::time::timeout(Duration::from_secs(5), call()).await {
        Ok(result) => result.unwrap(),
        Err(_) => call().await.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_partly_restored_volume_is_not_published_snapshotted_or_cloned() {
    let world = World::new();
    let claim = json!({ "metadata": { "name": "db", "namespace": NS, "annotations": { RESTORING: "uid" } } });
    world.sim.insert::<PersistentVolumeClaim>(&from_value(claim).unwrap()).unwrap();
    let mut request = request("v");
    request.parameters.insert("csi.storage.k8s.io/pvc/namespace".into(), NS.into());
    request.parameters.insert("csi.storage.k8s.io/pvc/name".into(), "db".into());
    create::create(&world.controller(), request).await.unwrap();
    assert_eq!(world.publish("a", Mode::SingleNodeWriter).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(world.snapshot("s").await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(world.create("clone", from_volume("v")).await.unwrap_err().code(), Code::FailedPrecondition);
    world.unpublish("a").await.unwrap();

    world.sim.edit(NS, "v", |volume: &mut CStorVolume| _ = volume.annotations_mut().remove(RESTORING)).unwrap();
    world.publish("a", Mode::SingleNodeWriter).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lifecycle_survives_a_crash_before_and_after_every_write() {
    for point in 2.. {
        let world = World::new();
        let crash = Fault::nth(point / 2).writes().freeze();
        world.sim.fault(if point % 2 == 0 { crash } else { crash.applied() });
        persist(async || world.create("v", None).await).await;
        let user = persist(async || world.publish("a", Mode::SingleNodeWriter).await).await;
        assert_eq!(world.users(), [user]);
        assert_eq!(persist(async || world.snapshot("s").await).await.size_bytes, GIB);
        persist(async || world.create("clone", from_volume("v")).await).await;
        assert_eq!(world.storage.lock().unwrap().names(), ["s"]);
        let capacity_range = Some(CapacityRange { required_bytes: GIB + 1, limit_bytes: 0 });
        let expand = ControllerExpandVolumeRequest { volume_id: "v".into(), capacity_range, volume_capability: None };
        assert_eq!(
            persist(async || capacity::expand(&world.controller(), expand.clone()).await).await.capacity_bytes,
            2 * GIB
        );
        persist(async || world.unpublish("a").await).await;
        assert!(world.users().is_empty());
        persist(async || delete::volume(&world.controller(), "v").await).await;

        // The volume is gone for callers, but its snapshot can be restored.
        assert_eq!(world.publish("a", Mode::SingleNodeWriter).await.unwrap_err().code(), Code::NotFound);
        assert_eq!(list::volumes(&world.controller(), Default::default()).await.unwrap().entries.len(), 1);
        assert_eq!(persist(async || world.create("restored", from_snapshot("v@s")).await).await.capacity_bytes, GIB);

        persist(async || delete::snapshot(&world.controller(), "v@s").await).await;
        for name in ["clone", "restored"] {
            persist(async || delete::volume(&world.controller(), name).await).await;
        }
        assert!(world.sim.list::<CStorVolume>().is_empty(), "crash point {point}");
        assert!(world.storage.lock().unwrap().snapshots.is_empty());
        if world.sim.faults_injected() == 0 {
            assert!(point > 30);
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_node_writes_unless_all_ask_to_share() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    let first = world.publish("a", Mode::SingleNodeWriter).await.unwrap();
    for mode in [Mode::SingleNodeWriter, Mode::MultiNodeMultiWriter] {
        assert_eq!(world.publish("b", mode).await.unwrap_err().code(), Code::FailedPrecondition);
    }
    assert_eq!(delete::volume(&world.controller(), "v").await.unwrap_err().code(), Code::FailedPrecondition);

    world.storage.lock().unwrap().target_down = true;
    for _ in 0..2 {
        assert_eq!(world.unpublish("a").await.unwrap_err().code(), Code::Unavailable);
    }
    world.storage.lock().unwrap().target_down = false;
    let b = world.publish("b", Mode::MultiNodeMultiWriter).await.unwrap();
    let a = world.publish("a", Mode::MultiNodeMultiWriter).await.unwrap();
    assert_ne!(a, first);
    assert_eq!(world.users(), [a, b]);
}

#[tokio::test(start_paused = true)]
async fn a_detach_does_not_wait_for_a_target_that_cannot_start_but_the_next_attach_does() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    world.publish("a", Mode::SingleNodeWriter).await.unwrap();
    {
        let mut storage = world.storage.lock().unwrap();
        (storage.target_down, storage.operator_down) = (true, true);
    }
    let pending = problem(IMPAIRED, Cause::PodUnschedulable, "");
    world
        .sim
        .edit::<CStorVolume>(NS, "v", |v| v.status.get_or_insert_default().conditions = vec![pending.clone()])
        .unwrap();
    world.unpublish("a").await.unwrap();
    assert!(world.volume("v").annotations().contains_key(REVOKING));
    assert_eq!(world.publish("b", Mode::SingleNodeWriter).await.unwrap_err().code(), Code::Unavailable);
    world.storage.lock().unwrap().target_down = false;
    let b = world.publish("b", Mode::SingleNodeWriter).await.unwrap();
    assert_eq!(world.users(), [b]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_detach_needs_no_stopped_target_and_an_attach_asks_for_it() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    world.publish("a", Mode::SingleNodeWriter).await.unwrap();
    world.unpublish("a").await.unwrap();
    world
        .sim
        .edit::<CStorVolume>(NS, "v", |v| _ = v.annotations_mut().insert(TARGET_STOPPED.into(), "true".into()))
        .unwrap();
    world.storage.lock().unwrap().target_down = true;
    world.unpublish("a").await.unwrap();
    assert_eq!(world.publish("b", Mode::SingleNodeWriter).await.unwrap_err().code(), Code::Unavailable);
    assert!(!world.volume("v").annotations().contains_key(TARGET_STOPPED));
}

#[tokio::test(start_paused = true)]
async fn a_fenced_node_is_not_readmitted_until_it_has_been_detached() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    let first = world.publish("a", Mode::MultiNodeMultiWriter).await.unwrap();
    let fence = |volume: &mut CStorVolume| {
        let mut published = Published::read(volume).unwrap().unwrap();
        published.nodes.get_mut("a").unwrap().fence = Some(Fence::default());
        published.write(volume);
    };
    world.sim.edit(NS, "v", fence).unwrap();
    assert_eq!(world.publish("a", Mode::MultiNodeMultiWriter).await.unwrap_err().code(), Code::FailedPrecondition);
    let b = world.publish("b", Mode::MultiNodeMultiWriter).await.unwrap();
    assert_eq!(world.users(), [b]);
    world.unpublish("a").await.unwrap();
    assert_ne!(world.publish("a", Mode::MultiNodeMultiWriter).await.unwrap(), first);
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_refused_if_no_pools_could_keep_its_rules_or_they_are_being_deleted() {
    let world = World::new();
    world.sim.edit::<CStorPool>("", "p", |pool| pool.spec.host_name = "a".into()).unwrap();
    let create = async |name: &str, parameter: &str, value: &str| {
        let mut request = request(name);
        request.parameters.insert(parameter.into(), value.into());
        create::create(&world.controller(), request).await.map(drop).map_err(|status| status.code())
    };
    assert_eq!(create("v", "poolSelector", "ssd").await, Err(Code::InvalidArgument));
    assert_eq!(create("v", "poolSelector", "disk=ssd").await, Err(Code::ResourceExhausted));
    assert_eq!(create("v", "failureDomainRequired", "Yes").await, Err(Code::ResourceExhausted));
    assert!(world.sim.list::<CStorVolume>().is_empty());
    world.sim.edit::<Node>("", "a", |node| _ = node.labels_mut().insert("disk".into(), "ssd".into())).unwrap();
    assert_eq!(create("v", "pool_selector", "disk=ssd").await, Ok(()));
    let config = Config::parse(&world.volume("v").annotations()[labels::CONFIG]).unwrap();
    assert_eq!(config.placement_rules().unwrap().pool_selector["disk"], "ssd");
    let close =
        |claim: &mut StoragePoolClaim| _ = claim.annotations_mut().insert(labels::CLOSING.into(), "true".into());
    world.sim.edit("", "fast", close).unwrap();
    assert_eq!(create("w", "podFailover", "false").await, Err(Code::InvalidArgument));
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_used_data_is_never_formatted_and_pins_its_source_until_it_exists() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    assert_eq!(Content::of(&world.volume("v")), Content::Blank);
    world.snapshot("early").await.unwrap();
    world.sim.edit::<CStorVolume>(NS, "v", |v| _ = v.annotations_mut().remove(content::ANNOTATION)).unwrap();
    world.snapshot("late").await.unwrap();
    world.storage.lock().unwrap().operator_down = true;
    let copies = [
        ("x", from_snapshot("v@early"), Content::Formatting),
        ("y", from_snapshot("v@late"), Content::Used),
        ("z", from_volume("v"), Content::Used),
    ];
    for (name, source, content) in copies {
        assert_eq!(world.create(name, source).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(Content::of(&world.volume(name)), content);
    }
    assert_eq!(delete::snapshot(&world.controller(), "v@late").await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(delete::volume(&world.controller(), "v").await.unwrap_err().code(), Code::FailedPrecondition);
}

#[tokio::test(start_paused = true)]
async fn io_limits_are_stored_on_the_volume() {
    let world = World::new();
    let mut request = request("v");
    request.parameters.extend([("maxIops".into(), "500".into()), ("maxMiBPerSecond".into(), "20".into())]);
    create::create(&world.controller(), request).await.unwrap();
    let config = Config::parse(&world.volume("v").annotations()[labels::CONFIG]).unwrap();
    assert_eq!(config.io_limits(), Ok(ballast_api::IoLimits::new(Some(500), Some(20))));
}

#[tokio::test(start_paused = true)]
async fn a_bad_parameter_is_named_and_creates_nothing() {
    let world = World::new();
    for (name, value, code) in [
        ("cas-type", "jiva", Code::InvalidArgument),
        ("replicaCount", "0", Code::InvalidArgument),
        ("replicaCount", "2", Code::ResourceExhausted),
        ("REPLICACOUNT", "1", Code::InvalidArgument),
        ("maxIOPS", "0", Code::InvalidArgument),
        ("maxMiBPerSecond", "100Mi", Code::InvalidArgument),
        ("fsType", "ntfs", Code::InvalidArgument),
        ("cstorPoolCluster", "missing", Code::InvalidArgument),
        ("cstorPoolCluster", "plain", Code::InvalidArgument),
        ("cstorPoolCluster", "../fast", Code::InvalidArgument),
        ("storagePoolClaim", "fast", Code::InvalidArgument),
        ("cstorVolumePolicy", "missing", Code::InvalidArgument),
    ] {
        let mut request = request("v");
        request.parameters.insert(name.into(), value.into());
        let error = create::create(&world.controller(), request).await.unwrap_err();
        assert!(error.code() == code && error.message().contains(name), "{name}={value}: {error}");
    }
    let volume_capabilities = vec![capability(AccessType::Mount(MountVolume::default()), Mode::MultiNodeSingleWriter)];
    let shared = create::create(&world.controller(), CreateVolumeRequest { volume_capabilities, ..request("v") }).await;
    assert_eq!(shared.unwrap_err().code(), Code::InvalidArgument);
    assert!(world.sim.list::<CStorVolume>().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_policy_reaches_the_operator_and_its_ignored_fields_are_reported() {
    let world = World::new();
    let target =
        json!({ "luWorkers": 6, "nodeSelector": { "disk": "ssd" }, "resources": { "limits": { "memory": "1Gi" } } });
    let policy = json!({ "metadata": { "name": "db", "namespace": NS }, "spec": { "target": target, "replicaPoolInfo": [{ "poolName": "p" }] } });
    world.sim.insert::<CStorVolumePolicy>(&from_value(policy).unwrap()).unwrap();
    let mut request = request("v");
    request.parameters.extend([("cstorVolumePolicy".into(), "db".into()), (" FSTYPE".into(), "XFS\r\n".into())]);
    assert_eq!(create::create(&world.controller(), request).await.unwrap().volume_context["fsType"], "xfs");
    let volume = world.volume("v");
    let settings = VolumeSettings::from_config(&Config::parse(&volume.annotations()[labels::CONFIG]).unwrap()).unwrap();
    assert_eq!(settings.node_selector["disk"], "ssd");
    assert_eq!(settings.resources.unwrap().limits.unwrap()["memory"].0, "1Gi");
    assert_eq!(Placement::read(&volume).unwrap().unwrap().pools, ["p"]);
    assert_eq!(world.sim.list::<Event>()[0].note.as_deref(), Some("Ballast ignores target.luWorkers"));
}

#[tokio::test(start_paused = true)]
async fn capacity_ends_at_the_read_only_threshold_and_needs_a_pool_for_each_replica() {
    let world = World::new();
    let mut request = GetCapacityRequest { parameters: request("v").parameters, ..Default::default() };
    assert_eq!(capacity::available(&world.controller(), request.clone()).await.unwrap(), 750);
    request.parameters.insert("replicaCount".into(), "2".into());
    assert_eq!(capacity::available(&world.controller(), request).await.unwrap(), 0);
}

#[test]
fn digests_of_names_are_those_that_earlier_releases_stored() {
    assert_eq!(records::volume_handle("Data.1"), "csi-dcf18382d8ec30f77c3de3245352f5a7");
    assert_eq!(crate::freeze::node_label("node1"), "ca12f31b8cbf5f29e268ea64c20a37f3");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_name_gives_a_valid_service_name(name in "[a-z0-9.-]{1,70}|.{1,40}") {
        let handle = records::volume_handle(&name);
        prop_assert!(handle.len() <= 56 && is_object_name(&handle) && !handle.contains('.'));
        prop_assert!(handle.as_bytes()[0].is_ascii_lowercase());
    }

    #[test]
    fn sizes_stay_in_range(required: i64, limit: i64, shift in 0..50) {
        let range = CapacityRange { required_bytes: required >> shift, limit_bytes: limit >> shift };
        if let Ok(size) = capacity::size_for(range, 0) {
            prop_assert!(size >= range.required_bytes && size % 4096 == 0);
            prop_assert!(range.limit_bytes == 0 || size <= range.limit_bytes);
            prop_assert_eq!(records::bytes(&capacity::quantity(size)), size);
        }
    }

    #[test]
    fn no_parameter_is_dropped_silently(name in "(?i-u:targetReplicas)|x.{0,8}", value in " ?[0-3] ?|[!-~]{1,4}") {
        let mut parameters = request("v").parameters;
        parameters.insert(name.clone(), value.clone());
        match Parameters::parse(&parameters) {
            Ok(parsed) if name.starts_with('x') => prop_assert_eq!(parsed.unknown, [name]),
            Ok(parsed) => prop_assert_eq!(parsed.target_replicas, Some(value.trim().parse().unwrap())),
            Err(error) => prop_assert!(error.to_string().contains("targetReplicas")),
        }
    }
}
