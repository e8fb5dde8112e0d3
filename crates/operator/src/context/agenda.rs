//! When each volume is reconciled.
//!
//! A volume is polled every [`POLL`]. A cluster with many volumes cannot afford that, so there a healthy
//! volume becomes *dormant*: it is reconciled when one of its inputs changes, and otherwise once per period.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) const POLL: Duration = Duration::from_secs(3);
/// The average time between the periodic checks of two dormant volumes.
const SPACING: Duration = Duration::from_millis(20);
/// More would flood the workers. That many suggest an outage of the API server rather than of their nodes.
const MAX_ENDANGERED: usize = 256;

/// The period in a cluster with this many volumes; `None` if it polls them all.
pub(super) fn period(volumes: usize) -> Option<Duration> {
    Some(SPACING.saturating_mul(u32::try_from(volumes).unwrap_or(u32::MAX))).filter(|period| *period > POLL)
}

#[derive(Debug, Default)]
struct Entry {
    /// The next check; `None` during a reconciliation, and in a small cluster.
    due: Option<Instant>,
    is_urgent: bool,
    /// The first change of an input since the last reconciliation began.
    changed: Option<Instant>,
    /// The latest end of the dormancy that follows the current reconciliation.
    deadline: Option<Instant>,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<String, Entry>,
    immediate: BTreeMap<String, Instant>,
    /// The volumes whose target runs on a silent node.
    endangered: BTreeSet<String>,
}

#[derive(Debug)]
pub(crate) struct Agenda {
    started: Instant,
    state: Mutex<State>,
    /// Notified when a volume is to be reconciled at once.
    pub(crate) requested: Notify,
}

impl Default for Agenda {
    fn default() -> Self {
        Self { started: Instant::now(), state: Mutex::default(), requested: Notify::new() }
    }
}

impl Agenda {
    /// Has the volume reconciled after `delay`, or sooner if an input changes from now on.
    pub(crate) fn schedule(&self, volume: String, delay: Duration, is_urgent: bool) {
        let due = Some(Instant::now() + delay);
        self.lock().entries.insert(volume, Entry { due, is_urgent, ..Entry::default() });
    }

    /// Has the volume reconciled at once.
    pub(crate) fn request(&self, volume: String) {
        self.lock().immediate.entry(volume).or_insert_with(Instant::now);
        self.requested.notify_one();
    }

    /// Records that an input has changed. It is safe to call this during a reconciliation.
    pub(crate) fn wake(&self, volume: &str) {
        if let Some(entry) = self.lock().entries.get_mut(volume) {
            entry.changed.get_or_insert_with(Instant::now);
        }
    }

    /// Call this during a reconciliation. If the volume becomes dormant, it is reconciled again by `at`.
    pub(crate) fn wake_by(&self, volume: &str, at: Instant) {
        if let Some(entry) = self.lock().entries.get_mut(volume) {
            entry.deadline = Some(entry.deadline.map_or(at, |other| other.min(at)));
        }
    }

    /// Call this before a reconciliation reads its inputs.
    pub(crate) fn begin(&self, volume: String) {
        self.lock().entries.insert(volume, Entry::default());
    }

    /// Makes the volume dormant. Each has its own phase within the period, which spreads the checks evenly.
    pub(crate) fn suspend(&self, volume: &str, period: Duration) {
        let phase = BuildHasherDefault::<DefaultHasher>::default().hash_one(volume);
        let past = (self.started.elapsed().as_millis() + u128::from(phase)) % period.as_millis().max(1);
        let wait = period.saturating_sub(Duration::from_millis(past as u64)).max(POLL);
        if let Some(entry) = self.lock().entries.get_mut(volume) {
            let periodic = Instant::now() + wait;
            entry.due = Some(entry.deadline.map_or(periodic, |deadline| deadline.min(periodic)));
        }
    }

    pub(crate) fn forget(&self, volume: &str) {
        self.lock().entries.remove(volume);
    }

