//! The order of events of each provider, with the steps that docs/operate/managed-kubernetes.md gives for it.

use std::time::Duration;

use ballast_api::k8s::{BlockDevice, CStorPool, StoragePoolClaim, labels};
use ballast_operator::options::Wanted;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt as _;
use serde_json::{from_value, json};
use tokio::time::sleep;

use crate::drain::{cordon, may_evict};
use crate::replacement::{
    NODES, allow_witnesses, are_healthy, assert_replaced, destroy, evict_and_destroy, hosts, is_guarded, set_taint,
    three_nodes,
};
use crate::support::{Cluster, NAMESPACE, add_node};

const A_WHILE: Duration = Duration::from_secs(120);

fn label(cluster: &Cluster, node: &str, key: &str, value: &str) {
    cluster.sim.edit("", node, |node: &mut Node| _ = node.labels_mut().insert(key.into(), value.into())).unwrap();
}

fn has_closed_budget(cluster: &Cluster) -> bool {
    cluster.sim.list::<PodDisruptionBudget>().into_iter().any(|budget| json!(budget.spec.unwrap().max_unavailable) == 0)
}

/// With `maxUnavailable` at the number of pools, EKS adds as many nodes, and then marks all old ones at once.
#[tokio::test(start_paused = true)]
async fn eks_marks_all_nodes_and_drains_them_in_any_order() {
    let (cluster, operator) = three_nodes(Wanted::Auto).await;
    for node in NODES {
        label(&cluster, node, "eks.amazonaws.com/nodegroup", "storage");
        add_node(&cluster.sim, &format!("new-{node}"));
    }
    let taints = json!([{"key": "eks.amazonaws.com/nodegroup", "value": "unschedulable", "effect": "NoSchedule"}]);
    for node in NODES {
        cluster.sim.edit("", node, |node: &mut Node| node.spec = from_value(json!({ "taints": taints })).ok()).unwrap();
    }
    sleep(Duration::from_secs(10)).await;
    for node in ["node2", "node3", "node1"] {
        evict_and_destroy(&cluster, node).await;
    }
    assert_replaced(&cluster).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn aks_finds_no_closed_budget_while_the_pools_nodes_are_labelled_to_stay() {
    let (cluster, operator) = three_nodes(Wanted::Auto).await;
    NODES.iter().for_each(|node| label(&cluster, node, "kubernetes.azure.com/agentpool", "storage"));
    cluster.until("the pools are protected", has_closed_budget).await;
    NODES.iter().for_each(|node| label(&cluster, node, "openebs.io/ephemeral", "false"));
    cluster.until("AKS would accept an upgrade", |cluster| !has_closed_budget(cluster)).await;
    NODES.iter().for_each(|node| label(&cluster, node, "openebs.io/ephemeral", "true"));
    cluster.until("the pools are protected again", |cluster| NODES.iter().all(|node| is_guarded(cluster, node))).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn rancher_drains_a_custom_machine_in_place() {
    let (cluster, operator) = three_nodes(Wanted::Auto).await;
    let annotations =
        json!({"cluster.x-k8s.io/machine": "custom-1", "cluster.x-k8s.io/cluster-namespace": "fleet-default"});
    cluster
        .sim
        .edit("", "node1", |node: &mut Node| node.metadata.annotations = from_value(annotations.clone()).ok())
        .unwrap();
    add_node(&cluster.sim, "spare");
    cordon(&cluster, "node1");
    sleep(A_WHILE).await;
    assert!(may_evict(&cluster, "node1") && hosts(&cluster) == "node1 node2 node3", "{}", cluster.dump());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn cluster_api_can_drain_a_dead_machine_once_its_pool_is_given_up() {
    let (cluster, operator) = three_nodes(Wanted::On).await;
    let pool = cluster.pool_on("node1");
    cluster.data_plane.stop(&pool);
    cordon(&cluster, "node1");
    sleep(A_WHILE).await;
    assert!(is_guarded(&cluster, "node1"));
    cluster.annotate(&pool, labels::FORCE_DELETE, Some("true"));
    cluster.sim.delete::<CStorPool>("", &pool);
    let guard = format!("{pool}-drain-guard");
    let has_guard =
        |cluster: &Cluster| cluster.sim.get::<k8s_openapi::api::apps::v1::Deployment>(NAMESPACE, &guard).is_some();
    cluster.until("nothing holds the drain", |cluster| !has_guard(cluster)).await;
    assert!(cluster.sim.delete::<Node>("", "node1"));
    add_node(&cluster.sim, "new-node1");
    let is_repaired = |cluster: &Cluster| {
        allow_witnesses(cluster);
        hosts(cluster) == "new-node1 node2 node3" && cluster.phase("pvc-3") == "Healthy"
    };
    cluster.until("the successor has the replicas", is_repaired).await;
    operator.stop().await;
}

/// Neither autoscaler adds a node for a pool, so the drain waits for one.
#[tokio::test(start_paused = true)]
async fn an_autoscalers_drain_waits_until_a_node_is_added() {
    for taint in ["karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler"] {
        let (cluster, operator) = three_nodes(Wanted::On).await;
        set_taint(&cluster, "node1", taint);
        sleep(A_WHILE).await;
        assert!(!may_evict(&cluster, "node1") && are_healthy(&cluster), "{taint}");
        add_node(&cluster.sim, "new-node1");
        let is_released = |cluster: &Cluster| {
            allow_witnesses(cluster);
            may_evict(cluster, "node1")
        };
        cluster.until("the pool may be evicted", is_released).await;
        destroy(&cluster, "node1");
        cluster
            .until("the pool is replaced", |cluster| hosts(cluster) == "new-node1 node2 node3" && are_healthy(cluster))
            .await;
        operator.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_takes_no_disk_that_another_driver_may_have_attached() {
    let (cluster, operator) = three_nodes(Wanted::Off).await;
    let disk = |name: &str, node: &str, model: &str| {
        let labels = json!({labels::HOSTNAME: node});
        let spec = json!({
            "path": "/dev/sdb", "nodeAttributes": {"nodeName": node}, "capacity": {"storage": 1_u64 << 34},
            "details": {"model": model}, "devlinks": [{"kind": "by-id", "links": [format!("/dev/disk/by-id/{name}")]}],
        });
        let status = json!({"state": "Active", "claimState": "Unclaimed"});
        let device = json!({"metadata": {"name": name, "namespace": NAMESPACE, "labels": labels}, "spec": spec, "status": status});
        cluster.sim.insert::<BlockDevice>(&from_value(device).unwrap()).unwrap();
    };
    let attach = |handle: &str, node: &str| {
        let volume =
            json!({"metadata": {"name": handle}, "spec": {"csi": {"driver": "cloud", "volumeHandle": handle}}});
        cluster.sim.insert::<PersistentVolume>(&from_value(volume).unwrap()).unwrap();
        let spec = json!({"attacher": "cloud", "nodeName": node, "source": {"persistentVolumeName": handle}});
        cluster
            .sim
            .insert::<VolumeAttachment>(&from_value(json!({"metadata": {"name": handle}, "spec": spec})).unwrap())
            .unwrap();
    };
    // Only the disk on node2 carries its handle.
    attach("handle-one", "node1");
    disk("a-lun-0", "node1", "Virtual_Disk");
    disk("local-1", "node1", "Local_NVMe_Disk");
    attach("handle-two", "node2");
    disk("handle-two", "node2", "Virtual_Disk");
    disk("local-2", "node2", "Local_NVMe_Disk");
    sleep(Duration::from_secs(5)).await;
    let claim = json!({"metadata": {"name": "disks"}, "spec": {"type": "disk", "maxPools": 2, "poolSpec": {"poolType": "striped"}}});
    cluster.sim.insert::<StoragePoolClaim>(&from_value(claim).unwrap()).unwrap();
    let taken = |cluster: &Cluster| {
        let pools = cluster.pools().into_iter().filter(|pool| pool.labels()[labels::STORAGE_POOL_CLAIM] == "disks");
        let mut names: Vec<_> = pools.map(|pool| pool.spec.group[0].block_device[0].name.clone()).collect();
        names.sort();
        names
    };
    sleep(A_WHILE).await;
    assert_eq!(taken(&cluster), ["local-2"]);
    let status = json!(cluster.sim.get::<StoragePoolClaim>("", "disks").unwrap().status).to_string();
    assert!(status.contains("cloud may have attached any disk of node node1"), "{status}");

    let name_model = |claim: &mut StoragePoolClaim| {
        claim.annotations_mut().insert("openebs.io/device-model".into(), "local nvme disk".into());
    };
    cluster.sim.edit("", "disks", name_model).unwrap();
    cluster.until("the local disk is taken", |cluster| taken(cluster) == ["local-1", "local-2"]).await;
    operator.stop().await;
}
