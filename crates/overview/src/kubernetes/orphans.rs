//! Finds the volumes that have lost their CStorVolume, and therefore appear in no list.

use std::collections::BTreeSet;

use super::{DRIVER, objects};
use crate::model::{Health, Problem};

/// The subject of these problems.
pub const SUBJECT: &str = "orphaned volumes";
const MAX_NAMED: usize = 5;
/// The type of a CStorPool's condition.
const ORPHANED: &str = "OrphanedReplicas";

/// The PVCs whose volume is missing, and the pools that hold such volumes.
pub(super) fn problems(
    volumes: &[objects::Volume],
    persistent: &[objects::PersistentVolume],
    pools: &[objects::Pool],
) -> Vec<Problem> {
    let known: BTreeSet<&str> = volumes.iter().map(|volume| volume.metadata.name.as_str()).collect();
    let dead = persistent.iter().filter_map(|one| {
        let handle = one.spec.csi.as_ref().filter(|csi| csi.driver == DRIVER)?.volume_handle.as_deref()?;
        let ((volume, is_server), claim) = (ballast_share::handle::split(handle), one.spec.claim_ref.as_ref()?);
        let is_dead = one.status.as_ref()?.phase == "Bound" && !is_server && !known.contains(volume);
        is_dead.then(|| format!("{}/{}", claim.namespace.as_deref().unwrap_or_default(), claim.name))
    });
    let has_orphans = |pool: &&objects::Pool| {
        pool.status
            .iter()
            .flat_map(|status| &status.conditions)
            .any(|one| one.type_ == ORPHANED && one.status == "True")
    };
    let holders = pools.iter().filter(has_orphans).map(|pool| pool.metadata.name.clone());
    let found = [
        (Health::Critical, "these PVCs have no CStorVolume, so no pod can attach them", Vec::from_iter(dead)),
        (Health::Degraded, "these pools hold volumes that have no CStorVolume", holders.collect()),
    ];
    let problem = |(severity, what, names): (Health, &str, Vec<String>)| {
        let more =
            if names.len() > MAX_NAMED { format!(" and {} more", names.len() - MAX_NAMED) } else { String::new() };
        Problem {
            severity,
            subject: SUBJECT.to_owned(),
            message: format!("{what}: {}{more}", names[..names.len().min(MAX_NAMED)].join(", ")),
            next_step: Some(String::from("See what can be brought back: `kubectl ballast adopt --dry-run`.")),
        }
    };
    found.into_iter().filter(|(_, _, names)| !names.is_empty()).map(problem).collect()
}
