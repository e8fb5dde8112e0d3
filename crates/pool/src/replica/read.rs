//! Reads and verifies blocks and log entries.
//!
//! A block can be freed and reused between the map lookup and the read, and its new contents may have
//! the same CRC. So a read checks afterwards that the map has not changed. If it has, or if a block
//! fails its checksum, the read is repeated with its blocks pinned.

use std::ops::Range;
use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba};
use bytes::Bytes;
use smallvec::SmallVec;

use super::repair::{self, Pinned};
use crate::device::AlignedBuf;
use crate::device::async_read::Pieces;
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result};
use crate::format::batch::StoredOp;
use crate::format::checksum::lost_block;
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::{BLOCK, split_block, zero_crc};
use crate::state::Lookup;
use crate::types::{BlockData, Extents, LogMark, LogOp, LogRecord};

/// Direct reads up to this size, a database page, go into the block cache. Larger ones are usually scans.
const CACHED_READ_BLOCKS: usize = 4;

/// How a read is done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Only from the page cache, without blocking.
    Cached,
    Normal,
    /// Bypassing the page cache.
    Direct,
}

pub(crate) async fn lookup(engine: &Arc<Engine>, slot: u32, lba: u64, count: u64) -> Result<Vec<MapEntry>> {
    loop {
        let found = engine.state().lookup(slot, lba, count)?;
        match found {
            Lookup::Entries(entries) => return Ok(entries),
            Lookup::Missing(leaves) => paging::load_leaves(engine, slot, leaves).await?,
        }
    }
}

/// Device, byte offset and buffer range of each run of adjacent blocks. Address 0 is skipped.
fn runs(addrs: &[u64]) -> impl Iterator<Item = (usize, u64, Range<usize>)> {
    let mut end = 0;
    addrs.chunk_by(|a, b| *a != 0 && a + 1 == *b).filter_map(move |run| {
        let ((device, block), start) = (split_block(run[0]), end);
        end += run.len() * BLOCK_SIZE;
        (run[0] != 0).then_some((device, block * BLOCK, start..end))
    })
}

/// Reads without a thread, if that is possible. Also returns whether a device was read.
async fn read_async(engine: &Engine, slot: u32, lba: u64, entries: &[MapEntry]) -> Option<(Bytes, bool)> {
    let reader = engine.async_reader.get()?;
    let mut wanted: SmallVec<u64, CACHED_READ_BLOCKS> = entries.iter().map(MapEntry::addr).collect();
    let device = |number| engine.devices.get(number).filter(|device| device.async_fd().is_some());
    runs(&wanted).try_for_each(|(number, ..)| device(number).map(drop))?;
    let len = entries.len() * BLOCK_SIZE;
    let mut buf = reader.buffers.take(len);
    // The cache or the device overwrites every other block.
    let holes = buf
        .as_mut_slice()
        .as_chunks_mut::<BLOCK_SIZE>()
        .0
        .iter_mut()
        .zip(entries)
        .filter(|(_, entry)| !entry.is_some());
    holes.for_each(|(block, _)| block.fill(0));
    engine.cache.fill(slot, lba, entries, &mut wanted, buf.as_mut_slice());
    let pieces = runs(&wanted).map(|(number, offset, range)| Some((Arc::clone(device(number)?), offset, range)));
    let pieces: Pieces = pieces.collect::<Option<_>>()?;
    let missed = !pieces.is_empty();
    if missed {
        let _timed = engine.latency.begin_read(entries.len());
        buf = reader.read(pieces, buf).await?;
    }
    Some((reader.buffers.lend(buf, len), missed))
}

/// Reads blocks, merging adjacent ones and skipping holes. Returns `false` if [`Mode::Cached`] would block.
fn fetch(engine: &Engine, addrs: &[u64], buf: &mut [u8], mode: Mode) -> Result<bool> {
    for (device, offset, range) in runs(addrs) {
        let target = engine.devices.get(device).ok_or_else(|| no_device(device))?;
        let piece = &mut buf[range];
        match mode {
            Mode::Cached => {
                if !target.raw().try_read_at(offset, piece).unwrap_or(false) {
                    return Ok(false);
                }
            }
            Mode::Normal => target.read_payload(offset, piece, false),
            Mode::Direct => target.read_payload(offset, piece, true),
        }
    }
    Ok(true)
}

fn no_device(device: usize) -> PoolError {
    PoolError::metadata("the map", format!("no device {device}"))
}

/// Like [`read_unchecked`], for a scan that must not fill the page cache.
pub(crate) fn scan_unchecked(engine: &Engine, addrs: &[u64]) -> Result<Bytes> {
    scan_into_buffer(engine, addrs).map(AlignedBuf::into_bytes)
}

