//! Repairs a damaged block in place. No other payload is ever overwritten.
//!
//! The good copy comes from another mirror leg or, failing that, another replica, which finds it by
//! its [`BlockVersion`]. A block is pinned under the lock until the write completes, so that it cannot
//! be reallocated meanwhile.
//!
//! A repair is not flushed. If a crash brings the damage back, it is repaired again. If the device
//! cannot read the repair back, the good copy is kept in memory.

use std::sync::atomic::Ordering;

use ballast_api::BLOCK_SIZE;
use bytes::Bytes;

use super::version::{self, BlockVersion, Place};
use crate::device::mirror::Cause;
use crate::device::{AlignedBuf, Purpose};
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result};
use crate::format::checksum::UNKNOWN_CRC;
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::{BLOCK, split_block};
use crate::state::{Kind, State};

/// Blocks that are not reallocated while this lives.
pub(crate) struct Pinned<'a> {
    engine: &'a Engine,
    blocks: Vec<u64>,
}

impl<'a> Pinned<'a> {
    pub(crate) fn new(engine: &'a Engine, state: &mut State, blocks: impl Iterator<Item = u64>) -> Self {
        let blocks: Vec<u64> = blocks.filter(|addr| *addr != 0).collect();
        state.pin(&blocks);
        Self { engine, blocks }
    }
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        self.engine.state().unpin(&self.blocks);
    }
}

/// The versions of a block with this CRC that the map, the snapshots or the log hold, and their pins.
pub(crate) fn pin_places(engine: &Engine, slot: u32, lba: u64, crc: u32) -> Result<(Vec<Place>, Pinned<'_>)> {
    let capacity = engine.state().replicas().live(slot)?.log_capacity();
    if lba >= capacity {
        return Err(PoolError::OutOfRange { lba, count: 1, capacity });
    }
    let found = paging::with_views(engine, slot, lba / LEAF_BLOCKS, |state, views| {
        let views = views.iter().map(|(generation, leaf)| (*generation, leaf.entries[(lba % LEAF_BLOCKS) as usize]));
        // The blocks of a deleted replica may have been reused.
        let rs = state.replicas().get(slot).filter(|rs| rs.kind() == Kind::Live);
        let places = rs.map(|rs| version::places(rs, lba, crc, views)).unwrap_or_default();
        let pinned = Pinned::new(engine, state, places.iter().map(|place| place.addr));
        (places, pinned)
    });
    found?.ok_or(PoolError::Closed)
}

/// Whether every copy of a block on the media is `good`.
pub(crate) fn is_good(engine: &Engine, addr: u64, good: impl Fn(&[u8]) -> bool) -> bool {
    let (device, block) = split_block(addr);
    engine
        .devices
        .get(device)
        .is_some_and(|device| device.bad_copies(block * BLOCK, 1, &|_, bytes| good(bytes)).is_empty())
}

/// Reads a pinned block from any mirror leg that has it, and repairs the other legs.
pub(crate) fn read_place(engine: &Engine, place: &Place) -> Option<Bytes> {
    let ((device, block), mut buf) = (split_block(place.addr), vec![0; BLOCK_SIZE]);
    let good = |bytes: &[u8]| place.version.matches(bytes);
    let restored = engine.devices.get(device)?.restore(block * BLOCK, &mut buf, &good, Cause::Damage, "a block");
    matches!(restored, Ok(true)).then(|| buf.into())
}

/// An intact copy of `wanted`, to repair another replica with.
pub(crate) fn copy_of(engine: &Engine, slot: u32, wanted: &BlockVersion) -> Result<Option<Bytes>> {
    let (places, _pinned) = pin_places(engine, slot, wanted.lba().0, wanted.crc())?;
    let (same, others): (Vec<_>, Vec<_>) = places.iter().partition(|place| wanted.is_held_by(&place.version));
    // With a hash, any version that has the same contents will do.
    let candidates = same.into_iter().chain(others.into_iter().filter(|_| wanted.has_hash()));
    Ok(candidates.filter_map(|place| read_place(engine, place)).find(|copy| wanted.matches(copy)))
}

/// Whether the device fails to read any copy of a block, which may then still be intact.
pub(crate) fn has_read_error(engine: &Engine, addr: u64) -> bool {
    let (device, block) = split_block(addr);
    engine.devices.get(device).is_some_and(|device| !device.bad_copies(block * BLOCK, 1, &|_, _| true).is_empty())
}

