//! The storage network: pools on the host network, their ports, mutual TLS and the condition.

use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::control::StorageNetworkReport;
use ballast_api::k8s::conditions::NETWORK_FALLBACK;
use ballast_api::k8s::{CStorPool, Condition};
use ballast_operator::options::{StorageNetworkOptions, TlsOptions, Wanted};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PodSpec, Secret, Service};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE, Operator};

const SUBNET: &str = "192.168.10.0/24";

fn start(cluster: &mut Cluster, tls: Wanted, subnet: Option<&str>) -> Operator {
    cluster.features.tls.insert(TlsOptions::default()).wanted = tls;
    cluster.features.storage_network = subnet.map(|subnet| StorageNetworkOptions::new(subnet.parse().unwrap(), 13000));
    cluster.start()
}

fn pods(cluster: &Cluster) -> Vec<PodSpec> {
    let pod = |pool: &CStorPool| cluster.sim.get::<Deployment>(NAMESPACE, &pool.name_any())?.spec.template.spec;
    cluster.pools().iter().filter_map(pod).collect()
}

fn on_host(cluster: &Cluster) -> usize {
    pods(cluster).iter().filter(|pod| pod.host_network == Some(true)).count()
}

fn target_port(cluster: &Cluster) -> IntOrString {
    let service = cluster.sim.get::<Service>(NAMESPACE, &cluster.pool_on("node1")).unwrap();
    service.spec.unwrap().ports.unwrap().remove(0).target_port.unwrap()
}

fn requires_tls(cluster: &Cluster) -> bool {
    cluster.sim.get::<Secret>(NAMESPACE, "ballast-tls-pool").unwrap().data.unwrap()["mode"].0 == b"required"
}

fn condition(cluster: &Cluster) -> Option<Condition> {
    let pool = cluster.sim.get::<CStorPool>("", &cluster.pool_on("node1"))?;
    pool.status?.conditions.into_iter().find(|condition| condition.type_ == NETWORK_FALLBACK)
}

async fn await_condition(cluster: &Cluster, reason: &str, text: &str) {
    cluster
        .until(reason, |c| condition(c).is_some_and(|found| found.reason == reason && found.message.contains(text)))
        .await;
}

#[tokio::test(start_paused = true)]
async fn pools_join_and_leave_the_host_network_one_at_a_time_and_under_tls() {
    let mut cluster = Cluster::new(1, 3);
    let operator = start(&mut cluster, Wanted::On, None);
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let original = pods(&cluster);
    assert_eq!((on_host(&cluster), target_port(&cluster), condition(&cluster)), (0, IntOrString::Int(12000), None));
    operator.stop().await;

    let operator = start(&mut cluster, Wanted::On, Some(SUBNET));
    for count in 1..=3 {
        cluster.until("one more pool has moved", |c| on_host(c) == count).await;
    }
    operator.stop().await;

    let operator = start(&mut cluster, Wanted::Off, None);
    cluster.until("TLS is no longer required", |c| !requires_tls(c)).await;
    assert_eq!(on_host(&cluster), 0);
    assert_eq!(pods(&cluster), original);
    assert_eq!(target_port(&cluster), IntOrString::String(String::from("pool-grpc")));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_stays_off_the_host_network_while_it_accepts_plaintext() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    operator.stop().await;
    let operator = start(&mut cluster, Wanted::On, Some(SUBNET));
    await_condition(&cluster, "StorageNetworkPending", "mutual TLS").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((requires_tls(&cluster), on_host(&cluster)), (false, 0));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_pools_on_a_node_get_their_own_ports() {
    let mut cluster = Cluster::new(1, 1);
    cluster.device("second", "node1");
    let operator = start(&mut cluster, Wanted::On, Some(SUBNET));
    for (name, count) in [("a", 1), ("b", 2)] {
        cluster.claim(name, 1);
        cluster.until_pools(count).await;
    }
    let mut all = Vec::new();
    for container in pods(&cluster).into_iter().flat_map(|pod| pod.containers) {
        let ports: Vec<i32> = container.ports.iter().flatten().filter_map(|port| port.host_port).collect();
        let values: Vec<String> = container.env.into_iter().flatten().filter_map(|variable| variable.value).collect();
        assert!(container.args.unwrap().contains(&format!("[::]:{}", ports[0])));
        assert_eq!(container.liveness_probe.unwrap().grpc.unwrap().port, ports[0]);
        assert!(values.contains(&format!("[::]:{}", ports[1])) && values.contains(&SUBNET.to_owned()), "{values:?}");
        all.extend(ports);
    }
    all.sort_unstable();
    assert_eq!(all, [13000, 13001, 13002, 13003]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_fallback_raises_a_condition_and_the_pools_still_take_replicas() {
    let mut cluster = Cluster::new(1, 3);
    let operator = start(&mut cluster, Wanted::On, Some(SUBNET));
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    await_condition(&cluster, "StorageNetworkPending", "restart").await;

    let mut report = StorageNetworkReport::default();
    report.subnet = SUBNET.to_owned();
    cluster.data_plane.set_storage_network(&report);
    await_condition(&cluster, "NoStorageAddress", "node node1").await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;

    let peer = cluster.sim.get::<CStorPool>("", &cluster.pool_on("node2")).unwrap();
    report.address = Some(String::from("192.168.10.1:13000"));
    report.fallen_back.push(peer.status.unwrap().pool_id.unwrap().parse::<PoolId>().unwrap().to_bytes());
    cluster.data_plane.set_storage_network(&report);
    await_condition(&cluster, "StoragePeerUnreachable", "to node2 failed").await;

    report.fallen_back.clear();
    cluster.data_plane.set_storage_network(&report);
    cluster.until("the condition ends", |c| condition(c).is_none()).await;
    operator.stop().await;
}
