//! Defragmentation settings and statistics.

use super::Pool;
use crate::background::defrag::Step;
use crate::error::PoolError;
use crate::format::BLOCK;

/// How fragmented a pool is. Counters start when it is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Fragmentation {
    /// The share of the free space, from 0 to 1, that is in partly used chunks of 256 KiB.
    pub free_space: f64,
    /// Mapped bytes that were read sequentially.
    pub scanned_bytes: u64,
    /// The contiguous extents that those reads consisted of.
    pub scanned_extents: u64,
    /// Bytes of volumes that wait to be defragmented.
    pub backlog_bytes: u64,
    /// Bytes that defragmentation has moved.
    pub moved_bytes: u64,
}

impl Pool {
    /// Sets the bytes per second that defragmentation may move. The default is 64 MiB, and 0 turns it off.
    pub fn set_defrag_rate(&self, rate: u64) {
        self.inner.background.defragmenter.set_rate(rate);
    }

    /// The current figures.
    pub fn fragmentation(&self) -> Fragmentation {
        let engine = self.engine();
        let (gaps, free) = {
            let state = engine.state();
            (state.bitmap().free_space().in_gaps, state.bitmap().free())
        };
        let (scanned_blocks, scanned_extents) = engine.scans.totals();
        Fragmentation {
            free_space: gaps as f64 / free.max(1) as f64,
            scanned_bytes: scanned_blocks * BLOCK,
            scanned_extents,
            backlog_bytes: engine.scans.wanted_blocks() * BLOCK,
            moved_bytes: self.inner.background.defragmenter.moved_bytes(),
        }
    }

    /// Does one step of defragmentation in a manual pool. Returns `false` if nothing more can be done now.
    pub fn defrag_step(&self) -> Result<bool, PoolError> {
        let step = self.inner.background.defragmenter.step(self.manual_engine("defrag_step")?)?;
        Ok(matches!(step, Step::Worked(_)))
    }
}

#[cfg(feature = "sim")]
pub use forced::Relocation;

/// Relocations that a test starts and finishes at moments of its choice.
#[cfg(feature = "sim")]
mod forced {
    use std::sync::Arc;

    use ballast_api::Lba;

    use crate::alloc::Fit;
    use crate::engine::Engine;
    use crate::engine::scans::Segment;
    use crate::error::PoolError;
    use crate::handle::Replica;
    use crate::replica::relocate::{self, Begun, Copies};

    /// Copies of blocks that are written, and not mapped yet.
    pub struct Relocation(Copies<Arc<Engine>>);

    impl std::fmt::Debug for Relocation {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Relocation")
        }
    }

    impl Relocation {
        /// Maps the copies of the blocks that have not changed meanwhile. Returns their number.
        pub fn finish(self) -> Result<u64, PoolError> {
            self.0.finish()
        }
    }

    impl Replica {
        /// Copies the movable blocks of the megabyte that contains `lba`, whether or not they are fragmented.
        pub fn begin_relocation(&self, lba: Lba) -> Result<Option<Relocation>, PoolError> {
            let (engine, segment) = (Arc::clone(self.pool().engine()), Segment::containing(self.slot(), lba.0));
            Ok(match relocate::begin(engine, segment, Fit::Any, |_| {})? {
                Begun::Copied(copies) => Some(Relocation(copies)),
                Begun::Nothing | Begun::NoSpace => None,
            })
        }
    }
}
