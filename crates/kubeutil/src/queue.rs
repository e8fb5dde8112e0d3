//! A work queue of keys to reconcile.
//!
//! Keys are deduplicated, and no key is processed twice concurrently. A key that is added while it is being processed
//! is processed again afterwards. Failures are retried with exponential backoff and do not delay other keys. All work
//! runs inside [`Queue::run`], so dropping that future cancels it.
//!
//! Deprecated: Ballast no longer uses it. It remains because it is part of a released API.
#![allow(deprecated)]

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::Stop;

/// The delay after a key's first failure. Each further failure doubles it.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(120);

/// When to process a key again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "use `kube::runtime::controller::Action`")]
pub enum After {
    /// Only when it is added again.
    Change,
    /// After this delay, or earlier if it is added again.
    Time(Duration),
    /// After an exponential backoff, because processing failed.
    Failure,
}

struct State<K> {
    /// Ordered by due time, then by insertion.
    due: BTreeMap<(Instant, u64), K>,
    position: HashMap<K, (Instant, u64)>,
    running: HashSet<K>,
    failures: HashMap<K, u32>,
    sequence: u64,
}

impl<K: Clone + Eq + Hash> State<K> {
    /// If the key is already queued, the earlier due time wins.
    fn add(&mut self, key: K, at: Instant) {
        if let Some(position) = self.position.get(&key).copied() {
            if position.0 <= at {
                return;
            }
            self.due.remove(&position);
        }
        self.sequence += 1;
        let position = (at, self.sequence);
        self.due.insert(position, key.clone());
        self.position.insert(key, position);
    }

    /// Takes the first key that is due and not running. Otherwise returns the next due time of an idle key, if any.
    fn next(&mut self, now: Instant) -> Result<K, Option<Instant>> {
        let found = self
            .due
            .iter()
            .find(|(_, key)| !self.running.contains(*key))
            .map(|(position, key)| (*position, key.clone()));
        match found {
            None => Err(None),
            Some((position, _)) if position.0 > now => Err(Some(position.0)),
            Some((position, key)) => {
                self.due.remove(&position);
                self.position.remove(&key);
                self.running.insert(key.clone());
                Ok(key)
            }
        }
    }

    fn finish(&mut self, key: K, after: After, now: Instant) {
        self.running.remove(&key);
        if after != After::Failure {
            self.failures.remove(&key);
        }
        match after {
            After::Change => {}
            After::Time(time) => self.add(key, now + time),
            After::Failure => {
                let failures = self.failures.entry(key.clone()).or_default();
                let wait = FIRST_BACKOFF.saturating_mul(1 << (*failures).min(16)).min(MAX_BACKOFF);
                *failures += 1;
                self.add(key, now + wait);
            }
        }
    }
}

struct Inner<K> {
    state: Mutex<State<K>>,
    changed: Notify,
}

/// A work queue. Clones share the same queue.
#[deprecated(note = "use `kube::runtime::controller`")]
pub struct Queue<K>(Arc<Inner<K>>);

impl<K> Clone for Queue<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K: Clone + Eq + Hash + Debug> Default for Queue<K> {
    fn default() -> Self {
        let state = State {
            due: BTreeMap::new(),
            position: HashMap::new(),
            running: HashSet::new(),
            failures: HashMap::new(),
            sequence: 0,
        };
        Self(Arc::new(Inner { state: Mutex::new(state), changed: Notify::new() }))
    }
}

impl<K: Clone + Eq + Hash + Debug> Queue<K> {
    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Schedules the key for the next free worker, cutting short any backoff.
    pub fn add(&self, key: K) {
        self.lock().add(key, Instant::now());
        self.0.changed.notify_one();
    }

    /// Processes up to `at_once` keys concurrently. After `stop`, it starts no more work and returns when the work in
    /// flight has finished.
    pub async fn run<W: Future<Output = After>>(&self, at_once: usize, stop: Stop, work: impl Fn(K) -> W) {
        let mut running = FuturesUnordered::new();
        let stop = stop.requested();
        tokio::pin!(stop);
        let mut stopping = false;
        loop {
            let mut wake = None;
            while !stopping && running.len() < at_once.max(1) {
                let next = self.lock().next(Instant::now());
                match next {
                    Ok(key) => {
                        let work = work(key.clone());
                        running.push(async move { (key, work.await) });
                    }
                    Err(until) => {
                        wake = until;
                        break;
                    }
                }
            }
            if stopping && running.is_empty() {
                return;
            }
            let timer = async {
                match wake {
                    Some(until) => tokio::time::sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some((key, after)) = running.next(), if !running.is_empty() => {
                    self.lock().finish(key, after, Instant::now());
                }
                () = self.0.changed.notified(), if !stopping => {}
                () = timer => {}
                () = &mut stop, if !stopping => stopping = true,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    async fn run<W: Future<Output = After>>(queue: &Queue<u32>, at_once: usize, time: u64, work: impl Fn(u32) -> W) {
        let (_stopper, stop) = Stop::pair();
        let _ = tokio::time::timeout(Duration::from_secs(time), queue.run(at_once, stop, work)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn keys_run_concurrently_and_duplicates_are_merged() {
        let queue = Queue::default();
        (0..10).for_each(|key| queue.add(key));
        (0..10).for_each(|key| queue.add(key));
        let (now, peak, all) = (AtomicUsize::new(0), AtomicUsize::new(0), Mutex::new(Vec::new()));
        run(&queue, 4, 100, |key| {
            let (now, peak, all, queue) = (&now, &peak, &all, &queue);
            async move {
                peak.fetch_max(now.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                if all.lock().unwrap().iter().filter(|done| **done == 3).count() == 0 && key == 3 {
                    // Adding a running key schedules exactly one more run.
                    queue.add(3);
                    queue.add(3);
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
                all.lock().unwrap().push(key);
                now.fetch_sub(1, Ordering::Relaxed);
                After::Change
            }
        })
        .await;
        assert_eq!(peak.load(Ordering::Relaxed), 4);
        let mut all = all.into_inner().unwrap();
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2, 3, 3, 4, 5, 6, 7, 8, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_key_backs_off_exponentially_up_to_the_limit() {
        let queue = Queue::default();
        queue.add(0);
        queue.add(1);
        let (start, times) = (Instant::now(), Mutex::new(Vec::new()));
        run(&queue, 1, 600, |key| {
            let times = &times;
            async move {
                if key == 1 {
                    return After::Time(Duration::from_secs(100));
                }
                times.lock().unwrap().push(start.elapsed().as_millis());
                After::Failure
            }
        })
        .await;
        let times = times.into_inner().unwrap();
        assert_eq!(times[..5], [0, 500, 1500, 3500, 7500]);
        assert_eq!(times.last().unwrap() - times[times.len() - 2], 120_000);
    }

    #[tokio::test(start_paused = true)]
    async fn work_in_flight_finishes_after_a_stop() {
        let queue = Queue::default();
        queue.add(0);
        let (stopper, stop) = Stop::pair();
        let done = AtomicUsize::new(0);
        let work = queue.run(1, stop, |_| async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            done.fetch_add(1, Ordering::Relaxed);
            After::Time(Duration::ZERO)
        });
        let request_stop = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            stopper.stop();
        };
        tokio::join!(work, request_stop);
        assert_eq!(done.load(Ordering::Relaxed), 1);
    }
}
