//! Opening a pool: labels, owner, checkpoint, journal.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::alloc::{Allocator, decode_region};
use crate::enlarge::{enlarge, prepared};
use crate::error::{PoolError, Result, SOMEBODY};
use crate::format::BLOCK;
use crate::format::batch::{Batch, Record, StoredOp};
use crate::format::changes::Changes;
use crate::format::label::{Label, Layout};
use crate::format::leaf::LEAF_BLOCKS;
use crate::format::lineage::Standing;
use crate::format::log::{CHUNK, decode_chunk};
use crate::format::root::{self, ROOT_KEY, ReplicaRecord, Root, SlotKind};
use crate::format::superblock::Owner;
use crate::io::{Device, PoolDevice};
use crate::journal::recovery::BatchReader;
use crate::journal::ring::Journal;
use crate::lost::lost;
use crate::map::Missed;
use crate::members::{is_side, members_without, read_label, read_superblock, settle};
use crate::meta::{MetaStore, OldStore, Pages, SuperStore, TreeStore};
use crate::pool::Shared;
use crate::state::lineage::Lineage;
use crate::state::replica::{CachedLeaf, Entry, Kind, ReplicaState};
use crate::state::{Applied, CheckpointState, Core};
use crate::types::OpenOptions;
use crate::views::HEAD;

/// This process, for the superblock.
fn owner() -> Owner {
    let read = |path: &str| std::fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default();
    Owner {
        pid: std::process::id(),
        boot: read("/proc/sys/kernel/random/boot_id"),
        host: read("/proc/sys/kernel/hostname"),
    }
}

pub(crate) fn lock(device: &PoolDevice) -> Result<()> {
    if device.raw().lock().map_err(|e| PoolError::io(&device.name, "lock", e))? {
        return Ok(());
    }
    let owner = read_label(device).and_then(|label| read_superblock(device, &label)).map(|sb| sb.owner);
    let owner = match owner {
        Ok(owner) if owner.pid != 0 => format!("process {} on {} (boot {})", owner.pid, owner.host, owner.boot),
        _ => SOMEBODY.to_owned(),
    };
    Err(PoolError::Locked { device: device.name.clone(), owner })
}

pub(crate) fn pool_hash(label: &Label) -> u64 {
    let bytes = label.pool.as_bytes();
    let half = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]));
    half(0) ^ half(8).rotate_left(29)
}

/// How long a device may be locked by whoever had the pool before.
const LAST_OPERATION: Duration = Duration::from_secs(3);

pub(crate) fn open(devices: Vec<Arc<dyn Device>>, options: OpenOptions) -> Result<Shared> {
    let devices: Vec<Arc<PoolDevice>> = devices.into_iter().map(|device| Arc::new(PoolDevice::new(device))).collect();
    // A side of a mirror whose last operation hangs may still be locked, and on record as out. Most often it has soon come back.
    let patience = Instant::now() + if options.manual { Duration::ZERO } else { LAST_OPERATION };
    let (mut own, mut locked) = (Vec::new(), None);
    for device in devices {
        let mut result = lock(&device);
        while matches!(result, Err(PoolError::Locked { .. })) && Instant::now() < patience && is_side(&device) {
            std::thread::sleep(Duration::from_millis(20));
            result = lock(&device);
        }
        match result {
            Ok(()) => own.push(device),
            Err(e @ PoolError::Locked { .. }) if !options.lost_sides && is_side(&device) => locked = Some(e),
            Err(e) => {
                own.iter().for_each(|device| drop(device.raw().unlock()));
                return Err(e);
            }
        }
    }
    let result = open_locked(own.clone(), options);
    if result.is_err() {
        own.iter().for_each(|device| drop(device.raw().unlock()));
    }
    match (result, locked) {
        (Err(_), Some(locked)) => Err(locked),
        (result, _) => result,
    }
}

