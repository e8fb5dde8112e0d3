//! Deliberate bugs that the simulator must catch. Without the `sim` feature, none can be planted.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(not(feature = "sim"), expect(unreachable_pub))]
pub enum PoolBug {
    /// The block cache takes an equal address and CRC for the same version.
    CacheByCrc,
    /// Read repair takes any version with the right CRC.
    RepairByCrc,
    /// Recovery drops a damaged last batch without recording the loss.
    ForgottenTail,
    /// The original of a moved block is reused before a checkpoint has stored the move.
    UnstoredRelocation,
    /// A checkpoint stores a move without flushing the copy first.
    UnflushedRelocation,
    /// A pool that was reverted together with its memory does not notice it.
    TrustedMemory,
}

#[cfg(feature = "sim")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<PoolBug>> = const { std::cell::Cell::new(None) };
}

impl PoolBug {
    /// Turns the bug on for this thread.
    #[cfg(feature = "sim")]
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    pub(crate) fn is_planted(self) -> bool {
        #[cfg(feature = "sim")]
        return PLANTED.get() == Some(self);
        #[cfg(not(feature = "sim"))]
        false
    }
}
