//! Whether a node is being drained, and whether it will return with its disks. No I/O.

use std::collections::BTreeSet;

use ballast_api::k8s::{CStorPool, labels};
use k8s_openapi::api::core::v1::{Node, PodSpec, Taint, Toleration};
use kube::ResourceExt as _;

use crate::options::Wanted;

/// The node label that overrides the operator's setting.
const EPHEMERAL: &str = "openebs.io/ephemeral";
/// Labels of nodes that their provider replaces in an upgrade.
const MANAGED_LABELS: [&str; 7] = [
    "cloud.google.com/gke-nodepool",
    "doks.digitalocean.com/node-pool",
    "eks.amazonaws.com/nodegroup",
    "alpha.eksctl.io/nodegroup-name",
    "karpenter.sh/nodepool",
    "kops.k8s.io/instancegroup",
    "kubernetes.azure.com/agentpool",
];
/// Cluster API marks its nodes with an annotation instead.
const MACHINE_ANNOTATION: &str = "cluster.x-k8s.io/machine";
/// Karpenter renamed its taint in version 1.0. It deletes a node without evicting the pods that tolerate this.
const KARPENTER_TAINTS: [&str; 2] = ["karpenter.sh/disrupted", "karpenter.sh/disruption"];
/// Autoscalers set these instead of a cordon.
const DELETION_TAINTS: [&str; 3] = ["ToBeDeletedByClusterAutoscaler", KARPENTER_TAINTS[0], KARPENTER_TAINTS[1]];
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";
/// The prefix of the taints that follow a node's conditions.
const CONDITION_TAINTS: &str = "node.kubernetes.io/";
/// The key and value of the taint that EKS puts on the old nodes of an update.
const EKS_TAINT: (&str, Option<&str>) = ("eks.amazonaws.com/nodegroup", Some("unschedulable"));

fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
}

fn is_terminating(node: &Node) -> bool {
    let announces_deletion = |taint: &Taint| {
        DELETION_TAINTS.contains(&taint.key.as_str()) || (taint.key.as_str(), taint.value.as_deref()) == EKS_TAINT
    };
    node.metadata.deletion_timestamp.is_some() || taints(node).any(announces_deletion)
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let [key, operator, value, effect] = [&toleration.key, &toleration.operator, &toleration.value, &toleration.effect]
        .map(|field| field.as_deref().unwrap_or_default());
    (key.is_empty() || key == taint.key)
        && (effect.is_empty() || effect == taint.effect)
        && (operator == "Exists" || value == taint.value.as_deref().unwrap_or_default())
}

/// Whether the node's taints admit a pod with these tolerations.
pub(crate) fn admits(node: &Node, tolerations: &[Toleration]) -> bool {
    taints(node).all(|taint| taint.effect == "PreferNoSchedule" || tolerations.iter().any(|one| tolerates(one, taint)))
}

fn toleration(key: Option<&str>, effect: &str) -> Toleration {
    let [key, operator, effect] = [key, Some("Exists"), Some(effect)].map(|field| field.map(str::to_owned));
    Toleration { key, operator, effect, ..Toleration::default() }
}

/// Admits a pod to this node, also during a drain. A drainer may add a taint of its own.
pub(crate) fn drain_tolerations(node: &Node) -> Vec<Toleration> {
    let lasting = taints(node).filter(|taint| taint.effect == "NoSchedule" && !taint.key.starts_with(CONDITION_TAINTS));
    let known = [CORDON_TAINT, EKS_TAINT.0].into_iter().chain(DELETION_TAINTS);
    let keys: BTreeSet<&str> = known.chain(lasting.map(|taint| taint.key.as_str())).collect();
    keys.into_iter().map(|key| toleration(Some(key), "NoSchedule")).collect()
}

/// Admits a drain guard to this node, and lets nothing but a refusable eviction remove it.
pub(crate) fn guard_tolerations(node: &Node) -> Vec<Toleration> {
    let mut tolerations = drain_tolerations(node);
    tolerations.retain(|one| !one.key.as_deref().is_some_and(|key| KARPENTER_TAINTS.contains(&key)));
    tolerations.push(toleration(None, "NoExecute"));
    tolerations
}

/// Whether a preferred node affinity can bring the pod to this node. With the scheduler's default weights, even a
/// PreferNoSchedule taint outweighs it.
pub(crate) fn can_attract(node: &Node, pod: &PodSpec) -> bool {
    pod.node_selector.iter().flatten().all(|(key, value)| node.labels().get(key) == Some(value))
        && taints(node).all(|taint| pod.tolerations.iter().flatten().any(|one| tolerates(one, taint)))
}

/// The name by which pools and `spec.preferredNode` refer to the node.
pub(crate) fn host_of(node: &Node) -> String {
    node.labels().get(labels::HOSTNAME).cloned().unwrap_or_else(|| node.name_any())
}

/// Whether the node is cordoned, or marked for deletion.
pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or(false) || is_terminating(node)
}

/// Whether the machine was added to one of Rancher's custom clusters. Rancher upgrades it in place, and cannot replace it.
fn is_registered_with_rancher(node: &Node) -> bool {
    let starts_with =
        |key: &str, prefix: &str| node.annotations().get(key).is_some_and(|value| value.starts_with(prefix));
    starts_with(MACHINE_ANNOTATION, "custom-")
        && starts_with("cluster.x-k8s.io/cluster-namespace", "fleet-")
        && !node.annotations().contains_key("cluster.x-k8s.io/owner-kind")
}

