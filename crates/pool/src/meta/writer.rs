//! Which pages are free, and the way of new ones to the devices.
//!
//! ```text
//! free --put--> used --retire--> retired --release--> free
//!                                 the last head on the media, or a reader, may still need it
//! ```
//! The lowest free pages are taken first, so that the store stays together, in the page cache as well. The stored bitmap says what the tree has;
//! its own pages are known from the head, so that storing it does not change it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ballast_api::BLOCK_SIZE;

use super::Pace;
use super::bitmap::{Bitmap, PER_PAGE};
use super::pages::Pages;
use super::room::to_prepare;
use super::tree::Tree;
use crate::device::{AlignedBuf, PoolDevice, Purpose, is_full};
use crate::error::{PoolError, Result};
use crate::format::tree::{Head, MAX_DIRECT, Page, Paged};

/// Pages that are gathered before they are written in the order of their numbers (1 MiB).
const GATHER: usize = 256;
/// Pages that are written at a time: a flush of the journal waits for all that is on its way.
const PIECE: usize = 16;
/// A ditto lies at least so many pages behind the first copy, where there is room: damage likes neighbours.
const APART: u32 = 64;

/// Whose a page is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// Of a value that is stored once.
    Value,
    /// Of a node or a value that gets a ditto, unless it is on a mirror.
    Vital,
    Bitmap,
}

/// How far the store has come, in pages. Both grow before the write: a side that joins a mirror gets either that or the copy.
#[derive(Debug)]
pub(super) struct Reach {
    /// [`Head::end`].
    pub(super) used: AtomicU32,
    /// What sparse files have, or are about to get.
    pub(super) prepared: AtomicU32,
}

/// See the module.
pub(super) struct Writer {
    pages: Pages,
    pace: Arc<Pace>,
    /// What the tree has, and which pages of the stored bitmap say something else.
    used: Bitmap,
    changed: BTreeSet<usize>,
    /// All that is not free.
    taken: Bitmap,
    retired: Vec<Page>,
    /// The pages of the stored bitmap, and those that list them.
    bitmap: Vec<Page>,
    bitmap_lists: Vec<Page>,
    /// Where the search goes on; for dittos.
    next: u32,
    next_ditto: u32,
    pub(super) reach: Arc<Reach>,
    is_sparse: bool,
    prepared: u32,
    /// All there is: the regions, or what is prepared of them when the file system below is full.
    pub(super) total: u32,
    gathered: BTreeMap<u32, Vec<u8>>,
    /// Regions that were written to.
    unflushed: BTreeSet<usize>,
}

