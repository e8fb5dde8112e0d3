//! Log pages (Base, "Get Log Page command").

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;

use super::identify::{ANA_GROUP, FIRMWARE, Namespace};
use super::limits::MAX_DEPTH;
use super::wire::{put, put_ascii};

pub(super) const ERRORS: u8 = 0x01;
pub(super) const HEALTH: u8 = 0x02;
pub(super) const FIRMWARE_SLOTS: u8 = 0x03;
pub(super) const CHANGED_NAMESPACES: u8 = 0x04;
pub(super) const ANA: u8 = 0x0c;
pub(super) const DISCOVERY: u8 = 0x70;

/// The length of the discovery log's header, and of each entry.
const RECORD: usize = 1024;

/// "Error Information": one unused entry.
pub(super) fn errors() -> Vec<u8> {
    vec![0; 64]
}

/// "SMART / Health Information". A volume does not wear, and its counters are in the metrics.
pub(super) fn health(namespace: &Namespace) -> Vec<u8> {
    /// A volume has no sensor, and the page cannot say so. Tools take 0 K for a fault.
    const NOMINAL_KELVIN: u16 = 293;
    let (mut page, health) = (vec![0; 512], namespace.health);
    // The critical warnings: no spare capacity, and degraded reliability.
    page[0] = u8::from(health.is_full) | u8::from(health.media_errors > 0) << 2;
    put(&mut page, 1, NOMINAL_KELVIN.to_le_bytes());
    // The available spare capacity and its threshold, in percent.
    put(&mut page, 3, [if health.is_full { 0 } else { 100 }, 1]);
    put(&mut page, 160, health.media_errors.to_le_bytes());
    page
}

/// "Firmware Slot Information".
pub(super) fn firmware_slots() -> Vec<u8> {
    let mut page = vec![0; 512];
    page[0] = 1;
    put_ascii(&mut page[8..16], FIRMWARE);
    page
}

/// "Changed Namespace List".
pub(super) fn changed_namespaces(namespace: &Namespace, has_changed: bool) -> Vec<u8> {
    let mut page = vec![0; 4096];
    if has_changed {
        put(&mut page, 0, namespace.id.to_le_bytes());
    }
    page
}

/// "Asymmetric Namespace Access": a header, one group, and its namespace.
pub(super) fn ana(namespace: &Namespace, changes: u64, groups_only: bool) -> Vec<u8> {
    let mut page = vec![0; 48];
    put(&mut page, 0, changes.to_le_bytes());
    page[8] = 1;
    put(&mut page, 16, ANA_GROUP.to_le_bytes());
    page[32] = namespace.ana as u8;
    if !groups_only {
        page[20] = 1;
        page.extend(namespace.id.to_le_bytes());
    }
    page
}

/// "Discovery Log Page". Its generation is a hash of its content, which reveals nothing about other hosts' volumes.
pub(super) fn discovery(subsystems: &[String], portals: &[SocketAddr]) -> Vec<u8> {
    let paths: Vec<_> = subsystems.iter().flat_map(|nqn| portals.iter().map(move |portal| (nqn, portal))).collect();
    let mut page = vec![0; RECORD * (1 + paths.len())];
    let mut generation = DefaultHasher::new();
    paths.hash(&mut generation);
    put(&mut page, 0, (generation.finish() as u32).to_le_bytes());
    put(&mut page, 8, (paths.len() as u64).to_le_bytes());
    for (entry, (nqn, portal)) in page.as_chunks_mut::<RECORD>().0.iter_mut().skip(1).zip(paths) {
        // TCP, the address family, an NVM subsystem, and no secure channel required.
        put(entry, 0, [3, if portal.is_ipv4() { 1 } else { 2 }, 2, 2]);
        // The port id, any controller, and the largest admin queue.
        put(entry, 4, [portal.port(), u16::MAX, MAX_DEPTH].map(u16::to_le_bytes).as_flattened());
        put_ascii(&mut entry[32..64], &portal.port().to_string());
        put(entry, 256, nqn);
        put_ascii(&mut entry[512..768], &portal.ip().to_string());
    }
    page
}
