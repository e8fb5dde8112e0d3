//! The objects of NVMe/TCP volumes, and the change of a volume's protocol.

use std::time::Duration;

use ballast_api::Frontend;
use ballast_api::k8s::attachments::{Publication, Published};
use ballast_api::k8s::records::{REQUIRE_ATTACHMENT, Record as _};
use ballast_api::k8s::{CStorVolume, frontend, labels};
use ballast_apisim::{Fault, Verb};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt as _;
use serde_json::{Value, from_value, json};
use tokio::time::sleep;

use crate::placement::{healthy, racks};
use crate::support::{Cluster, NAMESPACE, Operator};

const SETTLE: Duration = Duration::from_secs(30);

fn config(protocol: &str, targets: u32) -> String {
    json!([
        { "name": "StoragePoolClaim", "value": "cstor-pool" },
        { "name": "Protocol", "value": protocol },
        { "name": "TargetReplicas", "value": targets },
    ])
    .to_string()
}

async fn csi_volume(protocol: &str, targets: u32) -> (Cluster, Operator) {
    let (cluster, operator) = racks("abc", |_| {}).await;
    let config = config(protocol, targets);
    cluster.annotated_volume("pvc-1", 3, &[(labels::CONFIG, config.as_str()), (REQUIRE_ATTACHMENT, "true")]);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    (cluster, operator)
}

fn request(cluster: &Cluster, protocol: &str) {
    let set =
        |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(labels::CONFIG.into(), config(protocol, 1));
    cluster.sim.edit(NAMESPACE, "pvc-1", set).unwrap();
}

fn publish(cluster: &Cluster, node: Option<&str>) {
    let mut record = Published::default();
    record.nodes.extend(node.map(|node| (node.into(), Publication::new("user".into(), false, false))));
    cluster.sim.edit(NAMESPACE, "pvc-1", |volume: &mut CStorVolume| record.write(volume)).unwrap();
}

fn protocol(cluster: &Cluster) -> Frontend {
    frontend::current(&cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap())
}