pub(super) fn scan_into_buffer(engine: &Engine, addrs: &[u64]) -> Result<AlignedBuf> {
    let mut buf = AlignedBuf::new(addrs.len() * BLOCK_SIZE);
    let mut parts: Vec<Vec<(u64, &mut [u8])>> = engine.devices.iter().map(|_| Vec::new()).collect();
    let (mut rest, mut done) = (buf.as_mut_slice(), 0);
    for (device, offset, range) in runs(addrs) {
        let part;
        (part, rest) = rest[range.start - done..].split_at_mut(range.len());
        done = range.end;
        parts.get_mut(device).ok_or_else(|| no_device(device))?.push((offset, part));
    }
    engine.devices.iter().zip(&mut parts).for_each(|(device, parts)| device.read_scattered(parts));
    Ok(buf)
}

/// Reads blocks synchronously, without verifying them.
pub(crate) fn read_unchecked(engine: &Engine, addrs: &[u64]) -> Result<Bytes> {
    let mut buf = vec![0; addrs.len() * BLOCK_SIZE];
    fetch(engine, addrs, &mut buf, Mode::Normal)?;
    Ok(buf.into())
}

/// The position of the first block that does not match its entry.
fn first_bad(entries: &[MapEntry], buf: &[u8]) -> Option<usize> {
    entries
        .iter()
        .zip(buf.as_chunks::<BLOCK_SIZE>().0)
        .position(|(entry, block)| entry.is_some() && !entry.matches(block))
}

/// Whether the map has had these entries ever since `checkpoints` were complete. Between two
/// checkpoints, a changed leaf stays in memory and no birth is rounded.
fn is_unchanged(engine: &Engine, slot: u32, lba: u64, entries: &[MapEntry], checkpoints: u64) -> bool {
    let state = engine.state();
    let Ok(rs) = state.replicas().live(slot) else { return false };
    let mut leaves = lba / LEAF_BLOCKS..(lba + entries.len() as u64).div_ceil(LEAF_BLOCKS);
    state.checkpoints().count() == checkpoints
        && leaves.all(|number| {
            let first = lba.max(number * LEAF_BLOCKS);
            rs.map().leaf(number).is_none_or(|leaf| {
                let (now, then) = (&leaf.entries[(first % LEAF_BLOCKS) as usize..], &entries[(first - lba) as usize..]);
                now.iter().zip(then).all(|(now, then)| now.is_identical(then))
            })
        })
}

/// Reads blocks, and returns them with their map entries.
pub(crate) async fn read_mapped(
    engine: &Arc<Engine>,
    slot: u32,
    lba: u64,
    count: u64,
) -> Result<(Vec<MapEntry>, Bytes)> {
    let (found, checkpoints) = {
        let mut state = engine.state();
        (state.lookup(slot, lba, count)?, state.checkpoints().count())
    };
    let (entries, peek) = match found {
        Lookup::Entries(entries) => (Some(entries), false),
        Lookup::Missing(_) if paging::should_peek(engine, slot, lba, count) => {
            (paging::peek(engine, slot, lba, count, false), true)
        }
        Lookup::Missing(_) => (None, false),
    };
    let (entries, data, was_direct) = match entries {
        Some(entries) => match read_async(engine, slot, lba, &entries).await {
            Some((data, was_direct)) => (entries, data, was_direct),
            None => {
                let data = read_buffered(engine, slot, lba, &entries).await?;
                (entries, data, false)
            }
        },
        // The map has to be read first, and then most likely the blocks: do both on one thread.
        None => {
            let (entries, data) = engine.blocking(move |engine| read_all(engine, slot, lba, count, peek)).await?;
            (entries, data.into(), false)
        }
    };
    if first_bad(&entries, &data).is_none() {
        if was_direct && entries.len() <= CACHED_READ_BLOCKS {
            engine.cache.put(slot, lba, entries.iter().copied(), &data);
        }
        if is_unchanged(engine, slot, lba, &entries, checkpoints) {
            return Ok((entries, data));
        }
    }
    engine.cache.evict_read(slot, lba..lba + count);
    engine.blocking(move |engine| read_pinned(engine, slot, lba, count)).await
}

/// Reads from the block cache and through the page cache, on a thread if that would block.
async fn read_buffered(engine: &Arc<Engine>, slot: u32, lba: u64, entries: &[MapEntry]) -> Result<Bytes> {
    let mut wanted: Vec<u64> = entries.iter().map(MapEntry::addr).collect();
    let mut buf = vec![0; entries.len() * BLOCK_SIZE];
    engine.cache.fill(slot, lba, entries, &mut wanted, &mut buf);
    if !fetch(engine, &wanted, &mut buf, Mode::Cached)? {
        let _timed = engine.latency.begin_read(entries.len());
        buf = engine.blocking(move |engine| fetch(engine, &wanted, &mut buf, Mode::Normal).map(|_| buf)).await?;
    }
    Ok(buf.into())
}