impl Writer {
    /// Goes on from a head.
    pub(super) fn load(tree: &Tree<'_>, head: &Head, pace: Arc<Pace>) -> Result<Self> {
        let damaged = || PoolError::Meta { why: String::from("the bitmap of its pages is damaged") };
        let mut bitmap_lists = Vec::new();
        let stored = tree.resolve(head.bitmap.clone(), &mut bitmap_lists)?.ok_or_else(damaged)?;
        let used = Bitmap(tree.bytes(&stored)?.ok_or_else(damaged)?);
        let mut taken = used.clone();
        stored.pages.iter().chain(&bitmap_lists).flat_map(Page::copies).for_each(|number| taken.set(number, true));
        let pages = tree.pages.clone();
        let is_sparse = pages.regions.iter().any(|region| region.device.raw().needs_preparation());
        let prepared = head.prepared.max(head.end);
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
            reach: Arc::new(Reach { used: head.end.into(), prepared: prepared.into() }),
            prepared,
            total: pages.count(),
            gathered: BTreeMap::new(),
            unflushed: BTreeSet::new(),
            pages,
        })
    }

    /// These pages are not written to for as long as this lives.
    pub(super) fn spare(&mut self, pages: &Bitmap) {
        pages.iter().for_each(|number| self.taken.set(number, true));
    }

    /// Between two pieces of work.
    pub(super) fn rest(&self) {
        self.pace.rest();
    }

    /// Gives at most 4 KiB a page.
    pub(super) fn put(&mut self, bytes: &[u8], role: Role) -> Result<Page> {
        let mut block = vec![0; BLOCK_SIZE];
        block[..bytes.len()].copy_from_slice(bytes);
        let mut page = Page { number: self.take(self.next)?, ditto: None, crc: Page::crc_of(&block) };
        self.next = page.number;
        if role != Role::Value && self.pages.copies() > 1 {
            self.next_ditto = self.take(self.next_ditto.max(page.number.saturating_add(APART)))?;
            page.ditto = Some(self.next_ditto);
            self.gathered.insert(self.next_ditto, block.clone());
        }
        self.gathered.insert(page.number, block);
        if role != Role::Bitmap {
            self.mark(&page, true);
        }
        if self.gathered.len() >= GATHER {
            self.write_out()?;
        }
        Ok(page)
    }

    /// Gives any number of bytes pages, all of which are added to `all`.
    pub(super) fn put_paged(&mut self, bytes: &[u8], role: Role, all: &mut Vec<Page>) -> Result<Paged> {
        let paged = self.put_direct(bytes, role, all)?;
        self.shorten(paged, if role == Role::Value { Role::Vital } else { role }, all)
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

    /// The tree does not have this page any more.
    pub(super) fn retire(&mut self, page: Page) {
        self.mark(&page, false);
        self.retired.push(page);
    }

    /// Nobody needs what was retired so far; returns it.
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

    /// A free page, from this one on if there is any.
    fn take(&mut self, from: u32) -> Result<u32> {
        loop {
            let free = [from, self.next].into_iter().find_map(|from| self.taken.first_absent(from, self.total));
            let number = free.ok_or_else(|| PoolError::Meta {
                why: String::from("its region is full, or the file system below it"),
            })?;
            self.prepare(to_prepare(number + 1))?;
            if number < self.total {
                self.taken.set(number, true);
                self.reach.used.fetch_max(number + 1, Ordering::SeqCst);
                return Ok(number);
            }
        }
    }

    /// Writes zeroes to what was never written of so many pages. When the file system below has no more, what there is becomes all there is.
    fn prepare(&mut self, wanted: u32) -> Result<()> {
        while self.is_sparse && self.prepared < wanted.min(self.total) {
            let zeroes = AlignedBuf::new(BLOCK_SIZE);
            let piece = self.prepared..self.prepared.saturating_add(PIECE as u32).min(self.total);
            self.reach.prepared.store(piece.end, Ordering::SeqCst);
            let free = piece.clone().filter(|number| !self.taken.contains(*number));
            let writes: Vec<(u32, &[u8])> = free.map(|number| (number, zeroes.as_slice())).collect();
            match self.write(&writes, Purpose::Preallocation) {
                Ok(()) => self.prepared = piece.end,
                Err(PoolError::Io { device, source, .. }) if is_full(&source) => {
                    tracing::warn!(device, "the file system under the pool's metadata is full");
                    self.total = self.prepared;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// One submission for each region, and a rest.
    fn write(&mut self, writes: &[(u32, &[u8])], purpose: Purpose) -> Result<()> {
        for (nth, region) in self.pages.regions.iter().enumerate() {
            let here = writes.iter().filter(|(number, _)| region.pages.contains(number));
            let here: Vec<(u64, &[u8])> = here.map(|(number, bytes)| (region.offset_of(*number), *bytes)).collect();
            if !here.is_empty() {
                region.device.write_many(&here, |_| purpose)?;
                self.unflushed.insert(nth);
            }
        }
        self.rest();
        Ok(())
    }

    /// Writes what was gathered: it can be read then.
    pub(super) fn write_out(&mut self) -> Result<()> {
        let gathered = std::mem::take(&mut self.gathered);
        let writes: Vec<(u32, &[u8])> = gathered.iter().map(|(number, bytes)| (*number, bytes.as_slice())).collect();
        writes.chunks(PIECE).try_for_each(|piece| self.write(piece, Purpose::Checkpoint))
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

    /// Makes all pages durable, and then the next head, on `device`, with the tree of this one.
    pub(super) fn commit(&mut self, head: &mut Head, device: &PoolDevice) -> Result<()> {
        if !self.changed.is_empty() {
            head.bitmap = self.put_bitmap()?;
        }
        self.write_out()?;
        for region in std::mem::take(&mut self.unflushed) {
            self.flush(&self.pages.regions[region].device)?;
        }
        head.generation += 1;
        (head.end, head.prepared) = (self.reach.used.load(Ordering::SeqCst), self.prepared);
        let bytes = head.encode();
        device.write_many(&head.offsets().map(|at| (at, bytes.as_slice())), |_| Purpose::Superblock)?;
        self.flush(device)
    }

    fn flush(&self, device: &PoolDevice) -> Result<()> {
        if self.pace.has_time() { device.flush_with_others() } else { device.flush() }
    }
}
