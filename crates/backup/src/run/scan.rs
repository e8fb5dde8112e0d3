//! Finds the live blocks of a sequence of runs: those that no later run overrides.
//!
//! It goes zone by zone, and within a zone from the newest run to the oldest. So each block is
//! reported once, and memory does not depend on the size of the volume or of the runs.

use std::ops::Range;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use super::Packs;
use super::claims::Claims;
use super::ranges::RangeSet;
use super::reader::{Pack, Part, Span};
use crate::error::{Error, Result};
use crate::format::pack::{Extent, ZONE_BYTES, count_blocks};
use crate::format::records::Run;
use crate::report::Damage;
use crate::volume::BLOCK;

const READ_AHEAD: usize = 8;

/// What is live in one pack.
pub(crate) struct Live {
    /// The position of its run in the sequence.
    pub(crate) position: usize,
    pub(crate) pack: Pack,
    pub(crate) spans: Vec<Span>,
    /// Empty unless holes were asked for.
    pub(crate) holes: Vec<Extent>,
    /// The share of the pack's size that overridden data takes, assuming that frames compress evenly.
    pub(crate) dead_bytes: u64,
}

struct Cursor {
    run: Run,
    next: u32,
    /// The next pack is in this zone or a later one.
    zone: u32,
    /// What the run's lost packs may have held, in the zones that are not finished.
    gaps: Vec<Range<u64>>,
    /// The lost packs below this number are in a gap already.
    gap_end: u32,
}

/// The state of a scan that goes on after a pack whose index cannot be read.
struct Losses {
    volume_size: u64,
    damage: Vec<Damage>,
    ranges: RangeSet,
}

pub(crate) struct Scan {
    packs: Packs,
    cursors: Vec<Cursor>,
    want_holes: bool,
    zone: u32,
    claims: Claims,
    /// The runs below this position have yet to be finished in this zone.
    remaining: usize,
    ahead: Option<BoxStream<'static, (u32, Result<Pack>)>>,
    losses: Option<Losses>,
}

impl Scan {
    pub(crate) fn new(packs: Packs, runs: &[Run], want_holes: bool) -> Self {
        let cursors =
            runs.iter().map(|run| Cursor { run: *run, next: 0, zone: 0, gaps: Vec::new(), gap_end: 0 }).collect();
        let (claims, remaining) = (Claims::new(), runs.len());
        Self { packs, cursors, want_holes, zone: 0, claims, remaining, ahead: None, losses: None }
    }

    /// Goes on after a pack that cannot be opened. Older runs then supply its blocks.
    pub(crate) fn skip_lost_packs(&mut self, volume_size: u64, max_ranges: usize) {
        self.losses = Some(Losses { volume_size, damage: Vec::new(), ranges: RangeSet::new(max_ranges) });
    }

    /// The packs that were skipped as lost since the last call.
    pub(crate) fn take_damage(&mut self) -> Vec<Damage> {
        self.losses.as_mut().map(|losses| std::mem::take(&mut losses.damage)).unwrap_or_default()
    }

    /// After the last pack: the bytes of the volume for which a lost pack may have had the live content.
    pub(crate) fn into_lost_ranges(self) -> Vec<Range<u64>> {
        let Some(Losses { mut ranges, .. }) = self.losses else { return Vec::new() };
        ranges.extend(self.cursors.into_iter().flat_map(|cursor| cursor.gaps));
        ranges.into_sorted()
    }

    /// Returns every pack once.
    pub(crate) async fn next(&mut self) -> Result<Option<Live>> {
        loop {
            let Some(position) = self.remaining.checked_sub(1) else {
                let unfinished = self.cursors.iter().filter(|cursor| cursor.next < cursor.run.packs);
                let Some(zone) = unfinished.map(|cursor| cursor.zone).min() else { return Ok(None) };
                (self.zone, self.claims, self.remaining) = (zone, Claims::new(), self.cursors.len());
                continue;
            };
            if let Some(pack) = self.next_in_zone(position).await? {
                return Ok(Some(self.claim(position, pack)));
            }
            self.settle_gaps(position);
            (self.remaining, self.ahead) = (position, None);
        }
    }

