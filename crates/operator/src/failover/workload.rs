//! Groups a node's pods by the volumes that they share, and decides which may be failed over. No I/O.
//!
//! A fence takes a volume away from the whole node. So pods that share one go together or not at all.
//! So do a pod and the pods that it owns: KubeVirt attaches a VM's hot-plugged disks through such a pod.

use std::collections::BTreeSet;

use ballast_api::k8s::labels;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Toleration, Volume};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

/// A PVC that is bound to the Ballast CSI volume of this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Ballast(String),
    /// Its class has opted out of failover.
    OptedOut(String),
    /// Mounted over NFS.
    Shared {
        volume: String,
        is_opted_out: bool,
    },
}

/// Why a pod is not failed over. `Display` completes "the pod ...".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("has opted out of failover")]
    OptedOut,
    #[error("has the volume {0:?}, whose class has opted out of failover")]
    ClassOptedOut(String),
    #[error("has the volume {0:?}, which Ballast cannot fence")]
    ForeignVolume(String),
    #[error("has no controller that would create it again")]
    NoController,
    #[error("is bound to its node, or tolerates its loss")]
    Pinned,
}

/// Pods of one node that are connected by shared volumes or by ownership.
#[derive(Debug, Default)]
pub(super) struct Workload {
    /// Only their identities and owners.
    pub(super) pods: Vec<Pod>,
    /// The names of their CStorVolumes.
    pub(super) volumes: BTreeSet<String>,
    /// Those that they mount over NFS. These do not tie a client to the server's pod, which has to move first.
    pub(super) shares: BTreeSet<String>,
    /// The first pod that may not be failed over, as `NAMESPACE/NAME`.
    refused: Option<(String, Refusal)>,
}

impl Workload {
    pub(super) fn without_pods(volume: String) -> Self {
        Self { volumes: [volume].into(), ..Self::default() }
    }

    pub(super) fn of_share_without_pods(volume: String) -> Self {
        Self { shares: [volume].into(), ..Self::default() }
    }

    /// Why these pods are not failed over.
    pub(super) fn refusal(&self) -> Option<String> {
        self.refused.as_ref().map(|(pod, refusal)| format!("pod {pod} {refusal}"))
    }
}

pub(super) fn key(pod: &Pod) -> String {
    format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any())
}

/// Groups the pods that have a Ballast CSI volume. `claim` looks up a PVC by namespace and name.
pub(super) fn group(pods: &[Pod], claim: impl Fn(&str, &str) -> Option<Claim>) -> Vec<Workload> {
    let mut workloads: Vec<Workload> = Vec::new();
    let has_ended = |pod: &Pod| {
        pod.status.as_ref().is_some_and(|status| matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")))
    };
    for pod in pods.iter().filter(|pod| !has_ended(pod)) {
        let mut new = inspect(pod, &claim);
        let (volumes, shares) = (new.volumes.clone(), new.shares.clone());
        let overlaps = |old: &Workload| !old.volumes.is_disjoint(&volumes) || !old.shares.is_disjoint(&shares);
        let is_related = |other: &Pod| owns(pod, other) || owns(other, pod);
        for old in workloads.extract_if(.., |old| overlaps(old) || old.pods.iter().any(is_related)) {
            new.pods.extend(old.pods);
            new.volumes.extend(old.volumes);
            new.shares.extend(old.shares);
            new.refused = old.refused.or(new.refused);
        }
        workloads.push(new);
    }
    workloads.retain(|workload| !workload.shares.is_empty() || !workload.volumes.is_empty());
    workloads
}

fn owns(owner: &Pod, pod: &Pod) -> bool {
    // A reference across namespaces is invalid, and must not let one tenant block another's failover.
    owner.metadata.namespace == pod.metadata.namespace
        && pod.owner_references().iter().any(|reference| Some(&reference.uid) == owner.metadata.uid.as_ref())
}

fn inspect(pod: &Pod, claim: impl Fn(&str, &str) -> Option<Claim>) -> Workload {
    let Some(spec) = &pod.spec else { return Workload::default() };
    let (mut volumes, mut refusal) = (BTreeSet::new(), own_refusal(pod, spec));
    let mut shares = BTreeSet::new();
    for volume in spec.volumes.iter().flatten().filter(|volume| !is_harmless(volume, spec)) {
        let ephemeral = volume.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name_any(), volume.name));
        let name = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone()).or(ephemeral);
        match name.and_then(|name| claim(&pod.namespace().unwrap_or_default(), &name)) {
            Some(Claim::Ballast(name)) => _ = volumes.insert(name),
            Some(Claim::OptedOut(name)) => {
                volumes.insert(name);
                refusal.get_or_insert(Refusal::ClassOptedOut(volume.name.clone()));
            }
            Some(Claim::Shared { volume: name, is_opted_out }) => {
                shares.insert(name);
                if is_opted_out {
                    refusal.get_or_insert(Refusal::ClassOptedOut(volume.name.clone()));
                }
            }
            None => _ = refusal.get_or_insert(Refusal::ForeignVolume(volume.name.clone())),
        }
    }
    let ObjectMeta { name, namespace, uid, owner_references, .. } = pod.metadata.clone();
    let metadata = ObjectMeta { name, namespace, uid, owner_references, ..ObjectMeta::default() };
    Workload {
        pods: vec![Pod { metadata, ..Pod::default() }],
        volumes,
        shares,
        refused: refusal.map(|refusal| (key(pod), refusal)),
    }
}

