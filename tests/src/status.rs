//! The output of `ballast status --output json`.

use serde::Deserialize;

/// The cluster's status.
#[derive(Debug, Clone, Deserialize)]
pub struct Status {
    /// Where the target listens.
    pub portal: String,
    /// All supervised processes.
    pub processes: Vec<Process>,
    /// All volumes.
    pub volumes: Vec<Volume>,
    /// All pools.
    pub pools: Vec<Pool>,
}

/// One supervised process.
#[derive(Debug, Clone, Deserialize)]
pub struct Process {
    /// "pool-0", "target".
    pub name: String,
    /// "pool" or "target".
    pub kind: String,
    /// `None` if it is not running.
    pub pid: Option<u32>,
    /// "running", "restarting" or "stopped".
    pub state: String,
    /// The number of restarts.
    pub restarts: u64,
}

/// One volume.
#[derive(Debug, Clone, Deserialize)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// The iSCSI name of its target.
    pub iqn: String,
    /// Its capacity.
    pub size_bytes: u64,
    /// "Healthy", "Degraded", "Offline" or "Unknown".
    #[serde(default)]
    pub state: String,
    /// The epoch that its target holds, or `None` if no target serves it.
    #[serde(default)]
    pub epoch: Option<u64>,
    /// Its replicas.
    #[serde(default)]
    pub replicas: Vec<Replica>,
}

/// One replica of a volume.
#[derive(Debug, Clone, Deserialize)]
pub struct Replica {
    /// The pool that stores it.
    pub pool: String,
    /// "leader", "follower", ..., "unknown".
    pub role: String,
    /// The last log index it has applied.
    #[serde(default)]
    pub applied_index: Option<u64>,
}

/// One pool. Its counters reset when it restarts, and are absent while it is unresponsive.
#[derive(Debug, Clone, Deserialize)]
pub struct Pool {
    /// Its name.
    pub name: String,
    /// "Online", "Degraded", "Offline" or "Unknown".
    #[serde(default)]
    pub state: String,
    /// The usable capacity.
    #[serde(default)]
    pub capacity_bytes: Option<u64>,
    /// All bytes written to its devices.
    #[serde(default)]
    pub device_bytes_written: Option<u64>,
    /// The bytes written for preallocation, which zero-fills a sparse file.
    #[serde(default)]
    pub prepare_bytes_written: Option<u64>,
    /// The bytes written as user data.
    #[serde(default)]
    pub payload_bytes_written: Option<u64>,
    /// The bytes written by checkpoints.
    #[serde(default)]
    pub checkpoint_bytes_written: Option<u64>,
}

impl Status {
    /// The PID of a supervised process, if it is running.
    pub fn pid(&self, name: &str) -> Option<u32> {
        self.processes.iter().find(|process| process.name == name && process.state == "running")?.pid
    }

    /// The names of all pools' processes.
    pub fn pool_names(&self) -> Vec<String> {
        self.processes.iter().filter(|process| process.kind == "pool").map(|process| process.name.clone()).collect()
    }

    /// The volume of that name.
    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == name)
    }

    /// Whether all processes are running, and every volume is healthy with each replica a leader or follower.
    pub fn is_whole(&self) -> bool {
        self.is_whole_with(None)
    }

    /// The same, but the volume `unserved` needs only its replicas.
    pub(crate) fn is_whole_with(&self, unserved: Option<&str>) -> bool {
        let has_right_state = |volume: &Volume| volume.state == "Healthy" || unserved == Some(volume.name.as_str());
        self.processes.iter().all(|process| process.state == "running" && process.pid.is_some())
            && self.volumes.iter().all(|volume| has_right_state(volume) && volume.has_all_replicas())
    }
}

impl Volume {
    /// The pool that holds the leader.
    pub fn leader(&self) -> Option<&str> {
        self.replicas.iter().find(|replica| replica.role == "leader").map(|replica| replica.pool.as_str())
    }

    fn has_all_replicas(&self) -> bool {
        self.leader().is_some()
            && self.replicas.iter().all(|replica| matches!(replica.role.as_str(), "leader" | "follower"))
    }
}
