//! Detects kubelets that have stopped renewing their node's Lease.
//!
//! Silence is measured on this process's clock, from the moment at which a renewal was first seen.
//! Clocks of different machines are never compared.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, ResourceExt as _};
use tokio::time::Instant;

/// How late a kubelet may be with its renewal before its node counts as silent.
const MARGIN: Duration = Duration::from_secs(2);
/// Nodes whose last renewals are at most this far apart went silent together. After many did, each
/// also gets this long to return.
const WINDOW: Duration = Duration::from_secs(60);

/// What is known about a node whose renewal is overdue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    /// Many nodes went silent together, so the fault may be in the API server or the network.
    Widespread,
    /// Too few other nodes have renewed since to rule that out.
    Unconfirmed,
    /// Most other nodes keep renewing.
    Isolated,
}

#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    renewed: Timestamp,
    seen: Instant,
    /// A kubelet renews after a quarter of the Lease's duration, which is 10 s by default.
    interval: Duration,
    /// Whether `renewed` has changed since the Lease was first seen.
    has_changed: bool,
    /// When the node was last one of many silent ones.
    widespread_at: Option<Instant>,
}

impl Heartbeat {
    fn is_overdue(&self, grace: Duration) -> bool {
        self.seen.elapsed() > self.interval + grace
    }
}

/// The last renewal of each node's Lease. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct NodeHeartbeats(Arc<Mutex<HashMap<String, Heartbeat>>>);

