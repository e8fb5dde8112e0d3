//! Cuts a snapshot's changes into batches.

use std::collections::VecDeque;
use std::ops::Range;

use crate::error::{Error, Result};
use crate::format::pack::{Extent, ZONE_BYTES};
use crate::run::batch::Batch;
use crate::volume::{BLOCK, Change, Changes, Source};

pub(super) struct Batches<'a, S> {
    source: &'a S,
    base: Option<&'a str>,
    /// Sorted ranges that count as changed.
    repairs: &'a [Range<u64>],
    page: VecDeque<Change>,
    next_page: u64,
    /// Every change below this offset is in a batch.
    position: u64,
}

impl<'a, S: Source> Batches<'a, S> {
    pub(super) fn new(source: &'a S, base: Option<&'a str>, repairs: &'a [Range<u64>], from: u64) -> Self {
        Self { source, base, repairs, page: VecDeque::new(), next_page: from, position: from }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Batch>> {
        let size = self.source.info().size;
        let mut batch = Batch::default();
        loop {
            let Some(change) = self.page.front() else {
                if self.next_page >= size {
                    break;
                }
                let page = self.read_page().await?;
                (self.page, self.next_page) = (page.changes.into(), page.end);
                continue;
            };
            let range = range_of(change);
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

    async fn read_page(&self) -> Result<Changes> {
        let changed = self.changes(self.base).await?;
        let repairs = &self.repairs[self.repairs.partition_point(|range| range.end <= self.next_page)..];
        if repairs.first().is_none_or(|range| range.start >= changed.end) {
            return Ok(changed);
        }
        Ok(with_repairs(&changed, &self.changes(None).await?, repairs, self.next_page))
    }

    async fn changes(&self, base: Option<&str>) -> Result<Changes> {
        let snapshot = self.source.info();
        if base == Some(&snapshot.snapshot_id) {
            return Ok(Changes { changes: Vec::new(), end: snapshot.size });
        }
        let page = self.source.changes(base, self.next_page).await.map_err(Error::Volume)?;
        match is_valid(&page, self.next_page, snapshot.size) {
            true => Ok(page),
            false => Err(Error::Volume("the snapshot's list of changes is unsorted, unaligned or out of range".into())),
        }
    }
}

fn range_of(change: &Change) -> &Range<u64> {
    let (Change::Data(range) | Change::Hole(range)) = change;
    range
}

/// Adds `repairs` to a page of changes: as data where `mapped` lists them, and as holes elsewhere. Both
/// pages start at `from`, and the result ends with the shorter one.
fn with_repairs(changed: &Changes, mapped: &Changes, repairs: &[Range<u64>], from: u64) -> Changes {
    /// The item that contains `at`, if any, and the offset up to which that stays so.
    fn find<T>(items: &[T], range: impl Fn(&T) -> &Range<u64>, at: u64) -> (Option<&T>, u64) {
        match items.get(items.partition_point(|item| range(item).end <= at)) {
            Some(item) if range(item).start <= at => (Some(item), range(item).end),
            next => (None, next.map_or(u64::MAX, |item| range(item).start)),
        }
    }
    let (mut changes, mut at, end) = (Vec::new(), from, changed.end.min(mapped.end));
    while at < end {
        let (repair, repair_end) = find(repairs, |range| range, at);
        let (change, change_end) =
            find(if repair.is_some() { &mapped.changes } else { &changed.changes }, range_of, at);
        let range = at..end.min(repair_end).min(change_end);
        at = range.end;
        match (change, repair) {
            (Some(Change::Data(_)), _) => changes.push(Change::Data(range)),
            (Some(Change::Hole(_)), _) | (None, Some(_)) => changes.push(Change::Hole(range)),
            (None, None) => {}
        }
    }
    Changes { changes, end }
}

/// A source that breaks its contract must not produce a backup that silently lacks data.
fn is_valid(page: &Changes, from: u64, size: u64) -> bool {
    let mut end = 0;
    let sorted = page.changes.iter().map(range_of).all(|range| {
        let follows = end <= range.start && range.start <= range.end;
        end = range.end;
        follows && range.start.is_multiple_of(BLOCK) && range.end.is_multiple_of(BLOCK)
    });
    sorted && end <= size && from < page.end && page.end <= size
}
