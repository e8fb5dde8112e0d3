//! The pods of a dead node are deleted, but only after the node has been fenced.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::records::Record as _;
use ballast_api::k8s::{CStorVolume, labels};
use ballast_apisim::Fault;
use ballast_operator::options::{FailoverOptions, Wanted};
use ballast_share::login::Secret;
use ballast_share::records::{Clients, Server};
use data_encoding::HEXLOWER;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt as _;
use serde_json::{from_value, json};
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::dormant::{NEVER, run_target};
use crate::placement::{healthy, racks};
use crate::support::{Cluster, NAMESPACE, Operator};

const VOLUMES: [&str; 2] = ["pvc-1", "pvc-2"];
const NODES: [&str; 4] = ["node1", "node2", "node3", "node4"];

/// The pod `db` on `node4` has two volumes.
struct World {
    cluster: Cluster,
    /// The nodes whose kubelets do not renew their Leases.
    silent: Arc<Mutex<BTreeSet<&'static str>>>,
    _kubelets: JoinSet<()>,
}

impl World {
    /// `settings` are those of the second volume.
    async fn new(failover: Option<FailoverOptions>, settings: &str) -> (Self, Operator) {
        let (cluster, operator) = racks("abcd", |cluster| cluster.features.pod_failover = failover).await;
        let sim = cluster.sim.clone();
        sim.namespace("shop").unwrap();
        sim.namespace("kube-node-lease").unwrap();
        for (name, settings) in VOLUMES.into_iter().zip(["", settings]) {
            healthy(&cluster, name, 3, settings).await;
            let spec = json!({ "csi": { "driver": DRIVER, "volumeHandle": name }, "claimRef": { "namespace": "shop", "name": name } });
            let persistent = json!({ "metadata": { "name": name }, "spec": spec, "status": { "phase": "Bound" } });
            sim.insert::<PersistentVolume>(&from_value(persistent).unwrap()).unwrap();
            let record = json!({ "node4": { "chapUser": name, "multiNode": false, "readOnly": false } }).to_string();
            let publish =
                |v: &mut CStorVolume| _ = v.annotations_mut().insert("openebs.io/attachments".into(), record.clone());
            sim.edit(NAMESPACE, name, publish).unwrap();
            cluster.data_plane.admit(name, name);
            let metadata =
                json!({ "name": format!("csi-{}", HEXLOWER.encode(&Sha256::digest(format!("{name}{DRIVER}node4")))) });
            let attachment =
                json!({ "metadata": metadata, "spec": { "attacher": DRIVER, "nodeName": "node4", "source": {} } });
            sim.insert::<VolumeAttachment>(&from_value(attachment).unwrap()).unwrap();
        }
        let mounts = [format!("{DRIVER}^pvc-1"), format!("{DRIVER}^pvc-2"), String::from("other^pvc-1")];
        let mounts = mounts.map(|name| format!("kubernetes.io/csi/{name}")).to_vec();
        sim.edit::<Node>("", "node4", |node| node.status.as_mut().unwrap().volumes_in_use = Some(mounts.clone()))
            .unwrap();
        let (silent, mut kubelets) = (Arc::<Mutex<BTreeSet<_>>>::default(), JoinSet::new());
        for node in NODES {
            let metadata = json!({ "name": node, "namespace": "kube-node-lease" });
            sim.insert::<Lease>(&from_value(json!({ "metadata": metadata })).unwrap()).unwrap();
            let (sim, silent) = (sim.clone(), silent.clone());
            kubelets.spawn(async move {
                for second in (0..).step_by(10) {
                    let renewed = format!("{:.6}", jiff::Timestamp::from_second(second).unwrap());
                    let spec = json!({ "renewTime": renewed, "leaseDurationSeconds": 40 });
                    if !silent.lock().unwrap().contains(node) {
                        sim.edit::<Lease>("kube-node-lease", node, |lease| {
                            lease.spec = from_value(spec.clone()).unwrap()
                        })
                        .unwrap();
                    }
                    sleep(Duration::from_secs(10)).await;
                }
            });
            sleep(Duration::from_secs(2)).await;
        }
        let world = Self { cluster, silent, _kubelets: kubelets };
        world.create_pod();
        (world, operator)
    }