/// Reads the map and the blocks it names, on this thread. With `peek`, the leaf is cached only if it
/// changes meanwhile.
fn read_all(engine: &Engine, slot: u32, lba: u64, count: u64, peek: bool) -> Result<(Vec<MapEntry>, Vec<u8>)> {
    loop {
        let found = engine.state().lookup(slot, lba, count)?;
        let entries = match found {
            Lookup::Entries(entries) => entries,
            Lookup::Missing(leaves) => match peek.then(|| paging::peek(engine, slot, lba, count, true)).flatten() {
                Some(entries) => entries,
                None => {
                    leaves.iter().try_for_each(|leaf| paging::load_leaf(engine, slot, *leaf))?;
                    continue;
                }
            },
        };
        let mut wanted: Vec<u64> = entries.iter().map(MapEntry::addr).collect();
        let mut buf = vec![0; count as usize * BLOCK_SIZE];
        engine.cache.fill(slot, lba, &entries, &mut wanted, &mut buf);
        fetch(engine, &wanted, &mut buf, Mode::Normal)?;
        return Ok((entries, buf));
    }
}

/// Reads blocks synchronously while they are pinned, so that a mismatch is damage.
fn read_pinned(engine: &Engine, slot: u32, lba: u64, count: u64) -> Result<(Vec<MapEntry>, Bytes)> {
    loop {
        let mut state = engine.state();
        match state.lookup(slot, lba, count)? {
            Lookup::Entries(entries) => {
                let _pinned = Pinned::new(engine, &mut state, entries.iter().map(MapEntry::addr));
                drop(state);
                return read_entries(engine, slot, lba, &entries).map(|data| (entries, data));
            }
            Lookup::Missing(leaves) => {
                drop(state);
                leaves.iter().try_for_each(|leaf| paging::load_leaf(engine, slot, *leaf))?;
            }
        }
    }
}

fn corrupt(engine: &Engine, slot: u32, addr: u64, lba: u64, expected: u32, got: u32) -> PoolError {
    let (device, block) = split_block(addr);
    let volume = match engine.state().replicas().live(slot) {
        Ok(rs) => rs.volume(),
        Err(e) => return e,
    };
    engine.devices[device].bad_blocks.note(&engine.devices[device].name);
    PoolError::Corrupt { device: engine.devices[device].name.clone(), block, lba, volume, expected, got }
}

pub(crate) async fn read(engine: &Arc<Engine>, slot: u32, lba: Lba, count: BlockCount) -> Result<BlockData> {
    let (entries, buf) = read_mapped(engine, slot, lba.0, count.0).await?;
    engine.scans.note_read(slot, lba.0, &entries);
    let crcs = entries.iter().map(|entry| if entry.is_some() { entry.crc } else { zero_crc() }).collect();
    Ok(BlockData { payload: buf, crcs })
}

/// Which blocks of a range are mapped.
pub(crate) async fn extents(engine: &Arc<Engine>, slot: u32, lba: Lba, count: BlockCount) -> Result<Extents> {
    let entries = lookup(engine, slot, lba.0, count.0).await?;
    Ok(Extents {
        mapped_first: entries.first().is_some_and(MapEntry::is_some),
        runs: entries.chunk_by(|a, b| a.is_some() == b.is_some()).map(|run| run.len() as u32).collect(),
    })
}

/// Reads and verifies the blocks of map entries synchronously. The caller must keep them allocated.
pub(crate) fn read_entries(engine: &Engine, slot: u32, lba: u64, entries: &[MapEntry]) -> Result<Bytes> {
    read_allocated(engine, slot, lba, entries, OnDamage::Fail)
}

/// What a read does with a block that no mirror leg has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDamage {
    Fail,
    Placeholder,
}

fn read_allocated(engine: &Engine, slot: u32, lba: u64, entries: &[MapEntry], on_damage: OnDamage) -> Result<Bytes> {
    let addrs: Vec<u64> = entries.iter().map(MapEntry::addr).collect();
    let mut buf = vec![0; entries.len() * BLOCK_SIZE];
    fetch(engine, &addrs, &mut buf, Mode::Normal)?;
    if first_bad(entries, &buf).is_some() {
        fetch(engine, &addrs, &mut buf, Mode::Direct)?;
        repair::from_mirror(engine, slot, lba, entries, &mut buf)?;
        engine.cache.spares.fill(slot, (lba..).zip(entries.iter().copied()), &mut buf);
    }
    if on_damage == OnDamage::Placeholder {
        let blocks = entries.iter().zip(buf.as_chunks_mut::<BLOCK_SIZE>().0);
        blocks
            .filter(|(entry, block)| !entry.matches(*block))
            .for_each(|(entry, block)| block.copy_from_slice(&lost_block(entry.crc)));
        return Ok(buf.into());
    }
    match first_bad(entries, &buf) {
        Some(at) => {
            let got = crc32fast::hash(&buf[at * BLOCK_SIZE..][..BLOCK_SIZE]);
            Err(corrupt(engine, slot, addrs[at], lba + at as u64, entries[at].crc, got))
        }
        None => Ok(Bytes::from(buf)),
    }
}

