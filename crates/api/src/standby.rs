//! What pools and control planes know about standby volumes and continuous backups.

/// Starts the saved target state of a standby volume. It begins with the marker of a restore, so no release serves
/// or reverts such a volume.
pub const STATE_MARKER: &[u8] = b"\xa7RESTORE1STANDBY1";
/// Starts the names of a standby volume's snapshots.
pub const STANDBY_PREFIX: &str = "standby/";
/// Starts the names of the snapshots that a continuous backup takes.
pub const SHIPPING_PREFIX: &str = "shipping/";
/// Starts the name of the snapshot that a planned promotion leaves, until the volume is shipped.
#[doc(hidden)]
pub const PROMOTED_PREFIX: &str = "shipping/promoted/";
/// Starts the name of the snapshot from which a new standby copies its seed.
#[doc(hidden)]
pub const SEED_PREFIX: &str = "standby/seed";
/// Starts the names of the snapshots that show whole states of a standby's source.
#[doc(hidden)]
pub const STEP_PREFIX: &str = "standby/step";
/// The most snapshots with those prefixes in one volume.
pub const MAX_SNAPSHOTS: usize = 64;
/// The most points in one `StandbyView`.
pub const MAX_POINTS: usize = 300;

/// Whether a snapshot belongs to a standby or a continuous backup, and not to a user. Such a name also ends with a
/// UUID, because released versions let users choose these prefixes.
pub fn is_internal(snapshot_name: &str) -> bool {
    [STANDBY_PREFIX, SHIPPING_PREFIX].iter().any(|prefix| snapshot_name.starts_with(prefix))
        && snapshot_name.rsplit('/').next().is_some_and(|last| last.parse::<crate::SnapshotId>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_name_with_the_same_prefix_is_not_internal() {
        let id = crate::SnapshotId::random();
        let names = [format!("standby/step/{id}"), "shipping/march".into(), format!("mine/{id}")];
        assert_eq!(names.map(|name| is_internal(&name)), [true, false, false]);
    }
}