    fn create_pod(&self) {
        // The owner has to exist, or the garbage collector would delete the pod.
        let uid = self.cluster.sim.get::<Node>("", "node1").unwrap().uid();
        let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": "node1", "uid": uid, "controller": true });
        let volumes = VOLUMES.map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }));
        let pod = json!({
            "metadata": { "name": "db", "namespace": "shop", "ownerReferences": [owner] },
            "spec": { "nodeName": "node4", "containers": [], "volumes": volumes },
            "status": { "phase": "Running", "conditions": [{ "type": "PodScheduled", "status": "True" }] },
        });
        self.cluster.sim.insert::<Pod>(&from_value(pod).unwrap()).unwrap();
    }

    /// Makes the node mount the volume over NFS instead.
    fn share(&self, index: u8) {
        let (name, mut clients, mut server) = (VOLUMES[usize::from(index)], Clients::default(), Server::default());
        clients.add("node4", false, Some(&Secret::generate())).unwrap();
        server.address = Some([192, 0, 2, index].into());
        let publish = |volume: &mut CStorVolume| {
            volume.annotations_mut().remove("openebs.io/attachments");
            clients.write(volume);
            server.write(volume);
        };
        self.cluster.sim.edit(NAMESPACE, name, publish).unwrap();
        let modes = Some(vec![String::from("ReadWriteMany")]);
        let share = |volume: &mut PersistentVolume| volume.spec.as_mut().unwrap().access_modes = modes;
        self.cluster.sim.edit("", name, share).unwrap();
    }

    fn power_off(&self, nodes: &[&'static str]) {
        self.silent.lock().unwrap().extend(nodes);
        self.cluster.data_plane.silence_initiators();
    }

    fn has_pod(&self) -> bool {
        self.cluster.sim.get::<Pod>("shop", "db").is_some()
    }

    fn admitted(&self) -> usize {
        VOLUMES.iter().map(|name| self.cluster.data_plane.admitted(name).len()).sum()
    }

    fn is_tainted(&self) -> bool {
        let taints = self.cluster.sim.get::<Node>("", "node4").unwrap().spec.and_then(|spec| spec.taints);
        taints.iter().flatten().any(|taint| taint.key == labels::UNRESPONSIVE_TAINT)
    }

    async fn assert_untouched(&self, note: &str) {
        sleep(Duration::from_secs(100)).await;
        assert!(self.has_pod() && self.admitted() == 2 && !self.is_tainted(), "{note}");
        let notes: Vec<String> = self.cluster.sim.list::<Event>().into_iter().filter_map(|event| event.note).collect();
        assert!(notes.iter().any(|found| found.contains(note)), "{note}: {notes:#?}");
    }

    /// Returns the number of seconds that it took.
    async fn until_failed_over(&self) -> u32 {
        for tenths in 0..3000 {
            assert!(self.has_pod() || (self.admitted() == 0 && self.is_tainted()), "deleted before the fence");
            if self.cluster.sim.list::<VolumeAttachment>().is_empty() {
                assert!(!self.has_pod());
                return tenths / 10;
            }
            sleep(Duration::from_millis(100)).await;
        }
        panic!("no failover\n{}", self.cluster.dump());
    }
}

fn auto() -> Option<FailoverOptions> {
    Some(FailoverOptions::default())
}

