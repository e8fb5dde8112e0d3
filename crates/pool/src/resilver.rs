//! Resilvering: sides of mirrors that are behind are filled from those that are not, while the pool is in use.
//!
//! A side is behind when it failed and came back, or when its device is a new one. It gets all writes from the start, so
//! only what was there before has to be copied: piece by piece, from the start of the device to its end. Left out is what
//! nothing refers to: free blocks, and the part of the metadata's region that was never used. How far it is stands in the
//! labels now and then, so that an interrupted one goes on from there. When everything is copied and flushed, the labels
//! say that the side is current, and only then is it read.
//!
//! What is copied is not checked: there is no checksum for a piece. A block that is damaged on the only good side is
//! damaged on the new one too, is found by whoever reads it, and mended from another replica.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use ballast_api::PoolId;

use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{DATA_START, Found, LABEL_OFFSETS, Layout, MirrorLabel, SideLabel};
use crate::io::{Device, FileDevice, PoolDevice};
use crate::pool::Shared;
use crate::recover::lock;
use crate::survey::{Survey, survey};

/// The most bytes that are copied in one go: writes to them wait as long.
const PIECE: u64 = 1 << 20;

/// The labels say how far a side is filled after so many bytes of a device of this size.
fn note_every(size: u64) -> u64 {
    (size / 16).clamp(PIECE, 4 << 30)
}

/// Refuses a device that cannot be a side of a mirror with this layout. It must be blank, or a side of that mirror which is
/// on record as out, or knows itself that it is not current: then nothing on it is needed.
pub(crate) fn check_new_side(device: &Arc<PoolDevice>, layout: &Layout, mirror: &MirrorLabel) -> Result<()> {
    if let Survey::Pool { label, contents, .. } = survey(std::slice::from_ref(device))? {
        let former = match &contents[0].label {
            Found::Label(label) => label.mirror.as_ref().is_some_and(|own| {
                let is_out = |side: &SideLabel| side.id == label.device && !side.is_current();
                own.id == mirror.id && own.sides.iter().chain(&mirror.sides).any(is_out)
            }),
            _ => false,
        };
        if !former {
            return Err(PoolError::ForeignDevice { device: device.name.clone(), found: label });
        }
    }
    if device.raw().len() < layout.size {
        let why = format!("it has {} bytes, a side of this mirror needs {}", device.raw().len(), layout.size);
        return Err(PoolError::BadLabel { device: device.name.clone(), why });
    }
    Ok(())
}

impl Shared {
    /// Copies one piece to a side that is behind, and says how many bytes that were; `None`: all sides are current.
    pub(crate) fn resilver_step(&self) -> Result<Option<u64>> {
        for (device, target) in self.devices.iter().enumerate() {
            let Some(mirror) = target.mirror() else { continue };
            let Some((at, side, from)) = mirror.filling() else { continue };
            let failed = |e| PoolError::io(&target.name, "resilver", e);
            let Some(piece) = self.next_piece(device, from) else {
                mirror.filled(at, &side, SideLabel::CURRENT).map_err(failed)?;
                return Ok(Some(0));
            };
            let every = note_every(self.layouts[device].size);
            mirror.copy(at, &side, piece.clone()).map_err(failed)?;
            if from / every != piece.end / every {
                mirror.filled(at, &side, piece.end).map_err(failed)?;
            }
            return Ok(Some(piece.end - piece.start));
        }
        Ok(None)
    }

    /// The first piece at or behind this place that holds something.
    fn next_piece(&self, device: usize, from: u64) -> Option<Range<u64>> {
        let layout = &self.layouts[device];
        let [_, second] = LABEL_OFFSETS;
        let store = self.meta.written().into_iter().find(|(of, _)| Arc::ptr_eq(of, &self.devices[device]));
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
        let core = self.core();
        let first = (from / BLOCK).max(layout.extents_offset / BLOCK);
        if self.devices[device].raw().needs_preparation() {
            // A sparse file: all that is prepared must be there. A hole is prepared on all sides when it is needed.
            let blocks = core.alloc.next_prepared(device, first)?;
            return Some(blocks.start * BLOCK..blocks.end * BLOCK);
        }
        let first = core.alloc.next_used(device, first)?;
        Some(first * BLOCK..((first * BLOCK) + PIECE).min(layout.size))
    }

