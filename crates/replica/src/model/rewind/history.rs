//! What a volume's points show: the seconds that can become a snapshot, and the activity in each.

use std::collections::BTreeMap;
use std::ops::Range;

use ballast_api::rewind::MAX_WINDOW_SECONDS;

use super::note::Policy;
use super::point::Point;

/// A point in the pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) point: Point,
    /// A user's snapshot shows it.
    pub(crate) is_pinned: bool,
    /// See [`super::ages::Ages::of`].
    pub(crate) age: u32,
    /// The blocks that it shows.
    pub(crate) mapped: u64,
}

/// Blocks since a point.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) written: u64,
    pub(crate) displaced: u64,
}

/// The blocks that changed in one second, or fewer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Activity {
    pub(crate) second: u32,
    pub(crate) written: u64,
    pub(crate) trimmed: u64,
}

pub(crate) struct History {
    pub(crate) policy: Policy,
    /// In log order.
    pub(crate) points: Vec<Held>,
    /// See [`super::recording::Recording::unchanged_until`].
    pub(crate) unchanged_until: Option<u32>,
    /// The volume's size.
    pub(crate) blocks: u64,
    pub(crate) mapped: u64,
    /// Since the newest point.
    pub(crate) latest: Counts,
    /// The point that is pinned because a wipe followed it. Its own second is offered whatever its age.
    pub(crate) before_wipe: Option<Point>,
}

impl History {
    /// For each point, what happened before the next one, and the blocks that were mapped afterwards.
    pub(super) fn changes(&self) -> impl Iterator<Item = (&Held, (Counts, u64))> {
        let counts = |point: Point| Counts { written: point.written.blocks(), displaced: point.displaced.blocks() };
        let next = self.points.iter().skip(1).map(move |next| (counts(next.point), next.mapped));
        self.points.iter().zip(next.chain([(self.latest, self.mapped)]))
    }

    /// For each point, the blocks displaced before the next one. Those of a pinned point belong to its
    /// snapshot.
    pub(super) fn costs(&self) -> impl Iterator<Item = u64> {
        self.changes().map(|(held, (counts, _))| if held.is_pinned { 0 } else { counts.displaced })
    }

    pub(crate) fn used_blocks(&self) -> u64 {
        self.costs().sum()
    }

    /// By second. The changes during a gap count for the second before it.
    pub(crate) fn activity(&self) -> Vec<Activity> {
        let mut all = BTreeMap::new();
        for (held, (counts, mapped)) in self.changes().filter(|(held, _)| self.is_offered(held)) {
            let second = held.point.second;
            let sum = all.entry(second).or_insert(Activity { second, written: 0, trimmed: 0 });
            sum.written += counts.written;
            sum.trimmed += held.mapped.saturating_sub(mapped);
        }
        all.into_values().collect()
    }

    fn is_offered(&self, held: &Held) -> bool {
        self.policy.is_frozen || (self.policy.window > 0 && held.age <= self.policy.window)
    }

    /// The seconds that each point shows, and then those since the last write, which have no point yet.
    fn claims(&self) -> Vec<(Range<u64>, Option<Point>)> {
        let mut claims: Vec<_> = self
            .points
            .iter()
            .filter(|held| self.is_offered(held))
            .map(|held| (held.point.seconds(), Some(held.point)))
            .collect();
        if let (Some(newest), Some(until)) = (self.points.last(), self.unchanged_until)
            && self.policy.is_recording()
            && newest.point.period == self.policy.period
        {
            claims.push((newest.point.seconds().end..u64::from(until) + 1, None));
        }
        // A point that was proposed twice starts where its first copy does.
        for at in (1..claims.len()).rev() {
            if claims[at].0.start == claims[at - 1].0.start {
                claims[at].0.start = claims[at - 1].0.end;
            }
        }
        let oldest = self.points.iter().find(|held| self.is_offered(held) && !self.policy.is_frozen);
        let mut age = oldest.map_or(0, |held| held.age);
        let window = if self.policy.is_frozen { MAX_WINDOW_SECONDS } else { self.policy.window };
        for (seconds, _) in &mut claims {
            let reach = u64::from(window - std::mem::take(&mut age)) + 1;
            seconds.start = seconds.start.max(seconds.end.saturating_sub(reach));
        }
        claims.retain(|(seconds, _)| !seconds.is_empty());
        if let Some(point) = self.before_wipe {
            let second = u64::from(point.second);
            if claims.iter().all(|(seconds, _)| !seconds.contains(&second)) {
                claims.insert(0, (second..second + 1, Some(point)));
            }
        }
        claims
    }