fn own_refusal(pod: &Pod, spec: &PodSpec) -> Option<Refusal> {
    // Any value that does not clearly say yes opts out.
    let mut choices = [pod.annotations(), pod.labels()].into_iter().filter_map(|map| map.get(labels::POD_FAILOVER));
    if choices.any(|value| !["true", "yes", "on"].contains(&value.trim().to_lowercase().as_str())) {
        return Some(Refusal::OptedOut);
    }
    if !pod.owner_references().iter().any(|owner| owner.controller == Some(true)) {
        return Some(Refusal::NoController);
    }
    // Without this condition, neither the scheduler nor a kubelet has seen the pod: its template names the node.
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let was_scheduled = conditions.any(|condition| condition.type_ == "PodScheduled");
    (!was_scheduled || spec.tolerations.iter().flatten().any(stays_on_dead_node)).then_some(Refusal::Pinned)
}

/// Whether Kubernetes would never evict the pod, as with a DaemonSet's, or could schedule its successor
/// on the tainted node.
fn stays_on_dead_node(toleration: &Toleration) -> bool {
    let matches = |key: &str, effect: &str| {
        let is = |field: &Option<String>, wanted: &str| field.as_deref().is_none_or(|v| v.is_empty() || v == wanted);
        is(&toleration.key, key) && is(&toleration.effect, effect)
    };
    matches(labels::UNRESPONSIVE_TAINT, "NoSchedule")
        || (matches("node.kubernetes.io/unreachable", "NoExecute") && toleration.toleration_seconds.is_none())
}