#[tokio::test(start_paused = true)]
async fn a_dead_nodes_pod_is_fenced_and_deleted_and_the_taint_goes_when_the_node_returns() {
    let (world, operator) = World::new(auto(), "").await;
    world.power_off(&["node4"]);
    assert!((10..=21).contains(&world.until_failed_over().await));
    let in_use = world.cluster.sim.get::<Node>("", "node4").unwrap().status.unwrap().volumes_in_use.unwrap();
    assert_eq!(in_use, ["kubernetes.io/csi/other^pvc-1"]);

    world.silent.lock().unwrap().clear();
    world.create_pod();
    sleep(Duration::from_secs(60)).await;
    assert!(world.has_pod(), "a successor of the same name is not deleted");
    assert!(!world.is_tainted(), "the detach may need a CSI controller on this node");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_stays_while_its_node_uses_the_volume_or_a_target_is_down() {
    let (world, operator) = World::new(auto(), "").await;
    world.silent.lock().unwrap().insert("node4");
    world.assert_untouched("still uses the volume").await;
    world.cluster.data_plane.stop("pvc-2-target");
    world.power_off(&[]);
    world.assert_untouched("cannot be fenced until the targets").await;
    world.cluster.data_plane.restart("pvc-2-target");
    world.until_failed_over().await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_required_target_affinity_is_relaxed_while_the_application_is_on_a_dead_node() {
    let (world, operator) = World::new(auto(), "").await;
    let term = json!({ "labelSelector": {}, "topologyKey": labels::HOSTNAME });
    let record = json!({ "targetAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } }).to_string();
    let edit = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert("openebs.io/placement".into(), record);
    world.cluster.sim.edit(NAMESPACE, "pvc-1", edit).unwrap();
    world.cluster.data_plane.stop("pvc-1-target");
    let is_required = |cluster: &Cluster| {
        let pod = cluster.sim.get::<Deployment>(NAMESPACE, "pvc-1-target")?.spec.template.spec?;
        Some(pod.affinity?.pod_affinity?.required_during_scheduling_ignored_during_execution.is_some())
    };
    world.cluster.until("the affinity is required", |c| is_required(c) == Some(true)).await;
    world.power_off(&["node4"]);
    world.cluster.until("it is a preference", |c| is_required(c) == Some(false)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_stays_if_many_nodes_vanish_together() {
    let (world, operator) = World::new(auto(), "").await;
    world.power_off(&["node3", "node4"]);
    world.assert_untouched("many nodes went silent together").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_stays_if_the_class_of_one_volume_has_opted_out() {
    let (world, operator) = World::new(auto(), "{name: PodFailover, value: false}").await;
    world.power_off(&["node4"]);
    world.assert_untouched("whose class has opted out").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_operator_finishes_a_failover_even_if_the_node_has_returned() {
    let (mut world, operator) = World::new(auto(), "").await;
    world.cluster.sim.fault(Fault::every(1).writes().kind("pods").status(500));
    world.power_off(&["node4"]);
    world.cluster.until("the node is fenced", |_| world.admitted() == 0).await;
    operator.kill().await;
    world.cluster.sim.clear_faults();
    world.silent.lock().unwrap().clear();
    let operator = world.cluster.start();
    world.until_failed_over().await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failover_stays_off_after_an_upgrade_until_it_is_switched_on() {
    let (mut world, mut operator) = World::new(None, "").await;
    world.power_off(&["node4"]);
    for wanted in [Wanted::Auto, Wanted::Auto, Wanted::On] {
        operator.stop().await;
        world.cluster.features.pod_failover.get_or_insert_default().wanted = wanted;
        operator = world.cluster.start();
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world.has_pod(), wanted != Wanted::On);
    }
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_only_shared_volumes_is_deleted_once_each_server_has_confirmed_the_fence() {
    let (mut world, operator) = World::new(auto(), "").await;
    world.share(0);
    world.share(1);
    world.silent.lock().unwrap().insert("node4");
    world.assert_untouched("still uses the volume").await;
    world.cluster.data_plane.stop("pvc-2-nfs");
    world.power_off(&[]);
    world.assert_untouched("until the targets and NFS servers").await;
    world.cluster.data_plane.stop("pvc-2-nfs-watch");
    world.cluster.data_plane.restart("pvc-2-nfs");
    sleep(Duration::from_secs(60)).await;
    assert!(world.has_pod() && world.admitted() == 1);

    operator.kill().await;
    world.cluster.data_plane.restart("pvc-2-nfs-watch");
    let operator = world.cluster.start();
    world.until_failed_over().await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_both_kinds_of_volume_fails_over_unless_the_shared_one_has_opted_out() {
    for settings in ["", "{name: PodFailover, value: false}"] {
        let (world, operator) = World::new(auto(), settings).await;
        world.share(1);
        world.power_off(&["node4"]);
        match settings {
            "" => _ = world.until_failed_over().await,
            _ => world.assert_untouched("whose class has opted out").await,
        }
        operator.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_is_fenced_even_if_its_pod_was_deleted_by_force() {
    let (world, operator) = World::new(auto(), "").await;
    world.share(1);
    world.power_off(&["node4"]);
    assert!(world.cluster.sim.delete::<Pod>("shop", "db"));
    world.cluster.until("both volumes are released", |c| c.sim.list::<VolumeAttachment>().is_empty()).await;
    assert_eq!(world.admitted(), 0);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_for_the_longest_delay_of_its_volumes() {
    let (world, operator) = World::new(auto(), "{name: PodFailoverDelay, value: 2m}").await;
    world.power_off(&["node4"]);
    world.assert_untouched("PodFailoverDelay of 120 s").await;
    assert!((20..=46).contains(&world.until_failed_over().await));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_target_of_a_dormant_volume_leaves_a_dead_node() {
    let (mut world, operator) = World::new(auto(), "").await;
    operator.stop().await;
    world.cluster.features.dormant_period = Some(NEVER);
    run_target(&world.cluster, "pvc-1", "node1");
    let operator = world.cluster.start();
    sleep(Duration::from_secs(30)).await;
    world.cluster.data_plane.stop("pvc-1-target");
    world.power_off(&["node1"]);
    sleep(Duration::from_secs(16)).await;
    let pod = json!(world.cluster.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").unwrap().spec.template.spec);
    let required = &pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    assert_eq!(required["nodeSelectorTerms"][0]["matchFields"][0]["values"], json!(["node1"]));
    operator.stop().await;
}
