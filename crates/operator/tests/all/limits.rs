//! I/O limits on a CStorVolume reach the target's file.

use ballast_api::k8s::{CStorVolume, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::support::{Cluster, NAMESPACE};

fn configure(cluster: &Cluster, settings: &str) {
    let config = format!("[{{name: StoragePoolClaim, value: cstor-pool}}, {settings}]");
    let edit = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(labels::CONFIG.into(), config.clone());
    cluster.sim.edit(NAMESPACE, "pvc-1", edit).unwrap();
}

fn limits(cluster: &Cluster) -> Value {
    let data = cluster.sim.get::<ConfigMap>(NAMESPACE, "pvc-1-target").unwrap().data.unwrap();
    let file: Value = serde_json::from_str(&data["volumes.json"]).unwrap();
    json!([file["volumes"][0]["maxIOPS"], file["volumes"][0]["maxMiBPerSecond"]])
}

#[tokio::test(start_paused = true)]
async fn limits_change_without_a_restart_and_survive_a_bad_value() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.volume("pvc-1", 1);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let pod = |c: &Cluster| c.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").unwrap().spec.template;
    let before = pod(&cluster);

    configure(&cluster, "{name: MaxIOPS, value: 500}, {name: MaxMiBPerSecond, value: 20}");
    cluster.until("the limits are set", |c| limits(c) == json!([500, 20])).await;

    configure(&cluster, "{name: MaxIOPS, value: many}");
    let message = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    cluster.until("the bad setting is named", |c| message(c).contains("MaxIOPS")).await;
    assert_eq!(limits(&cluster), json!([500, 20]));

    configure(&cluster, "{name: MaxMiBPerSecond, value: 40}");
    cluster.until("one limit is lifted", |c| limits(c) == json!([null, 40])).await;
    assert_eq!(pod(&cluster), before);
    operator.stop().await;
}
