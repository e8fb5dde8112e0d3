//! Clusters that differ from the usual one: an older API server, SELinux, and a node that was not fenced.

use std::time::Duration;

use ballast_apisim::Fault;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use crate::support::Cluster;

#[tokio::test(start_paused = true)]
async fn a_budget_is_written_without_the_field_that_an_old_server_rejects() {
    let mut cluster = Cluster::new(1, 1);
    cluster.sim.fault(Fault::every(2).writes().kind("poddisruptionbudgets").status(500));
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    let is_basic = |budget: &PodDisruptionBudget| budget.spec.as_ref().unwrap().unhealthy_pod_eviction_policy.is_none();
    cluster.until("the budget exists", |c| c.sim.list().iter().any(is_basic)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_sparse_pool_may_write_its_host_path_under_selinux() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    let pod = cluster.sim.list::<Deployment>().remove(0).spec.template.spec.unwrap();
    let security = pod.containers[0].security_context.clone().unwrap();
    assert_eq!(security.se_linux_options.unwrap().type_.as_deref(), Some("spc_t"));
    assert_eq!(security.privileged, None);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_second_node_on_an_in_tree_volume_is_reported() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.volume("pvc-1", 1);
    let warned = |c: &Cluster| c.sim.list::<Event>().iter().any(|e| e.reason.as_deref() == Some("MultipleInitiators"));
    cluster.data_plane.log_in("iqn.a");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(cluster.phase("pvc-1") == "Healthy" && !warned(&cluster));
    cluster.data_plane.log_in("iqn.b");
    cluster.until("the volume has a warning", warned).await;
    operator.stop().await;
}
