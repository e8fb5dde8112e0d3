//! Decides whether a failed request is repeated, without I/O.

use std::time::Duration;

use tokio::time::Instant;

use super::backend::Cause;

const DEFAULT_WINDOW: Duration = Duration::from_secs(600);
/// A server that has never responded more likely has another address than an outage.
const FIRST_CONTACT_WINDOW: Duration = Duration::from_secs(20);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Short enough to renew a lock soon after an outage.
const LONGEST_PAUSE: Duration = Duration::from_secs(3);
/// Failures further apart than this belong to different outages. It is also the interval of warnings.
const OUTAGE_GAP: Duration = Duration::from_secs(30);
/// An object is damaged once its reads have failed this often in a row and for this long, while the store
/// served another object.
const DAMAGE_FAILURES: u32 = 3;
const DAMAGE_WINDOW: Duration = Duration::from_secs(30);

/// The consecutive failed reads of one object that were each followed by a successful control read.
#[derive(Default)]
pub(super) struct Suspicion {
    failures: u32,
    since: Option<Instant>,
}

/// What all requests to one store have seen.
pub(super) struct Outage {
    window: Option<Duration>,
    has_responded: bool,
    /// The first and the latest failure since the last success.
    failing: Option<(Instant, Instant)>,
    warned: Option<Instant>,
}

pub(super) struct Retry {
    pub(super) pause: Duration,
    /// How much longer the request is retried, if it is time for a warning.
    pub(super) warning: Option<Duration>,
}

impl Outage {
    pub(super) fn new(window: Option<Duration>) -> Self {
        Self { window, has_responded: false, failing: None, warned: None }
    }

    pub(super) fn is_retried(&self) -> bool {
        self.window != Some(Duration::ZERO)
    }

    pub(super) fn on_success(&mut self) {
        (self.has_responded, self.failing) = (true, None);
    }

    /// A read has failed although the store works. Returns the pause before the next attempt, or `None` if
    /// the object is damaged.
    pub(super) fn on_lone_failure(
        &mut self,
        cause: Cause,
        suspicion: &mut Suspicion,
        now: Instant,
    ) -> Option<Duration> {
        self.on_success();
        suspicion.failures += 1;
        let elapsed = now - *suspicion.since.get_or_insert(now);
        let window = self.window.map_or(DAMAGE_WINDOW, |window| window.min(DAMAGE_WINDOW));
        // The kernel has repeated the read already.
        let is_damage = cause == Cause::Media || (suspicion.failures >= DAMAGE_FAILURES && elapsed >= window);
        (!is_damage).then(|| elapsed.clamp(FIRST_PAUSE, LONGEST_PAUSE))
    }

    /// `since` is the first failure of this request. The window is shared, so that the cleanup after a
    /// request has given up does not wait as long again.
    pub(super) fn on_failure(&mut self, cause: Cause, since: Instant, now: Instant) -> Option<Retry> {
        if !matches!(cause, Cause::Unreachable | Cause::Unavailable | Cause::Throttled) {
            self.on_success();
            return None;
        }
        self.has_responded |= cause != Cause::Unreachable;
        let began = self.failing.filter(|(_, latest)| now - *latest < OUTAGE_GAP).map_or(now, |(first, _)| first);
        self.failing = Some((began, now));
        let window = self.window.unwrap_or(if self.has_responded { DEFAULT_WINDOW } else { FIRST_CONTACT_WINDOW });
        let left = window.checked_sub(now - since.min(began)).filter(|left| !left.is_zero())?;
        let is_due = now - since >= LONGEST_PAUSE && self.warned.is_none_or(|at| now - at >= OUTAGE_GAP);
        if is_due {
            self.warned = Some(now);
        }
        Some(Retry { pause: (now - since).clamp(FIRST_PAUSE, LONGEST_PAUSE), warning: is_due.then_some(left) })
    }
}