    /// The seconds that can become a snapshot, in ascending order. One that was recorded twice, after the
    /// clocks went back, is ambiguous and left out. In frozen history it keeps its first meaning.
    pub(crate) fn available(&self) -> Vec<Range<u64>> {
        let mut edges: Vec<(u64, i32)> =
            self.claims().iter().flat_map(|(seconds, _)| [(seconds.start, 1), (seconds.end, -1)]).collect();
        edges.sort_unstable();
        let (mut ranges, mut depth) = (Vec::<Range<u64>>::new(), 0);
        for pair in edges.windows(2) {
            let seconds = pair[0].0..pair[1].0;
            depth += pair[0].1;
            match ranges.last_mut() {
                _ if depth == 0 || (depth > 1 && !self.policy.is_frozen) || seconds.is_empty() => {}
                Some(last) if last.end == seconds.start => last.end = seconds.end,
                _ => ranges.push(seconds),
            }
        }
        ranges
    }

    /// The point that shows the start of `second`.
    pub(crate) fn find(&self, second: u64) -> Option<Point> {
        let mut found = self.claims().into_iter().filter(|(seconds, _)| seconds.contains(&second));
        match (found.next(), found.next()) {
            (Some((_, point)), repeat) if repeat.is_none() || self.policy.is_frozen => point,
            _ => None,
        }
    }
}

#[cfg(test)]
impl History {
    /// A full volume with a window of 100 s at second 1000. Ten blocks were overwritten after each point.
    pub(super) fn with_points(seconds: impl IntoIterator<Item = u32>) -> Self {
        let (mut previous, blocks) = (None, 1 << 20);
        let held = |second: u32| {
            let point = Point::new(previous.replace(second).unwrap_or(second), second, 0, 1);
            let point = Point { displaced: super::point::Count::new(10), ..point };
            Held { point, is_pinned: false, age: 1000_u32.saturating_sub(second), mapped: blocks }
        };
        let (policy, points) = (Policy { window: 100, ..Policy::default() }, seconds.into_iter().map(held).collect());
        let latest = Counts::default();
        Self { policy, points, unchanged_until: Some(1000), blocks, mapped: blocks, latest, before_wipe: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found<const N: usize>(history: &History, seconds: [u64; N]) -> [Option<u32>; N] {
        seconds.map(|second| history.find(second).map(|point| point.second))
    }

    #[test]
    fn the_window_reaches_back_by_elapsed_time() {
        for points in [&[500][..], &[500, 950], &[899, 900, 1000]] {
            assert_eq!(History::with_points(points.to_vec()).available(), [Range { start: 900, end: 1001 }]);
        }
    }

    #[test]
    fn a_pause_leaves_a_gap() {
        let mut history = History::with_points([950, 960, 980, 990]);
        history.points[2].point.span = 0;
        assert_eq!(history.available(), [951..961, 981..1001]);
        assert_eq!(found(&history, [955, 970, 981]), [Some(960), None, Some(990)]);
    }

    #[test]
    fn repeated_seconds_are_refused_but_a_repeated_point_is_harmless() {
        let mut history = History::with_points([950, 980, 970, 990]);
        assert_eq!(history.available(), [951..971, 981..1001]);
        assert_eq!(found(&history, [970, 975, 981]), [Some(980), None, Some(990)]);
        history.policy.is_frozen = true;
        assert_eq!((history.available().len(), found(&history, [975])), (1, [Some(980)]));
        let mut history = History::with_points([950, 980, 981]);
        history.points[2].point.span = 31;
        assert_eq!(found(&history, [970, 981]), [Some(980), Some(981)]);
    }

    #[test]
    fn the_last_second_shows_its_writes_and_trims_before_the_next_point() {
        let history = History { mapped: 0, latest: Counts { written: 3, displaced: 0 }, ..History::with_points([990]) };
        assert_eq!(history.activity(), [Activity { second: 990, written: 3, trimmed: 1 << 20 }]);
    }
}
