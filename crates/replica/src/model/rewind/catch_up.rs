//! Detects a rebuild that new points outrun. A rebuild takes one pass for each snapshot, and a new one
//! invalidates its last pass.
//!
//! Each pass earns one credit and each new point costs two, so recording at most doubles the passes that
//! are left after the first one.

const POINT_COST: usize = 2;
/// Covers a stall of four seconds at the start.
const INITIAL_CREDIT: usize = 4 * POINT_COST;
/// Covers a stall of ten seconds. More would hide a last pass that is invalidated again and again.
const MAX_CREDIT: usize = 10 * POINT_COST;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum CatchUp {
    #[default]
    Idle,
    /// The first pass may copy the whole volume, so the points taken meanwhile cost nothing.
    FirstPass,
    /// `left` snapshots were missing at the start of the current pass.
    Gaining {
        left: usize,
        credit: usize,
    },
    Outrun,
}

impl CatchUp {
    /// A pass starts while the receiver lacks `left` snapshots.
    pub(crate) fn begin_pass(&mut self, left: usize) {
        *self = match *self {
            Self::Idle => Self::FirstPass,
            Self::FirstPass => Self::Gaining { left, credit: INITIAL_CREDIT },
            Self::Gaining { left: before, credit } => {
                let added = (left + 1).saturating_sub(before);
                match (credit + 1).saturating_sub(added * POINT_COST) {
                    0 => Self::Outrun,
                    credit => Self::Gaining { left, credit: credit.min(MAX_CREDIT) },
                }
            }
            Self::Outrun => Self::Outrun,
        };
    }

    pub(crate) fn is_outrun(self) -> bool {
        matches!(self, Self::Outrun)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The passes that finish before the rebuild is outrun, if it ever is.
    fn outrun_after(left: impl IntoIterator<Item = usize>) -> Option<usize> {
        let mut state = CatchUp::default();
        left.into_iter().position(|left| {
            state.begin_pass(left);
            state.is_outrun()
        })
    }

    /// The snapshots left at each of 100 passes that take `millis`, with a new point every second.
    fn paced(millis: usize) -> impl Iterator<Item = usize> {
        (0..100).map(move |pass| 200 + pass * millis / 1000 - pass)
    }

    #[test]
    fn a_fast_rebuild_survives_its_first_pass_and_short_stalls() {
        assert_eq!(outrun_after([100].into_iter().chain((0..5000).rev())), None);
        assert_eq!(outrun_after((100..200).rev().chain((0..109).rev())), None);
        assert_eq!(outrun_after(paced(500)), None);
    }

    #[test]
    fn a_rebuild_that_recording_would_more_than_double_is_outrun() {
        assert_eq!(outrun_after(paced(800)), Some(13));
        assert_eq!(outrun_after(paced(3500)), Some(3));
        assert_eq!(outrun_after((0..5000).rev().chain([1, 0].into_iter().cycle().take(40))), Some(5018));
    }
}
