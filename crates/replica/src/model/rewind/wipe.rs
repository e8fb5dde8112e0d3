//! Keeps the second before a *wipe*, in which half of a volume's data is overwritten or discarded within a minute.
//!
//! That second's point is pinned like a user's snapshot, so no new kind of state is needed. A volume has at most one
//! such pin. It is the earliest, because what follows an accident often looks like another wipe.

use std::time::Duration;

use ballast_api::control::RewindPause;
use ballast_api::{BLOCK_SIZE, SnapshotId};

use super::expiry::{Pressure, Rebuild, WIPE_SECONDS};
use super::history::{Counts, Held, History};
use super::point::Point;

const KEEP_FOR: Duration = Duration::from_secs(3 * 24 * 3600);
/// Ordinary use replaces less data than this all the time.
const MIN_BLOCKS: u64 = (8 << 20) / BLOCK_SIZE as u64;
/// A wipe removes data this many times as fast as the volume has done before it.
const MIN_SURGE: u64 = 4;
/// Seconds with a longer pause between them are not parts of one wipe.
const MAX_PAUSE_SECONDS: u32 = 2;
/// Unless the earlier one has removed this fraction of the data. A failover pauses a wipe.
const MAJOR_DIVISOR: u64 = 16;

/// The id of the pin that keeps `point` because of a wipe. It is neither a point's nor a random one.
pub(crate) fn pin_id(point: SnapshotId) -> SnapshotId {
    let mut bytes = *point.as_bytes();
    bytes[15] = !bytes[15];
    SnapshotId::from_bytes(bytes)
}

/// The point that a snapshot with this id keeps because of a wipe.
pub(crate) fn pinned_point(id: SnapshotId) -> Option<Point> {
    Point::of(pin_id(id))
}

/// What the leader does about wipes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WipeStep {
    /// The changes since the last point may be a wipe. Only the next point shows that they were no revert.
    TakePoint,
    Pin(Point),
    Release(Point),
}

/// The changes after one point.
struct Change {
    before: Held,
    /// Blocks that were overwritten or discarded.
    removed: u64,
    has_next_point: bool,
}

impl History {
    /// `handled_until` is the last second whose wipe has had its pin. `now` is `None` while the pools' clocks disagree.
    pub(crate) fn wipe_step(
        &self,
        (pressure, rebuild): (Pressure, Rebuild),
        handled_until: u32,
        now: Option<u32>,
    ) -> Option<WipeStep> {
        if self.policy.is_frozen {
            return None;
        }
        let Some(point) = self.before_wipe else {
            let may_pin = self.policy.is_recording() && pressure == Pressure::None && self.can_spare(rebuild);
            return self.find_wipe(handled_until).filter(|_| may_pin);
        };
        // A clock that jumps ahead must not end the pin before the window would have ended the second.
        let is_outside_window = self.points.iter().all(|held| held.point != point || held.age > self.policy.window);
        let is_old = now.is_some_and(|now| u64::from(now) > u64::from(point.second) + KEEP_FOR.as_secs());
        // The rest of the history yields first.
        let needs_space = self.policy.pause == RewindPause::Space && pressure >= Pressure::Short;
        let must_go = self.policy.window == 0 || needs_space || !self.can_spare(rebuild);
        ((is_old && is_outside_window) || must_go).then_some(WipeStep::Release(point))
    }

    /// `false` if a rebuild needs more space than the unpinned points would free.
    fn can_spare(&self, rebuild: Rebuild) -> bool {
        !matches!(rebuild, Rebuild::Blocked(blocks) if blocks > self.used_blocks())
    }

    /// Reverts, restores and rollbacks leave a gap, and count as no change.
    fn removals(&self) -> Vec<Change> {
        let nexts = self.points.iter().skip(1).map(|next| Some(next.point)).chain([None]);
        let change = |((before, (counts, mapped)), next): ((&Held, (Counts, u64)), Option<Point>)| {
            let follows = |next: Point| {
                let is_adjacent = next.span == u16::MAX || next.seconds().start <= before.point.seconds().end;
                next.period == before.point.period && next.span > 0 && is_adjacent
            };
            // The count of displaced blocks leaves out those that a snapshot holds.
            let removed = (before.mapped + counts.written).saturating_sub(mapped).max(counts.displaced);
            let is_counted = next.map_or(before.point.period == self.policy.period, follows);
            Change { before: *before, removed: if is_counted { removed } else { 0 }, has_next_point: next.is_some() }
        };
        self.changes().zip(nexts).map(change).collect()
    }