/// Reads the log entries in `range`, and stops after the one that exceeds `max_bytes`.
pub(crate) async fn read_log(
    engine: &Arc<Engine>,
    slot: u32,
    range: Range<u64>,
    max_bytes: usize,
    on_damage: OnDamage,
) -> Result<Vec<LogRecord>> {
    let (mut records, absent) = collect_log(engine, slot, &range, max_bytes)?;
    if absent.is_empty() {
        return Ok(records);
    }
    let found = engine.blocking(move |engine| read_payloads(engine, slot, absent, on_damage)).await?;
    for (at, bytes) in found {
        if let Some(LogRecord { op: LogOp::Write { payload, .. }, .. }) = records.get_mut(at) {
            *payload = bytes;
        }
    }
    Ok(records)
}

fn collect_log(
    engine: &Engine,
    slot: u32,
    range: &Range<u64>,
    max_bytes: usize,
) -> Result<(Vec<LogRecord>, Vec<AbsentPayload>)> {
    let state = engine.state();
    state.check()?;
    let rs = state.replicas().live(slot)?;
    let (mut records, mut absent, mut bytes) = (Vec::new(), Vec::new(), 0);
    if rs.log().is_purged(range.start) && !range.is_empty() {
        return Err(rs.gap(range.start, "These entries were purged; rebuild the replica"));
    }
    // A log may begin at 1.
    for index in range.start.max(rs.log().indices().start)..range.end {
        let Some(entry) = rs.entry(index) else { break };
        let stored = entry.stored();
        let op = match &stored.op {
            StoredOp::Write { lba, crcs, .. } => {
                bytes += crcs.len() * BLOCK_SIZE;
                if entry.payload().is_none() {
                    let blocks = stored.op.blocks(0).map(|(_, block)| block).collect();
                    absent.push(AbsentPayload { at: records.len(), mark: stored.mark, lba: *lba, blocks });
                }
                let payload = entry.payload().cloned().unwrap_or_default();
                LogOp::Write { lba: Lba(*lba), crcs: Arc::clone(crcs), payload }
            }
            other => other.without_payload(),
        };
        bytes += stored.header.len();
        records.push(LogRecord { mark: stored.mark, header: stored.header.clone(), op });
        if bytes > max_bytes {
            break;
        }
    }
    Ok((records, absent))
}

/// Reads all payloads in one pass: entries written together are adjacent, and a lagging follower must
/// catch up.
fn read_payloads(
    engine: &Engine,
    slot: u32,
    absent: Vec<AbsentPayload>,
    on_damage: OnDamage,
) -> Result<Vec<(usize, Bytes)>> {
    let addrs: Vec<u64> = absent.iter().flat_map(|entry| &entry.blocks).map(MapEntry::addr).collect();
    let mut all = vec![0; addrs.len() * BLOCK_SIZE];
    fetch(engine, &addrs, &mut all, Mode::Normal)?;
    let mut all = Bytes::from(all);
    let mut out = Vec::with_capacity(absent.len());
    for entry in absent {
        let payload = all.split_to(entry.blocks.len() * BLOCK_SIZE);
        let payload = match first_bad(&entry.blocks, &payload) {
            None => payload,
            Some(_) => read_damaged(engine, slot, &entry, on_damage)?,
        };
        out.push((entry.at, payload));
    }
    Ok(out)
}

/// Rereads a payload that failed its checksum.
fn read_damaged(engine: &Engine, slot: u32, entry: &AbsentPayload, on_damage: OnDamage) -> Result<Bytes> {
    let _pinned = {
        let mut state = engine.state();
        let rs = state.replicas().live(slot)?;
        let blocks = || entry.blocks.iter().map(MapEntry::addr);
        let now = rs.entry(entry.mark.index).filter(|now| now.stored().mark == entry.mark);
        if now.is_none_or(|now| !now.stored().op.blocks(0).map(|(_, block)| block.addr()).eq(blocks())) {
            return Err(rs.gap(entry.mark.index, "The entry was dropped while it was read"));
        }
        Pinned::new(engine, &mut state, blocks())
    };
    read_allocated(engine, slot, entry.lba, &entry.blocks, on_damage)
}

/// A log entry whose payload must be read.
struct AbsentPayload {
    at: usize,
    mark: LogMark,
    lba: u64,
    blocks: Vec<MapEntry>,
}
