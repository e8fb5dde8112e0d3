//! Defragmentation: moves the blocks of segments that are read sequentially next to each other.
//!
//! Moving a segment takes free chunks and leaves gaps. It may take chunks while they are more than half of
//! the free space. Beyond that, [`compaction`] must first free as many as it takes, so large writes lose none.

mod compaction;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ballast_api::pacing::BytePacer;

use crate::alloc::{Fit, PREALLOCATION_BLOCKS};
use crate::engine::scans::{self, SEGMENT_BLOCKS, Segment};
use crate::engine::{Engine, checkpoint};
use crate::error::Result;
use crate::format::BLOCK;
use crate::replica::relocate::{self, Begun, Blocks};
use compaction::{Compaction, Position};

const DEFAULT_RATE: u64 = 64 << 20;
const IDLE_POLL: Duration = Duration::from_secs(1);
/// While volumes are in use, a step is followed by a pause this many times as long.
const BUSY_PAUSE: u32 = 19;
const MAX_BUSY_PAUSE: Duration = Duration::from_secs(10);
/// The pause after giving up for lack of space, which bounds the cost of futile attempts.
const BACKOFF: Duration = Duration::from_secs(600);
/// Reads count towards defragmentation for at most this long.
const READ_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// The originals of moved blocks may take this fraction of the pool until a checkpoint frees them.
const PENDING_SHARE: u64 = 32;
/// Preallocated chunks that are left to writes while a sparse file grows.
const RESERVE: u64 = PREALLOCATION_BLOCKS / 4;
/// The segments that one compaction makes space for.
const PLANNED_SEGMENTS: usize = 1024;
/// A step that only reads maps counts as this many blocks against the rate.
const MIN_STEP_BLOCKS: u64 = 16;

/// The outcome of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// It moved this many blocks, possibly none.
    Worked(u64),
    Idle,
    /// There is no space to move blocks to, so the wanted segments were forgotten.
    GaveUp,
}

#[derive(Default)]
struct Plan {
    last: Option<Segment>,
    /// Blocks that compaction has freed in chunks, and that no segment has taken yet.
    credit: u64,
    compaction: Option<Compaction>,
    /// Where the next compaction looks for chunks.
    position: Position,
    /// The last compaction freed too little, so only long gaps remain.
    is_exhausted: bool,
    /// Blocks moved since the last checkpoint that this job made.
    unstored: u64,
}

pub(crate) struct Defragmenter {
    plan: Mutex<Plan>,
    rate: AtomicU64,
    moved: AtomicU64,
}

impl Default for Defragmenter {
    fn default() -> Self {
        Self { plan: Mutex::default(), rate: AtomicU64::new(DEFAULT_RATE), moved: AtomicU64::new(0) }
    }
}

impl Defragmenter {
    pub(crate) fn set_rate(&self, rate: u64) {
        self.rate.store(rate, Ordering::Relaxed);
    }

    /// Bytes moved since the pool was opened.
    pub(crate) fn moved_bytes(&self) -> u64 {
        self.moved.load(Ordering::Relaxed) * BLOCK
    }

    /// Does a bounded amount of work. Fails only if the pool has stopped.
    pub(crate) fn step(&self, engine: &Engine) -> Result<Step> {
        let step = self.plan.lock().unwrap_or_else(PoisonError::into_inner).step(engine);
        match step {
            Ok(Step::Worked(blocks)) => _ = self.moved.fetch_add(blocks, Ordering::Relaxed),
            Ok(_) => {}
            Err(error) => {
                engine.state().check()?;
                // The replica was deleted, or its map is damaged, which a read or the scrub reports.
                tracing::debug!(%error, "defragmentation skips a part of a volume");
                return Ok(Step::Worked(0));
            }
        }
        step
    }

    /// The thread.
    pub(super) fn run(&self, engine: &Engine) {
        let (mut forgotten, mut batches) = (Instant::now(), 0);
        let mut pacer = BytePacer::default();
        loop {
            if forgotten.elapsed() > READ_LIFETIME {
                engine.scans.forget_reads();
                forgotten = Instant::now();
            }
            let (began, rate) = (Instant::now(), self.rate.load(Ordering::Relaxed));
            let pause = match if rate == 0 { Ok(Step::Idle) } else { self.step(engine) } {
                Ok(Step::Worked(blocks)) => {
                    let (took, written) = (began.elapsed(), engine.state().journal().written().0);
                    let is_busy = engine.scans.take_activity() | (std::mem::replace(&mut batches, written) != written);
                    pacer.charge(began, blocks.max(MIN_STEP_BLOCKS) * BLOCK, rate);
                    let limit = pacer.delay(began + took);
                    if is_busy { limit.max((took * BUSY_PAUSE).min(MAX_BUSY_PAUSE)) } else { limit }
                }
                Ok(Step::Idle) => IDLE_POLL,
                Ok(Step::GaveUp) => BACKOFF,
                Err(_) => return,
            };
            if engine.sleep(pause).is_err() {
                return;
            }
        }
    }
}

