//! Reads and verifies blocks and log entries.
//!
//! A block can be freed and reused between the map lookup and the read. Its checksum then fails, and
//! the map has a different entry. If the map is unchanged, the block is read again with direct I/O, and
//! only a second failure makes it corrupt.

use std::ops::Range;
use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba};
use bytes::Bytes;

use super::repair;
use crate::device::AlignedBuf;
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result};
use crate::format::batch::StoredOp;
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::{BLOCK, split_block, zero_crc};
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

enum Lookup {
    Entries(Vec<MapEntry>),
    Missing(Vec<u64>),
}

fn lookup_resident(engine: &Engine, slot: u32, lba: u64, count: u64) -> Result<Lookup> {
    let mut state = engine.state();
    state.check()?;
    let rs = state.replicas.live_mut(slot)?;
    if lba.checked_add(count).is_none_or(|end| end > rs.capacity) {
        return Err(PoolError::OutOfRange { lba, count, capacity: rs.capacity });
    }
    let mut entries = Vec::with_capacity(count as usize);
    let mut missing = Vec::new();
    let mut at = lba;
    while at < lba + count {
        let leaf = at / LEAF_BLOCKS;
        let end = ((leaf + 1) * LEAF_BLOCKS).min(lba + count);
        match rs.map.use_leaf(leaf) {
            Some(cached) => {
                let from = (at % LEAF_BLOCKS) as usize;
                entries.extend_from_slice(&cached.entries[from..from + (end - at) as usize]);
            }
            None => missing.push(leaf),
        }
        at = end;
    }
    Ok(if missing.is_empty() { Lookup::Entries(entries) } else { Lookup::Missing(missing) })
}

