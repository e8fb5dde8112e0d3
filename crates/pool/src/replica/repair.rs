//! Repairs a damaged block in place. No other payload is ever overwritten.
//!
//! The good copy comes from another mirror leg or, failing that, another replica; the local checksum
//! proves that it is the right one. Every place that should hold those contents is checked: the map, the
//! snapshots and the log. Each is pinned under the lock until the write completes, so that it cannot be
//! reallocated meanwhile.
//!
//! A repair is not flushed. If a crash brings the damage back, it is repaired again.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use ballast_api::{BLOCK_SIZE, Lba};
use bytes::Bytes;

use super::read;
use crate::device::mirror::Cause;
use crate::device::{AlignedBuf, Purpose};
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::{BLOCK, split_block, zero_crc};
use crate::state::{Kind, State};
use crate::types::LogMark;

/// Blocks that are not reallocated while this lives.
struct Pinned<'a> {
    engine: &'a Engine,
    blocks: Vec<u64>,
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        let mut state = self.engine.state();
        self.blocks.iter().for_each(|addr| state.alloc.bitmap.unpin(*addr));
    }
}

/// The checksum that a block has by the map.
pub(crate) async fn checksum(engine: &Arc<Engine>, slot: u32, lba: Lba) -> Result<u32> {
    let entries = read::lookup(engine, slot, lba.0, 1).await?;
    Ok(entries.first().filter(|entry| entry.is_some()).map_or(zero_crc(), |entry| entry.crc))
}

/// Rewrites every damaged copy of these contents. Returns `false` if the replica no longer has the block.
pub(crate) async fn repair(engine: &Arc<Engine>, slot: u32, lba: Lba, data: Bytes) -> Result<bool> {
    if data.len() != BLOCK_SIZE {
        return Err(PoolError::invalid(format!("a block of {} bytes", data.len())));
    }
    engine.blocking(move |engine| repair_now(engine, slot, lba.0, &data)).await
}

pub(crate) fn repair_now(engine: &Engine, slot: u32, lba: u64, data: &[u8]) -> Result<bool> {
    let crc = crc32fast::hash(data);
    let mut aligned = AlignedBuf::new(BLOCK_SIZE);
    aligned.as_mut_slice().copy_from_slice(data);
    let places = pin_places(engine, slot, lba, crc)?;
    let repaired: Result<()> = places.blocks.iter().try_for_each(|addr| {
        let (device, block) = split_block(*addr);
        if is_good(engine, *addr, crc) {
            return Ok(());
        }
        // A mirror repairs the bad leg alone, if another one is good.
        let good = |bytes: &[u8]| crc32fast::hash(bytes) == crc;
        let mut buf = vec![0; BLOCK_SIZE];
        if let Ok(true) = engine.devices[device].restore(block * BLOCK, &mut buf, &good, Cause::Damage, "a block") {
            return Ok(());
        }
        engine.devices[device].write_at(block * BLOCK, aligned.as_slice(), Purpose::Payload)?;
        engine.repaired_blocks.fetch_add(1, Ordering::Relaxed);
        let (device, volume) = (&engine.devices[device].name, engine.state().replicas.get(slot).map(|rs| rs.volume));
        tracing::warn!(device, block, ?volume, lba, "a damaged block was rewritten");
        Ok(())
    });
    if let Err(error) = repaired {
        engine.fault(&error.to_string());
        return Err(error);
    }
    Ok(!places.blocks.is_empty())
}

/// A block with this checksum, to repair another replica with.
pub(crate) async fn copy_of(engine: &Arc<Engine>, slot: u32, lba: Lba, crc: u32) -> Result<Option<Bytes>> {
    engine
        .blocking(move |engine| {
            let places = pin_places(engine, slot, lba.0, crc)?;
            let read = |addr: &u64| {
                let (device, block) = split_block(*addr);
                let mut buf = vec![0; BLOCK_SIZE];
                let good = |bytes: &[u8]| crc32fast::hash(bytes) == crc;
                let restored = engine.devices[device].restore(block * BLOCK, &mut buf, &good, Cause::Damage, "a block");
                matches!(restored, Ok(true)).then(|| Bytes::from(buf))
            };
            Ok(places.blocks.iter().find_map(read))
        })
        .await
}

/// Whether a block has this checksum on every medium where it should be.
pub(crate) fn is_good(engine: &Engine, addr: u64, crc: u32) -> bool {
    let (device, block) = split_block(addr);
    let good = |_: usize, bytes: &[u8]| crc32fast::hash(bytes) == crc;
    engine.devices.get(device).is_some_and(|device| device.bad_copies(block * BLOCK, 1, &good).is_empty())
}

