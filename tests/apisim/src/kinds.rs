//! Resource kinds: their scope, and whether they are built in or custom.

/// A resource kind, identified by the group and plural in its URL. All versions share the same objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind {
    /// API group, empty for the core.
    pub group: String,
    /// Plural name, lower case.
    pub plural: String,
}

impl Kind {
    /// Creates a kind from its API group and plural name.
    pub fn new(group: &str, plural: &str) -> Self {
        Self { group: group.to_owned(), plural: plural.to_owned() }
    }

    /// The kind of a resource type.
    pub fn of<K: kube::Resource<DynamicType = ()>>() -> Self {
        Self::new(&K::group(&()), &K::plural(&()))
    }

    /// Whether the kind is built in. Custom resources are assumed to have no merge keys.
    pub(crate) fn built_in(&self) -> bool {
        !self.group.contains('.') || self.group.ends_with(".k8s.io")
    }

    /// `plural` or `plural.group`, as in error messages.
    pub(crate) fn qualified_name(&self) -> String {
        if self.group.is_empty() { self.plural.clone() } else { format!("{}.{}", self.plural, self.group) }
    }
}

/// The cluster-scoped kinds.
pub(crate) const CLUSTER_SCOPED: [(&str, &str); 14] = [
    ("", "namespaces"),
    ("", "nodes"),
    ("", "persistentvolumes"),
    ("apiextensions.k8s.io", "customresourcedefinitions"),
    ("openebs.io", "cstorpools"),
    ("openebs.io", "disks"),
    ("openebs.io", "storagepoolclaims"),
    ("rbac.authorization.k8s.io", "clusterrolebindings"),
    ("rbac.authorization.k8s.io", "clusterroles"),
    ("scheduling.k8s.io", "priorityclasses"),
    ("storage.k8s.io", "csidrivers"),
    ("storage.k8s.io", "csinodes"),
    ("storage.k8s.io", "storageclasses"),
    ("storage.k8s.io", "volumeattachments"),
];

/// Kinds whose `status` is an ordinary field rather than a subresource.
pub(crate) const PLAIN_STATUS: [(&str, &str); 1] = [("openebs.io", "disks")];

/// Kind names for empty list responses. Other names are learnt from the first stored object.
pub(crate) const NAMES: [(&str, &str, &str); 13] = [
    ("", "configmaps", "ConfigMap"),
    ("", "events", "Event"),
    ("", "namespaces", "Namespace"),
    ("", "nodes", "Node"),
    ("", "persistentvolumeclaims", "PersistentVolumeClaim"),
    ("", "persistentvolumes", "PersistentVolume"),
    ("", "pods", "Pod"),
    ("", "secrets", "Secret"),
    ("", "services", "Service"),
    ("apps", "daemonsets", "DaemonSet"),
    ("apps", "deployments", "Deployment"),
    ("policy", "poddisruptionbudgets", "PodDisruptionBudget"),
    ("storage.k8s.io", "storageclasses", "StorageClass"),
];
