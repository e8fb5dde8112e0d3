//! When background work may run next. The caller passes the time.

use std::time::{Duration, Instant};

/// A wait after each event that doubles from `FIRST` up to `MAX`. It starts again from `FIRST` after `FORGET`
/// without an event. All three are in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cooldown<const FIRST: u64, const MAX: u64, const FORGET: u64>(Option<(Instant, Duration)>);

impl<const FIRST: u64, const MAX: u64, const FORGET: u64> Cooldown<FIRST, MAX, FORGET> {
    /// Records an event, and starts the wait after it.
    pub fn record(&mut self, now: Instant) {
        const { assert!(FIRST <= MAX && MAX < FORGET, "the longest wait must not reset the cooldown") };
        let wait = match self.0 {
            Some((at, wait)) if now < at + Duration::from_secs(FORGET) => (2 * wait).min(Duration::from_secs(MAX)),
            _ => Duration::from_secs(FIRST),
        };
        self.0 = Some((now, wait));
    }

    /// Whether the wait is over.
    pub fn allows(&self, now: Instant) -> bool {
        self.0.is_none_or(|(at, wait)| now >= at + wait)
    }

    /// The time of the last event.
    pub fn last(&self) -> Option<Instant> {
        self.0.map(|(at, _)| at)
    }
}

/// Spaces transfers to a rate. Idle time earns no credit, so a pause is never followed by a burst.
#[derive(Clone, Copy, Debug, Default)]
pub struct BytePacer {
    busy_until: Option<Instant>,
}

impl BytePacer {
    /// Charges a transfer that starts at `now`, or after the earlier ones. A rate of 0 is no limit.
    pub fn charge(&mut self, now: Instant, bytes: u64, bytes_per_second: u64) {
        if bytes_per_second > 0 {
            let cost = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
            self.busy_until = Some(now + self.delay(now) + cost);
        }
    }

    /// How long the next transfer must wait.
    pub fn delay(&self, now: Instant) -> Duration {
        self.busy_until.map_or(Duration::ZERO, |end| end.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cooldown_doubles_up_to_its_limit_and_resets_after_a_quiet_time() {
        let (mut cooldown, start) = (Cooldown::<2, 7, 20>::default(), Instant::now());
        let mut events = Vec::new();
        for second in (0..25).chain(40..50) {
            let now = start + Duration::from_secs(second);
            if cooldown.allows(now) {
                cooldown.record(now);
                events.push(second);
            }
        }
        assert_eq!(events, [0, 2, 6, 13, 20, 40, 42, 46]);
    }

    #[test]
    fn a_pacer_queues_transfers_and_gives_no_credit_for_idle_time() {
        let (mut pacer, start) = (BytePacer::default(), Instant::now());
        for (bytes, rate) in [(300, 100), (9000, 0), (200, 100)] {
            pacer.charge(start, bytes, rate);
        }
        assert_eq!(pacer.delay(start), Duration::from_secs(5));
        let later = start + Duration::from_secs(60);
        assert_eq!(pacer.delay(later), Duration::ZERO);
        pacer.charge(later, 100, 100);
        assert_eq!(pacer.delay(later), Duration::from_secs(1));
    }
}
