//! Uses the new space of devices that have grown since the pool was last opened.
//!
//! The data area is last on a device, so it simply becomes longer. The label gets the new size before
//! anything is written there. Space that the metadata region could not describe is left unused.

use crate::device::labels::Members;
use crate::format::BLOCK;
use crate::format::label::Layout;
use crate::meta::data_for;

/// Notes the new sizes in the labels that are in memory.
pub(crate) fn enlarge(members: &mut Members) {
    let sum = |of: fn(&Layout) -> u64| members.labels.iter().map(|label| of(&label.layout)).sum::<u64>();
    let mut room = data_for(sum(|layout| layout.meta_bytes)).saturating_sub(sum(|layout| layout.size)) / BLOCK * BLOCK;
    for (label, device) in members.labels.iter_mut().zip(&members.devices) {
        let (before, size) = (label.layout.size, device.raw().len() / BLOCK * BLOCK);
        // A side that is not there may be smaller, and must be able to come back.
        let is_whole = device.mirror().is_none_or(|mirror| mirror.missing().is_empty());
        let more = if is_whole { size.saturating_sub(before) } else { 0 };
        let used = more.min(room);
        room -= used;
        label.layout.size += used;
        if used > 0 {
            tracing::info!(
                device = device.name,
                before,
                now = label.layout.size,
                "the device has grown; the pool now uses the new space"
            );
        }
        if used < more {
            tracing::warn!(
                device = device.name,
                unused = more - used,
                "the metadata region is too small for all of the device's new space; add a device instead"
            );
        }
    }
}
