//! Finds the live blocks of a sequence of runs: those that no later run overrides.
//!
//! It goes zone by zone, and within a zone from the newest run to the oldest. So each block is
//! reported once, and memory does not depend on the size of the volume or of the runs.

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use super::Packs;
use super::claims::Claims;
use super::reader::{Pack, Part, Span};
use crate::error::{Error, Result};
use crate::format::pack::{Extent, count_blocks};
use crate::format::records::Run;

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
}

pub(crate) struct Scan {
    packs: Packs,
    cursors: Vec<Cursor>,
    want_holes: bool,
    zone: u32,
    claims: Claims,
    /// The runs below this position have yet to be finished in this zone.
    remaining: usize,
    ahead: Option<BoxStream<'static, Result<Pack>>>,
}

impl Scan {
    pub(crate) fn new(packs: Packs, runs: &[Run], want_holes: bool) -> Self {
        let cursors = runs.iter().map(|run| Cursor { run: *run, next: 0, zone: 0 }).collect();
        Self { packs, cursors, want_holes, zone: 0, claims: Claims::new(), remaining: runs.len(), ahead: None }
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
            let cursor = &mut self.cursors[position];
            if cursor.zone <= self.zone {
                let ahead = self.ahead.get_or_insert_with(|| self.packs.open_from(cursor.run, cursor.next));
                if let Some(pack) = ahead.try_next().await? {
                    pack.check_follows(cursor.zone)?;
                    cursor.zone = pack.index.zone;
                    if cursor.zone == self.zone {
                        cursor.next += 1;
                        return Ok(Some(self.claim(position, pack)));
                    }
                }
            }
            (self.remaining, self.ahead) = (position, None);
        }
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
    /// Opens a run's packs in order, starting at number `from`. The reads ahead are tasks, so they
    /// do not time out while the caller is busy.
    pub(crate) fn open_from(&self, run: Run, from: u32) -> BoxStream<'static, Result<Pack>> {
        let packs = self.clone();
        let open = move |number| {
            let packs = packs.clone();
            tokio::spawn(async move { packs.open(run.id, number).await })
        };
        // A sparse run has one pack per zone, and a scan would drop what was read ahead.
        let split = run.packs.min(from + 2);
        let first = stream::iter(from..split).then(open.clone());
        let rest = stream::iter(split..run.packs).map(open).buffered(READ_AHEAD);
        first.chain(rest).map(|joined| joined.map_err(Error::internal)?).boxed()
    }
}
