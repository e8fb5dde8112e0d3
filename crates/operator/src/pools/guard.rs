//! The drain guard: an idle pod beside each pool whose node would take data along.
//!
//! A PodDisruptionBudget protects only a pod that runs. A pool's own pod does not while the pool is stopped, or
//! while that pod is replaced. The guard is in the same budget, so it holds back the drain meanwhile.
//!
//! A working guard is never replaced, not even by an upgrade. `kubectl drain` waits only for the pods that it
//! listed at its start, and the second pod of a rolling update would let the budget allow an eviction.

use ballast_api::k8s::{CStorPool, labels};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStrategy};
use k8s_openapi::api::core::v1::{Container, Node, PodSpec, PodTemplateSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kube::{Api, ResourceExt as _};

use super::eviction::WHEN_EMPTY;
use crate::context::Context;
use crate::objects::{GUARD_APP, metadata, owned_by, text_map, unprivileged};
use crate::options::Options;
use crate::{api, nodes, pods};

/// Not [`labels::CSTOR_POOL`], which selects the pool's own pod in the commands that users run.
const GUARDED_POOL: &str = "openebs.io/guarded-pool";
const NOBODY: i64 = 65534;

fn name(pool: &CStorPool) -> String {
    format!("{}-drain-guard", pool.name_any())
}

pub(super) fn exists(pool: &CStorPool, context: &Context) -> bool {
    context.cached(&context.deployments, &name(pool)).is_some()
}

pub(super) fn is_running(pool: &CStorPool, context: &Context) -> bool {
    let deployment = context.unpacked(&context.deployments, &name(pool));
    deployment.and_then(|deployment| deployment.status.as_ref()?.ready_replicas).unwrap_or(0) > 0
}

/// Creates, repairs or deletes the pool's guard, and warns if Kubernetes does not run it.
pub(super) async fn ensure(pool: &CStorPool, is_needed: bool, context: &Context) -> kube::Result<()> {
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    let (name, pool_name) = (name(pool), pool.name_any());
    let current = context.unpacked(&context.deployments, &name);
    if !is_needed {
        return if current.is_some() { api::delete(&deployments, &name).await } else { Ok(()) };
    }
    let is_due = match current {
        // A new operator assumes that every pool has data until it has polled it.
        None => context.observations.was_polled(&pool_name),
        // On a dead node, an unready guard still holds back the drain.
        Some(_) => !is_running(pool, context) && context.observations.fresh(&pool_name).is_some(),
    };
    let (true, Some(node)) = (is_due, context.node(&pool.spec.host_name)) else { return Ok(()) };
    api::ensure(&deployments, &deployment(&context.options, pool, &node), current.as_deref()).await?;
    if let Some(obstacle) = pods::obstacle(&name, context).await {
        let note = format!("do not stop or restart this pool, because {name} does not run: {}", obstacle.message);
        context.publish_event(pool, true, "NoDrainGuard", &note).await;
    }
    Ok(())
}

fn deployment(options: &Options, pool: &CStorPool, node: &Node) -> Deployment {
    let pool_name = pool.name_any();
    let claim = pool.labels().get(labels::STORAGE_POOL_CLAIM).map_or("", String::as_str);
    let selector = [(labels::APP, GUARD_APP), (GUARDED_POOL, pool_name.as_str())];
    let mut pod_labels = text_map(selector);
    pod_labels.extend(text_map([(labels::STORAGE_POOL_CLAIM, claim), (labels::EVICTION, WHEN_EMPTY)]));
    let amounts = |cpu: &str, memory: &str| {
        Some([("cpu", cpu), ("memory", memory)].map(|(name, text)| (name.to_owned(), Quantity(text.to_owned()))).into())
    };
    let container = Container {
        name: String::from("guard"),
        image: Some(options.image.clone()),
        image_pull_policy: Some(options.image_pull_policy.clone()),
        args: Some(vec![String::from("drain-guard")]),
        // A ResourceQuota may require the limits.
        resources: Some(ResourceRequirements {
            requests: amounts("1m", "16Mi"),
            limits: amounts("100m", "64Mi"),
            ..ResourceRequirements::default()
        }),
        security_context: Some(unprivileged(NOBODY)),
        ..Container::default()
    };
    let pod = PodSpec {
        automount_service_account_token: Some(false),
        containers: vec![container],
        enable_service_links: Some(false),
        node_selector: Some(text_map([(labels::HOSTNAME, &pool.spec.host_name)])),
        priority_class_name: options.priority_class.clone(),
        service_account_name: options.service_account.clone(),
        tolerations: Some(nodes::guard_tolerations(node)),
        ..PodSpec::default()
    };
    Deployment {
        metadata: owned_by(metadata(options, &name(pool), selector), pool),
        spec: DeploymentSpec {
            replicas: Some(1),
            revision_history_limit: Some(0),
            selector: LabelSelector { match_labels: Some(text_map(selector)), match_expressions: None },
            strategy: Some(DeploymentStrategy { type_: Some(String::from("Recreate")), rolling_update: None }),
            template: PodTemplateSpec {
                metadata: Some(ObjectMeta { labels: Some(pod_labels), ..ObjectMeta::default() }),
                spec: Some(pod),
            },
            ..DeploymentSpec::default()
        },
        ..Deployment::default()
    }
}