fn open_locked(devices: Vec<Arc<PoolDevice>>, options: OpenOptions) -> Result<Shared> {
    let mut members = members_without(devices, options.lost_sides)?;
    members.check_openings()?;
    enlarge(&mut members);
    let layouts: Vec<Layout> = members.labels.iter().map(|label| label.layout).collect();
    let pages = Pages::of(&members.devices, &layouts);
    let old_store = OldStore::find(&members.devices[0], &members.supers[0], &pages)?;
    settle(&mut members)?;
    let incarnation = members.supers.iter().map(|sb| sb.incarnation).max().unwrap_or(0) + 1;
    let clean = members.supers.iter().all(|sb| sb.clean);
    let supers: Vec<Arc<SuperStore>> = members
        .devices
        .iter()
        .zip(members.supers)
        .map(|(device, sb)| Arc::new(SuperStore::new(Arc::clone(device), sb)))
        .collect();
    let me = owner();
    for store in &supers {
        store.update(|sb| {
            sb.incarnation = incarnation;
            sb.clean = false;
            sb.owner = me.clone();
        })?;
    }
    settle_supers(&supers)?;
    old_store.map_or(Ok(()), |old| old.convert(&supers[0], &pages))?;
    let meta = TreeStore::open(&members.devices[0], members.labels[0].pool, pages)?;
    OldStore::forget(&supers)?;
    let prepared = prepared(&members.devices, &supers, &layouts);
    let label = &members.labels[0];
    let name = options.name.clone();
    let mut core = load(&meta, &layouts, &prepared, options, pool_hash(label))?;
    let reader = BatchReader { devices: &members.devices, layouts: &layouts };
    let mut journal = core.journal.clone();
    let from = journal.next_seq;
    reader.replay(&mut journal, clean, &mut |batch| replay(&mut core, &meta, batch))?;
    let replayed = journal.next_seq - from;
    journal.incarnation = incarnation;
    core.journal = journal;
    finish(&mut core);
    core.count_anew(&meta, &members.devices)?;
    crate::discard::load_holes(&mut core, &meta, &members.devices)?;
    crate::prepare::count_used(&mut core, &meta, &members.devices, &supers)?;
    let known = core.journal.devices();
    let grown = known < layouts.len();
    core.journal.add_rings(layouts[known..].iter().map(|layout| layout.journal_bytes));
    if replayed > 0 {
        core.touch();
        tracing::info!(pool = %name, batches = replayed, "journal replayed");
    }
    let has_lost = !core.lost.is_empty();
    let shared = Shared::new(label.pool, members.devices, layouts, supers, Box::new(meta), core);
    if grown {
        // Before anything is written to the new rings, or allocated on the new devices (see `Journal::add_rings`).
        shared.run_checkpoint()?;
        tracing::info!(pool = %name, from = known, to = shared.devices.len(), "the pool has grown by devices");
    } else if has_lost {
        // Before its blocks are used again: the next opening may be able to read it.
        shared.run_checkpoint()?;
    }
    Ok(shared)
}

/// Writes the superblocks a second time, so that both slots say when the pool was opened or closed: with one of them damaged that is still known, and
/// a side of a mirror that was put back as it was before is two behind, which no interruption leaves (`members.rs`).
pub(crate) fn settle_supers(supers: &[Arc<SuperStore>]) -> Result<()> {
    supers.iter().try_for_each(|store| store.update(|_| {}))
}

