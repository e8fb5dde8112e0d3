//! Decides which points to delete, and when to stop and resume recording.

use std::ops::Range;

use ballast_api::control::RewindPause;
use ballast_api::rewind::MAX_WINDOW_SECONDS;
use ballast_api::{BLOCK_SIZE, SnapshotId};

use super::note::Policy;
use super::point::{MAX_SKEW, Point};

/// Bounds the memory while a rebuild delays expiry.
const MAX_POINTS: usize = MAX_WINDOW_SECONDS as usize + 1800;
/// Points expire in batches, because each batch costs three checkpoints. A batch is a twentieth of the
/// window, up to this many seconds.
const MAX_BATCH_SECONDS: u32 = 30;
/// The most points to delete in one step.
const MAX_DELETIONS: usize = 2048;

/// A point in the pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) point: Point,
    /// A user's snapshot shows it.
    pub(crate) is_pinned: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rebuild {
    #[default]
    None,
    Gaining,
    Outrun,
}

/// The state of the group's pools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    #[default]
    None,
    /// A pool was short a moment ago, or the last deletions have not freed their space yet.
    Settling,
    Short,
    Exhausted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Nothing,
    Pause(RewindPause),
    TakePoint,
    Delete(Vec<SnapshotId>),
}

/// A volume's points, in log order.
pub(crate) struct History {
    pub(crate) policy: Policy,
    pub(crate) points: Vec<Held>,
    pub(crate) now: u32,
    /// The volume's size.
    pub(crate) blocks: u64,
    /// The blocks displaced since the newest point.
    pub(crate) displaced: u64,
}

impl History {
    /// For each point, the blocks displaced before the next one. Those of a pinned point belong to its
    /// snapshot.
    fn costs(&self) -> impl Iterator<Item = u64> {
        let displaced = self.points.iter().skip(1).map(|next| next.point.displaced.blocks()).chain([self.displaced]);
        self.points.iter().zip(displaced).map(|(held, blocks)| if held.is_pinned { 0 } else { blocks })
    }

    pub(crate) fn used_blocks(&self) -> u64 {
        self.costs().sum()
    }

    fn budget_blocks(&self) -> u64 {
        if self.policy.budget == 0 { self.blocks } else { self.policy.budget / BLOCK_SIZE as u64 }
    }

    fn start(&self) -> u32 {
        self.now.saturating_sub(self.policy.window)
    }

    /// The newest point, if the volume has changed only within its second.
    fn current(&self) -> Option<Point> {
        let newest = self.points.last().map(|held| held.point);
        newest.filter(|point| self.policy.is_recording() && point.period == self.policy.period)
    }

    /// The seconds that can become a snapshot, in ascending order.
    pub(crate) fn available(&self) -> Vec<Range<u64>> {
        let window = u64::from(self.start())..u64::from(self.now) + 1;
        let unchanged = self.current().map(|point| point.seconds().end..window.end);
        let all = self.points.iter().map(|held| held.point.seconds()).chain(unchanged);
        let mut all: Vec<_> = all.map(|seconds| seconds.start.max(window.start)..seconds.end.min(window.end)).collect();
        all.retain(|seconds| !seconds.is_empty() && self.policy.window > 0);
        all.sort_by_key(|seconds| seconds.start);
        all.dedup_by(|next, merged| {
            let is_adjacent = next.start <= merged.end;
            merged.end = if is_adjacent { merged.end.max(next.end) } else { merged.end };
            is_adjacent
        });
        all
    }

    /// The point that shows the start of `second`.
    pub(crate) fn find(&self, second: u64) -> Option<Point> {
        let is_in_window = self.policy.window > 0 && second >= self.start().into();
        self.points.iter().map(|held| held.point).rfind(|point| is_in_window && point.seconds().contains(&second))
    }

    fn wanted_pause(&self, pressure: Pressure, rebuild: Rebuild) -> RewindPause {
        let unpinned = self.points.iter().filter(|held| !held.is_pinned).count();
        let is_over = unpinned > MAX_POINTS || self.used_blocks() > self.budget_blocks();
        match (self.policy.pause, pressure, rebuild) {
            (RewindPause::Space, Pressure::Settling | Pressure::Short, _) | (_, Pressure::Exhausted, _) => {
                RewindPause::Space
            }
            // Deleting a few points at a time would restart the rebuild each time.
            (_, Pressure::Short, _) if unpinned <= 2 || rebuild != Rebuild::None => RewindPause::Space,
            (_, _, Rebuild::Outrun) | (RewindPause::Rebuild, _, Rebuild::Gaining) => RewindPause::Rebuild,
            (_, _, Rebuild::Gaining) if is_over => RewindPause::Rebuild,
            _ => RewindPause::None,
        }
    }

    /// The number of oldest points that must go.
    fn surplus(&self, pressure: Pressure) -> usize {
        let batch = (self.policy.window / 20).min(MAX_BATCH_SECONDS);
        let is_due = |held: &Held| !held.is_pinned && held.point.second.saturating_add(batch) < self.start();
        let expired = match self.points.iter().any(is_due) {
            true => self.points.iter().take_while(|held| held.point.second < self.start()).count(),
            false => 0,
        };
        let (mut used, budget) = (self.used_blocks(), self.budget_blocks());
        let goal = if used > budget { budget - budget / 10 } else { u64::MAX };
        let over_budget = self.costs().take_while(|cost| (used > goal).then(|| used -= cost).is_some()).count();
        let first = self.points.iter().take_while(|held| held.is_pinned).count();
        let shed = if pressure == Pressure::Short { first + (self.points.len() - first).div_ceil(4) } else { 0 };
        expired.max(over_budget).max(shed)
    }

