//! Every kind of object that Ballast defines or the operator writes meets every accident, in every situation.
//! No data may be lost, and the volume may be Healthy only if it can be written.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::records::volume_id;
use ballast_api::k8s::{BlockDevice, CStorPool, CStorVolume, VolumeRestore, VolumeRevert, labels};
use ballast_apisim::Verb;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams,
};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::sleep;

use crate::support::{Cluster, NAMESPACE, Operator};

const VOLUME: &str = "pvc-1";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Situation {
    Idle,
    Attached,
    Repair,
    Revert,
    Restore,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Accident {
    Delete,
    /// The objects are deleted, and their finalizers removed before the operator sees that.
    ForceDelete,
    /// They are replaced with copies from before a replica was rebuilt.
    OlderCopy,
    DeleteDefinition,
}

struct World {
    cluster: Cluster,
    operator: Operator,
    id: VolumeId,
    older: Vec<DynamicObject>,
    pools: Vec<CStorPool>,
}

impl World {
    fn voters_nodes(&self) -> Vec<String> {
        let holders = self.pools.iter().filter(|pool| self.cluster.data_plane.has_voter(&pool.name_any(), self.id));
        holders.map(|pool| pool.spec.host_name.clone()).collect()
    }
}

/// The kinds of all CRDs, and all that the operator has written in `cluster`.
fn kinds(cluster: &Cluster) -> BTreeSet<(String, String, String, String)> {
    let defined = ballast_api::k8s::crds()
        .into_iter()
        .map(|crd| (crd.spec.group, crd.spec.versions[0].name.clone(), crd.spec.names.kind, crd.spec.names.plural));
    let created = cluster.sim.log().into_iter().filter(|entry| entry.verb.writes() && entry.verb != Verb::Delete);
    let created = created.filter_map(|entry| {
        let version = entry.body["apiVersion"].as_str()?.rsplit('/').next()?.to_owned();
        Some((entry.kind.group, version, entry.body["kind"].as_str()?.to_owned(), entry.kind.plural))
    });
    defined.chain(created).collect()
}

fn api(cluster: &Cluster, kind: &ApiResource, object: &DynamicObject) -> Api<DynamicObject> {
    match object.namespace() {
        Some(namespace) => Api::namespaced_with(cluster.sim.client("administrator"), &namespace, kind),
        None => Api::all_with(cluster.sim.client("administrator"), kind),
    }
}

async fn all(cluster: &Cluster, kind: &ApiResource) -> Vec<DynamicObject> {
    let api = Api::<DynamicObject>::all_with(cluster.sim.client("administrator"), kind);
    api.list(&ListParams::default()).await.unwrap().items
}

async fn prepare(situation: Situation, kind: &ApiResource) -> World {
    let mut cluster = Cluster::new(1, 4);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 4);
    cluster.until_pools(4).await;
    cluster.volume(VOLUME, 3);
    cluster.bind(VOLUME, "Delete");
    cluster.until("the volume is healthy", |c| c.phase(VOLUME) == "Healthy").await;
    let (older, voters) = (all(&cluster, kind).await, cluster.data_plane.voters(VOLUME));
    let replace_a_disk =
        || cluster.data_plane.blank(&ballast_operator::volumes::view::pool_of(&cluster.replicas(VOLUME)[0]));
    replace_a_disk();
    let is_rebuilt = |c: &Cluster| c.data_plane.voters(VOLUME) != voters && c.replicas(VOLUME).len() == 3;
    cluster.until("a replica is rebuilt", |c| is_rebuilt(c) && c.phase(VOLUME) == "Healthy").await;
    let annotate = |pairs: &[(&str, &str)]| {
        let pairs = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        cluster.sim.edit(NAMESPACE, VOLUME, |volume: &mut CStorVolume| volume.annotations_mut().extend(pairs)).unwrap();
    };
    match situation {
        Situation::Idle => {}
        Situation::Attached => cluster.data_plane.log_in("iqn.2027-01.test:node1"),
        Situation::Repair => {
            replace_a_disk();
            cluster.until("the repair has begun", |c| c.replicas(VOLUME).len() == 4).await;
        }
        Situation::Revert => {
            let mut revert = VolumeRevert::new("back", Default::default());
            revert.metadata.namespace = Some(String::from("shop"));
            cluster.sim.insert(&revert).unwrap();
            annotate(&[(labels::REVERTING, "shop/back"), (labels::REVERT_WRITING, "")]);
        }
        Situation::Restore => {
            let mut restore = VolumeRestore::new("fill", Default::default());
            restore.metadata.namespace = Some(String::from("shop"));
            annotate(&[(RESTORING, &cluster.sim.insert(&restore).unwrap().uid().unwrap())]);
        }
    }
    let id = volume_id(&cluster.sim.get(NAMESPACE, VOLUME).unwrap()).unwrap();
    World { pools: cluster.pools(), cluster, operator, id, older }
}

