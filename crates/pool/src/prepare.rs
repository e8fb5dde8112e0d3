//! Preparing sparse files: space is written once, with zeroes, before the allocator may use it, so that a flush never
//! has to commit the file system's metadata. A background thread stays ahead of the allocator.
//!
//! A file can grow only by what the file system below has left. That is asked for again and again, and the pool counts only
//! so much as its own: what a write was promised (`Pool::admit`) is there when it comes to be prepared.
//!
//! Invariant: nothing in use lies behind what counts as prepared. Zeroes would come over it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::alloc::Unprepared;
use crate::create;
use crate::discard::Idle;
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::io::{PoolDevice, is_full};
use crate::meta::{MetaStore, SuperStore};
use crate::pool::Shared;
use crate::state::Core;

/// Blocks prepared at a time (64 MiB), and the least that is kept ahead.
pub(crate) const CHUNK_BLOCKS: u64 = 16384;
/// Bytes that are written at a time: few while there is time, because a flush of the journal waits for all that is on its way.
const SMALL: u64 = 64 << 10;
const LARGE: u64 = 1 << 20;

impl Core {
    /// Free blocks that should be prepared: a chunk, or what a large append waits for (on each device, since it may
    /// take all of it from any).
    pub(crate) fn preparation_ahead(&self) -> u64 {
        CHUNK_BLOCKS.max(self.waited_for)
    }

    /// Whether there is no hurry to prepare more of a device.
    fn has_prepared(&self, device: usize) -> bool {
        let is_ending = self.closing || self.draining;
        !is_ending && self.alloc.free_prepared_on(device) >= self.waited_for + CHUNK_BLOCKS / 2
    }
}

/// A device may have been one that needs no preparation for a while, and was used everywhere: an image behind a loop device, a mirror of a
/// file and a disk without the file. To be called when a pool is opened and all that is in use is known.
pub(crate) fn count_used(
    core: &mut Core,
    meta: &dyn MetaStore,
    devices: &[Arc<PoolDevice>],
    supers: &[Arc<SuperStore>],
) -> Result<()> {
    for (at, device) in devices.iter().enumerate().filter(|(_, device)| device.raw().needs_preparation()) {
        let (used, prepared) = (core.alloc.used_end(at), supers[at].get().prepared);
        if used <= prepared {
            continue;
        }
        tracing::info!(
            device = device.name,
            "blocks are in use that were never prepared; what is free before them will be"
        );
        let holes = core.alloc.prepare_with_holes(at, used);
        // A crash in between costs what preparing is good for, and no data.
        supers[at].update(|sb| sb.prepared = core.alloc.prepared_end(at))?;
        crate::discard::store_holes(core, meta, &holes)?;
    }
    Ok(())
}

impl Shared {
    /// Asks how much the sparse files can grow by.
    pub(crate) fn look_below(&self) {
        for (at, device) in self.devices.iter().enumerate().filter(|(_, device)| device.raw().needs_preparation()) {
            let percent = u64::from(self.keep_free_percent.load(std::sync::atomic::Ordering::Relaxed));
            let kept = device.raw().size_below().map_or(0, |size| size / 100 * percent);
            let room = device.raw().room_below().unwrap_or(None).map(|free| free.saturating_sub(kept));
            // Others write there too, between two looks.
            let blocks = room.map_or(u64::MAX, |bytes| (bytes - (bytes / 8).min(CHUNK_BLOCKS * BLOCK)) / BLOCK);
            self.core().alloc.set_growth(at, blocks);
        }
    }

    /// Prepares one chunk where it is wanted most; `false` when there is nothing to do.
    pub(crate) fn prepare_chunk(&self, force: bool) -> Result<bool> {
        let (device, next) = {
            let core = self.core();
            core.check()?;
            let ahead = if force { u64::MAX } else { core.preparation_ahead() };
            let Some(device) = core.alloc.wants_preparation(ahead) else { return Ok(false) };
            let next = core.alloc.next_unprepared(device, CHUNK_BLOCKS);
            if matches!(next, Unprepared::Behind { from, to } if core.alloc.is_used(device, from..to)) {
                let what = format!("the prepared part of {}", self.devices[device].name);
                return Err(PoolError::metadata(what, "blocks behind it are in use. Nothing was written over them"));
            }
            (device, next)
        };
        let target = &self.devices[device];
        let (from, to) = match next {
            Unprepared::Behind { from, to } => (from, to),
            Unprepared::Hole(run) => (run.blocks().0, run.blocks().0 + run.blocks().1),
        };
        let space = (self.layouts[device].extents_offset + from * BLOCK, (to - from) * BLOCK);
        let mut begun = Instant::now();
        let piece = || {
            let has_time = !force && self.core().has_prepared(device);
            if has_time {
                std::thread::sleep(begun.elapsed());
            }
            begun = Instant::now();
            if has_time { SMALL } else { LARGE }
        };
        match create::prepare(target, space.0, space.1, piece) {
            Err(PoolError::Io { source, .. }) if is_full(&source) => {
                tracing::warn!(device = %target.name, "the file system under the pool is full; the pool does not grow");
                self.core().alloc.set_growth(device, 0);
                self.space.notify_all();
                return Ok(false);
            }
            result => result?,
        }
        let has_time = !force && self.core().has_prepared(device);
        if has_time {
            target.flush_with_others()?
        } else {
            target.flush()?
        }
        match next {
            Unprepared::Behind { .. } => {
                self.supers[device].update(|sb| sb.prepared = to)?;
                self.core().alloc.set_prepared(device, to);
            }
            Unprepared::Hole(run) => self.forget_holes(run)?,
        }
        self.space.notify_all();
        Ok(true)
    }
}

/// The preparer, which also gives back what has been free for a while.
pub(crate) fn thread(shared: &Shared) {
    let mut idle = Idle::new(shared);
    loop {
        shared.look_below();
        let result = shared.prepare_chunk(false).and_then(|prepared| Ok((prepared, idle.step(shared)?)));
        match result {
            Ok((true, _)) => {}
            Ok((false, pause)) => {
                let core = shared.core();
                if core.closing || core.fenced.is_some() {
                    return;
                }
                if core.alloc.wants_preparation(core.preparation_ahead()).is_none() {
                    let sparse = shared.devices.iter().any(|device| device.raw().needs_preparation());
                    let pause = if sparse { pause.min(Duration::from_secs(1)) } else { pause };
                    drop(shared.wake_prepare.wait_timeout(core, pause));
                }
            }
            Err(e) => {
                if !matches!(e, PoolError::Closed) {
                    shared.fence(&e.to_string());
                }
                return;
            }
        }
    }
}
