//! Stands in for the Deployment controller and the scheduler, for targets with one pod.

use std::time::Duration;

use ballast_api::k8s::labels;
use ballast_apisim::ApiSim;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use serde_json::{Value, from_value, json};

use super::NAMESPACE;

/// A node with this annotation takes no pod, for a reason that the operator cannot see.
pub(crate) const NO_CAPACITY: &str = "test/no-capacity";

/// Replaces a target's pod whenever its Deployment changes. The pod has the Deployment's name.
pub(crate) async fn run(sim: ApiSim) {
    loop {
        for deployment in sim.list::<Deployment>() {
            let observed = deployment.status.as_ref().and_then(|status| status.observed_generation);
            if deployment.name_any().ends_with("-target") && observed != deployment.metadata.generation {
                roll_out(&sim, &deployment);
            }
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

fn roll_out(sim: &ApiSim, deployment: &Deployment) {
    let (name, template) = (deployment.name_any(), json!(deployment.spec.template));
    let terms = &template["spec"]["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"];
    let score = |node: &Node| -> i64 {
        let host = json!(node.labels()[labels::HOSTNAME]);
        let lists =
            |term: &&Value| term["preference"]["matchExpressions"][0]["values"].as_array().unwrap().contains(&host);
        terms.as_array().unwrap().iter().filter(lists).map(|term| term["weight"].as_i64().unwrap()).sum()
    };
    let feasible = sim.list::<Node>().into_iter().filter(|node| !node.annotations().contains_key(NO_CAPACITY));
    let node = feasible.max_by_key(|node| (score(node), node.name_any())).unwrap();
    let pod = json!({
        "metadata": { "name": name, "namespace": NAMESPACE, "labels": template["metadata"]["labels"] },
        "spec": { "nodeName": node.name_any(), "containers": [] },
        "status": { "phase": "Running" },
    });
    sim.delete::<Pod>(NAMESPACE, &name);
    sim.insert::<Pod>(&from_value(pod).unwrap()).unwrap();
    let generation = deployment.metadata.generation;
    let status = json!({ "observedGeneration": generation, "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1 });
    sim.edit::<Deployment>(NAMESPACE, &name, |stored| stored.status = from_value(status).unwrap()).unwrap();
}
