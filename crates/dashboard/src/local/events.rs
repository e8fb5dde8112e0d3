//! Events for `ballast up`, which records none: the differences between two overviews. No I/O.

use std::collections::{BTreeMap, VecDeque};

use ballast_local::report::{ProcessKind, ProcessReport, ProcessState};
use ballast_overview::Overview;
use ballast_overview::model::{Event, State};

/// Older events are dropped.
const MAX_EVENTS: usize = 200;
/// An event that recurs this soon is counted instead of added, so that a crash loop does not displace the others.
const REPEAT_MS: u64 = 60_000;

/// The kind and name of an object.
type Key = (&'static str, String);

/// What is compared.
struct Seen {
    states: BTreeMap<Key, State>,
    /// Restart counts of the processes that ran.
    restarts: BTreeMap<String, u32>,
}

/// Recent events, in memory.
#[derive(Default)]
pub(super) struct EventLog {
    seen: Option<Seen>,
    /// Newest first.
    events: VecDeque<Event>,
}

impl EventLog {
    /// Records what has changed since the last call. The first call records nothing.
    pub(super) fn observe(&mut self, time_ms: u64, overview: &Overview, processes: &[ProcessReport]) {
        let components = overview.components.iter().map(|one| ("Target", &one.name, one.state, &one.cause));
        let pools = overview.pools.iter().map(|one| ("Pool", &one.name, one.state, &one.cause));
        let volumes = overview.volumes.iter().map(|one| ("Volume", &one.name, one.state, &one.cause));
        let objects: Vec<_> = components.chain(pools).chain(volumes).collect();
        let running = processes.iter().filter(|process| process.state == ProcessState::Running);
        let now = Seen {
            states: objects.iter().map(|&(kind, name, state, _)| ((kind, name.clone()), state)).collect(),
            restarts: running.clone().map(|process| (process.name.clone(), process.restarts)).collect(),
        };
        let Some(mut before) = self.seen.replace(now) else { return };
        let mut add = |kind: &str, object: &str, reason: &str, message: String, warning| {
            let (kind, object, reason) = (kind.to_owned(), object.to_owned(), reason.to_owned());
            let event = Event { kind, object, reason, message, warning, ..Event::default() };
            self.record(time_ms, event);
        };

        // A crash between two polls changes no state.
        for process in
            running.filter(|process| before.restarts.get(&process.name).is_some_and(|n| *n < process.restarts))
        {
            let kind = if process.kind == ProcessKind::Pool { "Pool" } else { "Target" };
            add(kind, &process.name, "Restarted", process.last_exit.clone().unwrap_or_default(), true);
        }
        for (kind, name, state, cause) in objects {
            match before.states.remove(&(kind, name.clone())) {
                None => add(kind, name, "Created", String::new(), false),
                Some(earlier) if earlier != state => {
                    let message = cause.clone().unwrap_or_else(|| format!("was {earlier}").to_lowercase());
                    add(kind, name, &state.to_string(), message, !matches!(state, State::Healthy | State::Rebuilding));
                }
                Some(_) => {}
            }
        }
        for (kind, name) in before.states.keys() {
            add(kind, name, "Deleted", String::new(), false);
        }
    }

    fn record(&mut self, time_ms: u64, event: Event) {
        let repeated = self.events.iter().position(|old| {
            let is_recent = old.time_ms.is_some_and(|old_ms| time_ms.abs_diff(old_ms) < REPEAT_MS);
            is_recent && Event { time_ms: None, count: 0, ..old.clone() } == event
        });
        let count = repeated.and_then(|index| self.events.remove(index)).map_or(1, |old| old.count.saturating_add(1));
        self.events.push_front(Event { time_ms: Some(time_ms), count, ..event });
        self.events.truncate(MAX_EVENTS);
    }

    /// Newest first.
    pub(super) fn events(&self) -> Vec<Event> {
        self.events.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use ballast_overview::model::Volume;

    use super::*;

    fn observe(log: &mut EventLog, volumes: &[(&str, State)], restarts: u32) {
        let volume = |&(name, state): &(&str, State)| Volume { name: name.to_owned(), state, ..Volume::default() };
        let overview = Overview { volumes: volumes.iter().map(volume).collect(), ..Overview::default() };
        let pool = ProcessReport {
            name: "pool-0".to_owned(),
            kind: ProcessKind::Pool,
            pid: Some(1),
            state: ProcessState::Running,
            restarts,
            last_exit: None,
        };
        log.observe(0, &overview, &[pool]);
    }

    #[test]
    fn each_change_is_recorded_once() {
        let mut log = EventLog::default();
        observe(&mut log, &[("a", State::Healthy)], 3);
        observe(&mut log, &[("a", State::Degraded), ("b", State::Healthy)], 3);
        observe(&mut log, &[("a", State::Degraded), ("b", State::Healthy)], 4);
        observe(&mut log, &[("a", State::Healthy)], 4);
        let seen: Vec<_> = log
            .events()
            .iter()
            .rev()
            .map(|event| format!("{} {} {}", event.object, event.reason, event.warning))
            .collect();
        let expected =
            ["a Degraded true", "b Created false", "pool-0 Restarted true", "a Healthy false", "b Deleted false"];
        assert_eq!(seen, expected);
    }

    #[test]
    fn repeats_are_counted_and_the_log_is_bounded() {
        let mut log = EventLog::default();
        (0..1000).for_each(|restarts| observe(&mut log, &[], restarts));
        assert_eq!(log.events().iter().map(|event| event.count).collect::<Vec<_>>(), [999]);
        (1..=300).for_each(|minute| log.record(minute * REPEAT_MS, Event::default()));
        assert_eq!(log.events().len(), MAX_EVENTS);
    }
}
