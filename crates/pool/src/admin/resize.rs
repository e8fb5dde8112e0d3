//! Uses the new space of devices that have grown since the pool was last opened.
//!
//! The extent area is last on a device, so it simply becomes longer. If the pool needs more metadata
//! space too, the start of the new part becomes an [`Annex`], whose blocks count as used. The label
//! records both before anything is written there.

use crate::alloc::Bitmap;
use crate::device::DeviceSet;
use crate::device::labels::Members;
use crate::format::label::{Annex, Layout};
use crate::format::{BLOCK, pool_block};
use crate::meta::{data_for, region_len};

/// Annexes are whole multiples of this. A smaller one is not worth its place in the label.
const ANNEX_UNIT: u64 = 1 << 20;

/// Updates the sizes in the in-memory labels.
pub(crate) fn enlarge(members: &mut Members) {
    // The conversion of an older metadata store needs its regions as they were. The next opening grows.
    if members.supers[0].meta_len > 0 {
        return;
    }
    for (number, device) in members.devices.iter().enumerate() {
        let before = members.labels[number].layout;
        let more = (device.raw().len() / BLOCK * BLOCK).saturating_sub(before.size);
        // A leg that is missing may be smaller, and must be able to return.
        if more == 0 || device.mirror().is_some_and(|mirror| !mirror.missing().is_empty()) {
            continue;
        }
        let sum = |of: fn(&Layout) -> u64| members.labels.iter().map(|label| of(&label.layout)).sum::<u64>();
        let (total, meta) = (sum(|layout| layout.size) + more, sum(Layout::all_meta_bytes));
        let wanted = if data_for(meta) < total { region_len(total).saturating_sub(meta) } else { 0 };
        let annex = Annex {
            devices: members.labels.len() as u8,
            serial: sum(|layout| layout.annexes.as_slice().len() as u64) as u16,
            offset: before.size,
            bytes: wanted.min(more / 12) / ANNEX_UNIT * ANNEX_UNIT,
        };
        let annexes = if annex.bytes == 0 { Some(before.annexes) } else { before.annexes.with(annex) };
        let Some(annexes) = annexes else {
            tracing::warn!(device = device.name, unused = more, "the device has grown too often; add a device instead");
            continue;
        };
        let now = before.size + more;
        members.labels[number].layout = Layout { size: now, annexes, ..before };
        tracing::info!(
            device = device.name,
            before = before.size,
            now,
            "the device has grown; the pool now uses the new space"
        );
    }
}

/// Marks the blocks of the annexes as used.
pub(crate) fn claim_annexes(bitmap: &mut Bitmap, devices: &DeviceSet) {
    for number in 0..devices.len() {
        devices.layout(number).annexes.blocks().for_each(|block| _ = bitmap.claim(pool_block(number, block)));
    }
}
