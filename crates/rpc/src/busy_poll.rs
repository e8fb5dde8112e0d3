//! Adaptive busy polling between the messages of an active stream.
//!
//! Waking a sleeping thread on another CPU takes 20 to 30 us on a virtual machine. One command needs several wake-ups,
//! which account for most of its latency at queue depth 1 (docs/reference/performance.md). A data path process
//! therefore polls its sockets instead of sleeping when recent waits predict the next message within the polling
//! window. It yields the CPU between polls.
//!
//! Waits for a response and waits for a new request have separate moving averages. If an application pauses for a
//! millisecond between reads, the process sleeps during the pause but polls for each response. Waits longer than the
//! window use normal sleep, and heartbeats are not counted, so idle or slow volumes cause no polling.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The newest wait has a weight of `1 / WEIGHT` in the moving average.
const WEIGHT: u64 = 8;

/// The kind of message that is expected next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// A response to a request in flight.
    Answer,
    /// A new request. Nothing is in flight.
    Request,
}

static POLLER: OnceLock<Poller> = OnceLock::new();

/// Decides when to poll, from the timing of messages. Times are in nanoseconds since an arbitrary epoch.
#[derive(Debug)]
struct Pace {
    window: u64,
    last: AtomicU64,
    /// The end of the current polling period.
    until: AtomicU64,
    /// The kind of the current wait, as an index into `means`.
    next: AtomicUsize,
    /// The moving average of each kind of wait.
    means: [AtomicU64; 2],
}

impl Pace {
    fn new(window: u64) -> Self {
        // Start above the window, so that there is no polling without history.
        let means = std::array::from_fn(|_| AtomicU64::new(2 * window));
        Self { window, last: AtomicU64::new(0), until: AtomicU64::new(0), next: AtomicUsize::new(0), means }
    }

    /// Records a message, and returns whether to poll for the next one.
    ///
    /// Concurrent calls may lose an update, which is acceptable for an average.
    fn message(&self, now: u64, next: Next) -> bool {
        let waited = now.saturating_sub(self.last.swap(now, Ordering::Relaxed));
        // Clamp the sample, so that a single long pause does not dominate the average.
        let waited = waited.min(4 * self.window);
        let of = &self.means[self.next.swap(next as usize, Ordering::Relaxed)];
        let mean = of.load(Ordering::Relaxed);
        of.store(mean - mean / WEIGHT + waited / WEIGHT, Ordering::Relaxed);
        let soon = self.means[next as usize].load(Ordering::Relaxed) <= self.window;
        self.until.store(if soon { now + self.window } else { 0 }, Ordering::Relaxed);
        soon
    }

    fn awake(&self, now: u64) -> bool {
        now < self.until.load(Ordering::Relaxed)
    }
}

struct Poller {
    start: Instant,
    pace: Pace,
    asleep: AtomicBool,
    wake: Notify,
}

impl Poller {
    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    async fn run(&self) {
        loop {
            self.asleep.store(true, Ordering::Release);
            self.wake.notified().await;
            while self.pace.awake(self.now()) {
                // Let other threads run first. The runtime then polls its sockets without sleeping.
                std::thread::yield_now();
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Enables polling for up to `window` after each message, while the average wait is within that window.
///
/// Must be called inside the runtime that owns the sockets. Only the first call in a process takes effect. Does nothing
/// if `window` is zero, or on a single CPU, where no message can arrive until another process has run.
pub fn start(window: Duration) {
    if window.is_zero() || std::thread::available_parallelism().is_ok_and(|processors| processors.get() == 1) {
        return;
    }
    let poller = Poller {
        start: Instant::now(),
        pace: Pace::new(u64::try_from(window.as_nanos()).unwrap_or(u64::MAX / 8)),
        asleep: AtomicBool::new(true),
        wake: Notify::new(),
    };
    if POLLER.set(poller).is_ok() {
        tokio::spawn(async {
            if let Some(poller) = POLLER.get() {
                poller.run().await;
            }
        });
    }
}

/// Records that a data message was sent or received, and which kind is expected next.
pub fn message(next: Next) {
    let Some(poller) = POLLER.get() else { return };
    if poller.pace.message(poller.now(), next) && poller.asleep.load(Ordering::Relaxed) {
        // Two threads may race here. The extra permit costs only one clock read.
        poller.asleep.store(false, Ordering::Relaxed);
        poller.wake.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: u64 = 200_000;

    /// Simulates requests with a think time of `think` and a service time of `work`. Returns the final decisions:
    /// whether to poll after a request, and after a response.
    fn settled(pace: &Pace, mut now: u64, think: u64, work: u64) -> (bool, bool) {
        let mut verdicts = (false, false);
        for _ in 0..100 {
            now += think;
            verdicts.0 = pace.message(now, Next::Answer);
            now += work;
            verdicts.1 = pace.message(now, Next::Request);
        }
        verdicts
    }

    #[test]
    fn polling_adapts_to_requests_and_responses_separately() {
        let pace = Pace::new(WINDOW);
        assert!(!pace.message(1_000_000_000, Next::Answer), "one message says nothing");
        assert_eq!(settled(&pace, 1_000_000_000, 50_000, 100_000), (true, true));
        assert_eq!(settled(&pace, 2_000_000_000, 1_000_000, 100_000), (true, false), "slow requests, fast answers");
        assert_eq!(settled(&pace, 3_000_000_000, 50_000, 500_000), (false, true), "fast requests, slow answers");
        assert_eq!(settled(&pace, 4_000_000_000, 500_000_000, 250_000), (false, false), "slow");
        assert_eq!(settled(&pace, 60_000_000_000, 50_000, 100_000), (true, true), "fast again");
    }

    #[test]
    fn polling_lasts_one_window_when_a_message_is_expected() {
        let pace = Pace::new(WINDOW);
        pace.message(5 * WINDOW, Next::Answer);
        assert!(!pace.awake(5 * WINDOW), "nothing is known yet");
        // 100 rounds of fast responses and slow requests.
        assert_eq!(settled(&pace, 10 * WINDOW, 1_000_000, 100_000), (true, false));
        let end = 10 * WINDOW + 100 * 1_100_000;
        assert!(!pace.awake(end), "a request is not due soon");
        pace.message(end + 1_000_000, Next::Answer);
        assert!(pace.awake(end + 1_000_000 + WINDOW - 1));
        assert!(!pace.awake(end + 1_000_000 + WINDOW));
    }

    #[test]
    fn one_long_pause_does_not_disable_polling() {
        let pace = Pace::new(WINDOW);
        assert_eq!(settled(&pace, 0, 50_000, 100_000), (true, true));
        let later = 3_600_000_000_000;
        assert!(pace.message(later, Next::Answer), "the answer after an hour's pause is as fast as before");
        assert!(pace.message(later + 100_000, Next::Request), "and so may be the next request");
    }

    #[tokio::test]
    async fn the_task_sleeps_wakes_and_sleeps_again() {
        message(Next::Request); // not started: nothing happens
        start(Duration::from_millis(20));
        let Some(poller) = POLLER.get() else { return }; // one processor
        tokio::task::yield_now().await;
        assert!(poller.asleep.load(Ordering::Relaxed));
        for _ in 0..100 {
            message(Next::Request);
        }
        assert!(!poller.asleep.load(Ordering::Relaxed), "awake");
        tokio::time::timeout(Duration::from_secs(30), async {
            while !poller.asleep.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await
        .expect("asleep a window after the last message");
    }
}