/// The state at the last checkpoint.
pub(crate) fn load(
    meta: &dyn MetaStore,
    layouts: &[Layout],
    prepared: &[u64],
    options: OpenOptions,
    pool_hash: u64,
) -> Result<Core> {
    let bad = |what: &str| PoolError::metadata(what.to_owned(), "a value is missing or its checksum is wrong");
    let root = meta.get(ROOT_KEY)?.as_deref().and_then(Root::decode).ok_or_else(|| bad("the root"))?;
    // Fewer: the pool has grown since then, and the checkpoint is about the devices it had.
    if root.heads.is_empty() || root.heads.len() > layouts.len() {
        return Err(bad("the root"));
    }
    let mut alloc = Allocator::default();
    for (layout, prepared) in layouts.iter().zip(prepared) {
        alloc.add_device(layout.extents_offset / BLOCK, layout.extent_blocks(), *prepared);
    }
    crate::meta::for_each(meta, b"A", b"B", |(key, value)| {
        let place = match key.as_slice() {
            [b'A', device, region @ ..] => region.try_into().ok().map(|region| (*device, u32::from_be_bytes(region))),
            _ => None,
        };
        let (Some((device, region)), Some(image)) = (place, decode_region(&value)) else {
            return Err(bad("the allocator"));
        };
        if alloc.load_region(device, region, &image) { Ok(()) } else { Err(bad("the allocator")) }
    })?;
    let rings: Vec<u64> = layouts.iter().map(|layout| layout.journal_bytes).collect();
    let capacity = alloc.capacity();
    let missed = Missed::new(options.map_memory);
    let mut core = Core {
        fenced: None,
        closing: false,
        draining: false,
        options,
        replicas: HashMap::new(),
        by_volume: HashMap::new(),
        next_slot: root.next_slot,
        alloc,
        queue: VecDeque::new(),
        urgent: false,
        lazy_committed: BTreeSet::new(),
        lazy_applied: BTreeSet::new(),
        frees: Vec::new(),
        frees_soon: 0,
        frees_checkpoint: Vec::new(),
        frees_frozen: 0,
        removed_slots: Vec::new(),
        changes: Vec::new(),
        journal: Journal::new(&rings, &root.heads, root.seq, root.crc, root.incarnation, pool_hash),
        checkpoint: CheckpointState {
            requested: false,
            is_awaited: false,
            count: root.checkpoint,
            generation: 0,
            dirty_since: None,
            waiters: Vec::new(),
        },
        lru: VecDeque::new(),
        missed,
        leaves: 0,
        reserve: Shared::reserve_of(capacity),
        paused: false,
        admitted: 0,
        space: crate::space::Space::new(meta.room()),
        waited_for: 0,
        batches: 0,
        records: 0,
        unflushed_install: false,
        lost: Vec::new(),
        #[cfg(feature = "sim")]
        early_reuse: false,
    };
    for (key, value) in meta.scan(b"V", b"W", usize::MAX)? {
        let slot = key.get(1..5).and_then(|slot| slot.try_into().ok()).map(u32::from_be_bytes);
        let (Some(slot), Some(record)) = (slot, ReplicaRecord::decode(&value)) else { return Err(bad("a replica")) };
        load_replica(meta, &mut core, slot, record)?;
    }
    Ok(core)
}

