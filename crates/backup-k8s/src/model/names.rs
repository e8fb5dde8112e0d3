//! Names that are derived from objects, so that a repeated step finds its earlier result.

use ballast_api::SnapshotId;
use jiff::Timestamp;

const STORED_PREFIX: &str = "k8s.";
/// The chart's admission policy for PersistentVolumes has this prefix too.
const TEMPORARY_PREFIX: &str = "ballast-populate-";

/// `k8s.NAMESPACE.PVC.TIME.HASH`, at most 200 bytes. A namespace has no dot, so the name shows its owner.
pub(crate) fn stored(namespace: &str, claim: &str, created: Timestamp, uid: &str) -> String {
    format!("{}{}.{}", prefix(namespace, claim), created.strftime("%Y%m%d-%H%M%S"), hash(uid))
}

/// `k8s.NAMESPACE.`, with which the stored names of exactly this namespace start.
pub(crate) fn namespace_prefix(namespace: &str) -> String {
    format!("{STORED_PREFIX}{namespace}.")
}

/// `k8s.NAMESPACE.PVC.`. Backups of other PVCs of the namespace may start with it too.
pub(crate) fn prefix(namespace: &str, claim: &str) -> String {
    format!("{}{}.", namespace_prefix(namespace), truncated(claim))
}

/// The part of a PVC's name that a stored name holds.
pub(crate) fn truncated(claim: &str) -> &str {
    start(claim, 100)
}

/// The [`truncated`] name of the PVC in a stored name.
pub(crate) fn claim(stored: &str) -> Option<&str> {
    stored.strip_prefix(STORED_PREFIX)?.split_once('.')?.1.rsplitn(3, '.').nth(2)
}

/// Whether a backup of this PVC could have the stored name.
pub(crate) fn is_of(stored: &str, namespace: &str, name: &str) -> bool {
    owner(stored) == Some(namespace) && claim(stored) == Some(truncated(name))
}

/// The VolumeRestore and the temporary PVC that fill the PVC with this uid.
pub(crate) fn temporary(uid: &str) -> String {
    format!("{TEMPORARY_PREFIX}{uid}")
}

pub(crate) fn is_temporary(claim: &str) -> bool {
    claim.starts_with(TEMPORARY_PREFIX)
}

/// As much of an object's name as fits into a label's value.
pub(crate) fn label(name: &str) -> &str {
    start(name, 63)
}

/// The namespace that a stored backup came from; `None` if Kubernetes did not create it.
pub(crate) fn owner(stored: &str) -> Option<&str> {
    Some(stored.strip_prefix(STORED_PREFIX)?.split_once('.')?.0)
}

/// The time in a stored name, which sorts as text; `None` if Kubernetes did not create the backup.
pub(crate) fn time(stored: &str) -> Option<&str> {
    stored.strip_prefix(STORED_PREFIX)?.rsplit('.').nth(1)
}

/// The name of a backup's snapshot in the pools. Its id is the VolumeBackup's uid.
pub(crate) fn snapshot(id: SnapshotId) -> String {
    format!("k8s-backup-{id}")
}

/// What a schedule creates for one PVC in one run, at most 63 bytes.
pub(crate) fn scheduled(schedule: &str, claim: &str, time: Timestamp) -> String {
    let hash = hash(&format!("{schedule}/{claim}"));
    format!("{}-{}-{}-{hash}", start(schedule, 16), start(claim, 23), time.strftime("%Y%m%d-%H%M"))
}

/// A VolumeSnapshot that a revert creates. A later revert of the same name gets another.
pub(crate) fn for_revert(revert: &str, role: &str, uid: &str) -> String {
    format!("{}-{role}-{}", start(revert, 200), hash(uid))
}

fn start(name: &str, bytes: usize) -> &str {
    name[..name.floor_char_boundary(bytes)].trim_end_matches(['-', '.'])
}

/// FNV-1a, which is stable across releases.
pub(crate) fn hash(text: &str) -> String {
    let hash = text.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{hash:08x}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(29), ..ProptestConfig::default() })]

        #[test]
        fn names_are_valid_and_show_their_owner(namespace in "[a-z][a-z0-9-]{0,62}", claim in "[a-z][a-z0-9.-]{0,252}") {
            let name = stored(&namespace, &claim, Timestamp::UNIX_EPOCH, "uid");
            prop_assert!(name.parse::<ballast_backup::BackupName>().is_ok());
            prop_assert_eq!(owner(&name), Some(namespace.as_str()));
            prop_assert!(is_of(&name, &namespace, &claim));
            prop_assert_eq!(time(&name), Some("19700101-000000"));
            prop_assert!(scheduled(&namespace, &claim, Timestamp::UNIX_EPOCH).len() <= 63);
        }
    }

    #[test]
    fn truncated_names_stay_distinct() {
        let name = |claim: &str| scheduled("nightly", claim, Timestamp::UNIX_EPOCH);
        assert_ne!(name("data-of-a-long-named-database-0"), name("data-of-a-long-named-database-1"));
        assert!(name("db").starts_with("nightly-db-19700101-0000-"));
        assert_eq!([owner("db.2026"), owner("k8s.shop")], [None, None]);
    }
}
