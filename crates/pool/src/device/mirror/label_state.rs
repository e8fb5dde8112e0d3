//! The mirror's state as recorded in the labels of its legs, and the order in which it is written.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use super::worker::Pending;
use super::{Leg, Legs, Mirror, Status, with_flush_lock};
use crate::device::label_writer::write_label;
use crate::device::{Device, PoolDevice};
use crate::error::{PoolError, Result};
use crate::format::label::{Label, LegLabel, MirrorLabel};

/// The in-memory copy of the mirror's label, which may be ahead of the devices.
#[derive(Debug)]
pub(super) struct LabelState {
    label: Label,
    /// Whether `label` has changes that are not written yet.
    pub(super) is_dirty: bool,
}

impl LabelState {
    pub(super) fn new(label: Label) -> Self {
        Self { label, is_dirty: false }
    }

    pub(super) fn legs(&mut self) -> &mut [LegLabel] {
        self.label.mirror.as_mut().map_or(&mut [], |mirror| &mut mirror.legs)
    }

    pub(super) fn set_copied(&mut self, leg: usize, copied: u64) {
        if let Some(entry) = self.legs().get_mut(leg)
            && entry.copied != copied
        {
            entry.copied = copied;
            self.is_dirty = true;
        }
    }

    /// Assigns a leg's slot to another device, or to none. The previous device is no longer a
    /// member of the mirror.
    pub(super) fn assign_leg(&mut self, leg: usize, id: [u8; 16]) {
        self.legs()[leg] = LegLabel { id, copied: 0 };
        self.is_dirty = true;
    }

    /// Advances the generation far enough that an abandoned leg is never authoritative, even if it
    /// returns after an equal number of label changes.
    pub(super) fn outrank_abandoned_legs(&mut self) {
        if let Some(mirror) = &mut self.label.mirror {
            mirror.generation += 1 << 32;
        }
        self.is_dirty = true;
    }

    /// The label to write to one leg.
    pub(super) fn for_leg(&self, leg: usize) -> Label {
        let mut label = self.label.clone();
        if let Some(mirror) = &mut label.mirror {
            mirror.leg = leg as u8;
            label.device = mirror.legs[leg].id;
        }
        label
    }
}

impl Mirror {
    pub(super) fn label_state(&self) -> MutexGuard<'_, LabelState> {
        self.label_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes failed legs out, and returns once the other legs' labels record this and all other
    /// pending changes. Fails if no other leg is current, or if none of them accepts the label.
    pub(super) fn take_out(&self, seen: &Legs, failed: Vec<(usize, String)>) -> io::Result<()> {
        let mut label_state = self.label_state();
        for (at, why) in failed {
            // A leg that was replaced in the meantime has not failed.
            if Arc::ptr_eq(&seen[at], &self.legs()[at]) {
                self.mark_out(&mut label_state, at, why)?;
            }
        }
        self.persist_labels(&mut label_state)
    }

    fn mark_out(&self, label_state: &mut LabelState, at: usize, why: String) -> io::Result<()> {
        let legs = self.legs();
        let leg = &legs[at];
        if leg.status() == Status::Out {
            return Ok(());
        }
        if label_state.label.devices == 0 {
            return Err(io::Error::other(format!("{}: {why}, while its mirror was being created", leg.name)));
        }
        if !legs.iter().enumerate().any(|(other, leg)| other != at && leg.status() == Status::Current) {
            return Err(io::Error::other(format!("{}: {why}, and no other leg is current", leg.name)));
        }
        tracing::error!(device = leg.name, why, "a mirror leg has failed; the pool continues without it");
        leg.set_out_reason(why);
        leg.copied.store(0, Ordering::Relaxed);
        // The order matters: a thread that sees the leg as out must also see that the labels are
        // stale.
        self.labels_stale.store(true, Ordering::SeqCst);
        leg.set_status(Status::Out);
        label_state.set_copied(at, 0);
        Ok(())
    }

    /// Writes pending changes to the labels of all legs in use. They are durable on return.
    pub(super) fn persist_labels(&self, label_state: &mut LabelState) -> io::Result<()> {
        while label_state.is_dirty {
            if let Some(mirror) = &mut label_state.label.mirror {
                mirror.generation += 1;
            }
            label_state.is_dirty = false;
            if let Err(error) = self.write_labels(label_state) {
                label_state.is_dirty = true;
                return Err(error);
            }
        }
        self.labels_stale.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Writes the label to every leg in use. A leg that fails is marked out, which is another
    /// change to write.
    fn write_labels(&self, label_state: &mut LabelState) -> io::Result<()> {
        let legs = self.legs();
        let has_two_current = legs.iter().filter(|leg| leg.status() == Status::Current).count() > 1;
        let write = |(at, leg): (usize, &Arc<Leg>)| {
            let (device, label) = (leg.writable()?, label_state.for_leg(at));
            // A healthy leg that is being replaced keeps its label, as one that is taken out does. If the other legs are
            // lost during the resilver, the administrator can then still start the pool from it.
            let is_demoted = label.mirror.as_ref().is_some_and(|mirror| !mirror.legs[at].is_current());
            if is_demoted && leg.status() == Status::Current && has_two_current {
                return None;
            }
            let own = PoolDevice::new(Arc::clone(device));
            let failed = Arc::clone(&leg.flush_failed);
            let label = move || write_label(&own, &label).map_err(|error| io::Error::other(error.to_string()));
            let write = move || with_flush_lock(&failed, label);
            let threads = self.timeout.get().is_some();
            Some((at, if threads { leg.worker.start(device, move |_| write()) } else { Pending::done(write()) }))
        };
        let (used, mut pending): (Vec<usize>, Vec<Pending<()>>) = legs.iter().enumerate().filter_map(write).unzip();
        self.wait_for_one(&legs, &used, &mut pending);
        for (at, pending) in used.into_iter().zip(pending) {
            match pending.into_result() {
                Some(Ok(())) => {}
                Some(Err(error)) => self.mark_out(label_state, at, error.to_string())?,
                None => self.mark_out(label_state, at, self.timeout_reason())?,
            }
        }
        Ok(())
    }

    /// Writes the first labels of a new mirror. Every leg must accept them.
    pub(crate) fn write_first_labels(&self, label: &Label) -> Result<()> {
        let mut label_state = self.label_state();
        label_state.label = Label { mirror: label_state.label.mirror.take(), ..label.clone() };
        for (at, leg) in self.legs().iter().enumerate() {
            let Some(device) = &leg.device else { continue };
            write_label(&PoolDevice::new(Arc::clone(device)), &label_state.for_leg(at))?;
        }
        Ok(())
    }

    /// Brings the labels of all legs into agreement. The pool's fields come from `label`, and the
    /// mirror's from its assembly.
    pub(crate) fn reconcile(&self, label: &Label) -> Result<()> {
        let mut label_state = self.label_state();
        label_state.label = Label { mirror: label_state.label.mirror.take(), ..label.clone() };
        let written = if label_state.is_dirty { Ok(()) } else { self.write_labels(&mut label_state) };
        written
            .and_then(|()| self.persist_labels(&mut label_state))
            .map_err(|e| PoolError::io(&self.name(), "label", e))
    }

    /// The mirror's part of the label.
    pub(crate) fn label(&self) -> Option<MirrorLabel> {
        self.label_state().label.mirror.clone()
    }
}
