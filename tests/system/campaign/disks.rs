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

/// By disk and page number. An absent durable page holds zeroes.
type Pages = BTreeMap<(usize, u64), Box<[u8; PAGE]>>;

#[derive(Default)]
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

    /// Damages one in `every` pages of payload, at the same places on all mirror legs.
    pub(crate) fn rot(&mut self, every: u64) {
        for ((_, number), page) in &mut self.durable {
            if number.is_multiple_of(every) && page.starts_with(PAYLOAD) {
                page[100] = page[100].wrapping_add(1);
            }
        }
    }
}
