//! The metadata regions, one behind the other, as numbered pages. Device 0 has the first region; a device that was added or has grown may add another one.
//!
//! No page leaves here unless it has the checksum that was asked for. One that has not is taken from its ditto or from another side of the
//! mirror, and put back. That is safe because whoever reads holds a state of the store, whose pages nobody else is given meanwhile (`store.rs`).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use ballast_api::BLOCK_SIZE;

use crate::device::mirror::Cause;
use crate::device::{PoolDevice, Purpose};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{LABEL_OFFSETS, Layout};
use crate::format::tree::Page;

const WHAT: &str = "a page of the metadata store";

/// The metadata region of a device.
#[derive(Clone, Debug)]
pub(super) struct Region {
    pub(super) device: Arc<PoolDevice>,
    /// Where it begins on the device, in bytes.
    pub(super) offset: u64,
    pub(super) pages: Range<u32>,
}

impl Region {
    /// Where one of its pages is on the device.
    pub(super) fn offset_of(&self, number: u32) -> u64 {
        self.offset + u64::from(number - self.pages.start) * BLOCK
    }
}

/// How a page was found on the media.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Health {
    Good,
    Repaired,
    Lost,
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Pages {
    pub(super) regions: Vec<Region>,
}

impl Pages {
    /// Those of a pool's devices.
    pub(crate) fn of<'a>(devices: &[Arc<PoolDevice>], layouts: impl IntoIterator<Item = &'a Layout>) -> Self {
        // In the order in which the pool got them, so that a page keeps its number.
        let mut parts = Vec::new();
        for (number, (device, layout)) in devices.iter().zip(layouts).enumerate() {
            parts.push(((number + 1, None), device, layout.meta_offset, layout.meta_bytes));
            let annexes = layout.annexes.as_slice().iter();
            parts.extend(
                annexes.map(|annex| ((annex.devices.into(), Some(annex.serial)), device, annex.offset, annex.bytes)),
            );
        }
        parts.retain(|(.., bytes)| *bytes > 0);
        parts.sort_by_key(|(order, ..)| *order);
        let mut end = 0_u32;
        let regions = parts.into_iter().map(|(_, device, offset, bytes)| {
            let start = end;
            end = end.saturating_add(u32::try_from(bytes / BLOCK).unwrap_or(u32::MAX));
            Region { device: Arc::clone(device), offset, pages: start..end }
        });
        Self { regions: regions.collect() }
    }

    pub(super) fn count(&self) -> u32 {
        self.regions.last().map_or(0, |region| region.pages.end)
    }

    /// How often a page is written that the whole pool depends on. A mirror has its sides for that.
    pub(super) fn copies(&self) -> u64 {
        if self.regions.iter().all(|region| region.device.mirror().is_some()) { 1 } else { 2 }
    }

    /// Where the first so many are, in bytes of the devices.
    pub(super) fn first(&self, count: u32) -> Vec<(Arc<PoolDevice>, Range<u64>)> {
        let part = |region: &Region| {
            let end = count.clamp(region.pages.start, region.pages.end);
            (Arc::clone(&region.device), region.offset..region.offset_of(end))
        };
        self.regions.iter().map(part).collect()
    }

    pub(super) fn place(&self, number: u32) -> Result<(&PoolDevice, u64)> {
        let region = self.regions.iter().find(|region| region.pages.contains(&number));
        let region = region.ok_or_else(|| PoolError::Meta { why: format!("page {number} is outside its regions") })?;
        Ok((&region.device, region.offset_of(number)))
    }

    /// Reads a page when that needs no waiting. Otherwise the kernel has begun with it, for whoever asks next.
    pub(super) fn try_read(&self, page: &Page, out: &mut [u8]) -> bool {
        let is_read = |(device, at): (&PoolDevice, u64)| device.raw().try_read_at(at, out).unwrap_or(false);
        self.place(page.number).is_ok_and(is_read) && page.holds(out)
    }

    /// Reads a page. `false`: all its copies are damaged, or in bad sectors. An error: none is good, and a device reads nothing, which may pass.
    pub(super) fn read(&self, page: &Page, out: &mut [u8]) -> Result<bool> {
        Ok(self.read_first(page, out)? || self.repair(page, out, false)?)
    }

    fn read_first(&self, page: &Page, out: &mut [u8]) -> Result<bool> {
        let (device, at) = self.place(page.number)?;
        Ok(device.read_to_check(at, out, false).unwrap_or(false) && page.holds(out))
    }

    /// Reads every copy of a page from the media, and repairs the bad ones.
    pub(super) fn scrub(&self, page: &Page) -> Result<Health> {
        let mut is_good = true;
        for number in page.copies() {
            let (device, at) = self.place(number)?;
            is_good &= device.bad_copies(at, 1, &|_, bytes| page.holds(bytes)).is_empty();
        }
        if is_good {
            return Ok(Health::Good);
        }
        // The page cache may have the last good copy.
        let mut bytes = vec![0; BLOCK_SIZE];
        let is_known = self.read_first(page, &mut bytes)?;
        Ok(if self.repair(page, &mut bytes, is_known)? { Health::Repaired } else { Health::Lost })
    }

    /// Looks for the right bytes, unless they are known, and writes them over all others. Not flushed: what a crash undoes is found again.
    fn repair(&self, page: &Page, right: &mut [u8], mut is_known: bool) -> Result<bool> {
        let (mut bad, mut bytes) = (Vec::new(), vec![0; BLOCK_SIZE]);
        let mut error = None;
        for number in page.copies() {
            let (device, at) = self.place(number)?;
            match read_medium(device, at, page, &mut bytes) {
                Ok(true) => {
                    right.copy_from_slice(&bytes);
                    is_known = true;
                }
                Ok(false) => bad.push((device, at)),
                Err(failed) => error = Some(failed),
            }
        }
        for (device, at) in bad {
            device.bad_blocks.note(&device.name);
            if is_known {
                device.write_at(at, right, Purpose::Checkpoint)?;
                tracing::warn!(device = device.name, block = at / BLOCK, "{WHAT} was damaged, and is repaired");
            } else {
                tracing::error!(device = device.name, block = at / BLOCK, "{WHAT} is damaged, and has no good copy");
            }
        }
        error.filter(|_| !is_known).map_or(Ok(is_known), Err)
    }
}

/// Whether any side has the page at this place. A block counts as damaged only when it is wrong or unreadable between two reads that the device
/// does answer: replicas are given up for damage, and must not be for a loose cable.
fn read_medium(device: &PoolDevice, at: u64, page: &Page, out: &mut [u8]) -> Result<bool> {
    for _ in 0..2 {
        if device.restore(at, out, &|bytes| page.holds(bytes), Cause::Damage, WHAT).unwrap_or(false) {
            return Ok(true);
        }
        if device.failure().is_some() || LABEL_OFFSETS.iter().all(|label| device.is_unreadable(*label)) {
            return Err(PoolError::io(&device.name, "read", io::Error::other("the device has failed")));
        }
    }
    Ok(false)
}