fn template(cluster: &Cluster) -> Value {
    json!(cluster.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").unwrap().spec.template)
}

/// The Service's ports, the target's container and its volume table.
fn objects(cluster: &Cluster) -> [String; 3] {
    let ports = cluster.sim.get::<Service>(NAMESPACE, "pvc-1").unwrap().spec.unwrap().ports;
    let table = cluster.sim.get::<ConfigMap>(NAMESPACE, "pvc-1-target").unwrap().data.unwrap();
    [json!(ports).to_string(), template(cluster)["spec"]["containers"].to_string(), table["volumes.json"].clone()]
}

/// Its finalizer keeps it in the terminating state.
fn add_pod(cluster: &Cluster, name: &str, ready: &str) {
    let labels = template(cluster)["metadata"]["labels"].clone();
    let pod = json!({
        "metadata": { "name": name, "namespace": NAMESPACE, "labels": labels, "finalizers": ["test/hold"] },
        "spec": { "nodeName": "node1", "containers": [] },
        "status": {
            "podIPs": [{ "ip": format!("fd00::{name}") }, { "ip": format!("10.1.0.{name}") }],
            "conditions": [{ "type": "Ready", "status": ready }],
        },
    });
    cluster.sim.insert::<Pod>(&from_value(pod).unwrap()).unwrap();
}

async fn routes(cluster: &Cluster) -> [String; 2] {
    sleep(SETTLE).await;
    [4420, 4421].map(|number| {
        let port = format!("nvme-{number}");
        let slice = cluster.sim.get::<EndpointSlice>(NAMESPACE, &format!("pvc-1-{port}")).unwrap();
        assert_eq!(slice.labels()["kubernetes.io/service-name"], "pvc-1");
        assert_eq!(json!(slice.ports), json!([{ "name": port, "port": number, "protocol": "TCP" }]));
        slice.endpoints.into_iter().flatten().flat_map(|endpoint| endpoint.addresses).collect()
    })
}

#[tokio::test(start_paused = true)]
async fn the_protocol_changes_only_while_the_volume_is_detached() {
    let (cluster, operator) = csi_volume("iscsi", 1).await;
    let iscsi = objects(&cluster);
    assert!(!iscsi.concat().contains("nvme"));
    publish(&cluster, Some("node1"));
    request(&cluster, "nvme");
    cluster.until("the status explains", |c| c.message("pvc-1").contains("when the volume is detached")).await;
    assert_eq!(objects(&cluster), iscsi);

    publish(&cluster, None);
    sleep(SETTLE).await;
    let [ports, container, table] = objects(&cluster);
    assert_eq!(ports.matches(r#""targetPort":"nvme""#).count(), 2);
    assert!(container.contains(r#""--nvme-portal","[::]:4420""#) && container.contains(r#""name":"nvme""#));
    assert!(table.contains(&Frontend::Nvme.qualify("pvc-1")));
    add_pod(&cluster, "1", "True");
    sleep(SETTLE).await;
    assert!(cluster.sim.list::<EndpointSlice>().is_empty());

    request(&cluster, "iscsi");
    sleep(SETTLE).await;
    assert_eq!(objects(&cluster), iscsi);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_attach_that_overtakes_the_operators_write_keeps_its_protocol() {
    let (cluster, operator) = csi_volume("iscsi", 1).await;
    sleep(SETTLE).await;
    cluster.sim.fault(Fault::first(1).on(Verb::Patch).kind("cstorvolumes").delay(Duration::from_secs(5)));
    request(&cluster, "nvme");
    cluster.until("the write is in flight", |c| c.sim.faults_injected() == 1).await;
    publish(&cluster, Some("node1"));
    sleep(SETTLE).await;
    assert_eq!(protocol(&cluster), Frontend::Iscsi);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_in_tree_volume_keeps_iscsi_and_says_so() {
    let (cluster, operator) = racks("abc", |_| {}).await;
    healthy(&cluster, "pvc-1", 3, "{name: Protocol, value: nvme}").await;
    cluster.until("the status explains", |c| c.message("pvc-1").contains("in-tree volumes use iSCSI")).await;
    assert_eq!(protocol(&cluster), Frontend::Iscsi);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn each_port_of_two_targets_keeps_one_ready_pod() {
    let (mut cluster, operator) = csi_volume("nvme", 2).await;
    assert!(!objects(&cluster)[1].contains(r#""name":"nvme""#));
    add_pod(&cluster, "1", "False");
    assert_eq!(routes(&cluster).await, ["", ""]);
    add_pod(&cluster, "5", "True");
    assert_eq!(routes(&cluster).await, ["10.1.0.5", "10.1.0.5"]);
    add_pod(&cluster, "4", "True");
    assert_eq!(routes(&cluster).await, ["10.1.0.5", "10.1.0.4"]);

    operator.stop().await;
    add_pod(&cluster, "3", "True");
    let operator = cluster.start();
    assert_eq!(routes(&cluster).await, ["10.1.0.5", "10.1.0.4"]);
    cluster.sim.delete::<Pod>(NAMESPACE, "5");
    assert_eq!(routes(&cluster).await, ["10.1.0.3", "10.1.0.4"]);
    cluster.sim.delete::<Pod>(NAMESPACE, "4");
    assert_eq!(routes(&cluster).await, ["10.1.0.3", "10.1.0.3"]);

    request(&cluster, "iscsi");
    cluster.until("the slices are deleted", |c| c.sim.list::<EndpointSlice>().is_empty()).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_target_of_the_last_release_is_reached_on_its_only_port() {
    let (cluster, operator) = csi_volume("nvme", 2).await;
    assert!(objects(&cluster)[1].contains(r#""--nvme-portal","[::]:4421""#));
    add_pod(&cluster, "1", "True");
    let make_old = |pod: &mut Pod| _ = pod.labels_mut().insert("openebs.io/nvme-routed".into(), "true".into());
    cluster.sim.edit(NAMESPACE, "1", make_old).unwrap();
    sleep(SETTLE).await;
    let ports: Vec<_> =
        cluster.sim.list::<EndpointSlice>().into_iter().map(|slice| slice.ports.unwrap()[0].port).collect();
    assert_eq!(ports, [Some(4420); 2]);
    operator.stop().await;
}
