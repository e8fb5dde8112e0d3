//! The I/O of a full rebuild.
//!
//! The new map is built in a staging slot. Its blocks are volatile, so a crash before the end leaves
//! no trace. One checkpoint then makes the new slot live and the old one deleted.
//!
//! Invariant: a rebuild only replaces older contents. Its sender may be gone, and the log may have
//! acknowledged later entries since.

use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, VolumeId};
use bytes::Bytes;

use crate::alloc::Bitmap;
use crate::blockmap::versions::{all_versions, whole_version, whole_versions};
use crate::device::Purpose;
use crate::engine::{Engine, backpressure, paging};
use crate::error::{PoolError, Result};
use crate::format::checksum::{NO_HASH, content_hash, is_lost_block};
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::{BLOCK, split_block};
use crate::state::State;
use crate::types::LogMark;

/// Writes blocks that nothing refers to yet, and returns their entries. `blocks` has the address in the
/// volume, the birth and the CRC of each.
pub(crate) fn write_blocks(
    engine: &Engine,
    blocks: impl Iterator<Item = (u64, u64, u32)>,
    payload: &[u8],
) -> Result<Vec<(u64, MapEntry)>> {
    let placed = blocks.zip(write_payload(engine, payload)?).zip(payload.as_chunks::<BLOCK_SIZE>().0);
    let entry = |(((lba, birth, crc), addr), data): (_, &[u8; BLOCK_SIZE])| {
        (
            lba,
            MapEntry::new(addr, birth, crc).with_hash(if is_lost_block(data, crc) {
                NO_HASH
            } else {
                content_hash(data)
            }),
        )
    };
    Ok(placed.map(entry).collect())
}

fn write_payload(engine: &Engine, payload: &[u8]) -> Result<Vec<u64>> {
    let count = (payload.len() / BLOCK_SIZE) as u64;
    let extents =
        backpressure::wait_for_space(engine, count, State::unpromised_availability)?.allocate_unlogged(count)?;
    let mut rest = payload;
    for extent in &extents {
        let (device, block) = split_block(extent.addr);
        let (bytes, tail) = rest.split_at((u64::from(extent.len) * BLOCK) as usize);
        rest = tail;
        let written = engine.devices[device].write_at(block * BLOCK, bytes, Purpose::Payload);
        written.inspect_err(|error| engine.fault(&error.to_string()))?;
    }
    Ok(extents.iter().flat_map(|e| e.addr..e.addr + u64::from(e.len)).collect())
}

/// Maps blocks in a staging slot, as of a generation.
pub(crate) fn map_entries(engine: &Engine, slot: u32, generation: u32, entries: Vec<(u64, MapEntry)>) -> Result<()> {
    loop {
        let mut state = engine.state();
        state.check()?;
        let map = state.replicas().staging(slot)?.map();
        match entries.iter().map(|(lba, _)| lba / LEAF_BLOCKS).find(|leaf| !map.has_leaf(*leaf)) {
            None => return state.stage_entries(slot, generation, entries),
            Some(leaf) => {
                drop(state);
                paging::load_leaf(engine, slot, leaf)?;
            }
        }
    }
}

/// The blocks of all stored leaves of a slot that no longer changes.
pub(crate) fn stored_blocks(engine: &Engine, slot: u32) -> Result<Bitmap> {
    let (mut blocks, volume, has_deltas) = {
        let state = engine.state();
        let rs = state.replicas().get(slot).ok_or(PoolError::Closed)?;
        (state.bitmap().empty_copy(), rs.volume(), rs.map().has_deltas())
    };
    let (meta, mut from) = (&*engine.meta, 0);
    loop {
        let mut stored = whole_versions(meta, slot, from, u64::MAX, 1024)?;
        let Some((last, _)) = stored.last().copied() else { return Ok(blocks) };
        stored.retain(|(number, _)| *number != last);
        stored.extend(whole_versions(meta, slot, last, last + 1, usize::MAX)?);
        for versions in stored.chunk_by(|a, b| a.0 == b.0) {
            let number = versions[0].0;
            let leaves: Vec<Arc<Leaf>> = if has_deltas {
                // Read atomically, because a checkpoint may be compacting them.
                all_versions(meta, volume, slot, number)?.into_iter().map(|version| version.leaf).collect()
            } else {
                versions
                    .iter()
                    .map(|(_, version)| whole_version(meta, volume, slot, number, *version))
                    .collect::<Result<_>>()?
            };
            // Versions share blocks.
            leaves.iter().flat_map(|leaf| leaf.present()).for_each(|(_, entry)| _ = blocks.claim(entry.addr()));
        }
        from = last + 1;
    }
}

/// Swaps the slots and makes that durable. Returns `false` if the caller must try again, because a bulk
/// apply has started or entries were appended.
pub(crate) fn swap(engine: &Engine, old: u32, new: u32, at: LogMark, blob: Bytes, stored: &Bitmap) -> Result<bool> {
    let _exclusive = engine.exclude_checkpoints();
    {
        let mut state = engine.state();
        if !state.can_swap(old, new, at)? {
            return Ok(false);
        }
        state.swap(old, new, at, blob, stored)?;
    }
    checkpoint(engine, new).map(|()| true)
}

/// Checkpoints a slot whose install has begun, and ends the install. The caller excludes other
/// checkpoints.
pub(crate) fn checkpoint(engine: &Engine, slot: u32) -> Result<()> {
    let result = crate::engine::checkpoint::write(engine);
    if let Err(error) = &result {
        engine.fault(&format!("checkpoint failed: {error}"));
    }
    engine.state().end_install(slot);
    engine.signals.space.notify_all();
    result
}

/// Waits until a swap is durable. Until then a replay finds only the old slot.
pub(crate) async fn wait_until_durable(engine: &Engine, volume: VolumeId) -> Result<()> {
    while engine.state().replicas().is_installing(volume) {
        crate::engine::checkpoint::run_and_wait(engine).await?;
    }
    Ok(())
}
