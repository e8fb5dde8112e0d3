//! Finds the date at which the history starts. It goes by elapsed time, so that a wrong clock neither deletes the history
//! nor stops its expiry. It does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

pub(super) struct Horizon {
    started: Instant,
    /// The date of the run's start, as if no time had passed since the run before.
    resumed_ms: u64,
    /// When this run's checkpoints were taken, and their dates. At most one precedes the history.
    checkpoints: VecDeque<(Instant, u64)>,
}

impl Horizon {
    /// Starts at a journal's first checkpoint. `stopped_ms` is the latest date at which the run before can have stopped.
    pub(super) fn new(now: Instant, first_ms: u64, stopped_ms: u64) -> Self {
        Self { started: now, resumed_ms: first_ms.min(stopped_ms), checkpoints: VecDeque::from([(now, first_ms)]) }
    }

    pub(super) fn note_checkpoint(&mut self, now: Instant, taken_ms: u64) {
        self.checkpoints.push_back((now, taken_ms));
    }

    /// The last checkpoint before this date precedes the history.
    pub(super) fn start_ms(&mut self, history: Duration) -> u64 {
        let (newest, _) = self.checkpoints[self.checkpoints.len() - 1];
        let early = self.checkpoints.iter().take_while(|(at, _)| newest - *at > history).count();
        self.checkpoints.drain(..early.saturating_sub(1));
        let (_, oldest_ms) = self.checkpoints[0];
        if early > 0 {
            return oldest_ms + 1;
        }
        let newest_ms = self.resumed_ms + (newest - self.started).as_millis() as u64;
        let start_ms = newest_ms.saturating_sub(history.as_millis() as u64);
        // All of this run is within the history, including what it has dated earlier after the clock went back.
        self.checkpoints.iter().map(|(_, taken_ms)| *taken_ms).fold(start_ms, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of a history of 25 ms after each checkpoint. They have these dates, and are 10 ms apart.
    fn starts(stopped_ms: u64, dates: &[u64]) -> Vec<u64> {
        let (now, history) = (Instant::now(), Duration::from_millis(25));
        let mut horizon = Horizon::new(now, dates[0], stopped_ms);
        let mut starts = vec![horizon.start_ms(history)];
        for (number, taken_ms) in (1..).zip(&dates[1..]) {
            horizon.note_checkpoint(now + Duration::from_millis(10 * number), *taken_ms);
            starts.push(horizon.start_ms(history));
        }
        starts
    }

    #[test]
    fn the_history_moves_with_elapsed_time_whatever_the_clock_says() {
        assert_eq!(starts(1000, &[1000, 1010, 1020, 1030, 1040]), [975, 985, 995, 1001, 1011]);
        assert_eq!(starts(1000, &[9000, 9010, 9020, 9030]), [975, 985, 995, 9001], "fast from the start");
        assert_eq!(starts(1000, &[1000, 9010, 9020, 9030, 9040]), [975, 985, 995, 1001, 9011], "jumps forward");
        assert_eq!(starts(1000, &[100, 1010, 1020, 1030, 1040]), [75, 85, 95, 101, 1011], "slow, and then corrected");
        assert_eq!(starts(1000, &[1000, 100, 110, 120, 130]), [975, 100, 100, 1001, 101], "jumps back");
    }
}