/// Whether the replica certainly has no intact copy of `wanted`.
pub(crate) fn lacks(engine: &Engine, slot: u32, wanted: &BlockVersion) -> Result<bool> {
    let (mut places, _pinned) = pin_places(engine, slot, wanted.lba().0, wanted.crc())?;
    // Its CRC was lost with a map leaf, so this replica may have it under the right one.
    if wanted.crc() == UNKNOWN_CRC && places.is_empty() {
        return Ok(false);
    }
    // If none is known to be this version, any of them may be.
    if places.iter().any(|place| wanted.is_held_by(&place.version)) {
        places.retain(|place| wanted.is_held_by(&place.version));
    }
    // One read decides: between two, a read error could start or end.
    let is_wrong = |place: &Place| {
        let (device, block) = split_block(place.addr);
        let differs = |_, bytes: &[u8]| !(wanted.matches(bytes) && place.version.matches(bytes));
        engine.devices[device].bad_copies(block * BLOCK, 1, &differs).is_empty()
    };
    Ok(places.iter().all(is_wrong))
}

/// The contents with this CRC, for a caller that cannot name a version. `None` if versions differ.
pub(crate) fn only_copy(engine: &Engine, slot: u32, lba: u64, crc: u32) -> Result<Option<Bytes>> {
    let (places, _pinned) = pin_places(engine, slot, lba, crc)?;
    let mut copies = places.iter().filter_map(|place| read_place(engine, place));
    Ok(copies.next().filter(|first| copies.all(|other| other == first)))
}

/// Writes `data` over the damaged versions that it matches and that `is_selected` selects. Returns `false`
/// if the replica no longer has such a version.
pub(crate) fn rewrite(
    engine: &Engine,
    slot: u32,
    lba: u64,
    data: &[u8],
    is_selected: impl Fn(&Place) -> bool,
) -> Result<bool> {
    if data.len() != BLOCK_SIZE {
        return Err(PoolError::invalid(format!("a block of {} bytes", data.len())));
    }
    let mut aligned = AlignedBuf::new(BLOCK_SIZE);
    aligned.as_mut_slice().copy_from_slice(data);
    let (mut places, _pinned) = pin_places(engine, slot, lba, crc32fast::hash(data))?;
    places.retain(|place| is_selected(place) && place.version.matches(data));
    for place in &places {
        // A mirror repairs the bad leg alone, if another one is good.
        if is_good(engine, place.addr, |bytes| place.version.matches(bytes)) || read_place(engine, place).is_some() {
            continue;
        }
        let (device, block) = split_block(place.addr);
        let written = engine.devices[device].write_at(block * BLOCK, aligned.as_slice(), Purpose::Payload);
        written.inspect_err(|error| engine.fault(&error.to_string()))?;
        if read_place(engine, place).is_none() {
            engine.cache.spares.put(slot, lba, place.addr, data);
            tracing::debug!(block, lba, "a rewritten block cannot be read back");
            continue;
        }
        engine.repaired_blocks.fetch_add(1, Ordering::Relaxed);
        let (device, volume) =
            (&engine.devices[device].name, engine.state().replicas().get(slot).map(|rs| rs.volume()));
        tracing::warn!(device, block, ?volume, lba, "a damaged block was rewritten");
    }
    Ok(!places.is_empty())
}

/// Replaces the damaged blocks in `buf` with good copies from other mirror legs, and rewrites the bad
/// legs. The blocks start at `lba`, and a pin or a hold must keep them allocated.
pub(crate) fn from_mirror(engine: &Engine, slot: u32, lba: u64, entries: &[MapEntry], buf: &mut [u8]) -> Result<()> {
    for ((lba, entry), contents) in (lba..).zip(entries).zip(buf.as_chunks_mut::<BLOCK_SIZE>().0) {
        let (device, block) = split_block(entry.addr());
        let Some(mirror) = engine.devices[device].mirror().filter(|_| entry.is_some() && !entry.matches(contents))
        else {
            continue;
        };
        let Some(found) =
            mirror.find_good_copy(block * BLOCK, BLOCK_SIZE, &|bytes| entry.matches(bytes), Cause::Damage)
        else {
            continue;
        };
        contents.copy_from_slice(&found.bytes);
        engine.devices[device].bad_blocks.note(&engine.devices[device].name);
        let (volume, _pinned) = {
            let mut state = engine.state();
            (state.replicas().live(slot)?.volume(), Pinned::new(engine, &mut state, [entry.addr()].into_iter()))
        };
        if let Err(error) =
            mirror.repair_legs(block * BLOCK, &found, Cause::Damage, &format!("volume {volume}, lba {lba}"))
        {
            tracing::warn!(device = engine.devices[device].name, %error, "a damaged block could not be rewritten");
        }
    }
    Ok(())
}