    /// The number of oldest points that are not the start of a wipe that may still be going on. A window that is shorter
    /// than a minute must not expire the others.
    pub(super) fn before_possible_wipe(&self) -> usize {
        if self.before_wipe.is_some() || self.policy.window > WIPE_SECONDS {
            return self.points.len();
        }
        let (changes, mut removed) = (self.removals(), 0);
        let is_on_pace = |(_, change): &(usize, &Change)| {
            let Held { age, mapped, .. } = change.before;
            removed += change.removed;
            let due = mapped * u64::from(age.min(WIPE_SECONDS));
            // The leader needs a few seconds to pin the point.
            age <= WIPE_SECONDS + 5 && mapped >= MIN_BLOCKS && 2 * removed * u64::from(WIPE_SECONDS) >= due.max(1)
        };
        changes.iter().enumerate().rev().filter(is_on_pace).last().map_or(changes.len(), |(at, _)| at)
    }

    fn find_wipe(&self, handled_until: u32) -> Option<WipeStep> {
        let changes = self.removals();
        let second = |at: usize| changes[at].before.point.second;
        let is_recent = |change: &Change| change.before.age <= 2 * WIPE_SECONDS;
        // It ends as early as possible, and then starts as late as possible.
        let (first, last, removed) = (0..changes.len()).filter(|last| is_recent(&changes[*last])).find_map(|last| {
            let is_inside =
                |at: &usize| second(*at) > handled_until && second(last).abs_diff(second(*at)) <= WIPE_SECONDS;
            let mut sum = 0;
            let first = (0..=last).rev().take_while(is_inside).find(|at| {
                sum += changes[*at].removed;
                changes[*at].before.mapped >= MIN_BLOCKS && 2 * sum >= changes[*at].before.mapped
            })?;
            let is_major =
                |at: &usize| MAJOR_DIVISOR * changes[*at].removed >= changes[*at].before.mapped.max(MIN_BLOCKS);
            let first = (0..first).rev().take_while(is_inside).filter(is_major).last().unwrap_or(first);
            let sum: u64 = changes[first..=last].iter().map(|change| change.removed).sum();
            let earlier: u64 = changes[..first].iter().map(|change| change.removed).sum();
            let [before, during] = [second(first).abs_diff(second(0)), second(last).abs_diff(second(first)) + 1];
            let is_surge = sum * u64::from(before) >= MIN_SURGE * earlier * u64::from(during);
            (changes[last].removed > 0 && is_surge).then_some((first, last, sum))
        })?;
        if !changes[last].has_next_point {
            return Some(WipeStep::TakePoint);
        }
        // Its first seconds may have removed less. The very first may have removed nothing but a superblock.
        let is_adjacent = |at: usize| at > 0 && second(at).abs_diff(second(at - 1)) <= MAX_PAUSE_SECONDS;
        let is_heavy = |at: usize| changes[at].removed * u64::from(4 * WIPE_SECONDS) >= removed;
        let mut start = first;
        while is_adjacent(start) && is_heavy(start - 1) && second(last).abs_diff(second(start)) < WIPE_SECONDS {
            start -= 1;
        }
        if is_adjacent(start) && second(start).abs_diff(second(start - 1)) == 1 && changes[start - 1].removed > 0 {
            start -= 1;
        }
        Some(WipeStep::Pin(changes[start].before.point))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::rewind::expiry::Step;
    use crate::model::rewind::point::Count;

    const CALM: (Pressure, Rebuild) = (Pressure::None, Rebuild::None);
    const QUARTER: u64 = 1 << 18;

    /// Each pair is a second, and the blocks that were overwritten in it.
    fn history(seconds: &[(u32, u64)]) -> History {
        let mut history = History::with_points(seconds.iter().map(|(second, _)| *second));
        for (next, (_, blocks)) in history.points.iter_mut().skip(1).zip(seconds) {
            next.point.displaced = Count::new(*blocks);
        }
        history.latest.displaced = seconds.last().map_or(0, |(_, blocks)| *blocks);
        history
    }

    fn pinned(history: &History) -> Option<u32> {
        match history.wipe_step(CALM, 0, Some(1000))? {
            WipeStep::Pin(point) => Some(point.second),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_second_before_the_first_write_of_a_wipe_is_pinned() {
        assert_eq!(pinned(&history(&[(950, 10), (960, 4 * QUARTER), (970, 0)])), Some(960));
        let slow = [(940, 10), (950, 1), (951, QUARTER / 2), (952, QUARTER), (953, QUARTER), (970, 0)];
        assert_eq!(pinned(&history(&slow)), Some(950));
        assert_eq!(pinned(&history(&[(900, QUARTER), (961, QUARTER), (970, 0)])), None);
    }

    #[test]
    fn a_pause_does_not_hide_the_first_part_of_a_wipe() {
        assert_eq!(pinned(&history(&[(940, 10), (950, QUARTER), (956, 3 * QUARTER), (970, 0)])), Some(950));
    }

    #[test]
    fn a_short_window_keeps_the_start_of_a_wipe_that_is_going_on() {
        let expired = |blocks| {
            let mut history = history(&[(900, 10), (980, blocks), (985, blocks), (999, 0)]);
            history.policy.window = 10;
            let Step::Delete(ids) = history.next_step(Pressure::None, Rebuild::None) else { panic!() };
            ids.len()
        };
        assert_eq!([QUARTER / 2, 10].map(expired), [1, 3]);
    }

    #[test]
    fn a_trim_counts_and_so_does_an_overwrite_of_what_a_snapshot_holds() {
        let mut trimmed = history(&[(960, 0), (970, 0)]);
        (trimmed.points[1].mapped, trimmed.mapped) = (0, 0);
        let mut overwritten = history(&[(960, 0), (970, 0)]);
        overwritten.points[1].point.written = Count::new(2 * QUARTER);
        assert_eq!([&trimmed, &overwritten].map(pinned), [Some(960); 2]);
    }

    #[test]
    fn a_revert_a_tiny_volume_a_steady_load_and_a_handled_wipe_are_no_wipes() {
        let wiped = || history(&[(960, 4 * QUARTER), (970, 0)]);
        let (mut gap, mut rolled_back, mut tiny) = (wiped(), wiped(), wiped());
        gap.points[1].point.span = 0;
        rolled_back.points[1].point.period = 1;
        tiny.points[0].mapped = MIN_BLOCKS - 1;
        assert_eq!([&gap, &rolled_back, &tiny].map(pinned), [None; 3]);
        assert_eq!(wiped().wipe_step(CALM, 960, Some(1000)), None);
        assert_eq!(pinned(&history(&Vec::from_iter((800..=1000).map(|second| (second, QUARTER))))), None);
    }

    #[test]
    fn the_wipe_of_a_volume_that_is_then_idle_gets_a_point() {
        assert_eq!(history(&[(990, 4 * QUARTER)]).wipe_step(CALM, 0, Some(1000)), Some(WipeStep::TakePoint));
    }

    #[test]
    fn a_pin_lasts_for_three_days_unless_a_pool_needs_its_space() {
        let mut history = history(&[(500, 4 * QUARTER), (510, 0), (960, 4 * QUARTER), (970, 0)]);
        let (point, later) = (history.points[0].point, 501 + KEEP_FOR.as_secs() as u32);
        (history.before_wipe, history.points[0].is_pinned) = (Some(point), true);
        assert_eq!((history.find(500), history.available()[0].clone()), (Some(point), 500..501));
        let release = Some(WipeStep::Release(point));
        assert_eq!(
            [Some(later - 1), None, Some(later)].map(|now| history.wipe_step(CALM, 0, now)),
            [None, None, release]
        );
        history.points[0].age = 5;
        assert_eq!(history.wipe_step(CALM, 0, Some(later)), None, "the clock has jumped");
        let short = (Pressure::Short, Rebuild::None);
        assert_eq!(history.wipe_step(short, 0, None), None);
        history.policy.pause = RewindPause::Space;
        assert_eq!(history.wipe_step(short, 0, None), release);
    }
}
