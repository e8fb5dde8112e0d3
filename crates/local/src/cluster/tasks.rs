//! The background tasks of a cluster: configuring each process that starts, and retrying pending
//! work.
//!
//! Each child has a task, which sleeps while the child runs. Configuring a new process is retried
//! after 20 ms, and the delay then doubles up to [`MAX_DELAY`].

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::Cluster;
use crate::delay::doubled;
use crate::report::ProcessState;

const INITIAL_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_millis(500);
/// The attempt whose failure is logged, after about four seconds.
const WARN_AT_ATTEMPT: u32 = 12;
/// Time between attempts at pending work.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Spawns the tasks. They run until the returned set is dropped.
pub(crate) fn spawn_tasks(cluster: &Arc<Cluster>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for index in 0..cluster.nodes().len() {
        tasks.spawn(configure_loop(Arc::clone(cluster), index));
    }
    tasks.spawn(retry_loop(Arc::clone(cluster)));
    tasks.spawn(super::group::sweep_loop(Arc::clone(cluster)));
    tasks.spawn(super::repair::repair_loop(Arc::clone(cluster)));
    tasks.spawn(super::stamps::stamp_loop(Arc::clone(cluster)));
    tasks
}

async fn configure_loop(cluster: Arc<Cluster>, index: usize) {
    let Some(node) = cluster.nodes().get(index) else { return };
    let mut status = node.status.clone();
    let mut configured = 0;
    loop {
        let start =
            status.wait_for(|status| status.state == ProcessState::Running && status.starts != configured).await;
        let Ok(start) = start.map(|status| status.starts) else { return };
        for attempt in 1u32.. {
            match cluster.configure(node).await {
                // If the process restarted during the call, its successor must be configured too.
                Ok(()) if status.borrow().starts == start => {
                    configured = start;
                    node.configured.send_replace(start);
                    tracing::info!(process = node.name, start, "ready");
                    break;
                }
                Ok(()) => {}
                // Logged only once, because every process takes a moment to start listening.
                Err(error) if attempt == WARN_AT_ATTEMPT => {
                    tracing::warn!(process = node.name, %error, "not ready yet; retrying");
                }
                Err(_) => {}
            }
            let replaced = status.wait_for(|status| status.state != ProcessState::Running || status.starts != start);
            if tokio::time::timeout(doubled(INITIAL_DELAY, attempt - 1, MAX_DELAY), replaced).await.is_ok() {
                break;
            }
        }
    }
}

async fn retry_loop(cluster: Arc<Cluster>) {
    loop {
        cluster.retry_needed.notified().await;
        tokio::time::sleep(RETRY_INTERVAL).await;
        cluster.retry().await;
    }
}

impl Cluster {
    /// Retries the work that failed earlier.
    async fn retry(&self) {
        let _change = self.changes.lock().await;
        for pool in self.pools().filter(|node| node.accepts_peers()) {
            if let Err(error) = pool.rpc.set_peers(self.peers()).await {
                tracing::debug!(pool = pool.name, %error, "cannot send the peer list to a pool");
            }
        }
        if let Err(error) = self.reconcile().await {
            tracing::warn!(%error, "cannot complete pending changes");
            self.retry_needed.notify_one();
        }
        self.push_volumes_or_retry().await;
    }
}
