//! Cuts a snapshot's changes into batches.

use std::collections::VecDeque;

use crate::error::{Error, Result};
use crate::format::pack::{Extent, ZONE_BYTES};
use crate::run::batch::Batch;
use crate::volume::{BLOCK, Change, Changes, Source};

pub(super) struct Batches<'a, S> {
    source: &'a S,
    base: Option<&'a str>,
    page: VecDeque<Change>,
    next_page: u64,
    /// Every change below this offset is in a batch.
    position: u64,
}

impl<'a, S: Source> Batches<'a, S> {
    pub(super) fn new(source: &'a S, base: Option<&'a str>, from: u64) -> Self {
        Self { source, base, page: VecDeque::new(), next_page: from, position: from }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Batch>> {
        let size = self.source.info().size;
        let mut batch = Batch::default();
        loop {
            let Some(change) = self.page.front() else {
                if self.next_page >= size {
                    break;
                }
                let page = self.source.changes(self.base, self.next_page).await.map_err(Error::Volume)?;
                if !is_valid(&page, self.next_page, size) {
                    return Err(Error::Volume(
                        "the snapshot's list of changes is unsorted, unaligned or out of range".into(),
                    ));
                }
                (self.page, self.next_page) = (page.changes.into(), page.end);
                continue;
            };
            let (Change::Data(range) | Change::Hole(range)) = change;
            let start = range.start.max(self.position);
            if start >= range.end {
                self.page.pop_front();
                continue;
            }
            let zone = (start / ZONE_BYTES) as u32;
            if !batch.accepts(zone) {
                break;
            }
            let within = start % ZONE_BYTES;
            let blocks = (range.end - start).min(ZONE_BYTES - within) / BLOCK;
            let mut extent = Extent { start: (within / BLOCK) as u32, blocks: blocks as u32 };
            match change {
                Change::Data(_) => extent = batch.add_data(zone, extent),
                Change::Hole(_) => batch.add_hole(zone, extent),
            }
            self.position = extent.range(zone).end;
        }
        batch.resume = self.position;
        Ok((!batch.is_empty()).then_some(batch))
    }
}

/// A source that breaks its contract must not produce a backup that silently lacks data.
fn is_valid(page: &Changes, from: u64, size: u64) -> bool {
    let mut end = 0;
    let sorted = page.changes.iter().all(|(Change::Data(range) | Change::Hole(range))| {
        let follows = end <= range.start && range.start <= range.end;
        end = range.end;
        follows && range.start.is_multiple_of(BLOCK) && range.end.is_multiple_of(BLOCK)
    });
    sorted && end <= size && from < page.end && page.end <= size
}
