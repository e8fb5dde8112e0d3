//! Allocates pages and writes them to the devices.
//!
//! ```text
//! free --put--> used --retire--> retired --release--> free
//!                                 the last durable head or a reader may still need it
//! ```
//! The lowest free pages are allocated first, which keeps the store compact on disk and in the page
//! cache. The stored bitmap covers only the tree's pages. Its own pages are listed in the head, so
//! that storing the bitmap does not change it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ballast_api::BLOCK_SIZE;

use super::Pace;
use super::bitmap::{Bitmap, PER_PAGE};
use super::capacity::pages_to_preallocate;
use super::pages::Pages;
use super::tree::Tree;
use crate::device::{AlignedBuf, PoolDevice, Purpose, is_full};
use crate::error::{PoolError, Result};
use crate::format::tree::{Head, MAX_DIRECT, Page, Paged};

/// Pages that are buffered and then written in ascending order (1 MiB).
const BUFFER_PAGES: usize = 256;
/// Pages per submission. It is small because a journal flush waits for all writes in flight.
const WRITE_PAGES: usize = 16;
/// The minimum distance in pages from a first copy to its ditto, where space allows. Damage tends
/// to affect adjacent blocks.
const DITTO_DISTANCE: u32 = 64;

/// What a page holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// A value that is stored once.
    Value,
    /// A node or value that gets a ditto, except on a mirror.
    Duplicated,
    Bitmap,
}

/// The store's high-water marks, in pages. Both advance before the write, so that a resilvering leg
/// receives either the write or the copy.
#[derive(Debug)]
pub(super) struct HighWater {
    /// [`Head::end`].
    pub(super) used: AtomicU32,
    /// Pages of sparse files that are preallocated, or about to be.
    pub(super) preallocated: AtomicU32,
}

/// The page allocator and write buffer of a store.
pub(super) struct Writer {
    pages: Pages,
    pace: Arc<Pace>,
    /// The pages that the tree uses, and the pages of the stored bitmap that are out of date.
    used: Bitmap,
    changed: BTreeSet<usize>,
    /// All pages that are not free.
    taken: Bitmap,
    retired: Vec<Page>,
    /// The pages of the stored bitmap, and those that list them.
    bitmap: Vec<Page>,
    bitmap_lists: Vec<Page>,
    /// Where the search for a free page resumes, for first copies and for dittos.
    next: u32,
    next_ditto: u32,
    pub(super) high_water: Arc<HighWater>,
    is_sparse: bool,
    preallocated: u32,
    /// The capacity in pages: all regions, or only their preallocated part once the file system is
    /// full.
    pub(super) total: u32,
    buffered: BTreeMap<u32, Vec<u8>>,
    /// Regions that were written to.
    unflushed: BTreeSet<usize>,
}

impl Writer {
    /// Loads the allocation state of a head.
    pub(super) fn load(tree: &Tree<'_>, head: &Head, pace: Arc<Pace>) -> Result<Self> {
        let damaged = || PoolError::Meta { why: String::from("the bitmap of its pages is damaged") };
        let mut bitmap_lists = Vec::new();
        let stored = tree.resolve(head.bitmap.clone(), &mut bitmap_lists)?.ok_or_else(damaged)?;
        let used = Bitmap(tree.bytes(&stored)?.ok_or_else(damaged)?);
        let mut taken = used.clone();
        stored.pages.iter().chain(&bitmap_lists).flat_map(Page::copies).for_each(|number| taken.set(number, true));
        let pages = tree.pages.clone();
        let is_sparse = pages.regions.iter().any(|region| region.device.raw().needs_preparation());
        let preallocated = head.preallocated.max(head.end);
        Ok(Self {
            is_sparse,
            pace,
            used,
            changed: BTreeSet::new(),
            taken,
            retired: Vec::new(),
            bitmap: stored.pages,
            bitmap_lists,
            next: 0,
            next_ditto: 0,
            high_water: Arc::new(HighWater { used: head.end.into(), preallocated: preallocated.into() }),
            preallocated,
            total: pages.count(),
            buffered: BTreeMap::new(),
            unflushed: BTreeSet::new(),
            pages,
        })
    }

