//! Detects kubelets that have stopped renewing their node's Lease.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

/// How late a kubelet may be with its renewal.
const MARGIN: Duration = Duration::from_secs(2);

/// Each node's last renewal, and when it was first seen. Clocks of different machines are never compared.
#[derive(Default)]
pub(crate) struct NodeLeases(Mutex<HashMap<String, (Timestamp, Instant)>>);

impl NodeLeases {
    /// A kubelet renews after a quarter of the Lease's duration, which is 10 s by default.
    pub(crate) fn is_overdue(&self, node: &str, renewed: Timestamp, duration: Duration) -> bool {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last = seen.entry(node.to_owned()).or_insert((renewed, Instant::now()));
        if last.0 != renewed {
            *last = (renewed, Instant::now());
        }
        last.1.elapsed() > duration / 4 + MARGIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_with_a_wrong_clock_is_alive_while_it_renews() {
        let leases = NodeLeases::default();
        let overdue = |second| leases.is_overdue("a", Timestamp::from_second(second).unwrap(), Duration::from_secs(40));
        for second in [0, 10, 20] {
            assert!(!overdue(second));
            tokio::time::advance(Duration::from_secs(10)).await;
            assert!(!overdue(second));
        }
        tokio::time::advance(Duration::from_secs(3)).await;
        assert!(overdue(20));
        assert!(!overdue(30));
    }
}
