//! Log pages (Base, "Get Log Page command").

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;

use super::command::NAMESPACE;
use super::identify::{ANA_GROUP, AnaState, FIRMWARE};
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
pub(super) fn health() -> Vec<u8> {
    let mut page = vec![0; 512];
    page[3] = 100; // available spare, in percent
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
pub(super) fn changed_namespaces(has_changed: bool) -> Vec<u8> {
    let mut page = vec![0; 4096];
    if has_changed {
        put(&mut page, 0, NAMESPACE.to_le_bytes());
    }
    page
}

/// "Asymmetric Namespace Access": a header, one group, and its namespace.
pub(super) fn ana(state: AnaState, changes: u64, groups_only: bool) -> Vec<u8> {
    let mut page = vec![0; 48];
    put(&mut page, 0, changes.to_le_bytes());
    page[8] = 1;
    put(&mut page, 16, ANA_GROUP.to_le_bytes());
    page[32] = state as u8;
    if !groups_only {
        page[20] = 1;
        page.extend(NAMESPACE.to_le_bytes());
    }
    page
}

/// "Discovery Log Page". Its generation is a hash of its content, which reveals nothing about other hosts' volumes.
pub(super) fn discovery(subsystems: &[String], portal: SocketAddr) -> Vec<u8> {
    let mut page = vec![0; RECORD * (1 + subsystems.len())];
    let mut generation = DefaultHasher::new();
    subsystems.hash(&mut generation);
    put(&mut page, 0, (generation.finish() as u32).to_le_bytes());
    put(&mut page, 8, (subsystems.len() as u64).to_le_bytes());
    for (entry, nqn) in page.chunks_exact_mut(RECORD).skip(1).zip(subsystems) {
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