impl NodeHeartbeats {
    /// Follows the Leases of all nodes, and never returns. A standby operator runs this too, so that
    /// it knows which node died together with its predecessor.
    pub fn watch(&self, client: Client) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            let mut events = watcher(leases(&client), watcher::Config::default()).default_backoff().boxed();
            let mut ticks = tokio::time::interval(Duration::from_secs(1));
            loop {
                tokio::select! {
                    Some(event) = events.next() => match event {
                        Ok(watcher::Event::Apply(lease) | watcher::Event::InitApply(lease)) => this.record(&lease),
                        Ok(watcher::Event::Delete(lease)) => _ = this.lock().remove(&lease.name_any()),
                        Ok(watcher::Event::Init | watcher::Event::InitDone) => {}
                        Err(error) => tracing::warn!(%error, "cannot watch the nodes' Leases; retrying"),
                    },
                    _ = ticks.tick() => this.mark_widespread(),
                }
            }
        })
    }

    /// Reads a node's Lease from the API server, and returns whether its renewal is overdue.
    pub(crate) async fn confirm_overdue(&self, node: &str, client: &Client) -> kube::Result<bool> {
        let Some(lease) = leases(client).get_opt(node).await? else { return Ok(false) };
        self.record(&lease);
        Ok(self.lock().get(node).is_some_and(|heartbeat| heartbeat.is_overdue(MARGIN)))
    }

    /// The nodes whose renewal is more than `grace` overdue, and the length of their silence.
    pub(crate) fn overdue(&self, grace: Duration) -> Vec<(String, Duration)> {
        let all = self.lock();
        let overdue = all.iter().filter(|(_, heartbeat)| heartbeat.is_overdue(grace));
        overdue.map(|(node, heartbeat)| (node.clone(), heartbeat.seen.elapsed())).collect()
    }

    /// The time since the node's renewal was due. It may have worked until then.
    pub(crate) fn silent_for(&self, node: &str) -> Duration {
        self.lock().get(node).map_or(Duration::ZERO, |last| last.seen.elapsed().saturating_sub(last.interval))
    }

    /// Whether the node has been seen to renew its Lease, and is not overdue.
    pub(crate) fn is_renewing(&self, node: &str) -> bool {
        self.lock().get(node).is_some_and(|heartbeat| heartbeat.has_changed && !heartbeat.is_overdue(MARGIN))
    }

    /// `None` unless the node's renewal is overdue.
    pub(crate) fn silence(&self, node: &str) -> Option<Silence> {
        let all = self.lock();
        let own = all.get(node).filter(|heartbeat| heartbeat.is_overdue(MARGIN))?;
        if own.widespread_at.is_some_and(|at| at.elapsed() < WINDOW) {
            return Some(Silence::Widespread);
        }
        let recent = || all.values().filter(|other| other.seen + WINDOW >= own.seen);
        // The node died before its renewal was due. Another that has renewed since did not die with it.
        let unproven = recent().filter(|other| other.seen <= own.seen + own.interval).count();
        Some(if are_many(unproven, recent().count()) { Silence::Unconfirmed } else { Silence::Isolated })
    }

    fn record(&self, lease: &Lease) {
        let spec = lease.spec.clone().unwrap_or_default();
        let Some((renewed, seconds)) = spec.renew_time.zip(spec.lease_duration_seconds) else { return };
        let interval = Duration::from_secs(seconds.unsigned_abs().into()) / 4;
        let new =
            Heartbeat { renewed: renewed.0, seen: Instant::now(), interval, has_changed: false, widespread_at: None };
        let mut all = self.lock();
        let known = all.entry(lease.name_any()).or_insert(new);
        if known.renewed != new.renewed {
            *known = Heartbeat { has_changed: true, ..new };
        }
    }

    fn mark_widespread(&self) {
        let mut all = self.lock();
        let sorted = |only_overdue: bool| {
            let included = all.values().filter(|heartbeat| !only_overdue || heartbeat.is_overdue(MARGIN));
            let mut times: Vec<Instant> = included.map(|heartbeat| heartbeat.seen).collect();
            times.sort_unstable();
            times
        };
        let (everyone, silent) = (sorted(false), sorted(true));
        for own in all.values_mut().filter(|heartbeat| heartbeat.is_overdue(MARGIN)) {
            let earlier = |times: &[Instant]| times.partition_point(|seen| *seen + WINDOW < own.seen);
            let together = silent.partition_point(|seen| *seen <= own.seen + WINDOW) - earlier(&silent);
            if are_many(together, everyone.len() - earlier(&everyone)) {
                own.widespread_at = Some(Instant::now());
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Heartbeat>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn leases(client: &Client) -> Api<Lease> {
    Api::namespaced(client.clone(), "kube-node-lease")
}

/// All nodes, or several that are more than a third of all.
fn are_many(count: usize, total: usize) -> bool {
    count == total || (count > 1 && 3 * count > total)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Node `n` of `nodes` renews at the seconds that end in `n`, while `is_alive(n, second)`. Its
    /// clock is decades behind. Returns the seconds at which `watched` counts as isolated.
    async fn isolated_at(nodes: i64, watched: i64, is_alive: impl Fn(i64, i64) -> bool) -> Vec<i64> {
        let (heartbeats, mut isolated) = (NodeHeartbeats::default(), Vec::new());
        for second in 0..500 {
            for node in (0..nodes).filter(|node| second % 10 == *node && is_alive(*node, second)) {
                let renewed = format!("{:.6}", Timestamp::from_second(second).unwrap());
                let spec = json!({ "renewTime": renewed, "leaseDurationSeconds": 40 });
                let lease = json!({ "metadata": { "name": node.to_string() }, "spec": spec });
                heartbeats.record(&serde_json::from_value(lease).unwrap());
            }
            heartbeats.mark_widespread();
            if heartbeats.silence(&watched.to_string()) == Some(Silence::Isolated) {
                isolated.push(second);
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        isolated
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_dead_node_is_isolated_whatever_its_clock_shows() {
        assert_eq!(isolated_at(3, 0, |_, _| true).await, [0; 0]);
        assert_eq!(isolated_at(3, 0, |node, second| node != 0 || second < 25).await, Vec::from_iter(33..500));
    }

    #[tokio::test(start_paused = true)]
    async fn no_node_is_isolated_when_many_go_silent_together() {
        for (nodes, dead) in [(1, 1), (3, 2), (5, 2), (9, 4), (9, 9)] {
            for (watched, death) in (0..dead).flat_map(|node| (20..30).map(move |second| (node, second))) {
                let isolated = isolated_at(nodes, watched, |node, second| node >= dead || second < death).await;
                assert_eq!(isolated, [0; 0], "node {watched} of {dead} in {nodes}, dead at {death}");
            }
        }
        assert_ne!(isolated_at(9, 0, |node, second| node >= 3 || second < 25).await, [0; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_node_to_return_from_an_outage_gets_a_minute() {
        let is_alive = |node, second| second < 25 || (node != 0 && second >= 325);
        assert_eq!(isolated_at(3, 0, is_alive).await.first(), Some(&391));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_died_long_ago_does_not_count() {
        let is_alive = |node, second| second < [200, 25, 500][node as usize];
        assert_eq!(isolated_at(3, 0, is_alive).await.first(), Some(&203));
    }
}