    fn replace_side(&self, device: usize, side: usize, new: Arc<dyn Device>) -> Result<()> {
        self.core().check()?;
        let mirror = self.devices.get(device).and_then(|device| device.mirror());
        let Some(mirror) = mirror.filter(|mirror| side < mirror.sides().len()) else {
            return Err(PoolError::WrongSides { why: format!("device {device} is no mirror that has a side {side}") });
        };
        // Perhaps it is the same device, which works again.
        mirror.let_go(side);
        let checked = Arc::new(PoolDevice::new(Arc::clone(&new)));
        lock(&checked)?;
        let checked_side = match mirror.label() {
            Some(label) => check_new_side(&checked, &self.layouts[device], &label),
            None => Ok(()),
        };
        let replaced = checked_side.and_then(|()| {
            let replaced = mirror.replace(side, Arc::clone(&new), *PoolId::random().as_bytes());
            replaced.map_err(|e| PoolError::io(&checked.name, "use as a side of a mirror", e))
        });
        match replaced {
            Ok(()) => {
                tracing::info!(pool = %self.id, device, side, new = checked.name, "a side of a mirror was replaced");
                self.wake_resilver.notify_all();
                Ok(())
            }
            Err(e) => {
                let _ = new.unlock();
                Err(e)
            }
        }
    }
}

impl crate::Pool {
    /// Puts another device in the place of a side of a mirror, while the pool is in use. `device` is the mirror's number in
    /// the pool ([`crate::PoolStats::devices`]), `side` the side's number in the mirror. The new device must be blank and
    /// as large as the pool uses the old one. It is filled in the background; until that is complete it does not count. The
    /// old device is let go at once, also when it was good: then the mirror has one side less until the new one is
    /// complete.
    pub fn replace_side(&self, device: usize, side: usize, path: &Path) -> Result<(), PoolError> {
        let io = self.shared().core().options.io;
        let new = FileDevice::open(path, io).map_err(|e| PoolError::io(&path.display().to_string(), "open", e))?;
        self.replace_side_on(device, side, Arc::new(new))
    }

    /// The same with a given device.
    pub fn replace_side_on(&self, device: usize, side: usize, new: Arc<dyn Device>) -> Result<(), PoolError> {
        self.shared().replace_side(device, side, new)
    }

    /// A manual pool: copies one piece to a side of a mirror that is behind; `false` when all sides are current.
    pub fn resilver_step(&self) -> Result<bool, PoolError> {
        if !self.shared().manual {
            return Err(PoolError::invalid("resilver_step is for manual pools"));
        }
        self.shared().resilver_step().map(|copied| copied.is_some())
    }
}

/// Measures how fast a side is filled.
struct Meter {
    since: Instant,
    bytes: u64,
}

/// The resilverer; only pools with mirrors have one.
pub(crate) fn thread(shared: &Shared) {
    let mut meter = Meter { since: Instant::now(), bytes: 0 };
    let mut next = Instant::now();
    loop {
        let copied = match shared.resilver_step() {
            Ok(copied) => copied,
            Err(e) => return shared.fence(&e.to_string()),
        };
        let core = shared.core();
        if core.closing || core.fenced.is_some() {
            return;
        }
        let Some(bytes) = copied else {
            drop(shared.wait(&shared.wake_resilver, core));
            (meter, next) = (Meter { since: Instant::now(), bytes: 0 }, Instant::now());
            continue;
        };
        meter.bytes += bytes;
        if meter.since.elapsed() >= Duration::from_secs(1) {
            let rate = (meter.bytes as f64 / meter.since.elapsed().as_secs_f64()) as u64;
            let filling = shared.devices.iter().find_map(|device| device.mirror()?.filling());
            if let Some((_, side, _)) = filling {
                side.rate.store(rate, Ordering::Relaxed);
            }
            meter = Meter { since: Instant::now(), bytes: 0 };
        }
        let rate = core.options.resilver_rate;
        if rate > 0 {
            next = next.max(Instant::now()) + Duration::from_secs_f64(bytes as f64 / rate as f64);
        }
        let mut core = core;
        while let Some(rest) =
            next.checked_duration_since(Instant::now()).filter(|rest| !rest.is_zero() && !core.closing)
        {
            core = shared.wake_resilver.wait_timeout(core, rest).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}
