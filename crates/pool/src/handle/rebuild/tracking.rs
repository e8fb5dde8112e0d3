//! Keeps births exact for as long as another replica may need them.
//!
//! Checkpoints round old births down to save metadata (`format/leaf/births.rs`).

use crate::handle::Replica;

impl Replica {
    /// Tracks which blocks change after entry `index`, which all other replicas have durably
    /// applied. A lower index than before changes nothing.
    pub fn track_changes_after(&self, index: u64) {
        self.change(|rs| rs.track_changes_after(index));
    }

    /// Whether a rebuild is unfinished. The log neither grows nor is applied meanwhile.
    pub fn is_rebuilding(&self) -> bool {
        self.with_summary(|summary| summary.is_rebuilding).unwrap_or(false)
    }

    /// The last entry that a rebuild may have copied data of. A source must have applied it.
    pub fn rebuilt_upto(&self) -> u64 {
        self.with_state(|rs| rs.changes().newest).unwrap_or(0)
    }

    /// For a replica that is not [consistent](Self::is_consistent): the first block that its newest pass has not reached.
    /// If no pass is under way, any block may be outdated, so that is 0.
    #[doc(hidden)]
    pub fn first_unreached(&self) -> u64 {
        let reached = self.with_state(|rs| Some(rs.changes().rebuild.as_ref()?.first()?.end)).flatten();
        reached.filter(|end| *end != u64::MAX).unwrap_or(0)
    }

    /// Whether applying the whole log gives a state that the volume really had. That is not so
    /// during a rebuild, and until the entries written meanwhile have arrived.
    pub fn is_consistent(&self) -> bool {
        self.with_state(|rs| !rs.is_rebuilding() && rs.changes().newest <= rs.last().map_or(0, |mark| mark.index))
            .unwrap_or(false)
    }
}