fn load_replica(meta: &dyn MetaStore, core: &mut Core, slot: u32, record: ReplicaRecord) -> Result<()> {
    let kind = match record.kind {
        SlotKind::Live | SlotKind::Truncated => Kind::Live,
        SlotKind::Deleted => Kind::Deleted,
        SlotKind::Shadow => Kind::Shadow { dropped: true },
    };
    let mut rs = ReplicaState::new(slot, kind, record.volume, record.blocks, record.user);
    rs.truncating = u32::from(record.kind == SlotKind::Truncated);
    rs.purged = record.purged;
    rs.applied = record.applied;
    rs.recorded = rs.applied_index();
    rs.committed = record.committed;
    rs.hard_state = record.hard_state;
    rs.blob.clone_from(&record.blob);
    rs.saved_blob = record.blob;
    rs.mapped = record.mapped;
    rs.changes = record.changes.unwrap_or_else(|| Changes::unknown_until(rs.applied_index().unwrap_or(0)));
    rs.lineage = Lineage::new(record.lineage, core.checkpoint.count);
    if record.kind == SlotKind::Shadow {
        rs.lineage.snapshots.clear();
    }
    if let Some((first, last)) = record.log {
        let what = || format!("the log of volume {}", record.volume);
        let (from, to) = (root::chunk_key(slot, first / CHUNK), root::chunk_key(slot, last / CHUNK + 1));
        for (_, value) in meta.scan(&from, &to, usize::MAX)? {
            let chunk = decode_chunk(slot, &value).ok_or_else(|| PoolError::metadata(what(), "a chunk is damaged"))?;
            for stored in chunk.into_iter().filter(|entry| (first..=last).contains(&entry.mark.index)) {
                rs.check_next(stored.mark.index)?;
                rs.push(Entry::new(stored, 0, None));
            }
        }
        if rs.log.len() as u64 != last - first + 1 {
            return Err(PoolError::metadata(what(), "entries are missing"));
        }
        // What is applied is in the map, except for the dead ones below.
        let applied = rs.applied_index();
        rs.log_only = rs.log.iter().filter(|e| Some(e.stored.mark.index) > applied).map(Entry::blocks).sum();
        for (index, block) in &record.dead {
            let Some(entry) = rs.entry_mut(*index) else {
                return Err(PoolError::metadata(what(), "a dead block has no entry"));
            };
            entry.set_dead(usize::from(*block));
            rs.log_only += 1;
        }
        rs.stored_chunks = Some((first / CHUNK, last / CHUNK));
        rs.unstored_from = last + 1;
    } else {
        rs.unstored_from = rs.purged.map_or(0, |mark| mark.index + 1);
    }
    rs.records_since_checkpoint = 0;
    rs.blocks_since_checkpoint = 0;
    rs.dirty = false;
    rs.durable = rs.last().map(|mark| mark.index);
    rs.publish_checkpoint();
    if kind == Kind::Live && core.by_volume.insert(rs.volume, slot).is_some() {
        return Err(PoolError::metadata(format!("volume {}", rs.volume), "two replicas claim it"));
    }
    core.replicas.insert(slot, rs);
    Ok(())
}

/// A log that nothing was purged of begins at 0, or at 1.
const FIRST: u64 = 1;

