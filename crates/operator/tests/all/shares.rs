//! The objects of a shared volume's NFS server.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::records::{Record as _, SNAPSHOTS_ONLY};
use ballast_share::records::{Clients, Server, ServerState};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Service};
use kube::ResourceExt as _;
use serde_json::{from_value, json};

use crate::placement::{healthy, racks};
use crate::support::{Cluster, NAMESPACE};

const NAME: &str = "pvc-1-nfs";

fn publish(cluster: &Cluster, nodes: &[&str]) {
    let mut clients = Clients::default();
    nodes.iter().for_each(|node| clients.add(node, false, None).unwrap());
    cluster.sim.edit(NAMESPACE, "pvc-1", |volume: &mut CStorVolume| clients.write(volume)).unwrap();
}

fn server(cluster: &Cluster) -> Server {
    Server::read(&cluster.sim.get(NAMESPACE, "pvc-1").unwrap()).unwrap().unwrap_or_default()
}

/// Whether the Deployment, Service, claim and PersistentVolume exist.
fn objects(Cluster { sim, .. }: &Cluster) -> [bool; 4] {
    [
        sim.get::<Deployment>(NAMESPACE, NAME).is_some(),
        sim.get::<Service>(NAMESPACE, NAME).is_some(),
        sim.get::<PersistentVolumeClaim>(NAMESPACE, NAME).is_some(),
        sim.get::<PersistentVolume>("", NAME).is_some(),
    ]
}

#[tokio::test(start_paused = true)]
async fn server_runs_while_there_are_clients_and_keeps_its_address() {
    let options =
        r#"{"image": "nfs:1", "serviceAccount": "nfs", "seLinuxOptions": {"level": "s0:c1,c2"}}"#.parse().unwrap();
    let (cluster, operator) = racks("abc", |cluster| cluster.features.shares = Some(options)).await;
    healthy(&cluster, "pvc-1", 3, "").await;
    publish(&cluster, &["node1"]);
    cluster.until("the obstacle is reported", |c| c.message("pvc-1").contains("has no PersistentVolume")).await;
    assert_eq!(server(&cluster).state, ServerState::Blocked);

    let secret = json!({ "name": "luks", "namespace": "shop" });
    let csi = json!({ "driver": DRIVER, "volumeHandle": "pvc-1", "nodeStageSecretRef": secret, "readOnly": true });
    let source = json!({ "metadata": { "name": "renamed" }, "spec": { "csi": csi, "mountOptions": ["noatime"] } });
    cluster.sim.insert::<PersistentVolume>(&from_value(source).unwrap()).unwrap();
    cluster.until("the objects exist", |c| objects(c) == [true; 4] && server(c).problem.is_none()).await;
    let own = cluster.sim.get::<PersistentVolume>("", NAME).unwrap();
    let spec = json!(own.spec);
    assert_eq!(spec["csi"], json!({ "driver": DRIVER, "volumeHandle": "pvc-1:nfs", "nodeStageSecretRef": secret }));
    assert_eq!(spec["mountOptions"], json!(["noatime"]));
    let pod = cluster.sim.get::<Deployment>(NAMESPACE, NAME).unwrap().spec.template.spec.unwrap();
    assert_eq!(json!(pod.containers[0].security_context)["seLinuxOptions"], json!({ "level": "s0:c1,c2" }));
    let days = Vec::from_iter(pod.tolerations.unwrap().iter().map(|one| one.toleration_seconds.unwrap() / 86_400));
    assert_eq!(days, [365, 365], "an outage of the kubelet must not evict it");

    let address = server(&cluster).address.unwrap().to_string();
    let services: kube::Api<Service> = kube::Api::namespaced(cluster.sim.client("user"), NAMESPACE);
    services.delete(NAME, &Default::default()).await.unwrap();
    let release = |found: &mut PersistentVolume| found.status = from_value(json!({ "phase": "Released" })).unwrap();
    cluster.sim.edit("", NAME, release).unwrap();
    let is_new = |c: &Cluster| c.sim.get::<PersistentVolume>("", NAME).is_some_and(|found| found.uid() != own.uid());
    cluster.until("they are created again", |c| objects(c) == [true; 4] && is_new(c)).await;
    assert_eq!(cluster.sim.get::<Service>(NAMESPACE, NAME).unwrap().spec.unwrap().cluster_ip, Some(address));

    publish(&cluster, &[]);
    cluster.until("only the pod is gone", |c| objects(c) == [false, true, true, true]).await;
    let retire = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(SNAPSHOTS_ONLY.into(), "true".into());
    cluster.sim.edit(NAMESPACE, "pvc-1", retire).unwrap();
    cluster.until("nothing is left", |c| objects(c) == [false; 4]).await;
    operator.stop().await;
}
