//! The durable record of holes in sparse files, which must be preallocated again before use.
//!
//! To punch a hole: withdraw it from the allocator, record it, discard it. To fill it: write and flush
//! zeroes, delete the record, return it to the allocator. A crash in between leaves at worst a recorded
//! hole that still has its space; all holes are punched again after the pool is opened.

use super::Engine;
use crate::alloc::{Bitmap, Run};
use crate::device::DeviceSet;
use crate::error::{PoolError, Result};
use crate::format::holes::{decode_holes, encode_holes, holes_key};
use crate::meta::{Change, MetaStore};
use crate::state::State;

fn change(run: Run, holes: u64) -> Change {
    let key = holes_key(run.device, run.region);
    if holes == 0 { Change::Delete(key) } else { Change::Put(key, encode_holes(holes)) }
}

/// The change that records the current holes of a run's region.
pub(crate) fn record(bitmap: &Bitmap, run: Run) -> Change {
    change(run, bitmap.holes(run.device, run.region))
}

/// Returns a run to the allocator once it is preallocated.
pub(crate) fn fill(engine: &Engine, run: Run) -> Result<()> {
    let rest = engine.state().bitmap().holes(run.device, run.region) & !run.pieces;
    engine.meta.commit(vec![change(run, rest)])?;
    engine.state().fill_holes(run);
    Ok(())
}

/// Loads the holes. Call it after the replay, which frees the last blocks in them.
pub(crate) fn load(state: &mut State, meta: &dyn MetaStore, devices: &DeviceSet) -> Result<()> {
    let bad = |why: &str| PoolError::metadata("the holes of a device", why);
    for (key, value) in meta.scan(b"H", b"I", usize::MAX)? {
        let place = match key.as_slice() {
            [b'H', device, region @ ..] => region.try_into().ok().map(|region| (*device, u32::from_be_bytes(region))),
            _ => None,
        };
        let (Some((device, region)), Some(pieces)) = (place, decode_holes(&value)) else {
            return Err(bad("a value is missing or its checksum is wrong"));
        };
        let run = Run { device: usize::from(device), region, pieces };
        if run.device >= devices.len() || region >= state.bitmap().regions(run.device) {
            return Err(bad("one lies outside the device"));
        }
        let made = state.make_holes(run);
        if made != run {
            // A read of that block fails its checksum.
            tracing::error!(device, region, pieces = run.pieces & !made.pieces, "a block in use lies in a hole");
        }
    }
    (0..devices.len()).filter(|number| devices.is_sparse(*number)).for_each(|number| state.forget_discards(number));
    Ok(())
}

/// Extends the preallocated part over all used blocks, with holes for the free ones between them.
///
/// A sparse file may have been used without preallocation for a while: behind a loop device, or as the
/// missing leg of a mirror with a disk. Call this after [`load`].
pub(crate) fn cover_used_blocks(state: &mut State, meta: &dyn MetaStore, devices: &DeviceSet) -> Result<()> {
    for number in (0..devices.len()).filter(|number| devices.is_sparse(*number)) {
        let (used, superblock) = (state.bitmap().used_end(number), devices.superblock(number));
        if used <= superblock.get().preallocated {
            continue;
        }
        tracing::info!(
            device = devices[number].name,
            "used blocks lie beyond the preallocated part, which is extended"
        );
        let holes = state.preallocate_with_holes(number, used);
        let bitmap = state.bitmap();
        // A crash between these two writes costs speed, but no data.
        superblock.update(|sb| sb.preallocated = bitmap.preallocated_end(number))?;
        meta.commit(holes.into_iter().map(|run| record(bitmap, run)).collect())?;
    }
    Ok(())
}