fn keep_if_fragmented(blocks: &mut Blocks) {
    let breaks = scans::breaks(blocks.iter().copied());
    if !scans::is_fragmented(blocks.len() as u64, breaks) {
        blocks.clear();
    }
}

impl Plan {
    fn step(&mut self, engine: &Engine) -> Result<Step> {
        let (free, pending, capacity, can_relocate) = {
            let state = engine.state();
            let bitmap = state.bitmap();
            (bitmap.free_space(), state.alloc().pending_frees(), bitmap.capacity(), state.can_relocate(SEGMENT_BLOCKS))
        };
        if self.unstored > 0 && (self.unstored >= capacity / PENDING_SHARE || !can_relocate) {
            return self.checkpoint(engine);
        }
        if self.compaction.is_some() {
            return self.compact(engine);
        }
        let Some(segment) = engine.scans.next_wanted(self.last, 1).pop() else {
            (self.credit, self.is_exhausted) = (0, false);
            return if self.unstored > 0 { self.checkpoint(engine) } else { Ok(Step::Idle) };
        };
        if !can_relocate || (free.growth > 0 && free.in_chunks < RESERVE) {
            // A checkpoint, preallocation or the administrator must make space first.
            return Ok(Step::Idle);
        }
        let has_surplus = free.in_chunks + free.growth > free.in_gaps + pending;
        let has_chunks = free.in_chunks >= SEGMENT_BLOCKS && (has_surplus || self.credit >= SEGMENT_BLOCKS);
        if has_chunks || self.is_exhausted {
            return self.defragment(engine, segment, if has_chunks { Fit::Chunks } else { Fit::LongGaps });
        }
        if self.unstored > 0 {
            return self.checkpoint(engine);
        }
        let mut needed = 0;
        for segment in engine.scans.next_wanted(self.last, PLANNED_SEGMENTS) {
            match relocate::would_move(engine, segment, keep_if_fragmented) {
                Ok(0) | Err(_) => engine.scans.forget(segment),
                Ok(blocks) => needed += blocks,
            }
        }
        if needed > 0 {
            // Half of the gaps remain for the blocks that move out of the chunks.
            let blocks = (needed + SEGMENT_BLOCKS).min(free.in_gaps / 2);
            self.compaction = Some(Compaction::new(engine, &mut self.position, blocks));
        }
        Ok(Step::Worked(0))
    }

    fn checkpoint(&mut self, engine: &Engine) -> Result<Step> {
        self.unstored = 0;
        checkpoint::run(engine).map(|()| Step::Worked(0))
    }

    fn compact(&mut self, engine: &Engine) -> Result<Step> {
        if let Some(compaction) = &mut self.compaction
            && let Some(moved) = compaction.step(engine)?
        {
            self.unstored += moved;
            return Ok(Step::Worked(moved));
        }
        if self.unstored > 0 {
            return self.checkpoint(engine);
        }
        let freed = self.compaction.take().map_or(0, |compaction| compaction.finish(engine));
        self.credit += freed;
        self.is_exhausted = freed < SEGMENT_BLOCKS;
        Ok(Step::Worked(0))
    }

    fn defragment(&mut self, engine: &Engine, segment: Segment, fit: Fit) -> Result<Step> {
        self.last = Some(segment);
        engine.scans.forget(segment);
        let moved = match relocate::begin(engine, segment, fit, keep_if_fragmented)? {
            Begun::Copied(copies) => copies.finish()?,
            Begun::NoSpace if fit == Fit::LongGaps && self.unstored > 0 => return self.checkpoint(engine),
            Begun::NoSpace if fit == Fit::LongGaps => {
                tracing::info!(pool = engine.options.name, "defragmentation pauses: no contiguous space can be freed");
                engine.scans.forget_wanted();
                self.is_exhausted = false;
                return Ok(Step::GaveUp);
            }
            Begun::Nothing | Begun::NoSpace => 0,
        };
        self.credit = self.credit.saturating_sub(moved);
        self.unstored += moved;
        Ok(Step::Worked(moved))
    }
}