    async fn next_in_zone(&mut self, position: usize) -> Result<Option<Pack>> {
        let cursor = &mut self.cursors[position];
        while cursor.zone <= self.zone {
            let ahead = self.ahead.get_or_insert_with(|| self.packs.open_from(cursor.run, cursor.next));
            let Some((number, opened)) = ahead.next().await else {
                cursor.next = cursor.run.packs;
                break;
            };
            match (opened.and_then(|pack| pack.check_follows(cursor.zone).map(|()| pack)), &mut self.losses) {
                (Ok(pack), _) => {
                    cursor.zone = pack.index.zone;
                    if cursor.zone == self.zone {
                        cursor.next = number + 1;
                        return Ok(Some(pack));
                    }
                }
                (Err(error), None) => return Err(error),
                (Err(error), Some(losses)) => {
                    losses.damage.push(Damage::from_error(error)?);
                    cursor.next = number + 1;
                    if number >= cursor.gap_end {
                        let (gap, end) = self.packs.gap(cursor.run, number, losses.volume_size).await?;
                        cursor.gaps.push(gap);
                        cursor.gap_end = end;
                    }
                }
            }
        }
        Ok(None)
    }

    /// Once a run is finished in this zone, what its gaps have of the unclaimed blocks is lost.
    fn settle_gaps(&mut self, position: usize) {
        let Some(Losses { ranges, .. }) = &mut self.losses else { return };
        let (zone, start) = (self.zone, u64::from(self.zone) * ZONE_BYTES);
        for gap in &mut self.cursors[position].gaps {
            ranges.insert(gap.start..gap.end.min(start));
            let inside = gap.start.max(start)..gap.end.min(start + ZONE_BYTES);
            if !inside.is_empty() {
                let (first, blocks) = ((inside.start - start) / BLOCK, (inside.end - inside.start) / BLOCK);
                let extent = Extent { start: first as u32, blocks: blocks as u32 };
                self.claims.unclaimed(extent, |lost| ranges.insert(lost.range(zone)));
            }
            gap.start = gap.start.max(start + ZONE_BYTES);
        }
        self.cursors[position].gaps.retain(|gap| !gap.is_empty());
    }

    fn claim(&mut self, position: usize, pack: Pack) -> Live {
        let mut dead_bytes = 0;
        let spans = pack.spans(|frame| {
            let (mut parts, mut offset) = (Vec::new(), 0);
            for extent in &frame.extents {
                self.claims.claim(*extent, |won| {
                    let skipped = Extent { start: extent.start, blocks: won.start - extent.start };
                    parts.push(Part { extent: won, offset: offset + skipped.byte_len() });
                });
                offset += extent.byte_len();
            }
            let blocks = count_blocks(&frame.extents);
            let live: u64 = parts.iter().map(|part| u64::from(part.extent.blocks)).sum();
            dead_bytes += (u64::from(frame.stored) * (blocks - live)).div_ceil(blocks);
            (!parts.is_empty()).then_some(parts)
        });
        let mut holes = Vec::new();
        for hole in &pack.index.holes {
            self.claims.claim(*hole, |won| holes.extend(self.want_holes.then_some(won)));
        }
        Live { position, pack, spans, holes, dead_bytes }
    }
}

impl Packs {
    /// Opens a run's packs in order, starting at number `from`, and yields each with its number. The reads
    /// ahead are tasks, so they do not time out while the caller is busy.
    pub(crate) fn open_from(&self, run: Run, from: u32) -> BoxStream<'static, (u32, Result<Pack>)> {
        let packs = self.clone();
        let open = move |number| {
            let packs = packs.clone();
            let task = tokio::spawn(async move { packs.open(run.id, number).await });
            async move { (number, task.await.unwrap_or_else(|error| Err(Error::internal(error)))) }
        };
        let numbers = |range: Range<u32>| {
            let packs = self.clone();
            stream::iter(range.filter(move |number| !packs.skips(run.id, *number)))
        };
        // A sparse run has one pack per zone, and a scan would drop what was read ahead.
        let split = run.packs.min(from + 2);
        let first = numbers(from..split).then(open.clone());
        first.chain(numbers(split..run.packs).map(open).buffered(READ_AHEAD)).boxed()
    }
}
