//! What the labels of the sides say of each other, and the order in which they learn it.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use super::worker::Pending;
use super::{Mirror, Side, Sides, Status, flushing};
use crate::device::labels::write_label;
use crate::device::{AlignedBuf, Device, PoolDevice};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{Label, MirrorLabel, SideLabel};

/// What the labels say, or should say.
#[derive(Debug)]
pub(super) struct Book {
    label: Label,
    /// The labels do not say it yet.
    pub(super) changed: bool,
}

impl Book {
    pub(super) fn new(label: Label) -> Self {
        Self { label, changed: false }
    }

    fn sides(&mut self) -> &mut [SideLabel] {
        self.label.mirror.as_mut().map_or(&mut [], |mirror| &mut mirror.sides)
    }

    pub(super) fn set_copied(&mut self, side: usize, copied: u64) {
        if let Some(entry) = self.sides().get_mut(side)
            && entry.copied != copied
        {
            entry.copied = copied;
            self.changed = true;
        }
    }

    /// Gives a side's place to another device, or to none; whatever says that it is this side is none of the mirror's any
    /// more.
    pub(super) fn set_side(&mut self, side: usize, id: [u8; 16]) {
        self.sides()[side] = SideLabel { id, copied: 0 };
        self.changed = true;
    }

    /// What is given up now may come back one day with as many changes on record. It must never win.
    pub(super) fn outrank(&mut self) {
        if let Some(mirror) = &mut self.label.mirror {
            mirror.generation += 1 << 32;
        }
        self.changed = true;
    }

    /// The label of one side.
    fn of_side(&self, side: usize) -> Label {
        let mut label = self.label.clone();
        if let Some(mirror) = &mut label.mirror {
            mirror.side = side as u8;
            label.device = mirror.sides[side].id;
        }
        label
    }
}

impl Mirror {
    pub(super) fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Leaves sides out, and returns when the others have that on record, with everything else that they did not know. An
    /// error: there is no other side, or none that takes the record.
    pub(super) fn leave_out(&self, seen: &Sides, failed: Vec<(usize, String)>) -> io::Result<()> {
        let mut book = self.book();
        for (at, why) in failed {
            // Replaced meanwhile: the new one has not failed.
            if Arc::ptr_eq(&seen[at], &self.sides()[at]) {
                self.strike(&mut book, at, why)?;
            }
        }
        self.record(&mut book)
    }

    fn strike(&self, book: &mut Book, at: usize, why: String) -> io::Result<()> {
        let sides = self.sides();
        let side = &sides[at];
        if side.status() == Status::Out {
            return Ok(());
        }
        if book.label.devices == 0 {
            return Err(io::Error::other(format!("{}: {why}, while its mirror was being created", side.name)));
        }
        if !sides.iter().enumerate().any(|(other, side)| other != at && side.status() == Status::Current) {
            return Err(io::Error::other(format!("{}: {why}, and no other leg is current", side.name)));
        }
        tracing::error!(device = side.name, why, "a mirror leg has failed; the pool continues without it");
        side.set_why(why);
        side.copied.store(0, Ordering::Relaxed);
        // In this order: who finds the side out also finds that the others must be told.
        self.owing.store(true, Ordering::SeqCst);
        side.set_status(Status::Out);
        book.set_copied(at, 0);
        Ok(())
    }

