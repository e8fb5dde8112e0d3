//! Loads the last checkpoint from the metadata store.

use crate::alloc::{Bitmap, decode_region};
use crate::device::DeviceSet;
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::integrity::{STAMPS_KEY, decode_stamps};
use crate::format::log::{CHUNK, decode_chunk};
use crate::format::openings::{OPENINGS_KEY, Openings};
use crate::format::root::{self, ROOT_KEY, ReplicaRecord, Root};
use crate::journal::{Journal, Position};
use crate::meta::MetaStore;
use crate::state::State;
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
        let preallocated =
            if devices.is_sparse(number) { devices.superblock(number).get().preallocated } else { blocks };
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
    let mut state = State::new(options, &root, bitmap, Journal::new(&rings, position, pool_hash), meta.usage());
    state.restore_stamps(
        meta.get(STAMPS_KEY)?.as_deref().and_then(decode_stamps).unwrap_or_default(),
        meta.get(OPENINGS_KEY)?.as_deref().and_then(Openings::decode).unwrap_or_default(),
    );
    for (key, value) in meta.scan(b"V", b"W", usize::MAX)? {
        let slot = key.get(1..5).and_then(|slot| slot.try_into().ok()).map(u32::from_be_bytes);
        let (Some(slot), Some(record)) = (slot, ReplicaRecord::decode(&value)) else { return Err(bad("a replica")) };
        load_replica(meta, &mut state, slot, record)?;
    }
    Ok(state)
}

fn load_replica(meta: &dyn MetaStore, state: &mut State, slot: u32, record: ReplicaRecord) -> Result<()> {
    let key = |chunk| root::chunk_key(slot, chunk);
    let scan = |(first, last): (u64, u64)| meta.scan(&key(first / CHUNK), &key(last / CHUNK + 1), usize::MAX);
    let chunks = record.log.map(scan).transpose()?.unwrap_or_default();
    state.restore_replica(slot, record, chunks.into_iter().map(|(_, value)| decode_chunk(slot, &value)))
}
