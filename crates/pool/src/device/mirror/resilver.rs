//! Replaces a leg, copies data to it, and records the progress. `background/resilver.rs` decides
//! what to copy and when.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use super::label_state::LabelState;
use super::{Leg, Legs, Mirror, Status};
use crate::device::label_writer::write_label;
use crate::device::{AlignedBuf, Device, PoolDevice};
use crate::format::BLOCK;
use crate::format::label::LegLabel;

impl Mirror {
    /// The first resilvering leg: its index, the leg, and the offset up to which it is complete.
    pub(crate) fn resilvering_leg(&self) -> Option<(usize, Arc<Leg>, u64)> {
        let legs = self.legs();
        let at = legs.iter().position(|leg| leg.status() == Status::Resilvering)?;
        Some((at, Arc::clone(&legs[at]), legs[at].copied.load(Ordering::Relaxed)))
    }

    /// Copies a byte range to a resilvering leg. Unreadable blocks are skipped: there is nothing to
    /// write in their place, and a reader detects them by their checksums.
    pub(crate) fn copy(&self, at: usize, leg: &Arc<Leg>, range: Range<u64>) -> io::Result<()> {
        let legs = self.legs();
        // The leg may have been replaced since the caller selected it.
        if leg.writable().is_none() || !Arc::ptr_eq(&legs[at], leg) {
            return Ok(());
        }
        // Returns `None` if the source is unreadable.
        let copy = |part: Range<u64>| {
            let mut buf = AlignedBuf::new((part.end - part.start) as usize);
            self.gate.copy(part.clone(), || {
                self.read_direct_at(part.start, buf.as_mut_slice()).ok()?;
                Some(self.write_leg(&legs, at, part.start, buf.as_slice()))
            })
        };
        // A disk takes seconds to fail a read. Retrying block by block makes writes wait for at
        // most one bad block.
        let blocks = || range.clone().step_by(BLOCK as usize).filter_map(|at| copy(at..at + BLOCK)).collect();
        match copy(range.clone()).unwrap_or_else(blocks) {
            Ok(()) => {
                leg.copied.fetch_max(range.end, Ordering::Relaxed);
                Ok(())
            }
            Err(e) => self.abort_resilver(at, leg, format!("write failed: {e}")),
        }
    }

    fn abort_resilver(&self, at: usize, leg: &Arc<Leg>, why: String) -> io::Result<()> {
        let legs = self.legs();
        if Arc::ptr_eq(&legs[at], leg) { self.take_out(&legs, vec![(at, why)]) } else { Ok(()) }
    }

    /// Records the progress of a resilver durably. [`LegLabel::CURRENT`] marks the leg as
    /// complete, and only then does it serve reads.
    pub(crate) fn record_progress(&self, at: usize, leg: &Arc<Leg>, upto: u64) -> io::Result<()> {
        let legs = self.legs();
        let Some(device) = leg.writable().filter(|_| Arc::ptr_eq(&legs[at], leg)) else { return Ok(()) };
        if let Err(e) = self.await_leg(&legs, at, self.start_flush(leg, device)) {
            return self.abort_resilver(at, leg, format!("flush failed: {e}"));
        }
        let mut label_state = self.label_state();
        // The leg may have failed or been replaced since the check above.
        if !Arc::ptr_eq(&self.legs()[at], leg) || leg.status() != Status::Resilvering {
            return Ok(());
        }
        label_state.set_copied(at, upto);
        self.persist_labels(&mut label_state)?;
        if upto == LegLabel::CURRENT && leg.status() == Status::Resilvering {
            leg.set_status(Status::Current);
            tracing::info!(device = leg.name, "resilver complete");
        }
        Ok(())
    }

    /// Unlocks the device of a leg that is out, which receives no more writes.
    pub(crate) fn unlock_if_out(&self, at: usize) {
        let leg = &self.legs()[at];
        if leg.status() == Status::Out {
            let _ = leg.unlock();
        }
    }

    /// Replaces a leg with a device that then needs a resilver, and unlocks the old device.
    pub(crate) fn replace(&self, at: usize, device: Arc<dyn Device>, id: [u8; 16]) -> io::Result<()> {
        // If the device hangs, it does so here, before any lock is held.
        device.flush()?;
        let mut label_state = self.label_state();
        let legs = self.legs();
        if !legs.iter().enumerate().any(|(other, leg)| other != at && leg.status() == Status::Current) {
            return Err(io::Error::other("no other leg is current"));
        }
        // Three steps ensure that the pool opens with the good legs and the new one after any
        // crash:
        // 1. The other legs' labels mark the old leg as not current, while it still receives all writes.
        // 2. The new device gets its label.
        // 3. The other legs' labels name the new device.
        let before = label_state.legs()[at];
        // The old leg may have failed in the meantime.
        let undo = |label_state: &mut LabelState| {
            let copied = if legs[at].status() == Status::Out { 0 } else { before.copied };
            label_state.legs()[at] = LegLabel { copied, ..before };
            label_state.is_dirty = true;
        };
        label_state.set_copied(at, 0);
        if let Err(error) = self.persist_labels(&mut label_state) {
            undo(&mut label_state);
            return Err(error);
        }
        // The last other current leg may have failed during that write.
        if !self.legs().iter().enumerate().any(|(other, leg)| other != at && leg.status() == Status::Current) {
            undo(&mut label_state);
            self.persist_labels(&mut label_state)?;
            return Err(io::Error::other("no other leg is current"));
        }
        label_state.assign_leg(at, id);
        if let Err(error) = write_label(&PoolDevice::new(Arc::clone(&device)), &label_state.for_leg(at)) {
            undo(&mut label_state);
            self.persist_labels(&mut label_state)?;
            return Err(io::Error::other(error.to_string()));
        }
        let name = device.name();
        let new: Legs = legs
            .iter()
            .enumerate()
            .map(|(nth, leg)| match nth == at {
                true => Arc::new(Leg::new(Some(Arc::clone(&device)), name.clone(), Status::Resilvering)),
                false => Arc::clone(leg),
            })
            .collect();
        let in_use = legs[at].status() != Status::Out;
        // This must precede any I/O that skips the old leg.
        self.labels_stale.store(true, Ordering::SeqCst);
        *self.legs.write().unwrap_or_else(PoisonError::into_inner) = new;
        legs[at].set_status(Status::Out);
        let persisted = self.persist_labels(&mut label_state);
        if in_use {
            let _ = legs[at].unlock();
        }
        persisted
    }
}
