//! Finds backups that a standby cannot follow, although they may be newer than its step. It does no I/O.

use ballast_backup::{BackupInfo, BackupName, Position};

use crate::catalog::{Catalog, Origin};
use crate::error::Error;
use crate::state::Step;
use crate::time::{is_in_future, is_suspect};

/// Why `step` may not be the source's newest state, or its newest at `until_ms`. The origins are pinned.
pub(super) fn doubt(catalog: &Catalog, origins: &[Origin], step: &Step, until_ms: Option<u64>) -> Option<Error> {
    let mut damaged = origins.iter().flat_map(|it| catalog.damaged_between(it, step.instant_ms, until_ms));
    // In the middle of a journal, a standby needs no backup but the start of another journal.
    let is_needed = |name: &&BackupName| {
        step.backed_up.is_some() || step.is_final || step.position.is_some_and(|own| is_of_other_journal(name, own))
    };
    if let Some(name) = damaged.find(is_needed) {
        return Some(may_be_newer(name));
    }
    if until_ms.is_some() {
        return None;
    }
    if let Some(ignored_ms) = catalog.ignored_after(step.instant_ms) {
        return Some(Error::Misdated(ignored_ms));
    }
    // A final step is the source's last, whatever its date.
    if is_suspect(step.instant_ms) && !step.is_final {
        return Some(Error::Clock(step.instant_ms));
    }
    origins.iter().find_map(|origin| {
        let named = catalog.named(origin);
        let newest = &named.iter().rfind(|backup| !(step.is_final && is_passed(backup, step, catalog)))?.snapshot;
        if is_in_future(newest.taken_ms) {
            return Some(Error::Clock(newest.taken_ms));
        }
        let is_replaced = newest.taken_ms > step.instant_ms && origin.volume_id.as_ref() != Some(&newest.volume_id);
        is_replaced.then(|| Error::SourceReplaced(origin.title.clone()))
    })
}

/// The error for a backup whose manifest is damaged.
pub(super) fn may_be_newer(name: &BackupName) -> Error {
    let reason = String::from("it may be a newer backup of this volume; delete it to go on without it");
    ballast_backup::Error::Corrupt { object: format!("backups/{name}"), reason }.into()
}

/// Whether the name ends with the [suffix](Position::suffix) of another journal than that of `own`.
fn is_of_other_journal(name: &BackupName, own: Position) -> bool {
    let (name, own) = (name.as_str(), own.suffix());
    !name.ends_with(&own) && name.rfind(".j").is_some_and(|at| name.len() - at == own.len())
}

/// Whether `backup` is a checkpoint of the step's journal up to that step, or of a journal before it.
fn is_passed(backup: &BackupInfo, step: &Step, catalog: &Catalog) -> bool {
    let Some((own, other)) = step.position.zip(backup.journal()) else { return false };
    own.includes(other) || catalog.is_ancestor(other, own)
}