/// Where this replica has, or should have, a block with these contents: in its map, in snapshots, in its log.
fn pin_places(engine: &Engine, slot: u32, lba: u64, crc: u32) -> Result<Pinned<'_>> {
    let capacity = engine.state().replicas.live(slot)?.log_capacity;
    if lba >= capacity {
        return Err(PoolError::OutOfRange { lba, count: 1, capacity });
    }
    let places = paging::with_views(engine, slot, lba / LEAF_BLOCKS, |state, views| {
        // The blocks of a deleted replica may have been reused.
        let Some(rs) = state.replicas.get(slot).filter(|rs| rs.kind == Kind::Live) else { return Vec::new() };
        let mapped = views.iter().map(|leaf| leaf.entries[(lba % LEAF_BLOCKS) as usize]);
        let mapped = mapped.filter(|entry| entry.is_some() && entry.crc == crc).map(|entry| entry.addr());
        let mut places: Vec<u64> = mapped.chain(rs.log.iter().filter_map(|entry| entry.place_of(lba, crc))).collect();
        places.sort_unstable();
        places.dedup();
        places.iter().for_each(|addr| state.alloc.bitmap.pin(*addr));
        places
    });
    let blocks = places?.ok_or(PoolError::Closed)?;
    Ok(Pinned { engine, blocks })
}

/// A block's map entry, which stays valid while the lock is held or the block is pinned.
fn entry_now(engine: &Engine, slot: u32, lba: u64) -> Result<(MutexGuard<'_, State>, MapEntry)> {
    loop {
        let state = engine.state();
        state.check()?;
        let rs = state.replicas.live(slot)?;
        if lba >= rs.capacity {
            return Err(PoolError::OutOfRange { lba, count: 1, capacity: rs.capacity });
        }
        let Some(entry) = rs.map.entry(lba) else {
            drop(state);
            paging::load_leaf(engine, slot, lba / LEAF_BLOCKS)?;
            continue;
        };
        return Ok((state, entry));
    }
}

/// Replaces the damaged blocks in `buf` with good copies from other mirror legs.
pub(crate) async fn from_mirror(
    engine: &Arc<Engine>,
    slot: u32,
    lba: u64,
    entries: Vec<MapEntry>,
    mut buf: Vec<u8>,
) -> Result<(Vec<MapEntry>, Vec<u8>)> {
    engine
        .blocking(move |engine| {
            for (at, (entry, block)) in entries.iter().zip(buf.chunks_exact_mut(BLOCK_SIZE)).enumerate() {
                if entry.is_some() && crc32fast::hash(block) != entry.crc {
                    let at = lba + at as u64;
                    block_from_mirror(engine, slot, Some(at), entry.addr(), entry.crc, block, || {
                        let (state, now) = entry_now(engine, slot, at)?;
                        Ok((now == *entry).then_some(state))
                    })?;
                }
            }
            Ok((entries, buf))
        })
        .await
}

/// The same for the payload of a log entry.
pub(crate) fn entry_from_mirror(
    engine: &Engine,
    slot: u32,
    mark: LogMark,
    addrs: &[u64],
    crcs: &[u32],
    buf: &mut [u8],
) -> Result<()> {
    for ((addr, crc), block) in addrs.iter().zip(crcs).zip(buf.chunks_exact_mut(BLOCK_SIZE)) {
        if crc32fast::hash(block) != *crc {
            block_from_mirror(engine, slot, None, *addr, *crc, block, || {
                let state = engine.state();
                let is_there = state.replicas.live(slot)?.entry(mark.index).is_some_and(|now| now.stored.mark == mark);
                Ok(is_there.then_some(state))
            })?;
        }
    }
    Ok(())
}

/// The same for blocks that a hold keeps allocated.
pub(crate) fn view_from_mirror(
    engine: &Engine,
    slot: u32,
    lba: u64,
    entries: &[MapEntry],
    buf: &mut [u8],
) -> Result<()> {
    for (at, (entry, block)) in entries.iter().zip(buf.chunks_exact_mut(BLOCK_SIZE)).enumerate() {
        if entry.is_some() && crc32fast::hash(block) != entry.crc {
            let lba = Some(lba + at as u64);
            block_from_mirror(engine, slot, lba, entry.addr(), entry.crc, block, || Ok(Some(engine.state())))?;
        }
    }
    Ok(())
}

/// Reads a block from any good leg, and rewrites the bad ones if `owned` returns the lock, which means that
/// the block still has the same owner.
fn block_from_mirror<'a>(
    engine: &Engine,
    slot: u32,
    lba: Option<u64>,
    addr: u64,
    crc: u32,
    buf: &mut [u8],
    owned: impl FnOnce() -> Result<Option<MutexGuard<'a, State>>>,
) -> Result<()> {
    let (device, block) = split_block(addr);
    let Some(mirror) = engine.devices[device].mirror() else { return Ok(()) };
    let good = |bytes: &[u8]| crc32fast::hash(bytes) == crc;
    let Some(found) = mirror.look(block * BLOCK, BLOCK_SIZE, &good, Cause::Damage) else { return Ok(()) };
    buf.copy_from_slice(&found.bytes);
    let volume = engine.state().replicas.live(slot)?.volume;
    let what = match lba {
        Some(lba) => format!("volume {volume}, lba {lba}"),
        None => format!("the log of volume {volume}"),
    };
    let Some(mut state) = owned()? else { return Ok(()) };
    state.alloc.bitmap.pin(addr);
    drop(state);
    let put_back = mirror.put_back(block * BLOCK, &found, Cause::Damage, &what);
    engine.state().alloc.bitmap.unpin(addr);
    if let Err(error) = put_back {
        tracing::warn!(device = engine.devices[device].name, %error, "a damaged block could not be rewritten");
    }
    Ok(())
}
