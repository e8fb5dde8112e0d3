//! Preallocation of sparse files.
//!
//! Space is zeroed before the allocator may use it, so that a flush never has to commit file system
//! metadata. The pool counts only as much capacity as the file system has free, and measures that
//! regularly, so an admitted write finds its space.
//!
//! Invariant: no used block lies beyond the preallocated part, where it would be zeroed.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;

use super::{Engine, holes};
use crate::alloc::{PREALLOCATION_BLOCKS, Unallocated};
use crate::device::is_full;
use crate::error::{PoolError, Result};
use crate::format::BLOCK;

/// Bytes per write. They are small unless space is urgent, because a journal flush waits for them.
const SMALL: u64 = 64 << 10;
const LARGE: u64 = 1 << 20;
/// Small writes between two looks at the pool's state, each of which takes its lock.
const WRITES_PER_LOOK: u32 = 8;

#[derive(Default)]
pub(crate) struct Preallocator {
    keep_free_percent: AtomicU8,
}

impl Preallocator {
    /// Takes effect with the next [`measure_free_space`].
    pub(crate) fn set_keep_free_percent(&self, percent: u8) {
        self.keep_free_percent.store(percent, Ordering::Relaxed);
    }
}

/// Updates the allocator's limit on how much each sparse file can grow.
pub(crate) fn measure_free_space(engine: &Engine) {
    let percent = u64::from(engine.preallocator.keep_free_percent.load(Ordering::Relaxed));
    for number in (0..engine.devices.len()).filter(|number| engine.devices.is_sparse(*number)) {
        let device = engine.devices[number].raw();
        let kept = device.size_below().map_or(0, |size| size / 100 * percent);
        let free = device.room_below().unwrap_or(None).map(|free| free.saturating_sub(kept));
        // Leave a margin for what other programs write before the next measurement.
        let blocks = free.map_or(u64::MAX, |bytes| (bytes - (bytes / 8).min(PREALLOCATION_BLOCKS * BLOCK)) / BLOCK);
        engine.state().limit_growth(number, blocks);
    }
}

/// Preallocates one chunk where it is needed most. Returns `false` if there was nothing to do.
pub(crate) fn step(engine: &Engine, force: bool) -> Result<bool> {
    let (number, next) = {
        let state = engine.state();
        state.check()?;
        let (bitmap, target) = (state.bitmap(), if force { u64::MAX } else { state.alloc().preallocation_target() });
        let Some(number) = bitmap.wants_preallocation(target) else { return Ok(false) };
        let next = bitmap.next_unallocated(number, PREALLOCATION_BLOCKS);
        if matches!(next, Unallocated::Tail { from, to } if bitmap.is_used(number, from..to)) {
            let what = format!("the preallocated part of {}", engine.devices[number].name);
            return Err(PoolError::metadata(what, "blocks beyond it are in use; they were not overwritten"));
        }
        (number, next)
    };
    let device = &engine.devices[number];
    let (first, blocks) = match next {
        Unallocated::Tail { from, to } => (from, to - from),
        Unallocated::Hole(run) => run.blocks(),
    };
    let has_time = || {
        let state = engine.state();
        !force && !state.health().is_closing() && state.alloc().has_headroom(number)
    };
    let (mut begun, mut small_writes) = (Instant::now(), 0_u32);
    let piece = || {
        let has_time = !small_writes.is_multiple_of(WRITES_PER_LOOK) || has_time();
        small_writes += u32::from(has_time);
        if has_time {
            std::thread::sleep(begun.elapsed());
        }
        begun = Instant::now();
        if has_time { SMALL } else { LARGE }
    };
    match device.preallocate(engine.devices.layout(number).extents_offset + first * BLOCK, blocks * BLOCK, piece) {
        Err(PoolError::Io { source, .. }) if is_full(&source) => {
            tracing::warn!(device = %device.name, "the file system under the pool is full; the pool cannot grow");
            engine.state().limit_growth(number, 0);
            engine.signals.space.notify_all();
            return Ok(false);
        }
        result => result?,
    }
    if has_time() { device.flush_shared() } else { device.flush() }?;
    match next {
        Unallocated::Tail { to, .. } => {
            engine.devices.superblock(number).update(|sb| sb.preallocated = to)?;
            engine.state().extend_preallocation(number, to);
        }
        Unallocated::Hole(run) => holes::fill(engine, run)?,
    }
    engine.signals.space.notify_all();
    Ok(true)
}