/// Whether a drain ends with the loss of the node's disks.
pub(crate) fn is_ephemeral(node: &Node, setting: Option<Wanted>) -> bool {
    match (node.labels().get(EPHEMERAL), setting) {
        _ if is_terminating(node) => true,
        // A mistyped value must not expose the data.
        (Some(value), _) => !value.eq_ignore_ascii_case("false"),
        (None, Some(Wanted::On)) => true,
        (None, Some(Wanted::Off) | None) => false,
        (None, Some(Wanted::Auto)) => {
            MANAGED_LABELS.iter().any(|label| node.labels().contains_key(*label))
                || (node.annotations().contains_key(MACHINE_ANNOTATION) && !is_registered_with_rancher(node))
        }
    }
}

/// The state of a pool that is losing its node. It is stored on the CStorPool, which outlives the Node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// Its ephemeral node is being drained, so its replicas move out.
    Emptying,
    /// It has since reported that it holds no replica.
    Emptied,
    /// Its Node was deleted before that. Its disks may still turn up.
    NodeGone,
}

impl Departure {
    pub(crate) const ANNOTATION: &str = "openebs.io/departure";

    pub(crate) fn of(pool: &CStorPool) -> Option<Self> {
        let value = pool.annotations().get(Self::ANNOTATION)?;
        [Self::Emptying, Self::Emptied, Self::NodeGone].into_iter().find(|state| state.as_str() == value)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Emptying => "emptying",
            Self::Emptied => "emptied",
            Self::NodeGone => "node-gone",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_taint_needs_a_matching_toleration_and_only_one_value_of_the_eks_taint_is_a_cordon() {
        let node = |value: &str| {
            let taint = json!({ "key": EKS_TAINT.0, "value": value, "effect": "NoSchedule" });
            serde_json::from_value(json!({ "spec": { "taints": [taint] } })).unwrap()
        };
        assert!(is_cordoned(&node("unschedulable")) && !is_cordoned(&node("storage")));
        for (toleration, expected) in [
            (json!({ "operator": "Exists" }), true),
            (json!({ "key": EKS_TAINT.0, "value": "storage" }), true),
            (json!({ "key": EKS_TAINT.0, "value": "gpu" }), false),
            (json!({ "key": "other", "operator": "Exists" }), false),
            (json!({ "operator": "Exists", "effect": "NoExecute" }), false),
        ] {
            assert_eq!(admits(&node("storage"), &[serde_json::from_value(toleration).unwrap()]), expected);
        }
    }

    #[test]
    fn a_guard_tolerates_its_node_but_never_karpenters_taint() {
        let node = |taints: &[(&str, &str)]| -> Node {
            let taints: Vec<_> = taints.iter().map(|(key, effect)| json!({ "key": key, "effect": effect })).collect();
            serde_json::from_value(json!({ "spec": { "taints": taints } })).unwrap()
        };
        let dedicated = ("storage", "NoSchedule");
        let tolerations = guard_tolerations(&node(&[dedicated]));
        for (taint, is_admitted) in [
            ((CORDON_TAINT, "NoSchedule"), true),
            (("ToBeDeletedByClusterAutoscaler", "NoSchedule"), true),
            (("node.kubernetes.io/unreachable", "NoExecute"), true),
            (("node.kubernetes.io/unreachable", "NoSchedule"), false),
            (("karpenter.sh/disrupted", "NoSchedule"), false),
        ] {
            let node = node(&[dedicated, taint]);
            assert_eq!(admits(&node, &tolerations), is_admitted, "{taint:?}");
            assert_eq!(guard_tolerations(&node), tolerations, "{taint:?}");
        }
        let drained = node(&[dedicated, ("karpenter.sh/disrupted", "NoSchedule"), ("example.com/drain", "NoSchedule")]);
        assert!(admits(&drained, &drain_tolerations(&drained)));
    }

    #[test]
    fn only_ranchers_custom_machines_are_expected_to_return() {
        for (machine, namespace, owner, expected) in [
            ("custom-d8ea5ba6e941", "fleet-default", None, false),
            ("custom-pool-7f9c4-x2x4z", "fleet-default", Some("MachineSet"), true),
            ("custom-1", "default", None, true),
            ("workers-1", "fleet-default", None, true),
        ] {
            let mut node = Node::default();
            let pairs = [("machine", Some(machine)), ("cluster-namespace", Some(namespace)), ("owner-kind", owner)];
            let pairs = pairs
                .into_iter()
                .filter_map(|(key, value)| Some((format!("cluster.x-k8s.io/{key}"), value?.to_owned())));
            node.annotations_mut().extend(pairs);
            assert_eq!(is_ephemeral(&node, Some(Wanted::Auto)), expected, "{machine}");
        }
    }

    #[test]
    fn a_deletion_taint_outranks_the_label_which_outranks_the_setting() {
        let managed = "eks.amazonaws.com/nodegroup";
        for (labels, taint, expected) in [
            (json!({}), "DeletionCandidateOfClusterAutoscaler", [false, false, true]),
            (json!({ managed: "a" }), "other", [false, true, true]),
            (json!({ managed: "a", EPHEMERAL: "false" }), "other", [false; 3]),
            (json!({ EPHEMERAL: "yes" }), "other", [true; 3]),
            (json!({ EPHEMERAL: "false" }), "ToBeDeletedByClusterAutoscaler", [true; 3]),
        ] {
            let spec = json!({ "taints": [{ "key": taint, "effect": "NoSchedule" }] });
            let node = serde_json::from_value(json!({ "metadata": { "labels": labels }, "spec": spec })).unwrap();
            let found = [Wanted::Off, Wanted::Auto, Wanted::On].map(|setting| is_ephemeral(&node, Some(setting)));
            assert_eq!(found, expected, "{labels} {taint}");
        }
    }
}
