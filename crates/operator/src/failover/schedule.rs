//! Decides when each node gets its next attempt. No I/O.
//!
//! An attempt opens a connection for each of the node's attachments. When a zone or the API server fails, many
//! nodes go silent together, so they take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// The attachments of all running attempts. A node with more runs alone.
const MAX_LOAD: usize = 192;
/// Accounts for the list of a node's pods.
const MIN_LOAD: usize = 8;

enum State {
    Waiting { until: Instant },
    Running { load: usize },
}

#[derive(Default)]
pub(super) struct Schedule(BTreeMap<String, State>);

impl Schedule {
    /// Of the nodes that need an attempt, those that are due, with the longest wait first.
    pub(super) fn due(&mut self, nodes: BTreeSet<String>) -> Vec<String> {
        let now = Instant::now();
        self.0.retain(|node, state| nodes.contains(node) || matches!(state, State::Running { .. }));
        let mut due = BTreeSet::new();
        for node in nodes {
            match *self.0.entry(node.clone()).or_insert(State::Waiting { until: now }) {
                State::Waiting { until } if until <= now => _ = due.insert((until, node)),
                State::Waiting { .. } | State::Running { .. } => {}
            }
        }
        due.into_iter().map(|(_, node)| node).collect()
    }

    /// After a refusal, start no later node: a large one would never get its turn.
    pub(super) fn try_start(&mut self, node: &str, attachments: usize) -> bool {
        let load = attachments.clamp(MIN_LOAD, MAX_LOAD);
        let running = self.0.values().map(|state| if let State::Running { load } = state { *load } else { 0 });
        let fits = running.sum::<usize>() + load <= MAX_LOAD;
        if fits {
            self.0.insert(node.to_owned(), State::Running { load });
        }
        fits
    }

    pub(super) fn finish(&mut self, node: String, retry: Duration) {
        let previous = self.0.insert(node, State::Waiting { until: Instant::now() + retry });
        debug_assert!(matches!(previous, Some(State::Running { .. })));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_nodes_take_turns_whatever_their_size() {
        let nodes = BTreeMap::from([("a", MAX_LOAD / 2), ("b", MAX_LOAD / 2), ("c", 0), ("d", 2 * MAX_LOAD)]);
        let names = || nodes.keys().map(|node| (*node).to_owned()).collect();
        let (mut schedule, mut rounds) = (Schedule::default(), Vec::new());
        for _ in 0..4 {
            let due = schedule.due(names()).into_iter();
            let started: Vec<_> = due.take_while(|node| schedule.try_start(node, nodes[node.as_str()])).collect();
            assert!(schedule.due(names()).iter().all(|node| !started.contains(node)));
            rounds.push(started.concat());
            started.into_iter().for_each(|node| schedule.finish(node, Duration::from_secs(1)));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(rounds, ["ab", "c", "d", "ab"]);
    }
}
