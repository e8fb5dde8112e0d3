//! Recognises a node that is itself a container, as with kind, k3d, and minikube on Docker.

use std::path::Path;

/// The files by which container engines mark their containers.
const MARKERS: [&str; 2] = [".dockerenv", "run/.containerenv"];
/// Only the initial network namespace has this setting. The kernel's initiators work only there.
const GLOBAL_SETTING: &str = "sys/net/core/netdev_max_backlog";

/// The plugin must be in the node's network namespace. A marker alone may be left over from a machine image's build.
pub(super) fn is_container(proc: &Path, host_root: &Path) -> bool {
    MARKERS.iter().any(|marker| host_root.join(marker).exists()) && !proc.join(GLOBAL_SETTING).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_has_a_marker_and_a_network_namespace_of_its_own() {
        let root = tempfile::tempdir().unwrap();
        let (root, proc) = (root.path(), root.path().join("proc"));
        assert!(!is_container(&proc, root));
        std::fs::write(root.join(".dockerenv"), "").unwrap();
        assert!(is_container(&proc, root));
        std::fs::create_dir_all(proc.join(GLOBAL_SETTING)).unwrap();
        assert!(!is_container(&proc, root));
    }
}