    /// Keeps these pages from being allocated for the lifetime of the writer.
    pub(super) fn reserve(&mut self, pages: &Bitmap) {
        pages.iter().for_each(|number| self.taken.set(number, true));
    }

    /// Pauses between two units of work, if the checkpoint is throttled.
    pub(super) fn pause(&self) {
        self.pace.pause();
    }

    /// Stores at most 4 KiB in a new page.
    pub(super) fn put(&mut self, bytes: &[u8], role: Role) -> Result<Page> {
        let mut block = vec![0; BLOCK_SIZE];
        block[..bytes.len()].copy_from_slice(bytes);
        let mut page = Page { number: self.allocate(self.next)?, ditto: None, crc: Page::crc_of(&block) };
        self.next = page.number;
        if role != Role::Value && self.pages.copies() > 1 {
            self.next_ditto = self.allocate(self.next_ditto.max(page.number.saturating_add(DITTO_DISTANCE)))?;
            page.ditto = Some(self.next_ditto);
            self.buffered.insert(self.next_ditto, block.clone());
        }
        self.buffered.insert(page.number, block);
        if role != Role::Bitmap {
            self.mark(&page, true);
        }
        if self.buffered.len() >= BUFFER_PAGES {
            self.write_out()?;
        }
        Ok(page)
    }

    /// Stores any number of bytes in new pages, and adds all of them to `all`.
    pub(super) fn put_paged(&mut self, bytes: &[u8], role: Role, all: &mut Vec<Page>) -> Result<Paged> {
        let paged = self.put_direct(bytes, role, all)?;
        self.shorten(paged, if role == Role::Value { Role::Duplicated } else { role }, all)
    }

    fn put_direct(&mut self, bytes: &[u8], role: Role, all: &mut Vec<Page>) -> Result<Paged> {
        let pages: Vec<Page> = bytes.chunks(BLOCK_SIZE).map(|piece| self.put(piece, role)).collect::<Result<_>>()?;
        all.extend(&pages);
        Ok(Paged { len: bytes.len(), is_list: false, pages })
    }

    /// Moves a list of pages that is too long for an entry into pages of its own.
    fn shorten(&mut self, mut paged: Paged, role: Role, lists: &mut Vec<Page>) -> Result<Paged> {
        while paged.pages.len() > MAX_DIRECT {
            paged = Paged { is_list: true, ..self.put_direct(&paged.encode(), role, lists)? };
        }
        Ok(paged)
    }

    /// Removes a page from the tree. It stays allocated until [`Writer::release`].
    pub(super) fn retire(&mut self, page: Page) {
        self.mark(&page, false);
        self.retired.push(page);
    }

    /// Frees and returns the retired pages. No head or reader may still need them.
    pub(super) fn release(&mut self) -> Vec<Page> {
        self.retired.iter().flat_map(Page::copies).for_each(|number| self.taken.set(number, false));
        (self.next, self.next_ditto) = (0, 0);
        std::mem::take(&mut self.retired)
    }

    fn mark(&mut self, page: &Page, is_used: bool) {
        for number in page.copies() {
            self.used.set(number, is_used);
            self.changed.insert((number / PER_PAGE) as usize);
        }
    }

    /// Allocates a free page, at or after `from` if possible.
    fn allocate(&mut self, from: u32) -> Result<u32> {
        loop {
            let free = [from, self.next].into_iter().find_map(|from| self.taken.first_absent(from, self.total));
            let number = free.ok_or_else(|| PoolError::Meta {
                why: String::from("its region is full, or the file system below it"),
            })?;
            self.preallocate(pages_to_preallocate(number + 1))?;
            if number < self.total {
                self.taken.set(number, true);
                self.high_water.used.fetch_max(number + 1, Ordering::SeqCst);
                return Ok(number);
            }
        }
    }

