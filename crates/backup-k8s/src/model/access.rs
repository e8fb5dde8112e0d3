//! What a location's owner lets a namespace do.

use ballast_api::k8s::backup::VolumeBackupLocationSpec;

use super::names;

pub(crate) fn may_use(location: &VolumeBackupLocationSpec, namespace: &str) -> bool {
    location.namespaces.iter().any(|allowed| allowed == "*" || allowed == namespace)
}

pub(crate) fn may_restore(location: &VolumeBackupLocationSpec, namespace: &str, stored: &str) -> bool {
    let owner = names::owner(stored);
    let shared = location.shared_restores.iter().any(|rule| {
        (rule.from == "*" || Some(rule.from.as_str()) == owner) && (rule.to == "*" || rule.to == namespace)
    });
    may_use(location, namespace) && (owner == Some(namespace) || shared)
}

/// Sharing never includes deletion.
pub(crate) fn may_purge(location: &VolumeBackupLocationSpec, namespace: &str, stored: &str) -> bool {
    may_use(location, namespace) && names::owner(stored) == Some(namespace)
}

#[cfg(test)]
mod tests {
    use ballast_api::k8s::backup::SharedRestore;

    use super::*;

    fn location(namespaces: &[&str], shared: &[(&str, &str)]) -> VolumeBackupLocationSpec {
        VolumeBackupLocationSpec {
            namespaces: namespaces.iter().map(|name| (*name).to_owned()).collect(),
            shared_restores: shared
                .iter()
                .map(|&(from, to)| SharedRestore { from: from.into(), to: to.into() })
                .collect(),
            ..VolumeBackupLocationSpec::default()
        }
    }

    #[test]
    fn a_namespace_has_only_its_own_backups() {
        let open = location(&["*"], &[]);
        assert!(may_restore(&open, "shop", "k8s.shop.db.1") && may_purge(&open, "shop", "k8s.shop.db.1"));
        for foreign in ["k8s.shop2.db.1", "k8s.blog.shop.1", "shop.db", "k8s.shop"] {
            assert!(!may_restore(&open, "shop", foreign) && !may_purge(&open, "shop", foreign), "{foreign}");
        }
        assert!(!may_restore(&location(&["blog"], &[("*", "*")]), "shop", "k8s.shop.db.1"));
        assert!(!may_use(&location(&[], &[]), "shop"));
    }

    #[test]
    fn sharing_has_one_direction_and_excludes_deletion() {
        let shared = location(&["*"], &[("shop", "staging"), ("*", "admin")]);
        assert!(may_restore(&shared, "staging", "k8s.shop.db.1"));
        assert!(!may_purge(&shared, "staging", "k8s.shop.db.1"));
        assert!(!may_restore(&shared, "shop", "k8s.staging.db.1"));
        assert!(!may_restore(&shared, "staging", "from-a-laptop"));
        assert!(may_restore(&shared, "admin", "from-a-laptop"));
    }
}
