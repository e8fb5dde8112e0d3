//! The metadata regions as redb had them: read from the devices, while what it writes stays in memory.
//!
//! On mirrors each region ended with checksums, which tell the side that has the right page:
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

/// The pages of a region that redb had.
fn pages_of(region: &Region) -> u32 {
    let all = region.pages.end - region.pages.start;
    if region.device.mirror().is_some() { all - all.div_ceil(SUMS_PER_BLOCK + 1) } else { all }
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Backend {
    pages: Pages,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    len: u64,
    written: HashMap<u64, Vec<u8>>,
    /// All that was read from the devices: the same is read when this is done again.
    needed: Bitmap,
    /// The first page, as it was found. It says which commit counts.
    first: Option<Vec<u8>>,
    is_shut: bool,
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

    /// All reads fail from now on.
    pub(super) fn shut(&self) {
        self.state().is_shut = true;
    }

    /// After a crash the first page may differ between sides, or not be durable. The commit that was read has to stay the one that counts.
    pub(super) fn settle(&self) -> Result<()> {
        let (device, at) = self.pages.place(0)?;
        self.state().first.iter().try_for_each(|first| device.write_at(at, first, Purpose::Superblock))?;
        device.flush()
    }

    /// A page by redb's number.
    fn page(&self, state: &mut State, number: u64) -> io::Result<Vec<u8>> {
        if let Some(page) = state.written.get(&number).or(state.first.as_ref().filter(|_| number == 0)) {
            return Ok(page.clone());
        }
        let mut nth = u32::try_from(number).map_err(io::Error::other)?;
        for region in self.pages.regions.iter().filter(|_| !state.is_shut) {
            if let Some(behind) = nth.checked_sub(pages_of(region)) {
                nth = behind;
                continue;
            }
            let sum = checksum(region, nth, &mut state.needed);
            let is_good = |page: &Vec<u8>| sum.is_none_or(|sum| crc32fast::hash(page).max(1) == sum);
            let mut page = sides(region, nth, &mut state.needed).find(is_good);
            if number == 0 {
                // It was written in place, and may have arrived without its checksum.
                page = page.or_else(|| sides(region, nth, &mut state.needed).next());
                state.first.clone_from(&page);
            }
            return page.ok_or_else(|| io::Error::other(format!("page {number} is unreadable or damaged")));
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// A block of a region, from each side that can read it.
fn sides<'a>(region: &'a Region, nth: u32, needed: &mut Bitmap) -> impl Iterator<Item = Vec<u8>> + use<'a> {
    let number = region.pages.start + nth;
    needed.set(number, true);
    (0..region.device.copies()).filter_map(move |side| {
        let mut block = vec![0; BLOCK_SIZE];
        region.device.read_copy(side, region.offset_of(number), &mut block).ok().map(|()| block)
    })
}

fn checksum(region: &Region, nth: u32, needed: &mut Bitmap) -> Option<u32> {
    region.device.mirror()?;
    let (sector, place) = ((nth % SUMS_PER_BLOCK / SUMS_PER_SECTOR) as usize, (nth % SUMS_PER_SECTOR) as usize);
    let sum = |block: Vec<u8>| Reader::new(&unseal(&block[sector * SECTOR..][..SECTOR])?[place * 4..]).u32();
    sides(region, pages_of(region) + nth / SUMS_PER_BLOCK, needed).find_map(sum).filter(|sum| *sum != 0)
}

/// For each page that some bytes touch: its number, where they are in it, and which of them that are.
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
        for (number, of_page, of_all) in pieces(offset, out.len()) {
            out[of_all].copy_from_slice(&self.page(&mut self.state(), number)?[of_page]);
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
        for (number, of_page, of_all) in pieces(offset, data.len()) {
            let mut page =
                if of_page.len() < BLOCK_SIZE { self.page(&mut state, number)? } else { vec![0; BLOCK_SIZE] };
            page[of_page].copy_from_slice(&data[of_all]);
            state.written.insert(number, page);
        }
        Ok(())
    }
}
