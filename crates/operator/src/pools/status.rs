//! Derives a CStorPool's status from the pool's observed state. No I/O.

use std::time::Duration;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::pool::{CStorPoolStatus, PoolCapacity};
use ballast_api::size::short;
use ballast_planner::internal::verdict::judge_pool;

pub use crate::compat::pool_status::*;

/// The state of a pool, as the operator observes it.
#[derive(Clone, Debug, PartialEq)]
pub enum ObservedState {
    /// The pool responded with this status.
    Answers(Box<PoolStatus>),
    /// The pool has responded in the past, but has stopped.
    Silent {
        /// The length of the outage.
        since: Duration,
        /// The error of the last poll.
        error: String,
        /// Whether its pod is ready.
        pod_ready: bool,
    },
    /// The pool has never responded.
    Starting {
        /// The time since the first poll.
        since: Duration,
        /// The error of the last poll.
        error: String,
    },
    /// The pool has not been polled yet, or has been unresponsive for too short a time to report.
    Waiting,
    /// The pool is misconfigured or cannot run, for this reason.
    Broken(String),
}

/// The status that follows `old`. `now` and `minute` supply the transition time and the update
/// time.
pub fn status(
    old: &CStorPoolStatus,
    state: &ObservedState,
    now: &dyn Fn() -> String,
    minute: &dyn Fn() -> String,
) -> CStorPoolStatus {
    let mut new = old.clone();
    match state {
        ObservedState::Answers(pool) => {
            let verdict = judge_pool(pool);
            new.phase = String::from(if verdict.is_degraded { "Degraded" } else { "Healthy" });
            new.message = verdict.notes.join("; ");
            new.capacity = PoolCapacity {
                total: short(pool.capacity_bytes),
                free: short(pool.free_bytes),
                used: short(pool.allocated_bytes),
            };
            new.read_only = pool.read_only;
            new.replicas = i32::try_from(pool.replicas.len()).unwrap_or(i32::MAX);
            new.last_update_time = Some(minute());
        }
        ObservedState::Silent { since, error, pod_ready } => {
            new.phase = String::from(if *pod_ready { "Unknown" } else { "Offline" });
            let minutes = since.as_secs() / 60;
            let duration =
                if minutes == 0 { String::from("for less than a minute") } else { format!("for {minutes} min") };
            new.message = format!("the pool has not responded {duration} ({error}); check its pod and node");
        }
        ObservedState::Waiting | ObservedState::Starting { .. } => {
            if new.phase.is_empty() {
                new.phase = String::from("Init");
            }
            // The obstacle that the message names may be gone.
            if new.phase == "Init" && matches!(state, ObservedState::Starting { .. }) {
                new.message.clear();
            }
            // Allow time for pulling the image and preallocating the devices.
            if let ObservedState::Starting { since, error } = state
                && since.as_secs() >= 120
            {
                let minutes = since.as_secs() / 60;
                new.message = format!("the pool has not started for {minutes} min ({error}); check its pod");
            }
        }
        ObservedState::Broken(problem) => {
            new.phase = String::from("Error");
            new.message.clone_from(problem);
        }
    }
    if new.phase != old.phase {
        new.last_transition_time = Some(now());
    }
    new
}

#[cfg(test)]
mod tests {
    use ballast_api::control::DeviceStatus;

    use super::*;

    fn after(old: &CStorPoolStatus, state: &ObservedState) -> CStorPoolStatus {
        status(old, state, &|| String::from("T"), &|| String::from("M"))
    }

    #[test]
    fn the_phase_follows_a_pool_through_startup_outage_and_device_failure() {
        let waiting = after(&CStorPoolStatus::default(), &ObservedState::Waiting);
        assert_eq!(waiting.phase, "Init");
        let starting =
            |since| ObservedState::Starting { since: Duration::from_secs(since), error: String::from("refused") };
        assert_eq!(after(&waiting, &starting(60)), waiting);
        let late = after(&waiting, &starting(200));
        assert_eq!((late.phase.as_str(), late.message.contains("for 3 min (refused)")), ("Init", true));
        let pool = PoolStatus {
            capacity_bytes: 10_672_000_000,
            free_bytes: 10_670_000_000,
            allocated_bytes: 1_656_750,
            ..PoolStatus::default()
        };
        let healthy = after(&waiting, &ObservedState::Answers(Box::new(pool.clone())));
        assert_eq!((healthy.phase.as_str(), healthy.last_transition_time.as_deref()), ("Healthy", Some("T")));
        assert_eq!((healthy.capacity.total.as_str(), healthy.capacity.used.as_str()), ("9.94G", "1.58M"));
        assert_eq!(after(&healthy, &ObservedState::Waiting), healthy);
        let unresponsive = |pod_ready| {
            let since = Duration::from_secs(11);
            ObservedState::Silent { since, error: String::from("refused"), pod_ready }
        };
        assert_eq!(after(&healthy, &unresponsive(true)).phase, "Unknown");
        assert_eq!(after(&healthy, &unresponsive(false)).phase, "Offline");
        let device =
            DeviceStatus { path: String::from("/dev/sdb"), detail: String::from("EIO"), ..DeviceStatus::default() };
        let degraded = after(&healthy, &ObservedState::Answers(Box::new(PoolStatus { devices: vec![device], ..pool })));
        assert_eq!(degraded.phase, "Degraded");
        assert!(degraded.message.contains("/dev/sdb: EIO"));
    }
}