    pub(crate) fn next_step(&self, pressure: Pressure, rebuild: Rebuild) -> Step {
        let pause = self.wanted_pause(pressure, rebuild);
        if self.policy.window > 0 && pause != self.policy.pause {
            return Step::Pause(pause);
        }
        let surplus = match (self.policy.keeps_history(), rebuild) {
            (false, _) => usize::MAX,
            (true, Rebuild::None) => self.surplus(pressure),
            // The receiver may be reading any of them.
            (true, _) => 0,
        };
        let is_future = |point: Point| point.second > self.now.saturating_add(MAX_SKEW);
        let is_surplus = |(at, held): &(usize, &Held)| !held.is_pinned && (*at < surplus || is_future(held.point));
        let mut surplus: Vec<_> = self.points.iter().enumerate().filter(is_surplus).take(MAX_DELETIONS).collect();
        if self.policy.is_recording() {
            // The next leader learns from the newest point when the last write was.
            let Some(current) = self.current() else { return Step::TakePoint };
            let goes = surplus.pop_if(|(at, _)| *at + 1 == self.points.len()).is_some();
            if is_future(current) || (goes && current.second < self.now) {
                return Step::TakePoint;
            }
        }
        let ids: Vec<_> = surplus.into_iter().map(|(_, held)| held.point.id()).collect();
        if ids.is_empty() { Step::Nothing } else { Step::Delete(ids) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::rewind::point::Count;

    /// A window of 100 s at second 1000, with ten blocks overwritten after each point.
    fn history(seconds: impl IntoIterator<Item = u32>) -> History {
        let mut previous = None;
        let held = |second| {
            let point =
                Point { displaced: Count::new(10), ..Point::next(previous.replace(second), second, 0, 1).unwrap() };
            Held { point, is_pinned: false }
        };
        let (policy, points) = (Policy { window: 100, ..Policy::default() }, seconds.into_iter().map(held).collect());
        History { policy, points, now: 1000, blocks: 1 << 20, displaced: 0 }
    }

    fn deleted(history: &History, pressure: Pressure, rebuild: Rebuild) -> Vec<u32> {
        match history.next_step(pressure, rebuild) {
            Step::Delete(ids) => ids.into_iter().map(|id| Point::of(id).unwrap().second).collect(),
            Step::Nothing => Vec::new(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn points_expire_in_batches_except_when_pinned_or_during_a_rebuild() {
        assert_eq!(deleted(&history(895..=1000), Pressure::None, Rebuild::None), [0; 0]);
        let mut history = history([890, 894, 899, 900, 1000]);
        history.points[1].is_pinned = true;
        assert_eq!(deleted(&history, Pressure::None, Rebuild::None), [890, 899]);
        assert_eq!(deleted(&history, Pressure::None, Rebuild::Gaining), [0; 0]);
    }

    #[test]
    fn an_idle_volume_keeps_its_window_and_frees_its_last_point() {
        let history = history([500]);
        assert_eq!(history.available(), [Range { start: 900, end: 1001 }]);
        assert_eq!(history.next_step(Pressure::None, Rebuild::None), Step::TakePoint);
    }

    #[test]
    fn the_last_second_counts_against_the_budget_while_the_volume_is_idle() {
        let history = History { displaced: 2 << 20, ..history([980, 990]) };
        assert_eq!(history.used_blocks(), 10 + (2 << 20));
        assert_eq!(history.next_step(Pressure::None, Rebuild::None), Step::TakePoint);
    }

    #[test]
    fn a_pause_leaves_a_gap() {
        let mut history = history([950, 960, 980, 990]);
        history.points[2].point.span = 0;
        assert_eq!(history.available(), [951..961, 981..1001]);
        assert_eq!([955, 970, 981].map(|at| history.find(at).map(|point| point.second)), [Some(960), None, Some(990)]);
    }

    #[test]
    fn the_oldest_points_go_when_the_budget_or_a_pool_is_short() {
        let mut history = history(989..=1000);
        assert_eq!(deleted(&history, Pressure::Short, Rebuild::None), [989, 990, 991]);
        history.policy.budget = 100 * BLOCK_SIZE as u64;
        assert_eq!(deleted(&history, Pressure::None, Rebuild::None), [989, 990]);
        assert_eq!(history.next_step(Pressure::None, Rebuild::Gaining), Step::Pause(RewindPause::Rebuild));
    }

    #[test]
    fn a_pool_that_refuses_writes_stops_recording_until_it_has_settled() {
        let mut history = history(999..=1000);
        assert_eq!(history.next_step(Pressure::Exhausted, Rebuild::None), Step::Pause(RewindPause::Space));
        history.policy.pause = RewindPause::Space;
        assert_eq!(deleted(&history, Pressure::Settling, Rebuild::Gaining), [999, 1000]);
        assert_eq!(history.next_step(Pressure::None, Rebuild::None), Step::Pause(RewindPause::None));
    }

    #[test]
    fn points_from_a_wrong_clock_are_deleted() {
        assert_eq!(history([990, 5000]).next_step(Pressure::None, Rebuild::None), Step::TakePoint);
        assert_eq!(deleted(&history([990, 5000, 1000]), Pressure::None, Rebuild::None), [5000]);
    }
}
