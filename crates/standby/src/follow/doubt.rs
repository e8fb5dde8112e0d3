//! Finds backups that a standby cannot follow, although they may be newer than its step. It does no I/O.

use ballast_backup::BackupInfo;

use crate::ancestry::Ancestry;
use crate::catalog::{Catalog, Origin};
use crate::error::Error;
use crate::state::Step;
use crate::time::{is_in_future, is_suspect};

/// Why `step` may not be the source's newest state, or its newest at `until_ms`. The origins are pinned.
pub(super) fn doubt(catalog: &Catalog, origins: &[Origin], step: &Step, until_ms: Option<u64>) -> Option<Error> {
    let mut damaged = origins.iter().filter_map(|it| catalog.damaged_between(it, step.instant_ms, until_ms));
    // In the middle of a journal, a standby needs no checkpoint.
    if (step.backed_up.is_some() || step.is_final)
        && let Some(name) = damaged.next()
    {
        let reason = String::from("it may be a newer backup of this volume; delete it to go on without it");
        return Some(ballast_backup::Error::Corrupt { object: format!("backups/{name}"), reason }.into());
    }
    if until_ms.is_some() {
        return None;
    }
    // A final step is the source's last, whatever its date.
    if is_suspect(step.instant_ms) && !step.is_final {
        return Some(Error::Clock(step.instant_ms));
    }
    origins.iter().find_map(|origin| {
        let named = catalog.named(origin);
        let newest = &named.iter().rfind(|backup| !(step.is_final && is_passed(backup, step, &named)))?.snapshot;
        if is_in_future(newest.taken_ms) {
            return Some(Error::Clock(newest.taken_ms));
        }
        let is_replaced = newest.taken_ms > step.instant_ms && origin.volume_id.as_ref() != Some(&newest.volume_id);
        is_replaced.then(|| Error::SourceReplaced(origin.title.clone()))
    })
}

/// Whether `backup` is a checkpoint of the step's journal up to that step, or of a journal before it.
fn is_passed(backup: &BackupInfo, step: &Step, all: &[&BackupInfo]) -> bool {
    let Some((own, other)) = step.position.zip(backup.journal()) else { return false };
    let mut checkpoints = all.iter().filter(|it| it.journal().is_some_and(|at| own.includes(at)));
    own.includes(other) || checkpoints.any(|checkpoint| Ancestry::of(checkpoint).has(other))
}
