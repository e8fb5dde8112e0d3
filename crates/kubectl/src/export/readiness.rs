//! Decides whether Ballast could take cStor's place on this cluster and its disks. No I/O.

use super::args::Export;
use super::inventory::Inventory;
use super::preflight::{Finding, finding};
use super::space::Space;
use crate::text::units::size;
use crate::version::{OLDEST_KUBERNETES, major_minor, too_old};

/// `None` if Ballast can be installed.
pub(super) fn version_problem(inventory: &Inventory) -> Option<String> {
    let version = inventory.version.as_deref().unwrap_or_default();
    match major_minor(version) {
        Some(found) if found >= OLDEST_KUBERNETES => None,
        Some(_) => Some(format!("{}. Upgrade it first", too_old(version))),
        None => Some(String::from("its version is not known. Check that you may read /version")),
    }
}

pub(super) fn obstacles(arguments: &Export, inventory: &Inventory, space: &Space) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(problem) = version_problem(inventory) {
        let detail = format!("{problem}, or pass --ignore-version if you restore into another cluster");
        found.push(finding(!arguments.ignore_version, String::from("Kubernetes"), detail));
    }
    for (name, pool) in &space.pools {
        if pool.usable_bytes.is_some_and(|usable| pool.needed_bytes > usable) {
            let detail = format!(
                "its data needs {} without compression, and Ballast could store {} there. Delete data, or pass \
                 --ignore-space if Ballast gets more disks or fewer replicas",
                size(Some(pool.needed_bytes)),
                size(pool.usable_bytes)
            );
            found.push(finding(!arguments.ignore_space, format!("Pool {name}"), detail));
        }
    }
    if space.unchecked_claims > 0 {
        let detail = format!(
            "the pools of {} of the PVCs are not known; check that Ballast's pools will hold each replica of their data",
            space.unchecked_claims
        );
        found.push(finding(false, String::from("Space"), detail));
    }
    found
}
