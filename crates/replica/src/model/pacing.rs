//! Decides when writes wait for a follower that responds but does not catch up. No I/O.
//!
//! * While a witness stands in for the follower, writes have a single copy. They are slowed
//!   progressively until the follower has caught up.
//! * If other copies are current, writes are slowed slightly, and only for a follower that nearly
//!   keeps up. A much slower follower is left behind, and the volume shows as degraded.

use std::time::Duration;

use ballast_api::ReplicaId;

/// The rounds over which rates are compared, and after which a throttle is tightened.
const WINDOW: u32 = 4;
const MAX_PERCENT: u64 = 800;

/// A follower that lags, as of one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Laggard {
    pub id: ReplicaId,
    /// The total payload delivered to the follower, in blocks.
    pub delivered: u64,
    /// The witness acknowledges writes in its place.
    pub is_bypassed: bool,
}

/// For each block written, the follower must receive `percent` of a block before the write is
/// acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Throttle {
    pub follower: ReplicaId,
    pub percent: u64,
    /// The longest that a write waits.
    pub timeout: Duration,
}

#[derive(Debug)]
struct Watch {
    id: ReplicaId,
    rounds: u32,
    /// Blocks written and delivered when the window started.
    start: (u64, u64),
    /// Blocks written in the last window without a throttle.
    free_rate: u64,
    throttle: Option<Throttle>,
}

/// The state of one leader.
#[derive(Debug, Default)]
pub(crate) struct Pacing(Option<Watch>);

impl Pacing {
    /// Advances by one round. `written` is the total number of blocks written.
    pub(crate) fn update(&mut self, laggard: Option<Laggard>, written: u64) -> Option<Throttle> {
        let Some(Laggard { id, delivered, is_bypassed }) = laggard else {
            self.0 = None;
            return None;
        };
        self.0.take_if(|watch| watch.id != id);
        let watch =
            self.0.get_or_insert(Watch { id, rounds: 0, start: (written, delivered), free_rate: 0, throttle: None });
        let (wrote, received) = (written - watch.start.0, delivered - watch.start.1);
        let strict = |percent| Some(Throttle { follower: id, percent, timeout: Duration::from_secs(1) });
        if watch.rounds < WINDOW {
            watch.rounds += 1;
            if is_bypassed && received > 0 && watch.throttle.is_none() {
                watch.throttle = strict(200);
            }
            return watch.throttle;
        }
        (watch.rounds, watch.start) = (1, (written, delivered));
        let mild = Throttle { follower: id, percent: 110, timeout: Duration::from_millis(100) };
        watch.throttle = match watch.throttle {
            _ if received == 0 => None,
            last if is_bypassed => strict(last.map_or(200, |last| (2 * last.percent).min(MAX_PERCENT))),
            Some(_) => (2 * received >= watch.free_rate).then_some(mild),
            None => {
                watch.free_rate = wrote;
                (received < wrote && 2 * received >= wrote).then_some(mild)
            }
        };
        watch.throttle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The throttle after each window, given the blocks written and delivered in each of its rounds.
    fn percents(is_bypassed: bool, windows: &[(u64, u64)]) -> Vec<u64> {
        let (mut pacing, mut written, mut delivered) = (Pacing::default(), 0, 0);
        let mut round = |more: (u64, u64)| {
            (written, delivered) = (written + more.0, delivered + more.1);
            pacing.update(Some(Laggard { id: ReplicaId(2), delivered, is_bypassed }), written)
        };
        round((0, 0));
        let mut window = |rates: &(u64, u64)| (0..WINDOW).fold(None, |_, _| round(*rates));
        windows.iter().map(|rates| window(rates).map_or(0, |throttle| throttle.percent)).collect()
    }

    #[test]
    fn writes_with_one_copy_wait_longer_until_the_follower_stops_responding() {
        assert_eq!(percents(true, &[(100, 0), (100, 1), (1, 1), (1, 1), (1, 0)]), [0, 400, 800, 800, 0]);
    }

    #[test]
    fn a_spare_follower_slows_writes_only_while_it_nearly_keeps_up() {
        assert_eq!(percents(false, &[(100, 1), (100, 120), (100, 80), (72, 80), (30, 33)]), [0, 0, 110, 110, 0]);
    }
}