/// Whether the pod cannot write anything through this volume that outlives it.
fn is_harmless(volume: &Volume, spec: &PodSpec) -> bool {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    let is_read_only = mounts.all(|mount| mount.name != volume.name || mount.read_only == Some(true));
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
        || volume.empty_dir.is_some()
        || volume.image.is_some()
        || (volume.host_path.is_some() && is_read_only)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, claims: &[&str], change: impl FnOnce(&mut Value)) -> Pod {
        let volume = |name: &&str| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } });
        let mut volumes: Vec<Value> = claims.iter().map(volume).collect();
        volumes.extend([
            json!({ "name": "token", "projected": {} }),
            json!({ "name": "tz", "hostPath": { "path": "/" } }),
        ]);
        let owner =
            json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "u", "controller": true });
        let mut pod = json!({
            "metadata": { "name": name, "namespace": "n", "ownerReferences": [owner] },
            "spec": {
                "containers": [{ "name": "c", "volumeMounts": [{ "name": "tz", "mountPath": "/tz", "readOnly": true }] }],
                "tolerations": [{ "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300 }],
                "volumes": volumes,
            },
            "status": { "phase": "Running", "conditions": [{ "type": "PodScheduled", "status": "True" }] },
        });
        change(&mut pod);
        serde_json::from_value(pod).unwrap()
    }

    fn grouped(pods: &[Pod]) -> Vec<Workload> {
        group(pods, |_, name| match name {
            "foreign" => None,
            "a-by-nfs" => Some(Claim::Shared { volume: String::from("a"), is_opted_out: false }),
            "exempt" => Some(Claim::OptedOut(name.to_owned())),
            _ => Some(Claim::Ballast(name.to_owned())),
        })
    }

    #[test]
    fn a_pod_is_refused_unless_all_of_its_storage_can_be_fenced_and_it_would_start_elsewhere() {
        let refusal = |claims: &[&str], change: fn(&mut Value)| {
            grouped(&[pod("p", claims, change)]).remove(0).refused.map(|(_, refusal)| refusal)
        };
        let foreign = |name: &str| Some(Refusal::ForeignVolume(name.to_owned()));
        assert_eq!(refusal(&["a", "b"], |_| {}), None);
        assert_eq!(refusal(&["a", "foreign"], |_| {}), foreign("foreign"));
        assert_eq!(refusal(&["exempt"], |_| {}), Some(Refusal::ClassOptedOut("exempt".into())));
        let changes: [(fn(&mut Value), _); 8] = [
            (|pod| pod["spec"]["volumes"][1] = json!({ "name": "x", "csi": { "driver": "d" } }), foreign("x")),
            (|pod| pod["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = json!(false), foreign("tz")),
            (|pod| pod["metadata"]["annotations"][labels::POD_FAILOVER] = json!("False"), Some(Refusal::OptedOut)),
            (|pod| pod["metadata"]["labels"][labels::POD_FAILOVER] = json!("never"), Some(Refusal::OptedOut)),
            (|pod| pod["metadata"]["ownerReferences"] = json!([]), Some(Refusal::NoController)),
            (|pod| pod["status"]["conditions"] = json!([]), Some(Refusal::Pinned)),
            (|pod| pod["spec"]["tolerations"] = json!([{ "operator": "Exists" }]), Some(Refusal::Pinned)),
            (|pod| pod["spec"]["tolerations"][0]["tolerationSeconds"] = Value::Null, Some(Refusal::Pinned)),
        ];
        for (index, (change, wanted)) in changes.into_iter().enumerate() {
            assert_eq!(refusal(&["a"], change), wanted, "change {index}");
        }
    }

    #[test]
    fn a_virtual_machine_fails_over_only_together_with_its_hot_plugged_disks() {
        for (root, plugged, namespace, wanted) in [
            ("a", "b", "n", (2, false)),
            ("a", "foreign", "n", (2, true)),
            ("foreign", "b", "n", (2, true)),
            ("a", "foreign", "other", (1, false)),
        ] {
            let launcher = pod("launcher", &[root], |pod| pod["metadata"]["uid"] = json!("vm"));
            let attachment = pod("hp-volume", &[plugged], |pod| {
                pod["metadata"]["namespace"] = json!(namespace);
                pod["metadata"]["ownerReferences"][0]["uid"] = json!("vm");
            });
            for pods in [[launcher.clone(), attachment.clone()], [attachment, launcher]] {
                let summary: Vec<_> =
                    grouped(&pods).iter().map(|found| (found.pods.len(), found.refused.is_some())).collect();
                assert_eq!(summary, [wanted], "{root}, and {plugged} in {namespace}");
            }
        }
    }

    #[test]
    fn nfs_clients_stay_together_but_do_not_hold_back_their_server() {
        let pods = [
            pod("server", &["a"], |_| {}),
            pod("one", &["a-by-nfs"], |_| {}),
            pod("two", &["a-by-nfs", "foreign"], |_| {}),
        ];
        let summary: Vec<_> = grouped(&pods).iter().map(|found| (found.pods.len(), found.refused.is_some())).collect();
        assert_eq!(summary, [(1, false), (2, true)]);
    }

    #[test]
    fn pods_that_share_volumes_stay_together() {
        let pods = [
            pod("one", &["a"], |_| {}),
            pod("two", &["b", "foreign"], |_| {}),
            pod("bridge", &["a", "b"], |_| {}),
            pod("alone", &["c"], |_| {}),
            pod("ended", &["c", "foreign"], |pod| pod["status"]["phase"] = json!("Succeeded")),
            pod("other", &["foreign"], |_| {}),
        ];
        let summary: Vec<_> = grouped(&pods).iter().map(|found| (found.pods.len(), found.refusal())).collect();
        let refusal = String::from("pod n/two has the volume \"foreign\", which Ballast cannot fence");
        assert_eq!(summary, [(3, Some(refusal)), (1, None)]);
    }
}
