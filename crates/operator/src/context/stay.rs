//! When a volume's data may follow its attachment. No I/O: the caller passes the time.
//!
//! The time is monotonic and kept in memory only. A wrong clock therefore has no effect, and a new operator
//! starts the wait again.

use std::time::Duration;

use ballast_planner::locality::Blocker;
use tokio::time::Instant;

/// Each change of node doubles the next delay, so that the data of a restless pod is not copied all the time.
const MAX_DOUBLINGS: u8 = 4;
/// After this long without a change of node, the delay is the configured one again.
const FORGET: Duration = Duration::from_secs(6 * 3600);

/// The stay of one volume on a node. Every volume has one, so it owns no heap memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stay {
    /// The id of the only attachment, and when this process first saw it.
    attachment: Option<(u64, Instant)>,
    followed_at: Option<Instant>,
    doublings: u8,
    /// Whether the attachment has outlasted its delay.
    pub(crate) has_lasted: bool,
    /// Whether it is on the preferred node.
    pub(crate) is_preferred: bool,
    /// Whether a replica can move there. `None` until the next survey.
    pub(crate) verdict: Option<Result<(), Blocker>>,
    /// Whether the current reconciliation should restart the target there.
    pub(crate) moves_target: bool,
}

impl Stay {
    /// Records the volume's only attachment. Returns the end of its delay, unless that has passed.
    pub(crate) fn record(&mut self, now: Instant, id: u64, delay: Duration) -> Option<Instant> {
        if self.attachment.is_some_and(|(before, _)| before != id) {
            self.end();
        }
        if self.followed_at.is_some_and(|at| now >= at + FORGET) {
            self.doublings = 0;
        }
        let (_, since) = *self.attachment.get_or_insert((id, now));
        let due = since + delay * (1_u32 << self.doublings);
        self.has_lasted |= now >= due;
        (!self.has_lasted).then_some(due)
    }

    /// Records that there is no attachment to follow.
    pub(crate) fn end(&mut self) {
        *self = Self { followed_at: self.followed_at, doublings: self.doublings, ..Self::default() };
    }

    /// Records that the preferred node has changed from one node to another.
    pub(crate) fn record_change(&mut self, now: Instant) {
        self.followed_at = Some(now);
        self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_secs(60);

    #[test]
    fn each_change_of_node_doubles_the_next_delay_until_the_pod_rests() {
        let (mut stay, mut now) = (Stay::default(), Instant::now());
        for (id, factor) in (0..).zip([1_u32, 2, 4, 8, 16, 16]) {
            assert_eq!(stay.record(now, id, DELAY), Some(now + DELAY * factor));
            now += DELAY * factor;
            assert_eq!(stay.record(now, id, DELAY), None);
            stay.record_change(now);
            assert_eq!(stay.record(now, id, DELAY), None, "the longer delay applies only to the next attachment");
        }
        assert_eq!(stay.record(now + FORGET, 9, DELAY), Some(now + FORGET + DELAY));
    }
}