async fn commit(world: &World, accident: Accident, kind: &ApiResource) {
    let cluster = &world.cluster;
    let definition = [format!("{}.{}", kind.plural, kind.group)];
    cluster.set_terminating(&definition, accident == Accident::DeleteDefinition);
    cluster.sim.hold_watches(true);
    for object in all(cluster, kind).await {
        let (api, name) = (api(cluster, kind, &object), object.name_any());
        if accident != Accident::OlderCopy {
            _ = api.delete(&name, &DeleteParams::default()).await;
        }
        if accident == Accident::ForceDelete {
            _ = api
                .patch(&name, &PatchParams::default(), &Patch::Merge(json!({"metadata": {"finalizers": null}})))
                .await;
        }
    }
    for mut object in world.older.iter().filter(|_| accident == Accident::OlderCopy).cloned() {
        let (api, name) = (api(cluster, kind, &object), object.name_any());
        object.metadata.resource_version = None;
        object.types = DynamicObject::new(&name, kind).types;
        let current = match api.get_opt(&name).await.unwrap() {
            Some(current) => current,
            None => api.create(&PostParams::default(), &object).await.unwrap(),
        };
        (object.metadata.uid, object.metadata.resource_version) = (current.uid(), current.resource_version());
        object.metadata.resource_version =
            api.replace(&name, &PostParams::default(), &object).await.unwrap().resource_version();
        _ = api.replace_status(&name, &PostParams::default(), &object).await;
    }
    cluster.sim.hold_watches(false);
}

fn check(world: &World, what: &str) {
    let cluster = &world.cluster;
    assert!(cluster.data_plane.is_whole(world.id), "{what}: a voter has lost its replica\n{}", cluster.dump());
    assert_eq!(cluster.data_plane.violations(), [""; 0], "{what}");
    for device in cluster.sim.list::<BlockDevice>() {
        let is_released = device.status.as_ref().is_some_and(|status| status.claim_state == "Released");
        assert!(
            !is_released || !world.voters_nodes().contains(&device.spec.node_attributes.node_name),
            "{what}: {} is wiped",
            device.name_any()
        );
    }
}

async fn try_all(situation: Situation) {
    let sample = prepare(situation, &ApiResource::erase::<CStorPool>(&())).await;
    let kinds = kinds(&sample.cluster);
    sample.operator.stop().await;
    assert!(kinds.iter().any(|(.., plural)| plural == "deployments"), "{kinds:?}");
    for (group, version, name, plural) in kinds {
        let kind = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(&group, &version, &name), &plural);
        // Scenario 29 has the kinds that need other controllers than the operator's.
        if all(&sample.cluster, &kind).await.is_empty() {
            continue;
        }
        for accident in [Accident::Delete, Accident::ForceDelete, Accident::OlderCopy, Accident::DeleteDefinition] {
            if accident == Accident::DeleteDefinition && !group.ends_with("openebs.io") {
                continue;
            }
            let (world, what) = (prepare(situation, &kind).await, format!("{situation:?}, {accident:?}, {name}"));
            commit(&world, accident, &kind).await;
            // The status may lag for as long as an observation is valid.
            for is_late in [false, true, true, true] {
                sleep(Duration::from_secs(20)).await;
                check(&world, &what);
                let volume = world.cluster.sim.get::<CStorVolume>(NAMESPACE, VOLUME);
                if let Some(volume) = volume.filter(|_| is_late && world.cluster.phase(VOLUME) == "Healthy") {
                    let is_held =
                        [RESTORING, labels::REVERTING].iter().any(|key| volume.annotations().contains_key(*key));
                    assert!(
                        !is_held && world.cluster.data_plane.can_write(&volume),
                        "{what}\n{}",
                        world.cluster.dump()
                    );
                }
            }
            world.operator.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn while_the_volume_is_idle() {
    try_all(Situation::Idle).await;
}

#[tokio::test(start_paused = true)]
async fn while_the_volume_is_attached() {
    try_all(Situation::Attached).await;
}

#[tokio::test(start_paused = true)]
async fn during_a_repair() {
    try_all(Situation::Repair).await;
}

#[tokio::test(start_paused = true)]
async fn during_a_revert() {
    try_all(Situation::Revert).await;
}

#[tokio::test(start_paused = true)]
async fn during_a_restore() {
    try_all(Situation::Restore).await;
}
