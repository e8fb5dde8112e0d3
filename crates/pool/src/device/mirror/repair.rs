//! Finds a good copy of damaged data on any leg, and repairs the other legs from it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Leg, Mirror, Status};
use crate::device::AlignedBuf;
use crate::format::BLOCK;

/// Reads from one medium, bypassing caches.
pub(crate) type DirectRead<'a> = dyn Fn(u64, &mut [u8]) -> io::Result<()> + 'a;

/// Why the legs may differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// A leg is faulty. The repair is counted and logged.
    Damage,
    /// Power was lost before a flush, which is no fault of the leg.
    Crash,
}

/// A good copy of some bytes, and the legs that lack it.
pub(crate) struct GoodCopy {
    pub(crate) bytes: Vec<u8>,
    lacking: Vec<Arc<Leg>>,
}

impl GoodCopy {
    pub(crate) fn is_on_all_legs(&self) -> bool {
        self.lacking.is_empty()
    }
}

impl Mirror {
    /// Reads a range from every current leg, bypassing caches. The first copy that is `good` is
    /// authoritative. Returns `None` if no leg has one.
    pub(crate) fn find_good_copy(
        &self,
        offset: u64,
        len: usize,
        good: &dyn Fn(&[u8]) -> bool,
        cause: Cause,
    ) -> Option<GoodCopy> {
        let (mut best, mut lacking): (Option<Vec<u8>>, _) = (None, Vec::new());
        let mut resilvering = Vec::new();
        let legs = self.legs();
        for (at, leg) in legs.iter().enumerate() {
            if leg.readable().is_none() {
                resilvering.extend((leg.status() == Status::Resilvering).then(|| Arc::clone(leg)));
                continue;
            }
            let mut bytes = vec![0; len];
            let read = self.read_leg(&legs, at, offset, &mut bytes, true);
            let same = |bytes: &Vec<u8>| best.as_ref().map_or_else(|| good(bytes), |best| best == bytes);
            if read.is_ok() && same(&bytes) {
                best = Some(bytes);
                continue;
            }
            if cause == Cause::Damage {
                leg.damaged.fetch_add(1, Ordering::Relaxed);
            }
            lacking.push(Arc::clone(leg));
        }
        // A resilvering leg holds whatever its source had when this range was copied.
        if cause == Cause::Crash || !lacking.is_empty() {
            lacking.append(&mut resilvering);
        }
        best.map(|bytes| GoodCopy { bytes, lacking })
    }

    /// Takes out each current leg in which `examine` finds a fault. Fails if that is the last one.
    /// `examine` receives whether the leg's file is deleted, and a reader for its medium.
    pub(crate) fn examine_legs(
        &self,
        mut examine: impl FnMut(bool, &DirectRead<'_>) -> Option<String>,
    ) -> io::Result<()> {
        let legs = self.legs();
        let faults = legs.iter().enumerate().filter_map(|(at, leg)| {
            let read = |offset: u64, buf: &mut [u8]| self.read_leg(&legs, at, offset, buf, true);
            Some((at, examine(leg.readable()?.is_deleted(), &read)?))
        });
        let faults: Vec<_> = faults.collect();
        if faults.is_empty() { Ok(()) } else { self.take_out(&legs, faults) }
    }

    /// Zeroes the block at `offset` on each resilvering leg where `is_stale` finds contents that
    /// the current legs do not have.
    pub(crate) fn clear_on_resilvering_legs(&self, offset: u64, is_stale: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
        let legs = self.legs();
        let mut failed = Vec::new();
        for (at, leg) in legs.iter().enumerate().filter(|(_, leg)| leg.status() == Status::Resilvering) {
            if leg.writable().is_none() {
                continue;
            }
            let mut block = AlignedBuf::new(BLOCK as usize);
            let read = self.read_leg(&legs, at, offset, block.as_mut_slice(), true);
            if read.is_err() || !is_stale(block.as_slice()) {
                continue;
            }
            block.as_mut_slice().fill(0);
            if let Err(e) = self.write_leg(&legs, at, offset, block.as_slice()) {
                failed.push((at, format!("write failed: {e}")));
            }
        }
        if failed.is_empty() { Ok(()) } else { self.take_out(&legs, failed) }
    }

    /// Writes a good copy to the legs that lack it. The caller must exclude other writes to the
    /// range. There is no flush: if a crash undoes the repair, the damage is found again. `what`
    /// describes the data in the log.
    pub(crate) fn repair_legs(&self, offset: u64, found: &GoodCopy, cause: Cause, what: &str) -> io::Result<()> {
        let mut aligned = AlignedBuf::new(found.bytes.len());
        aligned.as_mut_slice().copy_from_slice(&found.bytes);
        let _guard = self.gate.enter(&[(offset, aligned.as_slice())]);
        let legs = self.legs();
        let mut failed = Vec::new();
        for leg in &found.lacking {
            let Some(at) = legs.iter().position(|now| Arc::ptr_eq(now, leg)) else { continue };
            if leg.writable().is_none() {
                continue;
            }
            match self.write_leg(&legs, at, offset, aligned.as_slice()) {
                Ok(()) if cause == Cause::Damage && leg.status() == Status::Current => {
                    leg.repaired.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(
                        device = leg.name,
                        offset,
                        what,
                        "damage on a mirror leg was repaired from another leg"
                    );
                }
                Ok(()) => {}
                Err(e) => failed.push((at, format!("write failed: {e}"))),
            }
        }
        if failed.is_empty() { Ok(()) } else { self.take_out(&legs, failed) }
    }
}
