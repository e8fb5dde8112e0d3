//! Selects the backups of one PVC in a repository.

use ballast_standby::Origin;

use super::claim::key;
use super::names;

/// The prefix alone is not enough: a PVC's name may contain dots, and a long one is truncated.
pub(crate) fn of(namespace: &str, claim: &str) -> Origin {
    let mut origin = Origin::default();
    origin.title = format!("PVC {namespace}/{claim}");
    origin.prefix = names::prefix(namespace, claim);
    origin.labels.insert(key::NAMESPACE.to_owned(), namespace.to_owned());
    origin.labels.insert(key::CLAIM.to_owned(), claim.to_owned());
    origin
}
