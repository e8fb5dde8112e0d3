//! Moves a target off a dead node before Kubernetes declares that node unreachable.
//!
//! Kubernetes waits about 50 s by default. A wrong guess here costs one restart of the target: the
//! volume's log fences the old one.

use std::collections::BTreeSet;
use std::sync::Arc;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::Published;
use ballast_api::k8s::records::Record as _;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodAffinity, WeightedPodAffinityTerm,
};
use kube::Api;

use crate::context::Context;
use crate::pods::selected_by;

/// The nodes that a target's Deployment avoids.
pub(super) fn excluded(deployment: &Deployment) -> BTreeSet<String> {
    let required = || {
        let affinity = deployment.spec.template.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
        affinity.required_during_scheduling_ignored_during_execution.as_ref()
    };
    let terms = required().into_iter().flat_map(|selector| &selector.node_selector_terms);
    let fields = terms.flat_map(|term| term.match_fields.iter().flatten());
    fields.flat_map(|field| field.values.iter().flatten().cloned()).collect()
}

/// Makes a Deployment avoid exactly these nodes.
pub(super) fn exclude(deployment: &mut Deployment, nodes: &BTreeSet<String>) {
    let Some(pod) = &mut deployment.spec.template.spec else { return };
    // A field requirement takes one value.
    let avoid = |node: &String| NodeSelectorRequirement {
        key: String::from("metadata.name"),
        operator: String::from("NotIn"),
        values: Some(vec![node.clone()]),
    };
    let term = NodeSelectorTerm { match_fields: Some(nodes.iter().map(avoid).collect()), match_expressions: None };
    let affinity = pod.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution =
        (!nodes.is_empty()).then(|| NodeSelector { node_selector_terms: vec![term] });
}

/// Turns a required affinity into a preference. The application may be on a dead node, and cannot
/// leave it before a target has fenced it.
pub(super) fn relax(mut affinity: PodAffinity) -> PodAffinity {
    for pod_affinity_term in affinity.required_during_scheduling_ignored_during_execution.take().into_iter().flatten() {
        let term = WeightedPodAffinityTerm { weight: 100, pod_affinity_term };
        affinity.preferred_during_scheduling_ignored_during_execution.get_or_insert_default().push(term);
    }
    affinity
}

/// Whether the volume is attached to a node whose kubelet is known to be unresponsive.
pub(super) async fn has_dead_initiator(volume: &CStorVolume, context: &Context) -> bool {
    for node in Published::read(volume).ok().flatten().unwrap_or_default().nodes.into_keys() {
        if context.node_heartbeats.confirm_overdue(&node, &context.client).await.unwrap_or(false) {
            return true;
        }
    }
    false
}

/// Of the nodes that an unresponsive target runs on or avoids, those whose kubelet is also
/// unresponsive.
pub(super) async fn dead_nodes(
    volume: &str,
    deployment: &Deployment,
    context: &Context,
) -> kube::Result<BTreeSet<String>> {
    let mut pods = context.target_pods(volume);
    // That cache may not be filled.
    if pods.is_empty() {
        let api: Api<Pod> = Api::namespaced(context.client.clone(), &context.options.namespace);
        pods.extend(api.list(&selected_by(deployment)).await?.into_iter().map(Arc::new));
    }
    let live = pods.into_iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let hosts: BTreeSet<String> = live.filter_map(|pod| pod.spec.as_ref()?.node_name.clone()).collect();
    let avoided = excluded(deployment);
    let mut dead = BTreeSet::new();
    for node in hosts.union(&avoided) {
        if context.node_heartbeats.confirm_overdue(node, &context.client).await? {
            dead.insert(node.clone());
        }
    }
    // A pod that is starting on a live node is left alone.
    Ok(if !hosts.is_empty() && hosts.is_disjoint(&dead) { avoided } else { dead })
}
