//! Decides which pools and links are slow, and how often leadership may move because of that. No I/O.
//!
//! Slow always means slower than a peer. If every disk is slow, moving a leader gains nothing.

use std::time::Duration;

use ballast_api::control::Slowness;
use ballast_api::pacing::Cooldown;
use ballast_pool::DiskLatency;
use tokio::time::Instant;

const FACTOR: u32 = 10;
/// Below these, a difference is noise.
const WRITE_FLOOR: Duration = Duration::from_millis(2);
/// On overloaded cores, waiting for the scheduler adds milliseconds to the reads of one pool.
const READ_FLOOR: Duration = Duration::from_millis(10);
/// How long reads must stay slow. Only leaders read, so a peer's figure may date from before a stall of a
/// disk or of processors that both pools share. All pools write, so their write figures are current.
const READ_ONSET: Duration = Duration::from_secs(20);
const LINK_FLOOR: Duration = Duration::from_millis(50);
/// A pool stays slow for this long after its last slow sample, because it has less to do once it
/// leads nothing, and may then look better than it is.
const LINGER: Duration = Duration::from_secs(30);

fn exceeds(own: Option<Duration>, other: Option<Duration>, floor: Duration) -> bool {
    own.zip(other).is_some_and(|(own, other)| own >= floor && own >= other * FACTOR)
}

/// The kind of I/O, if any, at which a pool is slow compared with another pool.
pub(crate) fn compare(own: DiskLatency, other: DiskLatency) -> Slowness {
    if exceeds(own.write, other.write, WRITE_FLOOR) {
        Slowness::Writes
    } else if exceeds(own.read, other.read, READ_FLOOR) {
        Slowness::Reads
    } else {
        Slowness::None
    }
}

/// Whether a link is slow, compared with the pool's best one.
pub(crate) fn is_slow_link(round_trip: Option<Duration>, best: Option<Duration>) -> bool {
    exceeds(round_trip, best, LINK_FLOOR)
}

/// A verdict that outlasts its last sample by [`LINGER`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lingering(Option<(Slowness, Instant)>);

impl Lingering {
    pub(crate) fn observe(&mut self, slowness: Slowness, now: Instant) {
        if slowness != Slowness::None {
            self.0 = Some((slowness, now));
        }
    }

    pub(crate) fn get(self, now: Instant) -> Slowness {
        self.0.filter(|(_, at)| now - *at < LINGER).map_or(Slowness::None, |(slowness, _)| slowness)
    }
}

/// A pool's verdict on its own disks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskVerdict {
    verdict: Lingering,
    /// The start of the current series of rounds that each found the pool slow.
    slow_since: Option<Instant>,
}

impl DiskVerdict {
    /// Takes one round of probes: the result of [`compare`] for each peer.
    pub(crate) fn observe(&mut self, comparisons: &[Slowness], now: Instant) {
        let found = [Slowness::Writes, Slowness::Reads].into_iter().find(|kind| comparisons.contains(kind));
        let Some(slowness) = found else {
            self.slow_since = None;
            return;
        };
        let since = *self.slow_since.get_or_insert(now);
        let is_known = self.get(now) != Slowness::None;
        if slowness == Slowness::Writes || is_known || now - since >= READ_ONSET {
            self.verdict.observe(slowness, now);
        }
    }

    pub(crate) fn get(self, now: Instant) -> Slowness {
        self.verdict.get(now)
    }
}

/// Doubles the pause between moves that may not help: of a leader that slowness follows, or of a link to a
/// network that keeps failing.
pub(crate) type MoveBackoff = Cooldown<10, 600, 1200>;

#[cfg(test)]
mod tests {
    use super::*;

    fn micros(write: u64, read: u64) -> DiskLatency {
        DiskLatency::new(Some(Duration::from_micros(write)), Some(Duration::from_micros(read)))
    }

    #[test]
    fn a_pool_is_slow_only_compared_with_a_much_faster_peer() {
        assert_eq!(compare(micros(30_000, 100), micros(300, 100)), Slowness::Writes);
        assert_eq!(compare(micros(300, 10_000), micros(300, 100)), Slowness::Reads);
        assert_eq!(compare(micros(30_000, 9000), micros(8000, 8000)), Slowness::None, "hard disks");
        assert_eq!(compare(micros(1500, 900), micros(30, 10)), Slowness::None, "below the floor");
        assert_eq!(compare(micros(2600, 3600), micros(2600, 300)), Slowness::None, "overloaded cores");
        assert_eq!(compare(micros(30_000, 9000), DiskLatency::default()), Slowness::None, "an idle peer");
    }

    /// The seconds, of the first 200, in which a pool counts as slow.
    fn slow_seconds(comparisons: impl Fn(u64) -> [Slowness; 2]) -> Vec<u64> {
        let (mut verdict, start) = (DiskVerdict::default(), Instant::now());
        let is_slow = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            verdict.observe(&comparisons(*second), now);
            verdict.get(now) != Slowness::None
        };
        (0..200).filter(is_slow).collect()
    }

    fn slow_if(is_slow: bool, kind: Slowness) -> [Slowness; 2] {
        [if is_slow { kind } else { Slowness::None }, Slowness::None]
    }

    #[test]
    fn short_stalls_of_reads_do_not_make_a_pool_slow() {
        assert_eq!(slow_seconds(|second| slow_if(second % 20 != 0, Slowness::Reads)), [0; 0]);
    }

    #[test]
    fn reads_make_a_pool_slow_after_twenty_seconds_and_writes_at_once() {
        assert_eq!(slow_seconds(|second| slow_if(second <= 40, Slowness::Reads)), Vec::from_iter(20..70));
        assert_eq!(slow_seconds(|second| slow_if(second <= 40, Slowness::Writes)), Vec::from_iter(0..70));
        assert_eq!(slow_seconds(|_| [Slowness::Reads, Slowness::Writes]), Vec::from_iter(0..200));
    }

    #[test]
    fn a_slow_pool_stays_slow_through_good_seconds() {
        let is_slow = |second| second <= 20 || second % 10 == 0;
        assert_eq!(slow_seconds(|second| slow_if(is_slow(second), Slowness::Reads)), Vec::from_iter(20..200));
    }

    #[test]
    fn slowness_that_follows_the_leader_moves_it_rarely() {
        let (mut backoff, start) = (MoveBackoff::default(), Instant::now());
        let mut moves = Vec::new();
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            if backoff.allows(now.into()) {
                backoff.record(now.into());
                moves.push(second);
            }
        }
        assert_eq!(moves, [0, 10, 30, 70, 150, 310, 630, 1230, 1830, 2430, 3030]);
    }
}
