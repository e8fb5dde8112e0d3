//! A redb backend for the old metadata regions. It reads from the devices, and keeps writes in
//! memory.
//!
//! On mirrors, each region ended with checksums, which identify the leg that has a good page:
//! ```text
//! region: | pages ...                                   | table ...            |
//! table:  blocks of 8 sectors, a sector: | crc32 4 of each of 127 pages | crc32 4 of these |       0: unknown
//! ```

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::BLOCK_SIZE;

use crate::device::Purpose;
use crate::error::Result;
use crate::format::BLOCK;
use crate::format::codec::{Reader, unseal};
use crate::meta::bitmap::Bitmap;
use crate::meta::pages::{Pages, Region};

const SECTOR: usize = 512;
const SUMS_PER_SECTOR: u32 = 127;
const SUMS_PER_BLOCK: u32 = 8 * SUMS_PER_SECTOR;

/// The number of pages in a region that redb used.
fn pages_of(region: &Region) -> u32 {
    let all = region.pages.end - region.pages.start;
    if region.device.mirror().is_some() { all - all.div_ceil(SUMS_PER_BLOCK + 1) } else { all }
}

#[derive(Clone, Debug)]
pub(super) struct Backend {
    pages: Pages,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    len: u64,
    written: HashMap<u64, Vec<u8>>,
    /// The pages that were read from the devices. A repeated conversion reads the same ones.
    needed: Bitmap,
    /// The first page as it was read. It identifies the current commit.
    first: Option<Vec<u8>>,
    is_closed: bool,
}

impl Backend {
    pub(super) fn new(pages: &Pages, len: u64) -> Self {
        Self { pages: pages.clone(), state: Arc::new(Mutex::new(State { len, ..State::default() })) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn needed(&self) -> Bitmap {
        self.state().needed.clone()
    }

    /// Makes all further reads from the devices fail.
    pub(super) fn disable_reads(&self) {
        self.state().is_closed = true;
    }

    /// Rewrites the first page durably on all legs. After a crash it may differ between legs or be
    /// unflushed, and the commit that was read must remain the current one.
    pub(super) fn settle(&self) -> Result<()> {
        let (device, at) = self.pages.locate(0)?;
        self.state().first.iter().try_for_each(|first| device.write_at(at, first, Purpose::Superblock))?;
        device.flush()
    }

    /// Reads a page by its redb page number.
    fn page(&self, state: &mut State, number: u64) -> io::Result<Vec<u8>> {
        if let Some(page) = state.written.get(&number).or(state.first.as_ref().filter(|_| number == 0)) {
            return Ok(page.clone());
        }
        let mut nth = u32::try_from(number).map_err(io::Error::other)?;
        for region in self.pages.regions.iter().filter(|_| !state.is_closed) {
            if let Some(remaining) = nth.checked_sub(pages_of(region)) {
                nth = remaining;
                continue;
            }
            let sum = checksum(region, nth, &mut state.needed);
            let is_good = |page: &Vec<u8>| sum.is_none_or(|sum| crc32fast::hash(page).max(1) == sum);
            let mut page = read_legs(region, nth, &mut state.needed).find(is_good);
            if number == 0 {
                // This page was written in place, and may have reached the disk without its
                // checksum.
                page = page.or_else(|| read_legs(region, nth, &mut state.needed).next());
                state.first.clone_from(&page);
            }
            return page.ok_or_else(|| io::Error::other(format!("page {number} is unreadable or damaged")));
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Reads a block of a region from each leg on which it is readable.
fn read_legs<'a>(region: &'a Region, nth: u32, needed: &mut Bitmap) -> impl Iterator<Item = Vec<u8>> + use<'a> {
    let number = region.pages.start + nth;
    needed.set(number, true);
    (0..region.device.copies()).filter_map(move |leg| {
        let mut block = vec![0; BLOCK_SIZE];
        region.device.read_copy(leg, region.offset_of(number), &mut block).ok().map(|()| block)
    })
}

fn checksum(region: &Region, nth: u32, needed: &mut Bitmap) -> Option<u32> {
    region.device.mirror()?;
    let (sector, index) = ((nth % SUMS_PER_BLOCK / SUMS_PER_SECTOR) as usize, (nth % SUMS_PER_SECTOR) as usize);
    let sum = |block: Vec<u8>| Reader::new(&unseal(&block[sector * SECTOR..][..SECTOR])?[index * 4..]).u32();
    read_legs(region, pages_of(region) + nth / SUMS_PER_BLOCK, needed).find_map(sum).filter(|sum| *sum != 0)
}

/// Splits a byte range by page. Each item is the page number, the range within the page, and the
/// range within the buffer.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> {
    let end = offset + len as u64;
    (offset / BLOCK..end.div_ceil(BLOCK)).map(move |number| {
        let start = number * BLOCK;
        let from = |base: u64| (start.max(offset) - base) as usize..((start + BLOCK).min(end) - base) as usize;
        (number, from(start), from(offset))
    })
}

impl redb::StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        for (number, in_page, in_buffer) in pieces(offset, out.len()) {
            out[in_buffer].copy_from_slice(&self.page(&mut self.state(), number)?[in_page]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.state().len = len;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        for (number, in_page, in_buffer) in pieces(offset, data.len()) {
            let mut page =
                if in_page.len() < BLOCK_SIZE { self.page(&mut state, number)? } else { vec![0; BLOCK_SIZE] };
            page[in_page].copy_from_slice(&data[in_buffer]);
            state.written.insert(number, page);
        }
        Ok(())
    }
}
