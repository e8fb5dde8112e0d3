//! Loads the last checkpoint from the metadata store.

use crate::alloc::{Bitmap, decode_region};
use crate::device::DeviceSet;
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::changes::Changes;
use crate::format::integrity::{STAMPS_KEY, decode_stamps};
use crate::format::log::{CHUNK, decode_chunk};
use crate::format::root::{self, ROOT_KEY, ReplicaRecord, Root, SlotKind};
use crate::journal::{Journal, Position};
use crate::meta::MetaStore;
use crate::state::{Entry, Kind, ReplicaState, State};
use crate::types::OpenOptions;

pub(super) fn load(meta: &dyn MetaStore, devices: &DeviceSet, options: &OpenOptions, pool_hash: u64) -> Result<State> {
    let bad = |what: &str| PoolError::metadata(what.to_owned(), "a value is missing or its checksum is wrong");
    let root = meta.get(ROOT_KEY)?.as_deref().and_then(Root::decode).ok_or_else(|| bad("the root"))?;
    // There are fewer heads than devices if some were added since the checkpoint.
    if root.heads.is_empty() || root.heads.len() > devices.len() {
        return Err(bad("the root"));
    }
    let mut bitmap = Bitmap::default();
    for number in 0..devices.len() {
        let (layout, blocks) = (devices.layout(number), devices.layout(number).extent_blocks());
        let preallocated = if devices.is_sparse(number) { devices.superblock(number).get().prepared } else { blocks };
        bitmap.add_device(layout.extents_offset / BLOCK, blocks, preallocated);
    }
    crate::meta::for_each(meta, b"A", b"B", |(key, value)| {
        let place = match key.as_slice() {
            [b'A', device, region @ ..] => region.try_into().ok().map(|region| (*device, u32::from_be_bytes(region))),
            _ => None,
        };
        let (Some((device, region)), Some(image)) = (place, decode_region(&value)) else {
            return Err(bad("the allocator"));
        };
        if bitmap.load_region(device, region, &image) { Ok(()) } else { Err(bad("the allocator")) }
    })?;
    super::resize::claim_annexes(&mut bitmap, devices);
    let rings: Vec<u64> = (0..devices.len()).map(|number| devices.layout(number).journal_bytes).collect();
    let position = Position { seq: root.seq, crc: root.crc, incarnation: root.incarnation, heads: root.heads.clone() };
    let mut state = State::new(options, &root, bitmap, Journal::new(&rings, position, pool_hash), meta.room());
    state.stamps.load(meta.get(STAMPS_KEY)?.as_deref().and_then(decode_stamps).unwrap_or_default());
    for (key, value) in meta.scan(b"V", b"W", usize::MAX)? {
        let slot = key.get(1..5).and_then(|slot| slot.try_into().ok()).map(u32::from_be_bytes);
        let (Some(slot), Some(record)) = (slot, ReplicaRecord::decode(&value)) else { return Err(bad("a replica")) };
        load_replica(meta, &mut state, slot, record)?;
    }
    Ok(state)
}

fn load_replica(meta: &dyn MetaStore, state: &mut State, slot: u32, record: ReplicaRecord) -> Result<()> {
    let kind = match record.kind {
        SlotKind::Live | SlotKind::Truncated => Kind::Live,
        SlotKind::Deleted => Kind::Deleted,
        SlotKind::Shadow => Kind::Abandoned,
    };
    let mut rs = ReplicaState::new(slot, kind, record.volume, record.blocks, record.user);
    rs.truncating = u32::from(record.kind == SlotKind::Truncated);
    rs.purged = record.purged;
    rs.applied = record.applied;
    rs.committed = record.committed;
    rs.hard_state = record.hard_state;
    rs.integrity = record.integrity;
    rs.blob.clone_from(&record.blob);
    rs.saved_blob = record.blob;
    rs.changes = record.changes.unwrap_or_else(|| Changes::unknown_until(rs.applied_index().unwrap_or(0)));
    rs.map.load(record.mapped, record.lineage, state.checkpoints.count());
    if record.kind == SlotKind::Shadow {
        rs.map.forget_snapshots();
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
    rs.publish_checkpoint(rs.applied);
    if kind == Kind::Live && state.replicas.of(rs.volume).is_some() {
        return Err(PoolError::metadata(format!("volume {}", rs.volume), "two replicas claim it"));
    }
    state.replicas.insert(rs);
    Ok(())
}
