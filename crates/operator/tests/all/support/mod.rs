//! The test cluster: a simulated API server, and a fake data plane that follows the objects in it.
#![allow(dead_code, clippy::unwrap_used)]

pub(crate) mod data_plane;
pub(crate) mod scheduler;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::claim::{BlockDeviceList, StoragePoolClaim, StoragePoolClaimSpec};
use ballast_api::k8s::device::{BlockDevice, BlockDeviceSpec, BlockDeviceStatus, NodeAttributes};
use ballast_api::k8s::internal::orphan::Orphan;
use ballast_api::k8s::pool::{CStorPool, PoolSpec};
use ballast_api::k8s::volume::{CStorVolume, CStorVolumeSpec};
use ballast_api::k8s::{BlockDeviceClaim, CStorVolumeReplica, labels};
use ballast_apisim::{ApiSim, Connection};
use ballast_operator::{Features, Options, Processes};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{
    ConfigMap, Node, NodeCondition, NodeStatus, PersistentVolume, PersistentVolumeClaim, Service,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt as _;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use data_plane::FakeDataPlane;

pub(crate) const NAMESPACE: &str = "openebs";

/// An API server with nodes and devices, and the data plane that runs on them.
pub(crate) struct Cluster {
    pub(crate) sim: ApiSim,
    pub(crate) data_plane: Arc<FakeDataPlane>,
    /// The pod image for the next operator that is started.
    pub(crate) image: String,
    /// The features of the next operator that is started.
    pub(crate) features: Features,
    runs: u32,
}

/// A running operator.
pub(crate) struct Operator {
    pub(crate) connection: Connection,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl Cluster {
    pub(crate) fn new(seed: u64, nodes: usize) -> Self {
        let sim = ApiSim::new(seed);
        sim.namespace(NAMESPACE).unwrap();
        (1..=nodes).for_each(|number| add_node(&sim, &format!("node{number}")));
        let data_plane = Arc::new(FakeDataPlane::new(sim.clone()));
        Self { data_plane, sim, image: String::from("ballast:1"), features: Features::default(), runs: 0 }
    }

    /// Starts an operator with a new identity and connection.
    pub(crate) fn start(&mut self) -> Operator {
        self.runs += 1;
        let connection = self.sim.connect(&format!("operator-{}", self.runs));
        let options = Options {
            namespace: NAMESPACE.to_owned(),
            image: self.image.clone(),
            image_pull_policy: String::from("Never"),
            service_account: None,
            priority_class: None,
            sparse_dir: String::from("/var/openebs/sparse"),
            replica_grace_period: Duration::from_secs(60),
            identity: format!("operator-{}", self.runs),
        };
        let (stop, stopped) = oneshot::channel();
        let (client, features) = (connection.client(), self.features.clone());
        let processes: Arc<dyn Processes> = self.data_plane.clone();
        let shutdown = Box::pin(async move { _ = stopped.await });
        let task = tokio::spawn(async move {
            ballast_operator::run_with(client, options, features, processes, shutdown).await.unwrap();
        });
        Operator { connection, stop: Some(stop), task }
    }

    pub(crate) fn claim(&self, name: &str, max_pools: i32) {
        self.claim_of_type(name, max_pools, "striped");
    }

    pub(crate) fn claim_of_type(&self, name: &str, max_pools: i32, pool_type: &str) {
        let pool_spec = PoolSpec { pool_type: pool_type.to_owned(), ..PoolSpec::default() };
        let spec = StoragePoolClaimSpec {
            type_: String::from("sparse"),
            max_pools: Some(max_pools),
            pool_spec,
            ..StoragePoolClaimSpec::default()
        };
        let mut claim = StoragePoolClaim::new(name, spec);
        let config = "- name: PoolResourceLimits\n  value: |-\n      memory: 1Gi\n";
        claim.annotations_mut().insert(labels::CONFIG.to_owned(), config.to_owned());
        self.sim.insert(&claim).unwrap();
    }

    /// Adds a sparse BlockDevice to a node.
    pub(crate) fn device(&self, name: &str, node: &str) {
        self.sim.insert(&device(name, node)).unwrap();
    }

    /// Sets the claim's device list.
    pub(crate) fn list(&self, claim: &str, devices: &[&str]) {
        let block_device_list = devices.iter().map(|name| (*name).to_owned()).collect();
        let list = Some(BlockDeviceList { block_device_list });
        self.sim.edit::<StoragePoolClaim>("", claim, |claim| claim.spec.block_devices = list.clone()).unwrap();
    }

    /// Sets an annotation of a pool, or removes it if `value` is `None`.
    pub(crate) fn annotate(&self, pool: &str, key: &str, value: Option<&str>) {
        let edit = |object: &mut CStorPool| {
            match value {
                Some(value) => object.annotations_mut().insert(key.to_owned(), value.to_owned()),
                None => object.annotations_mut().remove(key),
            };
        };
        self.sim.edit("", pool, edit).unwrap();
    }

    pub(crate) fn volume(&self, name: &str, replicas: i32) {
        self.annotated_volume(name, replicas, &[]);
    }

    pub(crate) fn annotated_volume(&self, name: &str, replicas: i32, annotations: &[(&str, &str)]) {
        let annotations = annotations.iter().map(|&(key, value)| (key.to_owned(), value.to_owned()));
        self.custom_volume(name, replicas, |volume| volume.annotations_mut().extend(annotations));
    }

    pub(crate) fn custom_volume(&self, name: &str, replicas: i32, change: impl FnOnce(&mut CStorVolume)) {
        let spec = CStorVolumeSpec {
            capacity: String::from("1Gi"),
            replication_factor: replicas,
            storage_pool_claim: String::from("cstor-pool"),
            ..CStorVolumeSpec::default()
        };
        let mut volume = CStorVolume::new(name, spec);
        volume.metadata.namespace = Some(NAMESPACE.to_owned());
        let config = "[{name: StoragePoolClaim, value: cstor-pool}]";
        volume.annotations_mut().insert(labels::CONFIG.to_owned(), config.to_owned());
        change(&mut volume);
        self.sim.insert(&volume).unwrap();
    }

    /// Creates PVC shop/db and its PersistentVolume, bound to each other.
    pub(crate) fn bind(&self, volume: &str, reclaim_policy: &str) {
        if self.sim.get::<k8s_openapi::api::core::v1::Namespace>("", "shop").is_none() {
            self.sim.namespace("shop").unwrap();
        }
        let claim = json!({
            "metadata": {"name": "db", "namespace": "shop", "labels": {"app": "db"}},
            "spec": {"volumeName": volume},
        });
        let claim = self.sim.insert::<PersistentVolumeClaim>(&serde_json::from_value(claim).unwrap()).unwrap();
        let spec = json!({
            "csi": {"driver": ballast_api::k8s::attachments::DRIVER, "volumeHandle": volume},
            "claimRef": {"namespace": "shop", "name": "db", "uid": claim.uid()},
            "persistentVolumeReclaimPolicy": reclaim_policy,
        });
        let persistent = json!({"metadata": {"name": volume}, "spec": spec, "status": {"phase": "Bound"}});
        self.sim.insert::<PersistentVolume>(&serde_json::from_value(persistent).unwrap()).unwrap();
    }

    /// Marks CRDs as being deleted, or replaces those with new ones. The caller deletes their objects.
    pub(crate) fn set_terminating(&self, names: &[String], is_terminating: bool) {
        for mut crd in ballast_api::k8s::crds().into_iter().filter(|crd| names.contains(&crd.name_any())) {
            if is_terminating {
                crd.finalizers_mut().push(String::from("customresourcecleanup.apiextensions.k8s.io"));
                self.sim.insert(&crd).unwrap();
                self.sim.delete::<CustomResourceDefinition>("", &crd.name_any());
            } else {
                self.sim
                    .edit("", &crd.name_any(), |crd: &mut CustomResourceDefinition| crd.finalizers_mut().clear())
                    .unwrap();
            }
        }
    }

    /// The operator's records of orphans.
    pub(crate) fn orphans(&self) -> Vec<Orphan> {
        self.sim.list::<ConfigMap>().iter().filter_map(Orphan::of).collect()
    }

    pub(crate) fn phase(&self, volume: &str) -> String {
        self.sim
            .get::<CStorVolume>(NAMESPACE, volume)
            .and_then(|volume| volume.status)
            .map_or_else(|| String::from("none"), |status| status.phase)
    }

    pub(crate) fn message(&self, volume: &str) -> String {
        self.sim.get::<CStorVolume>(NAMESPACE, volume).unwrap().status.unwrap_or_default().message
    }

    /// The nodes of the volume's replicas, sorted and separated by spaces. A witness is left out.
    pub(crate) fn nodes_of(&self, volume: &str) -> String {
        let mut replicas = self.replicas(volume);
        replicas.retain(|replica| !replica.labels().contains_key(ballast_api::k8s::records::WITNESS));
        let mut nodes: Vec<_> = replicas.iter().map(|r| r.annotations()[labels::REPLICA_HOSTNAME].clone()).collect();
        nodes.sort();
        nodes.join(" ")
    }

    /// The name of the pool on a node.
    pub(crate) fn pool_on(&self, node: &str) -> String {
        self.pools().into_iter().find(|pool| pool.spec.host_name == node).unwrap().name_any()
    }

    pub(crate) fn pools(&self) -> Vec<CStorPool> {
        self.sim.list()
    }

    pub(crate) fn replicas(&self, volume: &str) -> Vec<CStorVolumeReplica> {
        let all = self.sim.list::<CStorVolumeReplica>();
        all.into_iter().filter(|r| r.labels().get(labels::CSTOR_VOLUME).is_some_and(|name| name == volume)).collect()
    }

    /// Waits up to 10 minutes of simulated time for `condition`.
    pub(crate) async fn until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..600 {
            if condition(self) {
                return;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        panic!("not within 10 minutes: {description}\n{}", self.dump());
    }

    /// Waits until exactly `count` pools are healthy.
    pub(crate) async fn until_pools(&self, count: usize) {
        let healthy = |cluster: &Self| {
            let healthy = |pool: &CStorPool| pool.status.as_ref().is_some_and(|status| status.phase == "Healthy");
            cluster.pools().iter().filter(|pool| healthy(pool)).count() == count
        };
        self.until("pools are healthy", healthy).await;
    }

    pub(crate) fn dump(&self) -> String {
        let names = ["cstorpools", "cstorvolumes", "cstorvolumereplicas", "storagepoolclaims"];
        let text: Vec<String> = self.sim.snapshot(&names).iter().map(ToString::to_string).collect();
        format!("{}\n{}", text.join("\n"), self.data_plane.dump())
    }

    /// Asserts that no objects or replicas of volumes remain, and that each pool has one
    /// BlockDeviceClaim.
    pub(crate) fn assert_no_volume_remains(&self) {
        assert!(self.sim.list::<CStorVolume>().is_empty(), "{}", self.dump());
        assert!(self.sim.list::<CStorVolumeReplica>().is_empty(), "{}", self.dump());
        let targets = |name: &String| name.ends_with("-target") || name.starts_with("pvc-");
        let mut left: Vec<String> = self.sim.list::<Deployment>().iter().map(|object| object.name_any()).collect();
        left.extend(self.sim.list::<Service>().iter().map(|object| object.name_any()));
        left.extend(self.sim.list::<ConfigMap>().iter().map(|object| object.name_any()));
        assert!(!left.iter().any(targets), "{left:?}");
        assert_eq!(self.data_plane.replica_count(), 0, "{}", self.data_plane.dump());
        let pools = self.sim.list::<CStorPool>().len();
        assert_eq!(self.sim.list::<BlockDeviceClaim>().len(), pools);
    }
}

impl Operator {
    /// Shuts the operator down gracefully.
    pub(crate) async fn stop(mut self) {
        if let Some(stop) = self.stop.take() {
            _ = stop.send(());
        }
        tokio::time::timeout(Duration::from_secs(120), &mut self.task)
            .await
            .expect("the operator stops within 120 s")
            .unwrap();
    }

    /// Simulates a crash: no request in flight continues.
    pub(crate) async fn kill(self) {
        self.connection.freeze();
        self.task.abort();
        _ = self.task.await;
    }
}

/// Adds a ready node with one sparse file.
pub(crate) fn add_node(sim: &ApiSim, name: &str) {
    let mut node = Node::default();
    node.metadata.name = Some(name.to_owned());
    node.labels_mut().insert(labels::HOSTNAME.to_owned(), name.to_owned());
    let ready =
        NodeCondition { type_: String::from("Ready"), status: String::from("True"), ..NodeCondition::default() };
    node.status = Some(NodeStatus { conditions: Some(vec![ready]), ..NodeStatus::default() });
    sim.insert(&node).unwrap();
    sim.insert(&device(&format!("sparse-{name}"), name)).unwrap();
}

fn device(name: &str, node: &str) -> BlockDevice {
    let path = format!("/var/openebs/sparse/{name}.img");
    let spec = BlockDeviceSpec {
        node_attributes: NodeAttributes { node_name: node.to_owned() },
        path,
        partitioned: String::from("No"),
        ..BlockDeviceSpec::default()
    };
    let mut device = BlockDevice::new(name, spec);
    device.metadata.namespace = Some(NAMESPACE.to_owned());
    device.labels_mut().insert(labels::DEVICE_TYPE.to_owned(), String::from("sparse"));
    device.labels_mut().insert(labels::HOSTNAME.to_owned(), node.to_owned());
    device.status = Some(BlockDeviceStatus {
        claim_state: String::from("Unclaimed"),
        state: String::from("Active"),
        ..BlockDeviceStatus::default()
    });
    device
}
