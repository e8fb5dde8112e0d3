//! The disks of one pool, in memory, with a volatile write cache.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_test_support::Rng;

const PAGE: usize = 4096;
const SECTOR: usize = 512;
const ZEROES: [u8; PAGE] = [0; PAGE];
/// The start of every sector that the checked load writes.
const PAYLOAD: &[u8] = b"BHCKLOAD";

/// Where a label has the offset and the length of the metadata region.
const LABEL_METADATA_AT: usize = 52;
const ROTTEN_METADATA_PAGES: u64 = 32;

/// By disk and page number. An absent durable page holds zeroes.
type Pages = BTreeMap<(usize, u64), Box<[u8; PAGE]>>;

#[derive(Clone, Default)]
pub(crate) struct Media {
    durable: Pages,
    cached: Pages,
    /// Counts the power losses. A file that was opened before the last one fails all I/O.
    pub(crate) boot: u64,
    pub(crate) is_off: bool,
    pub(crate) flush_delay: Duration,
    /// One in this many pages of payload cannot be read.
    pub(crate) unreadable: Option<u64>,
}

#[derive(Clone, Default)]
pub(crate) struct Disks(Arc<Mutex<Media>>);

impl Disks {
    pub(crate) fn media(&self) -> MutexGuard<'_, Media> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Media {
    fn page(&self, key: (usize, u64)) -> &[u8; PAGE] {
        self.cached.get(&key).or(self.durable.get(&key)).map_or(&ZEROES, |page| page)
    }

    /// `None` is a read error.
    pub(crate) fn read(&self, disk: usize, offset: u64, len: usize) -> Option<Vec<u8>> {
        let mut data = Vec::with_capacity(len);
        while data.len() < len {
            let at = offset + data.len() as u64;
            let (number, start) = (at / PAGE as u64, at as usize % PAGE);
            let page = self.page((disk, number));
            if self.unreadable.is_some_and(|every| number.is_multiple_of(every)) && page.starts_with(PAYLOAD) {
                return None;
            }
            data.extend_from_slice(&page[start..PAGE.min(start + len - data.len())]);
        }
        Some(data)
    }

    pub(crate) fn write(&mut self, disk: usize, mut offset: u64, mut data: &[u8]) {
        while !data.is_empty() {
            let (key, start) = ((disk, offset / PAGE as u64), offset as usize % PAGE);
            let (piece, rest) = data.split_at(data.len().min(PAGE - start));
            let mut page = Box::new(*self.page(key));
            page[start..start + piece.len()].copy_from_slice(piece);
            self.cached.insert(key, page);
            offset += piece.len() as u64;
            data = rest;
        }
    }

    pub(crate) fn flush(&mut self, disk: usize) {
        for (key, page) in self.cached.extract_if((disk, 0)..(disk + 1, 0), |_, _| true) {
            if *page == ZEROES {
                self.durable.remove(&key);
            } else {
                self.durable.insert(key, page);
            }
        }
    }

    /// Each cached page is lost, stored or torn.
    pub(crate) fn cut_power(&mut self, random: &mut Rng) {
        for (key, page) in std::mem::take(&mut self.cached) {
            let percent = *random.pick(&[0, 50, 100]);
            let stored = self.durable.entry(key).or_insert_with(|| Box::new(ZEROES));
            for (old, new) in stored.chunks_mut(SECTOR).zip(page.chunks(SECTOR)) {
                if random.percent(percent) {
                    old.copy_from_slice(new);
                }
            }
        }
        self.boot += 1;
        self.is_off = true;
    }

    /// Puts an earlier state back. The pool's process fails all further I/O.
    pub(crate) fn restore(&mut self, earlier: Self) {
        *self = Self { boot: self.boot + 1, ..earlier };
    }

    /// Damages neighbouring pages of the first disk's metadata region. A page's second copy is further away.
    pub(crate) fn rot_metadata(&mut self, random: &mut Rng) {
        let field = |at: usize| u64::from_le_bytes(*self.page((0, 0))[at..].first_chunk().expect("a label has it"));
        let first = field(LABEL_METADATA_AT) / PAGE as u64;
        let region = (0, first)..(0, first + field(LABEL_METADATA_AT + 8) / PAGE as u64);
        let start = *random.pick(&Vec::from_iter(self.durable.range(region.clone()).map(|(key, _)| *key)));
        for (_, page) in self.durable.range_mut(start..region.end.min((0, start.1 + ROTTEN_METADATA_PAGES))) {
            page[20] = page[20].wrapping_add(1);
        }
    }

    /// Damages one in `every` pages of payload, at the same places on all mirror legs.
    pub(crate) fn rot(&mut self, every: u64) {
        for ((_, number), page) in &mut self.durable {
            if number.is_multiple_of(every) && page.starts_with(PAYLOAD) {
                page[100] = page[100].wrapping_add(1);
            }
        }
    }
}