    pub(crate) fn set_endangered(&self, volumes: BTreeSet<String>) {
        let before = std::mem::replace(&mut self.lock().endangered, volumes.clone());
        for volume in volumes.difference(&before) {
            if volumes.len() <= MAX_ENDANGERED {
                self.request(volume.clone());
            } else {
                self.wake(volume);
            }
        }
    }

    pub(crate) fn is_endangered(&self, volume: &str) -> bool {
        let endangered = &self.lock().endangered;
        endangered.len() <= MAX_ENDANGERED && endangered.contains(volume)
    }

    /// Takes the oldest requests, and beyond `limit` those of endangered volumes.
    pub(crate) fn take_requested(&self, limit: usize) -> Vec<String> {
        let mut state = self.lock();
        let mut taken = oldest(state.immediate.iter().map(|(volume, at)| (*at, volume)).collect(), limit);
        if state.endangered.len() <= MAX_ENDANGERED {
            taken.extend(state.endangered.iter().cloned());
        }
        taken.retain(|volume| state.immediate.remove(volume).is_some());
        taken
    }

    /// Takes up to `limit` volumes that have changed or are due. Routine checks yield all but a quarter of that.
    pub(crate) fn take_due(&self, limit: usize) -> Vec<String> {
        let (mut state, now) = (self.lock(), Instant::now());
        let (mut urgent, mut routine) = (Vec::new(), Vec::new());
        for (volume, entry) in &state.entries {
            match (entry.due, entry.changed) {
                (Some(due), Some(at)) => urgent.push((at.min(due), volume)),
                (Some(due), None) if due <= now && entry.is_urgent => urgent.push((due, volume)),
                (Some(due), None) if due <= now => routine.push((due, volume)),
                _ => {}
            }
        }
        let mut taken = oldest(urgent, limit - routine.len().min(limit / 4));
        taken.extend(oldest(routine, limit - taken.len()));
        for volume in &taken {
            state.entries.remove(volume);
        }
        taken
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn oldest(mut waiting: Vec<(Instant, &String)>, limit: usize) -> Vec<String> {
    if waiting.len() > limit {
        waiting.select_nth_unstable(limit);
    }
    waiting.into_iter().take(limit).map(|(_, volume)| volume.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(100);

    #[tokio::test(start_paused = true)]
    async fn a_change_during_a_reconciliation_is_not_lost() {
        let agenda = Agenda::default();
        agenda.begin("a".into());
        agenda.wake("a");
        assert!(agenda.take_due(9).is_empty());
        agenda.suspend("a", PERIOD);
        assert_eq!(agenda.take_due(9), ["a"]);
        assert!(agenda.take_due(9).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn many_silent_nodes_do_not_bypass_the_queue() {
        for (count, requested) in [(MAX_ENDANGERED, MAX_ENDANGERED), (MAX_ENDANGERED + 1, 0)] {
            let agenda = Agenda::default();
            agenda.set_endangered((0..count).map(|number| number.to_string()).collect());
            assert_eq!(agenda.take_requested(0).len(), requested);
            assert_eq!(agenda.is_endangered("0"), requested > 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_volumes_overtake_routine_checks_without_starving_them() {
        let agenda = Agenda::default();
        for volume in ["z", "y", "D", "C", "B", "A"] {
            agenda.schedule(volume.into(), Duration::ZERO, volume < "a");
            tokio::time::advance(POLL).await;
        }
        let take = || BTreeSet::from_iter(agenda.take_due(4)).into_iter().collect::<String>();
        assert_eq!([take(), take()], ["BCDz", "Ay"]);
    }

    #[tokio::test(start_paused = true)]
    async fn periodic_checks_are_spread_over_the_period() {
        let agenda = Agenda::default();
        for volume in (0..1000).map(|number| format!("pvc-{number}")) {
            agenda.begin(volume.clone());
            agenda.suspend(&volume, PERIOD);
        }
        let mut counts = Vec::new();
        for _ in 0..10 {
            tokio::time::advance(PERIOD / 10).await;
            counts.push(agenda.take_due(usize::MAX).len());
        }
        assert_eq!(counts.iter().sum::<usize>(), 1000);
        assert!(counts.iter().all(|count| *count < 150), "{counts:?}");
    }
}
