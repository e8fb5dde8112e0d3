//! Looking for the right bytes on every side, and putting them back where they are not.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Mirror, Side, Status};
use crate::device::AlignedBuf;
use crate::format::BLOCK;

/// Reads from one medium, past the caches.
pub(crate) type DirectRead<'a> = dyn Fn(u64, &mut [u8]) -> io::Result<()> + 'a;

/// Why the sides may differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// Something is wrong with a side: it is counted and logged.
    Damage,
    /// The power went before a flush: nothing is wrong.
    Crash,
}

/// The right bytes, and the sides that do not have them.
pub(crate) struct Found {
    pub(crate) bytes: Vec<u8>,
    lacking: Vec<Arc<Side>>,
}

impl Found {
    pub(crate) fn is_everywhere(&self) -> bool {
        self.lacking.is_empty()
    }
}

impl Mirror {
    /// Reads a place from every side, past the caches; the first bytes that are `good` count. `None`: no side has them.
    pub(crate) fn look(&self, offset: u64, len: usize, good: &dyn Fn(&[u8]) -> bool, cause: Cause) -> Option<Found> {
        let (mut right, mut lacking): (Option<Vec<u8>>, _) = (None, Vec::new());
        let mut behind = Vec::new();
        let sides = self.sides();
        for (at, side) in sides.iter().enumerate() {
            if side.readable().is_none() {
                behind.extend((side.status() == Status::Filling).then(|| Arc::clone(side)));
                continue;
            }
            let mut bytes = vec![0; len];
            let read = self.read_side(&sides, at, offset, &mut bytes, true);
            let same = |bytes: &Vec<u8>| right.as_ref().map_or_else(|| good(bytes), |right| right == bytes);
            if read.is_ok() && same(&bytes) {
                right = Some(bytes);
                continue;
            }
            if cause == Cause::Damage {
                side.damaged.fetch_add(1, Ordering::Relaxed);
            }
            lacking.push(Arc::clone(side));
        }
        // One that is being filled has what the others had when this place was copied.
        if cause == Cause::Crash || !lacking.is_empty() {
            lacking.append(&mut behind);
        }
        right.map(|bytes| Found { bytes, lacking })
    }

    /// Leaves out each current leg in which `examine` finds a fault. Fails if that is the last one.
    /// `examine` learns whether the leg's file is deleted, and can read from its medium.
    pub(crate) fn examine_legs(
        &self,
        mut examine: impl FnMut(bool, &DirectRead<'_>) -> Option<String>,
    ) -> io::Result<()> {
        let sides = self.sides();
        let faults = sides.iter().enumerate().filter_map(|(at, side)| {
            let read = |offset: u64, buf: &mut [u8]| self.read_side(&sides, at, offset, buf, true);
            Some((at, examine(side.readable()?.is_deleted(), &read)?))
        });
        let faults: Vec<_> = faults.collect();
        if faults.is_empty() { Ok(()) } else { self.leave_out(&sides, faults) }
    }

    /// Clears a block on sides that are being filled, where they have something that the others do not know.
    pub(crate) fn forget_on_filling(&self, offset: u64, unknown: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
        let sides = self.sides();
        let mut failed = Vec::new();
        for (at, side) in sides.iter().enumerate().filter(|(_, side)| side.status() == Status::Filling) {
            if side.writable().is_none() {
                continue;
            }
            let mut block = AlignedBuf::new(BLOCK as usize);
            let read = self.read_side(&sides, at, offset, block.as_mut_slice(), true);
            if read.is_err() || !unknown(block.as_slice()) {
                continue;
            }
            block.as_mut_slice().fill(0);
            if let Err(e) = self.write_side(&sides, at, offset, block.as_slice()) {
                failed.push((at, format!("write failed: {e}")));
            }
        }
        if failed.is_empty() { Ok(()) } else { self.leave_out(&sides, failed) }
    }

    /// Writes the right bytes to the sides that lack them. Nobody else may write to that place meanwhile. Not flushed: a
    /// crash may bring the difference back, and then it is found again. `what` is for the log.
    pub(crate) fn put_back(&self, offset: u64, found: &Found, cause: Cause, what: &str) -> io::Result<()> {
        let mut aligned = AlignedBuf::new(found.bytes.len());
        aligned.as_mut_slice().copy_from_slice(&found.bytes);
        let _pass = self.gate.enter(&[(offset, aligned.as_slice())]);
        let sides = self.sides();
        let mut failed = Vec::new();
        for side in &found.lacking {
            let Some(at) = sides.iter().position(|now| Arc::ptr_eq(now, side)) else { continue };
            if side.writable().is_none() {
                continue;
            }
            match self.write_side(&sides, at, offset, aligned.as_slice()) {
                Ok(()) if cause == Cause::Damage && side.status() == Status::Current => {
                    side.repaired.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(
                        device = side.name,
                        offset,
                        what,
                        "damage on a mirror leg was repaired from another leg"
                    );
                }
                Ok(()) => {}
                Err(e) => failed.push((at, format!("write failed: {e}"))),
            }
        }
        if failed.is_empty() { Ok(()) } else { self.leave_out(&sides, failed) }
    }
}
