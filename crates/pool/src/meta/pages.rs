//! Presents the concatenated metadata regions as numbered pages. Device 0 has the first region, and
//! a device that was added or has grown may have another.
//!
//! Every page that is returned has the expected checksum. A bad copy is repaired from its ditto or
//! from another mirror leg. That is safe because the reader holds a state of the store, whose pages
//! are not reused meanwhile (`store.rs`).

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
    /// Its byte offset on the device.
    pub(super) offset: u64,
    pub(super) pages: Range<u32>,
}

impl Region {
    /// The byte offset of a page on the device.
    pub(super) fn offset_of(&self, number: u32) -> u64 {
        self.offset + u64::from(number - self.pages.start) * BLOCK
    }
}

/// The result of scrubbing a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Health {
    Good,
    Repaired,
    Lost,
}

/// The metadata regions of a pool.
#[derive(Clone, Debug)]
pub(crate) struct Pages {
    pub(super) regions: Vec<Region>,
}

impl Pages {
    pub(crate) fn of<'a>(devices: &[Arc<PoolDevice>], layouts: impl IntoIterator<Item = &'a Layout>) -> Self {
        // Order the regions by age, so that a page keeps its number.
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

    /// The copies to write of a page that the whole pool depends on. On mirrors, the legs provide
    /// the redundancy.
    pub(super) fn copies(&self) -> u64 {
        if self.regions.iter().all(|region| region.device.mirror().is_some()) { 1 } else { 2 }
    }

    /// The byte ranges of the devices that hold the first `count` pages.
    pub(super) fn first(&self, count: u32) -> Vec<(Arc<PoolDevice>, Range<u64>)> {
        let part = |region: &Region| {
            let end = count.clamp(region.pages.start, region.pages.end);
            (Arc::clone(&region.device), region.offset..region.offset_of(end))
        };
        self.regions.iter().map(part).collect()
    }

    pub(super) fn locate(&self, number: u32) -> Result<(&PoolDevice, u64)> {
        let region = self.regions.iter().find(|region| region.pages.contains(&number));
        let region = region.ok_or_else(|| PoolError::Meta { why: format!("page {number} is outside its regions") })?;
        Ok((&region.device, region.offset_of(number)))
    }

    /// Reads a page if that is possible without blocking. Otherwise the kernel starts to fetch it
    /// for the next reader.
    pub(super) fn try_read(&self, page: &Page, out: &mut [u8]) -> bool {
        let is_read = |(device, at): (&PoolDevice, u64)| device.raw().try_read_at(at, out).unwrap_or(false);
        self.locate(page.number).is_ok_and(is_read) && page.matches(out)
    }

    /// Reads a page. Returns `false` if every copy is corrupt or in a bad sector. Fails if no copy
    /// is good and a device is entirely unreadable, which may be transient.
    pub(super) fn read(&self, page: &Page, out: &mut [u8]) -> Result<bool> {
        Ok(self.read_first(page, out)? || self.repair(page, out, false)?)
    }

    fn read_first(&self, page: &Page, out: &mut [u8]) -> Result<bool> {
        let (device, at) = self.locate(page.number)?;
        Ok(device.read_unverified(at, out, false).unwrap_or(false) && page.matches(out))
    }

    /// Reads every copy of a page from the media, and repairs the bad ones.
    pub(super) fn scrub(&self, page: &Page) -> Result<Health> {
        let mut is_good = true;
        for number in page.copies() {
            let (device, at) = self.locate(number)?;
            is_good &= device.bad_copies(at, 1, &|_, bytes| page.matches(bytes)).is_empty();
        }
        if is_good {
            return Ok(Health::Good);
        }
        // The page cache may have the last good copy.
        let mut bytes = vec![0; BLOCK_SIZE];
        let is_known = self.read_first(page, &mut bytes)?;
        Ok(if self.repair(page, &mut bytes, is_known)? { Health::Repaired } else { Health::Lost })
    }

    /// Finds a good copy, unless `contents` already holds one (`is_known`), and overwrites the bad
    /// copies. There is no flush: if a crash undoes the repair, the damage is found again.
    fn repair(&self, page: &Page, contents: &mut [u8], mut is_known: bool) -> Result<bool> {
        let (mut bad, mut bytes) = (Vec::new(), vec![0; BLOCK_SIZE]);
        let mut error = None;
        for number in page.copies() {
            let (device, at) = self.locate(number)?;
            match read_medium(device, at, page, &mut bytes) {
                Ok(true) => {
                    contents.copy_from_slice(&bytes);
                    is_known = true;
                }
                Ok(false) => bad.push((device, at)),
                Err(failed) => error = Some(failed),
            }
        }
        for (device, at) in bad {
            device.bad_blocks.note(&device.name);
            if is_known {
                device.write_at(at, contents, Purpose::Checkpoint)?;
                tracing::warn!(device = device.name, block = at / BLOCK, "{WHAT} was damaged, and is repaired");
            } else {
                tracing::error!(device = device.name, block = at / BLOCK, "{WHAT} is damaged, and has no good copy");
            }
        }
        error.filter(|_| !is_known).map_or(Ok(is_known), Err)
    }
}

/// Reads a page from any leg, and returns whether one has a good copy. A block counts as damaged
/// only if it is corrupt or unreadable between two successful reads of the device. Damage costs
/// replicas, and a loose cable must not.
fn read_medium(device: &PoolDevice, at: u64, page: &Page, out: &mut [u8]) -> Result<bool> {
    for _ in 0..2 {
        if device.restore(at, out, &|bytes| page.matches(bytes), Cause::Damage, WHAT).unwrap_or(false) {
            return Ok(true);
        }
        if device.failure().is_some() || LABEL_OFFSETS.iter().all(|label| device.is_unreadable(*label)) {
            return Err(PoolError::io(&device.name, "read", io::Error::other("the device has failed")));
        }
    }
    Ok(false)
}