/// Does again what a batch recorded.
pub(crate) fn replay(core: &mut Core, meta: &dyn MetaStore, batch: Batch) -> Result<()> {
    let seq = batch.head.seq;
    for record in batch.records {
        let mut frees = Vec::new();
        match record {
            Record::Create { slot, volume, blocks, user } => {
                if slot >= core.next_slot {
                    core.next_slot = slot + 1;
                    core.replicas.insert(slot, ReplicaState::new(slot, Kind::Live, volume, blocks, user));
                    core.by_volume.insert(volume, slot);
                }
            }
            Record::Clone { slot, volume, blocks, user, source, snapshot } => {
                if slot >= core.next_slot {
                    core.next_slot = slot + 1;
                    let made = core.add_clone(slot, volume, blocks, user, source, snapshot);
                    if made.is_none() {
                        let why = format!("its origin, {snapshot}, is missing");
                        if core.lost.is_empty() {
                            return Err(PoolError::metadata(format!("volume {volume}"), why));
                        }
                        core.lost.push(lost(volume, &why));
                    }
                }
            }
            Record::Delete { slot } => {
                if let Some(rs) = core.replicas.get_mut(&slot).filter(|rs| rs.kind == Kind::Live) {
                    rs.kind = Kind::Deleted;
                    rs.hide_snapshots();
                    let volume = rs.volume;
                    rs.drop_log(&mut frees);
                    core.by_volume.remove(&volume);
                }
            }
            Record::Append { slot, entry } => {
                // Gone by a later deletion that the checkpoint already contains.
                let Some(rs) = core.replicas.get_mut(&slot).filter(|rs| rs.kind == Kind::Live) else { continue };
                let next = rs.check_next(entry.mark.index);
                if rs.truncating > 0 && (next.is_err() || rs.last().is_none() && entry.mark.index > FIRST) {
                    continue;
                }
                next.map_err(|e| PoolError::metadata(format!("batch {seq}"), e.to_string()))?;
                if let StoredOp::Write { extents, .. } = &entry.op {
                    for addr in extents.blocks() {
                        if !core.alloc.claim(addr) && core.lost.is_empty() {
                            return Err(PoolError::metadata(
                                format!("batch {seq}"),
                                format!("block {addr:#x} is used twice"),
                            ));
                        }
                    }
                }
                rs.durable = Some(entry.mark.index);
                rs.push(Entry::new(entry, seq, None));
            }
            Record::Truncate { slot, after } => {
                if let Some(rs) = core.replicas.get_mut(&slot) {
                    rs.truncate(after, &mut frees);
                    rs.dirty = true;
                    if after.is_none() {
                        // Everything from here on is as it was.
                        rs.truncating = 0;
                    }
                }
            }
            Record::Purge { slot, upto } => {
                if let Some(rs) = core.replicas.get_mut(&slot) {
                    rs.purge(upto, &mut frees);
                }
            }
            Record::HardState { slot, state } => {
                // Saved while an install was completed: it belongs to the slot that took over.
                let volume = core.replicas.get(&slot).map(|rs| rs.volume);
                let heir = volume.and_then(|volume| core.by_volume.get(&volume)).copied().unwrap_or(slot);
                if let Some(rs) = core.replicas.get_mut(&heir) {
                    rs.hard_state = Some(state);
                    rs.dirty = true;
                }
            }
            Record::Committed { slot, mark } => {
                if let Some(rs) = core.replicas.get_mut(&slot) {
                    rs.committed = Some(mark);
                    rs.dirty = true;
                }
            }
            Record::Applied { slot, upto, skips } => {
                let live =
                    core.replicas.get(&slot).is_some_and(|rs| rs.kind == Kind::Live && rs.applied_index() < Some(upto));
                if live {
                    match replay_applied(core, meta, slot, upto, &skips, &mut frees) {
                        Err(error @ PoolError::BadMetadata { .. }) => core.give_up(slot, &error),
                        applied => applied?,
                    }
                }
            }
        }
        for addr in frees {
            core.alloc.release(addr);
        }
    }
    Ok(())
}

fn replay_applied(
    core: &mut Core,
    meta: &dyn MetaStore,
    slot: u32,
    upto: u64,
    skips: &[u64],
    frees: &mut Vec<u64>,
) -> Result<()> {
    loop {
        match core.apply_resident(slot, upto, skips, frees)? {
            Applied::All => break,
            Applied::Missing(leaves) => {
                for leaf in leaves {
                    load_leaf(core, meta, slot, leaf)?;
                }
            }
            Applied::LargeUnmap { mark, lba, count } => {
                let (first, last) = (lba / LEAF_BLOCKS, (lba + count.max(1) - 1) / LEAF_BLOCKS);
                for leaf in core.leaves_of_view(meta, slot, first, last + 1)? {
                    load_leaf(core, meta, slot, leaf)?;
                    if let Some(rs) = core.replicas.get_mut(&slot) {
                        rs.unmap_in_leaf(leaf, lba, count, frees);
                    }
                }
                if let Some(rs) = core.replicas.get_mut(&slot) {
                    rs.applied = Some(mark);
                }
            }
            Applied::Rollback { mark, snapshot } => core.replay_rollback(meta, slot, mark, &snapshot, frees)?,
        }
    }
    if let Some(rs) = core.replicas.get_mut(&slot) {
        rs.recorded = Some(upto);
        rs.skips.clear();
        rs.needs_applied = false;
        // Entries that change no block have been applied as well.
        rs.dirty = true;
    }
    Ok(())
}

