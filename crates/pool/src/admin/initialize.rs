//! Turns blank devices into members of a pool, whether the pool is new or grows.

use std::sync::Arc;

use ballast_api::PoolId;

use crate::device::mirror::Mirror;
use crate::device::{AlignedBuf, MAX_DEVICES, PoolDevice, Purpose, SuperblockStore};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{DATA_START, LABEL_OFFSETS, Label, Layout, MAX_LEGS};
use crate::format::superblock::{Owner, Superblock};
use crate::journal::MIN_RING_BYTES;
use crate::types::PoolConfig;

const MIB: u64 = 1 << 20;
/// The smallest extent area of a device, in bytes.
const MIN_EXTENTS: u64 = 256 << 10;

/// The layout of a new device that holds `meta_bytes` of the pool's metadata.
pub(crate) fn layout(device: &PoolDevice, meta_bytes: u64, config: &PoolConfig) -> Result<Layout> {
    let size = device.raw().len();
    let journal = config.journal_bytes.unwrap_or((size / 32).clamp(32 * MIB, 256 * MIB).min(size / 4));
    let journal_bytes = journal.max(MIN_RING_BYTES) / BLOCK * BLOCK;
    let meta_bytes = meta_bytes / BLOCK * BLOCK;
    let journal_offset = DATA_START + meta_bytes;
    let layout = Layout {
        annexes: Default::default(),
        size: size / BLOCK * BLOCK,
        meta_offset: DATA_START,
        meta_bytes,
        journal_offset,
        journal_bytes,
        extents_offset: journal_offset + journal_bytes,
    };
    if layout.extents_offset + MIN_EXTENTS > layout.size {
        return Err(PoolError::BadLabel {
            device: device.name.clone(),
            why: format!(
                "the device has {} bytes but needs at least {}",
                layout.size,
                layout.extents_offset + MIN_EXTENTS
            ),
        });
    }
    Ok(layout)
}

/// Refuses more devices than a pool can have.
pub(crate) fn check_count(given: usize) -> Result<()> {
    if given > MAX_DEVICES { Err(PoolError::TooManyDevices { given, limit: MAX_DEVICES }) } else { Ok(()) }
}

/// Groups devices, in order, into mirrors of `legs` legs. With one leg they stay as they are.
pub(crate) fn grouped(devices: &[Arc<PoolDevice>], legs: usize) -> Result<Vec<Arc<PoolDevice>>> {
    if legs <= 1 {
        return Ok(devices.to_vec());
    }
    if legs > MAX_LEGS {
        return Err(PoolError::WrongSides { why: format!("a mirror has at most {MAX_LEGS} legs, not {legs}") });
    }
    if !devices.len().is_multiple_of(legs) {
        let why = format!("{} devices cannot be divided into mirrors of {legs} legs", devices.len());
        return Err(PoolError::WrongSides { why });
    }
    let mirror = |legs: &[Arc<PoolDevice>]| Arc::new(PoolDevice::mirrored(Arc::new(Mirror::from_blank(legs))));
    Ok(devices.chunks(legs).map(mirror).collect())
}

/// Erases a label or its remains. The superblocks must still be marked as never opened.
pub(crate) fn clear_label(device: &PoolDevice) -> Result<()> {
    let zeroes = AlignedBuf::new(BLOCK as usize);
    let copies: Vec<(u64, &[u8])> = LABEL_OFFSETS.iter().map(|offset| (*offset, zeroes.as_slice())).collect();
    let mut blank = true;
    for offset in LABEL_OFFSETS {
        let mut bytes = vec![0; BLOCK as usize];
        device.read_at(offset, &mut bytes)?;
        blank &= bytes.iter().all(|byte| *byte == 0);
    }
    if blank {
        return Ok(());
    }
    device.write_many(&copies, |_| Purpose::Superblock)?;
    device.flush()
}

/// Gives a blank device a superblock that is marked as never opened. Its label comes next.
pub(crate) fn first_superblock(
    device: &Arc<PoolDevice>,
    pool: PoolId,
    layout: &Layout,
) -> Result<Arc<SuperblockStore>> {
    clear_label(device)?;
    let sparse = device.raw().needs_preparation();
    if sparse {
        device.preallocate(0, DATA_START, || MIB)?;
        device.preallocate(layout.journal_offset, layout.journal_bytes, || MIB)?;
        device.flush()?;
    }
    let superblock = Superblock {
        pool,
        generation: 0,
        incarnation: 0,
        clean: true,
        preallocated: if sparse { 0 } else { layout.extent_blocks() },
        meta_len: 0,
        owner: Owner::default(),
    };
    let supers = Arc::new(SuperblockStore::new(Arc::clone(device), superblock));
    supers.update(|_| {})?;
    Ok(supers)
}

/// The id of a new device of a pool.
pub(crate) fn new_id(device: &PoolDevice) -> [u8; 16] {
    device.mirror().and_then(|mirror| mirror.label()).map_or_else(|| *PoolId::random().as_bytes(), |mirror| mirror.id)
}

/// Writes both copies of an unlabelled device's label, on every leg if it is a mirror.
pub(crate) fn first_label(device: &PoolDevice, label: &Label) -> Result<()> {
    if let Some(mirror) = device.mirror() {
        return mirror.write_first_labels(label);
    }
    let bytes = label.encode();
    let copies: Vec<(u64, &[u8])> = LABEL_OFFSETS.iter().map(|offset| (*offset, bytes.as_slice())).collect();
    device.write_many(&copies, |_| Purpose::Superblock)?;
    device.flush()
}
