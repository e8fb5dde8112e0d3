//! Decides which points to delete, and when to stop and resume recording.

use ballast_api::control::RewindPause;
use ballast_api::rewind::MAX_WINDOW_SECONDS;
use ballast_api::{BLOCK_SIZE, SnapshotId};

use super::history::{Held, History};

/// Bounds the memory while a rebuild, a restart or a freeze delays expiry.
const MAX_POINTS: usize = MAX_WINDOW_SECONDS as usize + 1800;
/// Points expire in batches, because each batch costs three checkpoints. A batch is a twentieth of the
/// window, up to this many seconds.
const MAX_BATCH_SECONDS: u32 = 30;
/// The most points to delete in one step.
const MAX_DELETIONS: usize = 2048;
/// A *wipe* displaces half of the volume's data within this many seconds.
pub(super) const WIPE_SECONDS: u32 = 60;
/// Frozen history stops growing with this pause, under which older pools keep their points too.
const FROZEN_PAUSE: RewindPause = RewindPause::Rebuild;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rebuild {
    #[default]
    None,
    Gaining,
    Outrun,
    /// The receiver has no space until this many blocks of history have gone.
    Blocked(u64),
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

impl History {
    fn budget_blocks(&self) -> u64 {
        if self.policy.budget == 0 { 2 * self.blocks } else { self.policy.budget / BLOCK_SIZE as u64 }
    }

    /// The blocks of the largest wipe.
    fn largest_wipe(&self, costs: &[u64]) -> u64 {
        let (mut largest, mut first, mut sum, mut seconds) = (0, 0, 0, 0);
        for (at, held) in self.points.iter().enumerate() {
            sum += costs[at];
            seconds += if at > 0 { u32::from(held.point.span) } else { 0 };
            while seconds > WIPE_SECONDS {
                sum -= costs[first];
                first += 1;
                seconds -= u32::from(self.points[first].point.span);
            }
            if 2 * sum >= self.points[first].mapped {
                largest = largest.max(sum);
            }
        }
        largest
    }

    /// The number of oldest points whose deletion frees `blocks`.
    fn freeing(&self, blocks: u64) -> usize {
        let freed_before = self.costs().scan(0, |sum, cost| Some(std::mem::replace(sum, *sum + cost)));
        freed_before.take_while(|freed| *freed < blocks).count()
    }

    /// The number of oldest points that exceed the budget. A wipe must not push out the second before it, so
    /// it has an allowance. So do the latest points, in which one may have begun.
    fn over_budget(&self) -> usize {
        let (used, budget) = (self.used_blocks(), self.budget_blocks());
        if used <= budget {
            return 0;
        }
        let beyond = |allowance: u64| match used.saturating_sub(budget + allowance) {
            0 => 0,
            excess => self.freeing(excess + budget / 10),
        };
        let most = if self.policy.budget == 0 { budget } else { self.blocks };
        let wipe = self.largest_wipe(&Vec::from_iter(self.costs())).min(most);
        let settled = self.points.iter().take_while(|held| held.age > WIPE_SECONDS).count();
        beyond(wipe).min(settled).max(beyond(most))
    }

    fn unpinned(&self) -> usize {
        self.points.iter().filter(|held| !held.is_pinned).count()
    }

    fn is_over_limit(&self) -> bool {
        self.unpinned() > MAX_POINTS || self.points[..self.over_budget()].iter().any(|held| !held.is_pinned)
    }

    fn wanted_pause(&self, pressure: Pressure, rebuild: Rebuild) -> RewindPause {
        if self.policy.is_frozen {
            let is_stopped = self.policy.pause != RewindPause::None;
            let must_stop = pressure >= Pressure::Short || rebuild == Rebuild::Outrun || self.is_over_limit();
            return if is_stopped || must_stop { FROZEN_PAUSE } else { RewindPause::None };
        }
        match (self.policy.pause, pressure, rebuild) {
            (RewindPause::Space, Pressure::Settling | Pressure::Short, _) | (_, Pressure::Exhausted, _) => {
                RewindPause::Space
            }
            (_, Pressure::Short, _) if self.unpinned() <= 2 => RewindPause::Space,
            (_, _, Rebuild::Outrun) | (RewindPause::Rebuild, _, Rebuild::Gaining) => RewindPause::Rebuild,
            // New points would use the space that the deleted ones free.
            (_, _, Rebuild::Blocked(_)) | (_, Pressure::Short, Rebuild::Gaining) => RewindPause::Rebuild,
            (_, _, Rebuild::Gaining) if self.is_over_limit() => RewindPause::Rebuild,
            _ => RewindPause::None,
        }
    }

    /// The number of oldest points that have left the window.
    fn expired(&self) -> usize {
        let (window, batch) = (self.policy.window, (self.policy.window / 20).min(MAX_BATCH_SECONDS));
        let is_due = self.points.iter().any(|held| !held.is_pinned && held.age > window + batch);
        let by_age = if is_due { self.points.iter().take_while(|held| held.age > window).count() } else { 0 };
        let by_count =
            if self.unpinned() > MAX_POINTS { self.points.len() - MAX_POINTS + MAX_BATCH_SECONDS as usize } else { 0 };
        by_age.min(self.before_possible_wipe()).max(by_count)
    }

    /// The number of oldest points that must go.
    fn surplus(&self, pressure: Pressure, rebuild: Rebuild) -> usize {
        let first = self.points.iter().take_while(|held| held.is_pinned).count();
        let shed = if pressure == Pressure::Short { first + (self.points.len() - first).div_ceil(4) } else { 0 };
        match rebuild {
            _ if self.policy.is_frozen => 0,
            _ if !self.policy.has_expendable_history() => usize::MAX,
            Rebuild::None => shed.max(self.expired()).max(self.over_budget()),
            Rebuild::Blocked(blocks) => shed.max(self.freeing(blocks)),
            // The receiver may be reading any of them.
            Rebuild::Gaining | Rebuild::Outrun => shed,
        }
    }

    pub(crate) fn next_step(&self, pressure: Pressure, rebuild: Rebuild) -> Step {
        let pause = self.wanted_pause(pressure, rebuild);
        if self.policy.window > 0 && pause != self.policy.pause {
            return Step::Pause(pause);
        }
        let oldest = self.points.iter().enumerate().take(self.surplus(pressure, rebuild));
        let mut surplus: Vec<(usize, &Held)> = oldest.filter(|(_, held)| !held.is_pinned).take(MAX_DELETIONS).collect();
        // The next leader learns from the newest point when the last write was.
        if self.policy.is_recording()
            && let Some((_, newest)) = surplus.pop_if(|(at, _)| *at + 1 == self.points.len())
            && surplus.is_empty()
            && Some(newest.point.second) < self.unchanged_until
        {
            return Step::TakePoint;
        }
        let ids: Vec<_> = surplus.into_iter().map(|(_, held)| held.point.id()).collect();
        if ids.is_empty() { Step::Nothing } else { Step::Delete(ids) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::rewind::point::{Count, Point};

    fn history(seconds: impl IntoIterator<Item = u32>) -> History {
        History::with_points(seconds)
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
    fn an_idle_volume_frees_its_last_point() {
        let history = history([500]);
        assert_eq!(history.next_step(Pressure::None, Rebuild::None), Step::TakePoint);
    }

    #[test]
    fn the_last_second_counts_against_the_budget_while_the_volume_is_idle() {
        let mut history = history([930]);
        history.policy.budget = 100 * BLOCK_SIZE as u64;
        history.latest.displaced = 101;
        assert_eq!(history.next_step(Pressure::None, Rebuild::None), Step::TakePoint);
    }

    #[test]
    fn the_oldest_points_go_when_the_budget_or_a_pool_is_short() {
        let mut history = history(919..=930);
        assert_eq!(deleted(&history, Pressure::Short, Rebuild::None), [919, 920, 921]);
        history.policy.budget = 100 * BLOCK_SIZE as u64;
        assert_eq!(deleted(&history, Pressure::None, Rebuild::None), [919, 920]);
        assert_eq!(history.next_step(Pressure::None, Rebuild::Gaining), Step::Pause(RewindPause::Rebuild));
        history.policy.pause = RewindPause::Rebuild;
        assert_eq!(deleted(&history, Pressure::None, Rebuild::Blocked(35)), [919, 920, 921, 922]);
    }

    #[test]
    fn a_wipe_keeps_the_second_before_it_but_not_without_limit() {
        let deletes = |first: u32, quarters: u32, budget: u64| {
            let mut history = history(first..=first + quarters + 3);
            history.policy.budget = budget;
            history.points[1..=quarters as usize]
                .iter_mut()
                .for_each(|held| held.point.displaced = Count::new(1 << 18));
            !deleted(&history, Pressure::None, Rebuild::None).is_empty()
        };
        assert_eq!([4, 12, 16].map(|quarters| deletes(910, quarters, 0)), [false, false, true]);
        assert_eq!([1, 4, 5].map(|quarters| deletes(910, quarters, 1 << 20)), [true, false, true]);
        assert!(!deletes(990, 1, 1 << 20), "it may be the start of a wipe");
    }

    #[test]
    fn frozen_history_stops_growing_instead_of_yielding() {
        let mut history = history([100, 101, 1000]);
        history.policy.is_frozen = true;
        assert_eq!(history.next_step(Pressure::None, Rebuild::None), Step::Nothing);
        assert_eq!(history.next_step(Pressure::Short, Rebuild::None), Step::Pause(FROZEN_PAUSE));
        history.policy.pause = FROZEN_PAUSE;
        assert_eq!(history.next_step(Pressure::Exhausted, Rebuild::Blocked(99)), Step::Nothing);
        assert!(history.find(101).is_some());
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
    fn a_wrong_clock_deletes_nothing() {
        for now in [0, 1_000_000] {
            let history = History { unchanged_until: Some(now), ..history([980, 990]) };
            assert_eq!(history.next_step(Pressure::None, Rebuild::None), Step::Nothing);
            assert!(history.find(985).is_some());
        }
    }
}
