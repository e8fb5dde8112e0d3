//! What a CStorPool says: a pure function of what its pool said last.

use std::time::Duration;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::pool::{CStorPoolStatus, PoolCapacity};
use ballast_api::size::short;

/// What is known of a pool.
#[derive(Clone, Debug, PartialEq)]
pub enum Known {
    /// It answers.
    Answers(Box<PoolStatus>),
    /// It has not answered for so long; whether its pod runs as far as Kubernetes knows.
    Silent {
        /// How long.
        since: Duration,
        /// What the last question ended with.
        error: String,
        /// Whether its pod is ready.
        pod_ready: bool,
    },
    /// It has never answered, for so long.
    Starting {
        /// How long.
        since: Duration,
        /// What the last question ended with.
        error: String,
    },
    /// It was asked not long ago and has not answered, or was not asked yet.
    Waiting,
    /// It cannot be served.
    Broken(String),
}

/// The new status.
pub fn status(
    old: &CStorPoolStatus,
    known: &Known,
    now: &dyn Fn() -> String,
    minute: &dyn Fn() -> String,
) -> CStorPoolStatus {
    let mut new = old.clone();
    match known {
        Known::Answers(pool) => {
            let broken: Vec<String> = pool
                .devices
                .iter()
                .filter(|device| !device.healthy)
                .map(|device| format!("{}: {}", device.path, device.detail))
                .collect();
            let failed = pool.replicas.iter().filter(|replica| replica.role == "failed").count();
            (new.phase, new.message) = match (broken.is_empty(), failed) {
                (false, _) => (String::from("Degraded"), format!("unhealthy devices: {}", broken.join("; "))),
                (true, 0) => (String::from("Healthy"), String::new()),
                (true, failed) => {
                    (String::from("Degraded"), format!("{failed} replicas failed to start; see the pool's log"))
                }
            };
            if let Some(finding) = ballast_api::findings::of_pool(pool) {
                new.message =
                    if new.message.is_empty() { finding.to_owned() } else { format!("{}; {finding}", new.message) };
            }
            if pool.duplicate {
                new.phase = String::from("Degraded");
            }
            new.capacity = PoolCapacity {
                total: short(pool.capacity_bytes),
                free: short(pool.free_bytes),
                used: short(pool.allocated_bytes),
            };
            new.read_only = pool.read_only;
            new.replicas = i32::try_from(pool.replicas.len()).unwrap_or(i32::MAX);
            new.last_update_time = Some(minute());
        }
        Known::Silent { since, error, pod_ready } => {
            new.phase = String::from(if *pod_ready { "Unknown" } else { "Offline" });
            let minutes = since.as_secs() / 60;
            let long = if minutes == 0 { String::from("for less than a minute") } else { format!("for {minutes} min") };
            new.message = format!("the pool has not responded {long} ({error}); check its pod and node");
        }
        Known::Waiting | Known::Starting { .. } => {
            if new.phase.is_empty() {
                new.phase = String::from("Init");
            }
            // Images are pulled and devices are prepared first.
            if let Known::Starting { since, error } = known
                && since.as_secs() >= 120
            {
                let minutes = since.as_secs() / 60;
                new.message = format!("the pool has not started for {minutes} min ({error}); check its pod");
            }
        }
        Known::Broken(problem) => {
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

    fn after(old: &CStorPoolStatus, known: &Known) -> CStorPoolStatus {
        status(old, known, &|| String::from("T"), &|| String::from("M"))
    }

    #[test]
    fn a_pool_comes_and_goes() {
        let waiting = after(&CStorPoolStatus::default(), &Known::Waiting);
        assert_eq!(waiting.phase, "Init");
        let starting = |since| Known::Starting { since: Duration::from_secs(since), error: String::from("refused") };
        assert_eq!(after(&waiting, &starting(60)), waiting);
        let late = after(&waiting, &starting(200));
        assert_eq!((late.phase.as_str(), late.message.contains("for 3 min (refused)")), ("Init", true));
        let pool = PoolStatus {
            capacity_bytes: 10_672_000_000,
            free_bytes: 10_670_000_000,
            allocated_bytes: 1_656_750,
            ..PoolStatus::default()
        };
        let healthy = after(&waiting, &Known::Answers(Box::new(pool.clone())));
        assert_eq!((healthy.phase.as_str(), healthy.last_transition_time.as_deref()), ("Healthy", Some("T")));
        assert_eq!((healthy.capacity.total.as_str(), healthy.capacity.used.as_str()), ("9.94G", "1.58M"));
        assert_eq!(after(&healthy, &Known::Waiting), healthy);
        let silent = |pod_ready| {
            let since = Duration::from_secs(11);
            Known::Silent { since, error: String::from("refused"), pod_ready }
        };
        assert_eq!(after(&healthy, &silent(true)).phase, "Unknown");
        assert_eq!(after(&healthy, &silent(false)).phase, "Offline");
        let device =
            DeviceStatus { path: String::from("/dev/sdb"), detail: String::from("EIO"), ..DeviceStatus::default() };
        let degraded = after(&healthy, &Known::Answers(Box::new(PoolStatus { devices: vec![device], ..pool })));
        assert_eq!(degraded.phase, "Degraded");
        assert!(degraded.message.contains("/dev/sdb: EIO"));
    }
}
