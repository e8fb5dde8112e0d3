//! Detects a rebuild that new points outrun. A rebuild takes one pass for each snapshot, and a new one
//! invalidates its last pass.

/// Passes between two comparisons.
const ROUND: u32 = 8;
/// One round may lose ground because it includes the long first pass.
const STRIKES: u32 = 2;
/// Slow passes would take long to show two strikes, and each second until then adds another pass.
const MAX_LOSS: usize = 10;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CatchUp {
    passes: u32,
    /// The snapshots that were left at the start of this round.
    left: Option<usize>,
    /// The fewest snapshots that were left after the first pass.
    best: Option<usize>,
    strikes: u32,
}

impl CatchUp {
    /// A pass starts while the receiver lacks `left` snapshots.
    pub(crate) fn begin_pass(&mut self, left: usize) {
        if self.passes.is_multiple_of(ROUND) && !self.is_outrun() {
            let has_gained = self.left.replace(left).is_none_or(|before| left + 2 <= before);
            self.strikes = if has_gained { 0 } else { self.strikes + 1 };
        }
        if self.passes > 0 {
            let best = *self.best.insert(self.best.map_or(left, |best| best.min(left)));
            self.strikes = if left >= best + MAX_LOSS { STRIKES } else { self.strikes };
        }
        self.passes = self.passes.wrapping_add(1);
    }

    pub(crate) fn is_outrun(self) -> bool {
        self.strikes >= STRIKES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_outrun(left: impl Iterator<Item = usize>) -> bool {
        let mut state = CatchUp::default();
        left.for_each(|left| state.begin_pass(left));
        state.is_outrun()
    }

    #[test]
    fn only_a_rebuild_that_keeps_losing_is_outrun() {
        assert!(!is_outrun([100].into_iter().chain((0..5000).rev())));
        assert!(is_outrun(100..120));
        assert!(is_outrun((100..=116).step_by(4)), "each pass takes five seconds");
        assert!(is_outrun([0, 1].into_iter().cycle().take(20)));
    }
}