pub(crate) async fn lookup(engine: &Arc<Engine>, slot: u32, lba: u64, count: u64) -> Result<Vec<MapEntry>> {
    loop {
        match lookup_resident(engine, slot, lba, count)? {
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

/// Reads without a thread. `None` unless that is possible and every checksum matches.
async fn read_async(engine: &Engine, slot: u32, lba: u64, entries: &[MapEntry]) -> Option<Bytes> {
    let reader = engine.async_reader.get()?;
    let mut wanted: Vec<u64> = entries.iter().map(MapEntry::addr).collect();
    let device = |number| engine.devices.get(number).filter(|device| device.async_fd().is_some());
    runs(&wanted).try_for_each(|(number, ..)| device(number).map(drop))?;
    let mut buf = AlignedBuf::new(entries.len() * BLOCK_SIZE);
    engine.cache.fill(slot, lba, entries, &mut wanted, buf.as_mut_slice());
    let pieces = runs(&wanted).map(|(number, offset, range)| Some((Arc::clone(device(number)?), offset, range)));
    let pieces: Vec<_> = pieces.collect::<Option<_>>()?;
    let missed = !pieces.is_empty();
    let data = if missed { reader.read(pieces, buf).await? } else { buf }.into_bytes();
    let is_good = |(entry, block): (&MapEntry, &[u8])| !entry.is_some() || crc32fast::hash(block) == entry.crc;
    if !entries.iter().zip(data.chunks_exact(BLOCK_SIZE)).all(is_good) {
        return None;
    }
    if missed && entries.len() <= CACHED_READ_BLOCKS {
        engine.cache.put(slot, lba, entries.iter().copied(), &data);
    }
    Some(data)
}

/// Reads blocks, merging adjacent ones and skipping holes. Returns `false` if [`Mode::Cached`] would block.
fn fetch(engine: &Engine, addrs: &[u64], buf: &mut [u8], mode: Mode) -> Result<bool> {
    for (device, offset, range) in runs(addrs) {
        let Some(target) = engine.devices.get(device) else {
            return Err(PoolError::metadata("the map", format!("no device {device}")));
        };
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

/// Reads blocks without verifying them. Blocks.
pub(crate) fn read_unchecked(engine: &Engine, addrs: &[u64]) -> Result<Bytes> {
    let mut buf = vec![0; addrs.len() * BLOCK_SIZE];
    fetch(engine, addrs, &mut buf, Mode::Normal)?;
    Ok(buf.into())
}

/// The first block that does not have its checksum.
fn first_bad(addrs: &[u64], crcs: &[u32], buf: &[u8]) -> Option<(usize, u32)> {
    buf.chunks_exact(BLOCK_SIZE).enumerate().find_map(|(at, block)| {
        let got = if addrs[at] == 0 { return None } else { crc32fast::hash(block) };
        (got != crcs[at]).then_some((at, got))
    })
}

/// Blocks with their map entries.
pub(crate) async fn read_mapped(
    engine: &Arc<Engine>,
    slot: u32,
    lba: u64,
    count: u64,
) -> Result<(Vec<MapEntry>, Bytes)> {
    let mut before: Option<Vec<MapEntry>> = None;
    loop {
        let (entries, peek) = match lookup_resident(engine, slot, lba, count)? {
            Lookup::Entries(entries) => (Some(entries), false),
            Lookup::Missing(_) if paging::should_peek(engine, slot, lba, count) => {
                (paging::peek(engine, slot, lba, count, false), true)
            }
            Lookup::Missing(_) => (None, false),
        };
        let Some(entries) = entries else {
            // The map has to be read first, and then most likely the blocks: do both on one thread.
            let read = engine.blocking(move |engine| read_all(engine, slot, lba, count, peek)).await?;
            let addrs: Vec<u64> = read.0.iter().map(MapEntry::addr).collect();
            let crcs: Vec<u32> = read.0.iter().map(|entry| entry.crc).collect();
            if first_bad(&addrs, &crcs, &read.1).is_none() {
                return Ok((read.0, read.1.into()));
            }
            before = Some(read.0);
            continue;
        };
        if before.is_none()
            && let Some(data) = read_async(engine, slot, lba, &entries).await
        {
            return Ok((entries, data));
        }
        let addrs: Vec<u64> = entries.iter().map(MapEntry::addr).collect();
        let crcs: Vec<u32> = entries.iter().map(|entry| entry.crc).collect();
        let mode = if before.as_ref() == Some(&entries) { Mode::Direct } else { Mode::Normal };
        let mut buf = vec![0; count as usize * BLOCK_SIZE];
        let mut wanted = addrs.clone();
        if mode == Mode::Normal {
            engine.cache.fill(slot, lba, &entries, &mut wanted, &mut buf);
        }
        let hit = mode == Mode::Normal && fetch(engine, &wanted, &mut buf, Mode::Cached)?;
        if !hit {
            buf = engine.blocking(move |engine| fetch(engine, &wanted, &mut buf, mode).map(|_| buf)).await?;
        }
        match first_bad(&addrs, &crcs, &buf) {
            None => return Ok((entries, buf.into())),
            Some(_) if mode == Mode::Direct => {
                // It may have been reused during the second read.
                if lookup(engine, slot, lba, count).await? != entries {
                    before = None;
                    continue;
                }
                let (entries, buf) = repair::from_mirror(engine, slot, lba, entries, buf).await?;
                let Some((at, got)) = first_bad(&addrs, &crcs, &buf) else { return Ok((entries, buf.into())) };
                if lookup(engine, slot, lba, count).await? != entries {
                    before = None;
                    continue;
                }
                return Err(corrupt(engine, slot, addrs[at], lba + at as u64, crcs[at], got));
            }
            Some(_) => before = Some(entries),
        }
    }
}

/// Reads the map and the blocks it names, on this thread. With `peek`, the leaf is cached only if it changes meanwhile.
fn read_all(engine: &Engine, slot: u32, lba: u64, count: u64, peek: bool) -> Result<(Vec<MapEntry>, Vec<u8>)> {
    loop {
        let entries = match lookup_resident(engine, slot, lba, count)? {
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

fn corrupt(engine: &Engine, slot: u32, addr: u64, lba: u64, expected: u32, got: u32) -> PoolError {
    let (device, block) = split_block(addr);
    let volume = match engine.state().replicas.live(slot) {
        Ok(rs) => rs.volume,
        Err(e) => return e,
    };
    engine.devices[device].bad_blocks.note(&engine.devices[device].name);
    PoolError::Corrupt { device: engine.devices[device].name.clone(), block, lba, volume, expected, got }
}

pub(crate) async fn read(engine: &Arc<Engine>, slot: u32, lba: Lba, count: BlockCount) -> Result<BlockData> {
    let (entries, buf) = read_mapped(engine, slot, lba.0, count.0).await?;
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

/// The blocks of map entries that nothing can free meanwhile. Blocks.
pub(crate) fn read_entries(engine: &Engine, slot: u32, lba: u64, entries: &[MapEntry]) -> Result<Bytes> {
    let addrs: Vec<u64> = entries.iter().map(MapEntry::addr).collect();
    let crcs: Vec<u32> = entries.iter().map(|entry| entry.crc).collect();
    let mut buf = vec![0; entries.len() * BLOCK_SIZE];
    fetch(engine, &addrs, &mut buf, Mode::Normal)?;
    if first_bad(&addrs, &crcs, &buf).is_some() {
        fetch(engine, &addrs, &mut buf, Mode::Direct)?;
        repair::view_from_mirror(engine, slot, lba, entries, &mut buf)?;
    }
    match first_bad(&addrs, &crcs, &buf) {
        Some((at, got)) => Err(corrupt(engine, slot, addrs[at], lba + at as u64, crcs[at], got)),
        None => Ok(Bytes::from(buf)),
    }
}

/// Log entries `range`, until `max_bytes` of payload are passed.
pub(crate) async fn read_log(
    engine: &Arc<Engine>,
    slot: u32,
    range: Range<u64>,
    max_bytes: usize,
) -> Result<Vec<LogRecord>> {
    let (mut records, absent) = collect_log(engine, slot, &range, max_bytes)?;
    if absent.is_empty() {
        return Ok(records);
    }
    let found = engine.blocking(move |engine| read_payloads(engine, slot, absent)).await?;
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
    let rs = state.replicas.live(slot)?;
    let (mut records, mut absent, mut bytes) = (Vec::new(), Vec::new(), 0);
    if rs.purged.is_some_and(|purged| range.start <= purged.index) && !range.is_empty() {
        return Err(rs.gap(range.start, "These entries were purged; rebuild the replica"));
    }
    // A log may begin at 1.
    for index in range.start.max(rs.first)..range.end {
        let Some(entry) = rs.entry(index) else { break };
        let stored = &entry.stored;
        let op = match &stored.op {
            StoredOp::Write { lba, crcs, extents } => {
                bytes += crcs.len() * BLOCK_SIZE;
                if entry.payload.is_none() {
                    let addrs = extents.blocks().collect();
                    absent.push(AbsentPayload {
                        at: records.len(),
                        mark: stored.mark,
                        lba: *lba,
                        addrs,
                        crcs: Arc::clone(crcs),
                    });
                }
                let payload = entry.payload.clone().unwrap_or_default();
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

/// Reads them together: entries written together are adjacent, and a lagging follower must catch up.
fn read_payloads(engine: &Engine, slot: u32, absent: Vec<AbsentPayload>) -> Result<Vec<(usize, Bytes)>> {
    let addrs: Vec<u64> = absent.iter().flat_map(|entry| &entry.addrs).copied().collect();
    let mut all = vec![0; addrs.len() * BLOCK_SIZE];
    fetch(engine, &addrs, &mut all, Mode::Normal)?;
    let mut all = Bytes::from(all);
    let mut out = Vec::with_capacity(absent.len());
    for entry in absent {
        let payload = all.split_to(entry.addrs.len() * BLOCK_SIZE);
        let payload = match first_bad(&entry.addrs, &entry.crcs, &payload) {
            None => payload,
            Some(_) => read_damaged(engine, slot, &entry)?,
        };
        out.push((entry.at, payload));
    }
    Ok(out)
}

/// Rereads a payload that failed its checksum.
fn read_damaged(engine: &Engine, slot: u32, entry: &AbsentPayload) -> Result<Bytes> {
    let mut buf = vec![0; entry.addrs.len() * BLOCK_SIZE];
    fetch(engine, &entry.addrs, &mut buf, Mode::Direct)?;
    repair::entry_from_mirror(engine, slot, entry.mark, &entry.addrs, &entry.crcs, &mut buf)?;
    let Some((at, got)) = first_bad(&entry.addrs, &entry.crcs, &buf) else { return Ok(Bytes::from(buf)) };
    {
        let state = engine.state();
        let rs = state.replicas.live(slot)?;
        if rs.entry(entry.mark.index).is_none_or(|now| now.stored.mark != entry.mark) {
            return Err(rs.gap(entry.mark.index, "The entry was dropped while it was read"));
        }
    }
    Err(corrupt(engine, slot, entry.addrs[at], entry.lba + at as u64, entry.crcs[at], got))
}

/// A log entry whose payload must be read.
struct AbsentPayload {
    at: usize,
    mark: LogMark,
    lba: u64,
    addrs: Vec<u64>,
    crcs: Arc<[u32]>,
}