    /// Writes what has changed to the labels of all sides that are in use; durable on return.
    fn record(&self, book: &mut Book) -> io::Result<()> {
        while book.changed {
            if let Some(mirror) = &mut book.label.mirror {
                mirror.generation += 1;
            }
            book.changed = false;
            if let Err(error) = self.write_labels(book) {
                book.changed = true;
                return Err(error);
            }
        }
        self.owing.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Makes the labels say what the book says. A side that does not take it is left out: then there is more to say.
    fn write_labels(&self, book: &mut Book) -> io::Result<()> {
        let sides = self.sides();
        let write = |(at, side): (usize, &Arc<Side>)| {
            let (device, label) = (side.writable()?, book.of_side(at));
            let own = PoolDevice::new(Arc::clone(device));
            let failed = Arc::clone(&side.flush_failed);
            let label = move || write_label(&own, &label).map_err(|error| io::Error::other(error.to_string()));
            let write = move || flushing(&failed, label);
            let threads = self.patience.get().is_some();
            Some((at, if threads { side.worker.start(device, move |_| write()) } else { Pending::done(write()) }))
        };
        let (used, mut pending): (Vec<usize>, Vec<Pending<()>>) = sides.iter().enumerate().filter_map(write).unzip();
        self.wait_for_one(&sides, &used, &mut pending);
        for (at, pending) in used.into_iter().zip(pending) {
            match pending.into_result() {
                Some(Ok(())) => {}
                Some(Err(error)) => self.strike(book, at, error.to_string())?,
                None => self.strike(book, at, self.hung())?,
            }
        }
        Ok(())
    }

    /// Gives a new mirror its labels. All sides must take them.
    pub(crate) fn first_labels(&self, label: &Label) -> Result<()> {
        let mut book = self.book();
        book.label = Label { mirror: book.label.mirror.take(), ..label.clone() };
        for (at, side) in self.sides().iter().enumerate() {
            let Some(device) = &side.device else { continue };
            write_label(&PoolDevice::new(Arc::clone(device)), &book.of_side(at))?;
        }
        Ok(())
    }

    /// Makes the labels of all sides say the same: this, about the pool, and what was found out about the mirror when its
    /// sides came together.
    pub(crate) fn settle(&self, label: &Label) -> Result<()> {
        let mut book = self.book();
        book.label = Label { mirror: book.label.mirror.take(), ..label.clone() };
        let written = if book.changed { Ok(()) } else { self.write_labels(&mut book) };
        written.and_then(|()| self.record(&mut book)).map_err(|e| PoolError::io(&self.name(), "label", e))
    }

    /// A label with what the mirror's sides are.
    pub(crate) fn label(&self) -> Option<MirrorLabel> {
        self.book().label.mirror.clone()
    }

    /// The side that is being filled, and up to where it is.
    pub(crate) fn filling(&self) -> Option<(usize, Arc<Side>, u64)> {
        let sides = self.sides();
        let at = sides.iter().position(|side| side.status() == Status::Filling)?;
        Some((at, Arc::clone(&sides[at]), sides[at].copied.load(Ordering::Relaxed)))
    }

    /// Copies a piece to a side that is being filled. What cannot be read is left out: nothing could be put there, and
    /// whoever reads it finds that its checksum is wrong.
    pub(crate) fn copy(&self, at: usize, side: &Arc<Side>, piece: Range<u64>) -> io::Result<()> {
        let sides = self.sides();
        // It may have been replaced since it was looked at.
        if side.writable().is_none() || !Arc::ptr_eq(&sides[at], side) {
            return Ok(());
        }
        // `None`: it cannot be read.
        let copy = |part: Range<u64>| {
            let mut buf = AlignedBuf::new((part.end - part.start) as usize);
            self.gate.copy(part.clone(), || {
                self.read_direct_at(part.start, buf.as_mut_slice()).ok()?;
                Some(self.write_side(&sides, at, part.start, buf.as_slice()))
            })
        };
        // A disk takes seconds for each block that it cannot read. Writes wait for no more than one of them.
        let blocks = || piece.clone().step_by(BLOCK as usize).filter_map(|at| copy(at..at + BLOCK)).collect();
        match copy(piece.clone()).unwrap_or_else(blocks) {
            Ok(()) => {
                side.copied.fetch_max(piece.end, Ordering::Relaxed);
                Ok(())
            }
            Err(e) => self.give_up_filling(at, side, format!("write failed: {e}")),
        }
    }

    fn give_up_filling(&self, at: usize, side: &Arc<Side>, why: String) -> io::Result<()> {
        let sides = self.sides();
        if Arc::ptr_eq(&sides[at], side) { self.leave_out(&sides, vec![(at, why)]) } else { Ok(()) }
    }

    /// Remembers how far a side is filled, or, with [`SideLabel::CURRENT`], that it has everything: only from then on it is
    /// read.
    pub(crate) fn filled(&self, at: usize, side: &Arc<Side>, upto: u64) -> io::Result<()> {
        let sides = self.sides();
        let Some(device) = side.writable().filter(|_| Arc::ptr_eq(&sides[at], side)) else { return Ok(()) };
        if let Err(e) = self.answer(&sides, at, self.start_flush(side, device)) {
            return self.give_up_filling(at, side, format!("flush failed: {e}"));
        }
        let mut book = self.book();
        // It may have failed, or have been replaced, since it was looked at.
        if !Arc::ptr_eq(&self.sides()[at], side) || side.status() != Status::Filling {
            return Ok(());
        }
        book.set_copied(at, upto);
        self.record(&mut book)?;
        if upto == SideLabel::CURRENT && side.status() == Status::Filling {
            side.set_status(Status::Current);
            tracing::info!(device = side.name, "resilver complete");
        }
        Ok(())
    }

    /// Gives the lock of a side that is out back: nothing is written to it any more.
    pub(crate) fn let_go(&self, at: usize) {
        let side = &self.sides()[at];
        if side.status() == Status::Out {
            let _ = side.unlock();
        }
    }

    /// Puts another device in the place of a side; it is to be filled. The old one is let go.
    pub(crate) fn replace(&self, at: usize, device: Arc<dyn Device>, id: [u8; 16]) -> io::Result<()> {
        // One that hangs does so here, where nobody waits for it.
        device.flush()?;
        let mut book = self.book();
        let sides = self.sides();
        if !sides.iter().enumerate().any(|(other, side)| other != at && side.status() == Status::Current) {
            return Err(io::Error::other("no other leg is current"));
        }
        // In three steps, so that the pool opens with the good sides and the new one whenever this is interrupted. The
        // others say that the old one can be done without, while it still gets everything; the new one says what it is to
        // be; the others say so, too.
        let before = book.sides()[at];
        // It may have failed since.
        let undo = |book: &mut Book| {
            let copied = if sides[at].status() == Status::Out { 0 } else { before.copied };
            book.sides()[at] = SideLabel { copied, ..before };
            book.changed = true;
        };
        book.set_copied(at, 0);
        if let Err(error) = self.record(&mut book) {
            undo(&mut book);
            return Err(error);
        }
        // It may have been left out while that was written.
        if !self.sides().iter().enumerate().any(|(other, side)| other != at && side.status() == Status::Current) {
            undo(&mut book);
            self.record(&mut book)?;
            return Err(io::Error::other("no other leg is current"));
        }
        book.set_side(at, id);
        if let Err(error) = write_label(&PoolDevice::new(Arc::clone(&device)), &book.of_side(at)) {
            undo(&mut book);
            self.record(&mut book)?;
            return Err(io::Error::other(error.to_string()));
        }
        let name = device.name();
        let new: Sides = sides
            .iter()
            .enumerate()
            .map(|(nth, side)| match nth == at {
                true => Arc::new(Side::new(Some(Arc::clone(&device)), name.clone(), Status::Filling)),
                false => Arc::clone(side),
            })
            .collect();
        let in_use = sides[at].status() != Status::Out;
        // Before anybody does without the old one.
        self.owing.store(true, Ordering::SeqCst);
        *self.sides.write().unwrap_or_else(PoisonError::into_inner) = new;
        sides[at].set_status(Status::Out);
        let recorded = self.record(&mut book);
        if in_use {
            let _ = sides[at].unlock();
        }
        recorded
    }
}