/// Puts a leaf of the head into memory.
pub(crate) fn load_leaf(core: &mut Core, meta: &dyn MetaStore, slot: u32, number: u64) -> Result<()> {
    if core.replicas.get(&slot).is_none_or(|rs| rs.leaves.contains_key(&number)) {
        return Ok(());
    }
    let (version, leaf) = core.view_leaf(meta, slot, HEAD, number)?;
    if let Some(rs) = core.replicas.get_mut(&slot) {
        rs.leaves.insert(number, CachedLeaf { leaf, version, dirty: false, frozen: false, hot: true });
    }
    Ok(())
}

/// What a replay leaves behind is a state like any other.
fn finish(core: &mut Core) {
    core.leaves = core.replicas.values().map(|rs| rs.leaves.len() as u64).sum();
    let leaves: Vec<(u32, u64)> =
        core.replicas.iter().flat_map(|(slot, rs)| rs.leaves.keys().map(move |leaf| (*slot, *leaf))).collect();
    core.lru.extend(leaves);
    for rs in core.replicas.values_mut() {
        rs.needs_applied = false;
        if std::mem::take(&mut rs.truncating) > 0 {
            rs.dirty = true;
            core.checkpoint.requested = true;
        }
        rs.tail_from = rs.last().map_or(0, |mark| mark.index + 1);
        // The next checkpoint comes before anything new.
        rs.lineage.growth = 0;
        // Whoever needed them may be gone since they were stored.
        rs.dirty |= rs.lineage.snapshots.iter().any(|s| s.standing == Standing::Hidden);
    }
    if core.space.is_half_full() {
        core.replicas.values_mut().for_each(|rs| rs.lineage.unlooked = Some(0));
        core.space.checkpointed(core.space.meta, true);
        core.checkpoint.requested = true;
    }
    if core.replicas.values().any(|rs| rs.kind != Kind::Live || !rs.lineage.dropped.is_empty()) {
        core.checkpoint.requested = true;
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{BlockCount, VolumeId};
    use bytes::Bytes;

    use crate::sim::SimDisks;
    use crate::{LogMark, LogOp, LogRecord, OpenOptions, Pool, PoolConfig, ReplicaConfig};

    /// The checkpoint has the log without its end, the journal an entry that came behind that.
    #[test]
    fn a_log_may_be_truncated_while_entries_are_on_their_way() {
        let disks = SimDisks::new(&[64 << 20]);
        let config = PoolConfig { name: String::from("test"), journal_bytes: Some(4 << 20), ..PoolConfig::default() };
        Pool::create_on(&disks.devices(), &config).unwrap();
        let open = |disks: &SimDisks| {
            Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap()
        };
        let run = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (pool, volume) = (open(&disks), VolumeId::from_bytes([1; 16]));
        let config = ReplicaConfig { blocks: BlockCount(100), user: Bytes::new() };
        let replica = run.block_on(pool.create_replica(volume, config)).unwrap();
        let append = |tag: u8, indices: std::ops::RangeInclusive<u64>| {
            let record = |index| {
                let mark = LogMark { index, tag: [tag; 16] };
                LogRecord { mark, header: Bytes::new(), op: LogOp::None }
            };
            replica.append(indices.map(record).collect(), Box::new(|result| result.unwrap())).unwrap();
        };
        append(1, 1..=5);
        pool.shared().drive().unwrap();
        append(1, 6..=7);
        {
            let mut core = pool.shared().core();
            let slot = core.slot_of(volume).unwrap();
            core.truncate(slot, Some(3), Box::new(|result| result.unwrap())).unwrap();
        }
        append(2, 4..=4);
        pool.shared().run_checkpoint().unwrap();
        let last = |disks: SimDisks| open(&disks).replica(volume).unwrap().log_state().last.unwrap();
        assert_eq!(last(disks.copy()).index, 3, "nothing of it has arrived");
        pool.shared().drive().unwrap();
        assert_eq!(last(disks.copy()), LogMark { index: 4, tag: [2; 16] });
        pool.shared().run_checkpoint().unwrap();
        assert_eq!(last(disks.copy()), LogMark { index: 4, tag: [2; 16] });
    }
}
