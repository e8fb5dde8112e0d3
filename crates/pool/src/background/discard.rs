//! Returns free space to the layer below: holes in sparse files, discards on block devices.
//!
//! The unit is a 1 MiB piece that was entirely free at two scans in a row, and unused in between. The
//! longest runs go first. A block that the allocator has free may be overwritten at any time, so it may
//! be discarded too. The preallocation target plus a quarter is kept, or it would be zeroed again at once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::alloc::Run;
use crate::device::Discarded;
use crate::engine::{Engine, holes};
use crate::error::Result;
use crate::format::BLOCK;
use crate::meta::Change;

/// Regions scanned each time the lock is held.
const SCAN: u32 = 256;
/// One step discards at most this many runs or blocks (256 MiB).
const RUNS: usize = 64;
const BLOCKS: u64 = 65536;
/// The pause between steps.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Discarder {
    discarded: AtomicU64,
}

impl Discarder {
    /// Bytes discarded since the pool was opened.
    pub(crate) fn discarded(&self) -> u64 {
        self.discarded.load(Ordering::Relaxed)
    }

    /// Scans once and discards all idle runs. Returns the bytes.
    pub(crate) fn discard_idle(&self, engine: &Engine) -> Result<u64> {
        let (mut runs, mut bytes) = (idle_runs(engine), 0);
        while !runs.is_empty() {
            bytes += self.discard(engine, next_step(&mut runs))?;
        }
        Ok(bytes)
    }

    fn discard(&self, engine: &Engine, wanted: Vec<Run>) -> Result<u64> {
        let is_sparse = |run: &Run| engine.devices.is_sparse(run.device);
        let (mut runs, changes): (Vec<Run>, Vec<Change>);
        {
            let mut state = engine.state();
            state.check()?;
            // A manual pool preallocates on demand.
            let target = if engine.is_manual() { 0 } else { state.alloc().preallocation_target() };
            runs = Vec::new();
            for run in wanted {
                let run = if is_sparse(&run) { run.at_most(state.bitmap().surplus(run.device, target)) } else { run };
                runs.push(state.make_holes(run));
            }
            runs.retain(|run| run.pieces != 0);
            changes = runs.iter().filter(|run| is_sparse(run)).map(|run| holes::record(state.bitmap(), *run)).collect();
        }
        if !changes.is_empty() {
            engine.meta.commit(changes)?;
        }
        let mut bytes = 0;
        for run in runs {
            let mut kept = 0;
            for part in run.split() {
                match punch(engine, part) {
                    Discarded::All => bytes += part.blocks().1 * BLOCK,
                    Discarded::Nothing => kept |= part.pieces,
                    // It is preallocated again before use.
                    Discarded::Unknown => {}
                }
            }
            if !is_sparse(&run) {
                engine.state().fill_holes(run);
            } else if kept != 0 {
                holes::fill(engine, Run { pieces: kept, ..run })?;
            }
        }
        self.discarded.fetch_add(bytes, Ordering::Relaxed);
        engine.signals.space.notify_all();
        Ok(bytes)
    }
}

/// Discards a contiguous run.
fn punch(engine: &Engine, run: Run) -> Discarded {
    let (first, blocks) = run.blocks();
    engine.devices[run.device].discard(engine.devices.layout(run.device).extents_offset + first * BLOCK, blocks * BLOCK)
}

/// The longest runs come last.
fn idle_runs(engine: &Engine) -> Vec<Run> {
    let mut runs = Vec::new();
    for device in (0..engine.devices.len()).filter(|number| engine.devices[*number].can_discard()) {
        let regions = engine.state().bitmap().regions(device);
        for first in (0..regions).step_by(SCAN as usize) {
            runs.extend(engine.state().scan_idle(device, first..first + SCAN));
        }
    }
    runs.sort_by_key(|run| run.pieces.count_ones());
    runs
}

/// Takes the longest runs. Those of one region are merged, because its holes are one stored value.
fn next_step(runs: &mut Vec<Run>) -> Vec<Run> {
    let (mut step, mut blocks) = (Vec::<Run>::new(), 0);
    while let Some(run) = runs.pop() {
        match step.iter_mut().find(|other| (other.device, other.region) == (run.device, run.region)) {
            Some(other) => other.pieces |= run.pieces,
            None => step.push(run),
        }
        blocks += run.blocks().1;
        if step.len() >= RUNS || blocks >= BLOCKS {
            break;
        }
    }
    step
}

/// Spreads discards over time. It must run on the thread that fills holes.
pub(super) struct Schedule {
    scanned: Instant,
    runs: Vec<Run>,
    /// The holes at opening. A crash may have kept some from being punched, and repeating that is cheap.
    holes: Vec<Run>,
}

impl Schedule {
    pub(super) fn new(engine: &Engine) -> Self {
        let state = engine.state();
        let bitmap = state.bitmap();
        let sparse = (0..engine.devices.len()).filter(|number| engine.devices.is_sparse(*number));
        let regions = sparse.flat_map(|device| (0..bitmap.regions(device)).map(move |region| (device, region)));
        let holes = regions.map(|(device, region)| Run { device, region, pieces: bitmap.holes(device, region) });
        Self { scanned: Instant::now(), runs: Vec::new(), holes: holes.filter(|run| run.pieces != 0).collect() }
    }

    /// Returns the time until the next step.
    pub(super) fn step(&mut self, engine: &Engine, discarder: &Discarder) -> Result<Duration> {
        let Some(interval) = engine.options.discard_after else { return Ok(Duration::from_secs(3600)) };
        if !self.holes.is_empty() {
            for run in self.holes.drain(self.holes.len().saturating_sub(RUNS)..) {
                let pieces = run.pieces & engine.state().bitmap().holes(run.device, run.region);
                (Run { pieces, ..run }).split().for_each(|part| _ = punch(engine, part));
            }
            return Ok(PAUSE);
        }
        if self.runs.is_empty() && self.scanned.elapsed() >= interval {
            self.runs = idle_runs(engine);
            self.scanned = Instant::now();
        }
        if self.runs.is_empty() {
            return Ok(interval.saturating_sub(self.scanned.elapsed()).max(PAUSE));
        }
        discarder.discard(engine, next_step(&mut self.runs))?;
        Ok(PAUSE)
    }
}
