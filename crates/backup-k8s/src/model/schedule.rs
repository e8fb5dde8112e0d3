//! When a schedule runs, and what its retention deletes.

use std::collections::{HashMap, HashSet};

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff1::tz::Offset;

/// Failed runs that are kept of each volume, to show what went wrong.
const FAILURES_KEPT: usize = 3;

#[derive(Debug, thiserror::Error)]
#[error("must be a cron expression with five fields that matches some time: {0}")]
pub(crate) struct InvalidCron(String);

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Times {
    /// The newest scheduled time that has passed without a run. Older ones are skipped.
    pub(crate) due: Option<Timestamp>,
    pub(crate) next: Timestamp,
}

/// `since` is the last run, or else the schedule's creation.
pub(crate) fn times(expression: &str, since: Timestamp, now: Timestamp) -> Result<Times, InvalidCron> {
    let invalid = |error: croner::CronError| InvalidCron(error.to_string());
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).sloppy_ranges(true).build();
    let cron: Cron = parser.parse(ballast_input::text::trim(expression)).map_err(invalid)?;
    let now = Offset::UTC.to_datetime(jiff1::Timestamp::from_second(now.as_second()).unwrap_or_default());
    let convert = |time| {
        let second = Offset::UTC.to_timestamp(time).unwrap_or_default().as_second();
        Timestamp::from_second(second).unwrap_or_default()
    };
    let next = convert(cron.find_next_occurrence(&now, false).map_err(invalid)?);
    let previous = cron.find_previous_occurrence(&now, true).ok().map(convert);
    Ok(Times { due: previous.filter(|previous| *previous > since), next })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Outcome {
    InProgress,
    Succeeded,
    /// Completed, and found damaged since.
    Damaged,
    Failed,
}

/// A backup or snapshot that a schedule created, and that is not being deleted.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) claim: String,
    /// Empty while it is not known.
    pub(crate) volume: String,
    pub(crate) created: Timestamp,
    pub(crate) outcome: Outcome,
    pub(crate) is_being_verified: bool,
}

impl Run {
    /// Identifies its volume. A PVC's name does not, because a new and empty volume can take it over.
    fn source(&self) -> (&str, &str) {
        (&self.volume, if self.volume.is_empty() { &self.claim } else { "" })
    }

    fn is_complete(&self) -> bool {
        matches!(self.outcome, Outcome::Succeeded | Outcome::Damaged)
    }
}

fn newest_first(runs: &[Run]) -> Vec<&Run> {
    let mut sorted: Vec<&Run> = runs.iter().collect();
    sorted.sort_by(|a, b| (b.created, &b.name).cmp(&(a.created, &a.name)));
    sorted
}

/// The runs to delete. Only a newer success of the same volume displaces a complete run.
pub(crate) fn expired(runs: &[Run], keep: usize) -> Vec<&Run> {
    let mut newer: HashMap<_, (usize, usize)> = HashMap::new();
    let mut expired = newest_first(runs);
    expired.retain(|run| {
        let (successes, failures) = newer.entry(Run::source(run)).or_default();
        let is_old = match run.outcome {
            Outcome::InProgress => false,
            Outcome::Succeeded | Outcome::Damaged => *successes >= keep.max(1),
            Outcome::Failed => *failures >= FAILURES_KEPT,
        };
        *successes += usize::from(run.outcome == Outcome::Succeeded);
        *failures += usize::from(run.outcome == Outcome::Failed);
        is_old && !run.is_being_verified
    });
    expired
}

/// The newest complete run of each volume, unless one of that volume is still being verified.
pub(crate) fn to_verify(runs: &[Run]) -> Vec<&Run> {
    let mut seen: HashSet<_> = runs.iter().filter(|run| run.is_being_verified).map(Run::source).collect();
    newest_first(runs).into_iter().filter(|run| run.is_complete() && seen.insert(Run::source(run))).collect()
}

/// When the newest complete run of a volume was created.
pub(crate) fn last_complete(runs: &[Run], volume: &str) -> Option<Timestamp> {
    runs.iter().filter(|run| run.volume == volume && run.is_complete()).map(|run| run.created).max()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn at(text: &str) -> Timestamp {
        format!("2026-03-{text}Z").parse().unwrap()
    }

    #[test]
    fn missed_runs_are_made_up_once() {
        let nightly = |since, now| times("30 2 * * *", at(since), at(now)).unwrap();
        assert_eq!(nightly("01T12:00:00", "02T02:29:59"), Times { due: None, next: at("02T02:30:00") });
        assert_eq!(
            nightly("01T12:00:00", "02T02:30:00"),
            Times { due: Some(at("02T02:30:00")), next: at("03T02:30:00") }
        );
        assert_eq!(nightly("02T02:30:00", "02T02:30:01").due, None);
        assert_eq!(nightly("02T02:30:00", "09T01:00:00").due, Some(at("08T02:30:00")));
        assert_eq!(times("@hourly", at("01T00:10:00"), at("01T00:20:00")).unwrap().next, at("01T01:00:00"));
    }

    #[test]
    fn expressions_that_never_match_or_have_seconds_are_refused() {
        for expression in ["", "daily", "* * * * * *", "61 * * * *", "0 0 30 2 *"] {
            assert!(times(expression, at("01T00:00:00"), at("02T00:00:00")).is_err(), "{expression}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(29), ..ProptestConfig::default() })]

        #[test]
        fn retention_keeps_the_newest_successes_of_each_volume(
            history in prop::collection::vec((0..2_u8, 0..4_usize), 0..30),
            keep in 1..4_usize,
        ) {
            let run = |(index, &(volume, outcome)): (usize, &(u8, usize))| Run {
                name: index.to_string(),
                uid: String::new(),
                claim: String::from("same-name"),
                volume: volume.to_string(),
                is_being_verified: false,
                created: Timestamp::from_second(index as i64).unwrap(),
                outcome: [Outcome::InProgress, Outcome::Succeeded, Outcome::Damaged, Outcome::Failed][outcome],
            };
            let runs: Vec<Run> = history.iter().enumerate().map(run).collect();
            let expired = expired(&runs, keep);
            for (index, run) in runs.iter().enumerate() {
                let rival = if run.outcome == Outcome::Damaged { Outcome::Succeeded } else { run.outcome };
                let newer = runs[index + 1..].iter().filter(|new| new.volume == run.volume && new.outcome == rival);
                let limit = match run.outcome {
                    Outcome::InProgress => usize::MAX,
                    Outcome::Succeeded | Outcome::Damaged => keep,
                    Outcome::Failed => 3,
                };
                prop_assert_eq!(expired.iter().any(|old| old.name == run.name), newer.count() >= limit);
            }
        }
    }
}
