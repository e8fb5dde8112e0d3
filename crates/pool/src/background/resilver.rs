//! Resilvering copies data to a new or outdated mirror leg while the pool is in use.
//!
//! The leg receives all new writes, so only older data is copied, from the start of the device to its
//! end. Free blocks and unused metadata pages are skipped. The labels record the progress, so that an
//! interrupted resilver resumes. The leg is read only after everything is flushed and the labels record
//! that it is current.
//!
//! The copy is not verified. A block that is damaged on the only good leg is damaged on the new one too,
//! until a read or a scrub repairs it from another replica.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ballast_api::PoolId;
use ballast_api::pacing::BytePacer;

use crate::device::labels::lock;
use crate::device::probe::check_new_leg;
use crate::device::{Device, PoolDevice};
use crate::engine::Engine;
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{DATA_START, LABEL_OFFSETS, LegLabel};

/// The most bytes per copy. Writes to that range wait for the copy.
const PIECE: u64 = 1 << 20;

/// Bytes between two updates of the progress in the labels, for a device of this size.
fn progress_interval(size: u64) -> u64 {
    (size / 16).clamp(PIECE, 4 << 30)
}

/// Copies one piece to an outdated leg, and returns its size in bytes. `None` if all legs are current.
pub(crate) fn step(engine: &Engine) -> Result<Option<u64>> {
    for (device, target) in engine.devices.iter().enumerate() {
        let Some(mirror) = target.mirror() else { continue };
        let Some((at, leg, from)) = mirror.resilvering_leg() else { continue };
        let failed = |e| PoolError::io(&target.name, "resilver", e);
        let Some(piece) = next_piece(engine, device, from) else {
            mirror.record_progress(at, &leg, LegLabel::CURRENT).map_err(failed)?;
            return Ok(Some(0));
        };
        let interval = progress_interval(engine.devices.layout(device).size);
        mirror.copy(at, &leg, piece.clone()).map_err(failed)?;
        if from / interval != piece.end / interval {
            mirror.record_progress(at, &leg, piece.end).map_err(failed)?;
        }
        return Ok(Some(piece.end - piece.start));
    }
    Ok(None)
}

/// The first byte range at or after `from` that holds data.
fn next_piece(engine: &Engine, device: usize, from: u64) -> Option<Range<u64>> {
    let layout = engine.devices.layout(device);
    let [_, second] = LABEL_OFFSETS;
    let store = engine.meta.written().into_iter().find(|(of, _)| Arc::ptr_eq(of, &engine.devices[device]));
    let areas = [
        (BLOCK, second),
        (second + BLOCK, DATA_START),
        store.map_or((0, 0), |(_, used)| (used.start, used.end)),
        (layout.journal_offset, layout.journal_offset + layout.journal_bytes),
    ];
    if let Some((start, end)) = areas.into_iter().find(|(start, end)| from < *end && start < end) {
        let start = start.max(from);
        return Some(start..end.min(start + PIECE));
    }
    let state = engine.state();
    let first = (from / BLOCK).max(layout.extents_offset / BLOCK);
    if engine.devices[device].raw().needs_preparation() {
        // A sparse file needs all of its preallocated part. A hole is preallocated on all legs when it
        // is needed.
        let blocks = state.bitmap().next_preallocated(device, first)?;
        return Some(blocks.start * BLOCK..blocks.end * BLOCK);
    }
    let first = state.bitmap().next_used(device, first)?;
    Some(first * BLOCK..((first * BLOCK) + PIECE).min(layout.size))
}

pub(crate) fn replace_leg(engine: &Engine, device: usize, leg: usize, new: Arc<dyn Device>) -> Result<()> {
    engine.state().check()?;
    let mirror = engine.devices.get(device).and_then(|device| device.mirror());
    let Some(mirror) = mirror.filter(|mirror| leg < mirror.legs().len()) else {
        return Err(PoolError::WrongSides { why: format!("device {device} is not a mirror with a leg {leg}") });
    };
    // Release the old leg first, because the new one may be the same device, working again.
    mirror.unlock_if_out(leg);
    let checked = Arc::new(PoolDevice::new(Arc::clone(&new)));
    lock(&checked)?;
    let compatible = match mirror.label() {
        Some(label) => check_new_leg(&checked, engine.devices.layout(device), &label),
        None => Ok(()),
    };
    let replaced = compatible.and_then(|()| {
        let replaced = mirror.replace(leg, Arc::clone(&new), *PoolId::random().as_bytes());
        replaced.map_err(|e| PoolError::io(&checked.name, "use as a mirror leg", e))
    });
    match replaced {
        Ok(()) => {
            tracing::info!(pool = %engine.id, device, side = leg, new = checked.name, "a mirror leg was replaced");
            engine.signals.resilver.notify_all();
            Ok(())
        }
        Err(e) => {
            let _ = new.unlock();
            Err(e)
        }
    }
}

/// Measures the resilver rate.
struct Meter {
    since: Instant,
    bytes: u64,
}

/// The resilver thread, which only pools with mirrors have.
pub(crate) fn thread(engine: &Engine) {
    let mut meter = Meter { since: Instant::now(), bytes: 0 };
    let mut pacer = BytePacer::default();
    loop {
        let copied = match step(engine) {
            Ok(copied) => copied,
            Err(e) => return engine.fault(&e.to_string()),
        };
        let state = engine.state();
        if state.health().is_stopped() {
            return;
        }
        let Some(bytes) = copied else {
            drop(engine.wait(&engine.signals.resilver, state));
            meter = Meter { since: Instant::now(), bytes: 0 };
            continue;
        };
        meter.bytes += bytes;
        if meter.since.elapsed() >= Duration::from_secs(1) {
            let rate = (meter.bytes as f64 / meter.since.elapsed().as_secs_f64()) as u64;
            let filling = engine.devices.iter().find_map(|device| device.mirror()?.resilvering_leg());
            if let Some((_, leg, _)) = filling {
                leg.rate.store(rate, Ordering::Relaxed);
            }
            meter = Meter { since: Instant::now(), bytes: 0 };
        }
        pacer.charge(Instant::now(), bytes, engine.options.resilver_rate);
        let mut state = state;
        while let rest = pacer.delay(Instant::now())
            && !rest.is_zero()
            && !state.health().is_stopped()
        {
            state = engine.signals.resilver.wait(state, rest);
        }
    }
}