    /// Preallocates the first `wanted` pages with zeroes. If the file system is full, the capacity
    /// shrinks to what is preallocated.
    fn preallocate(&mut self, wanted: u32) -> Result<()> {
        while self.is_sparse && self.preallocated < wanted.min(self.total) {
            let zeroes = AlignedBuf::new(BLOCK_SIZE);
            let piece = self.preallocated..self.preallocated.saturating_add(WRITE_PAGES as u32).min(self.total);
            self.high_water.preallocated.store(piece.end, Ordering::SeqCst);
            let free = piece.clone().filter(|number| !self.taken.contains(*number));
            let writes: Vec<(u32, &[u8])> = free.map(|number| (number, zeroes.as_slice())).collect();
            match self.write(&writes, Purpose::Preallocation) {
                Ok(()) => self.preallocated = piece.end,
                Err(PoolError::Io { device, source, .. }) if is_full(&source) => {
                    tracing::warn!(device, "the file system under the pool's metadata is full");
                    self.total = self.preallocated;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes one submission to each region, and then pauses.
    fn write(&mut self, writes: &[(u32, &[u8])], purpose: Purpose) -> Result<()> {
        for (nth, region) in self.pages.regions.iter().enumerate() {
            let in_region = writes.iter().filter(|(number, _)| region.pages.contains(number));
            let in_region: Vec<(u64, &[u8])> =
                in_region.map(|(number, bytes)| (region.offset_of(*number), *bytes)).collect();
            if !in_region.is_empty() {
                region.device.write_many(&in_region, |_| purpose)?;
                self.unflushed.insert(nth);
            }
        }
        self.pause();
        Ok(())
    }

    /// Writes the buffered pages, which makes them readable.
    pub(super) fn write_out(&mut self) -> Result<()> {
        let buffered = std::mem::take(&mut self.buffered);
        let writes: Vec<(u32, &[u8])> = buffered.iter().map(|(number, bytes)| (*number, bytes.as_slice())).collect();
        writes.chunks(WRITE_PAGES).try_for_each(|piece| self.write(piece, Purpose::Checkpoint))
    }

    /// Stores those pages of the bitmap that have changed, or are new.
    fn put_bitmap(&mut self) -> Result<Paged> {
        self.changed.extend(self.bitmap.len()..self.used.0.len() / BLOCK_SIZE);
        for nth in std::mem::take(&mut self.changed) {
            let bits = self.used.0[nth * BLOCK_SIZE..][..BLOCK_SIZE].to_vec();
            let page = self.put(&bits, Role::Bitmap)?;
            match self.bitmap.get_mut(nth) {
                Some(old) => self.retired.push(std::mem::replace(old, page)),
                None => self.bitmap.push(page),
            }
        }
        let mut lists = Vec::new();
        let paged = self.shorten(Paged::whole(self.bitmap.clone()), Role::Bitmap, &mut lists)?;
        self.retired.extend(std::mem::replace(&mut self.bitmap_lists, lists));
        Ok(paged)
    }

    /// Makes all pages durable, and then writes `head` to `device` as the next generation.
    pub(super) fn commit(&mut self, head: &mut Head, device: &PoolDevice) -> Result<()> {
        if !self.changed.is_empty() {
            head.bitmap = self.put_bitmap()?;
        }
        self.write_out()?;
        for region in std::mem::take(&mut self.unflushed) {
            self.flush(&self.pages.regions[region].device)?;
        }
        head.generation += 1;
        (head.end, head.preallocated) = (self.high_water.used.load(Ordering::SeqCst), self.preallocated);
        let bytes = head.encode();
        device.write_many(&head.offsets().map(|at| (at, bytes.as_slice())), |_| Purpose::Superblock)?;
        self.flush(device)
    }

    fn flush(&self, device: &PoolDevice) -> Result<()> {
        if self.pace.is_throttled() { device.flush_shared() } else { device.flush() }
    }
}
