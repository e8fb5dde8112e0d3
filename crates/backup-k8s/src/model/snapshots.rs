//! Which of the snapshots taken for backups are still needed.

use std::collections::{HashMap, HashSet};

use ballast_api::SnapshotId;
use ballast_api::control::SnapshotStatus;
use ballast_api::k8s::backup::extended::VolumeBackup;

use super::{COMPLETED, is_in_progress, is_purged, names, phase_of};

/// The id of a snapshot that was taken for a VolumeBackup.
pub(crate) fn automatic(snapshot: &SnapshotStatus) -> Option<SnapshotId> {
    SnapshotId::from_slice(&snapshot.snapshot).ok().filter(|id| snapshot.name == names::snapshot(*id))
}

/// The snapshots to delete from `held`, which lists one volume's, oldest first. `backups` is by uid.
///
/// A snapshot stays while its backup is in progress, or is the newest completed one of its location.
pub(crate) fn obsolete(held: &[SnapshotStatus], backups: &HashMap<String, VolumeBackup>) -> Vec<SnapshotId> {
    let mut has_base = HashSet::new();
    let mut needed = |id: &SnapshotId| {
        backups.get(&id.to_string()).is_some_and(|backup| {
            let is_stored = phase_of(backup) == COMPLETED && !is_purged(backup);
            is_in_progress(backup) || (is_stored && has_base.insert(backup.spec.location.clone()))
        })
    };
    held.iter().rev().filter_map(automatic).filter(|id| !needed(id)).collect()
}

#[cfg(test)]
mod tests {
    use ballast_api::k8s::backup::{VolumeBackupSpec, VolumeBackupStatus};

    use super::*;

    #[test]
    fn each_location_keeps_one_base_and_users_keep_their_snapshots() {
        let id = |number: u8| SnapshotId::from_bytes([number; 16]);
        let cases = [
            (1, "a", "Completed", false),
            (2, "b", "Completed", false),
            (3, "a", "Completed", false),
            (4, "a", "Completed", true),
            (5, "a", "Failed", false),
            (6, "a", "Running", false),
            (7, "a", "", false),
        ];
        let backups = cases.map(|(number, location, phase, purge)| {
            let spec = VolumeBackupSpec { location: location.into(), purge, ..VolumeBackupSpec::default() };
            let status = VolumeBackupStatus { phase: phase.into(), ..VolumeBackupStatus::default() };
            (
                id(number).to_string(),
                VolumeBackup { status: Some(status.into()), ..VolumeBackup::new("b", spec.into()) },
            )
        });
        let snapshot = |id: SnapshotId, name| SnapshotStatus { snapshot: id.to_bytes(), name, ..Default::default() };
        let mut held: Vec<_> = (1..=8).map(|number| snapshot(id(number), names::snapshot(id(number)))).collect();
        held.extend([snapshot(id(9), String::from("snapshot-of-a-user")), snapshot(id(10), names::snapshot(id(1)))]);
        assert_eq!(obsolete(&held, &HashMap::from(backups)), [8, 5, 4, 1].map(id));
    }
}
