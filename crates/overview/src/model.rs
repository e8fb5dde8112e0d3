//! What the kubectl plugin and the dashboard show. Nothing here depends on Kubernetes.
//!
//! `None` means unknown or not applicable, never zero. Times are milliseconds since the Unix epoch.
//! Every string may come from a user, so whoever displays it must treat it as text.

use std::fmt;

use ballast_api::health::Progress;
use serde::{Deserialize, Serialize};

/// The state of a cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// Which cluster this is: a kubeconfig context, or a data directory.
    pub cluster: String,
    /// The namespace that Ballast is installed in.
    pub namespace: Option<String>,
    /// When it was collected.
    pub collected_ms: u64,
    /// Set by [`Overview::judge`].
    pub health: Health,
    /// The reasons for `health`, worst first. Set by [`Overview::judge`].
    pub problems: Vec<Problem>,
    /// What could not be read.
    pub gaps: Vec<Gap>,
    /// Ballast's own processes, such as the operator or the target of `ballast up`.
    pub components: Vec<Component>,
    /// Machines, by name.
    pub nodes: Vec<Node>,
    /// Pools, by name.
    pub pools: Vec<Pool>,
    /// Volumes, by namespace and claim.
    pub volumes: Vec<Volume>,
    /// Backups, newest first.
    pub backups: Vec<Backup>,
    /// Recent events, newest first.
    pub events: Vec<Event>,
}

/// The verdict on a cluster. The order is from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Health {
    /// Everything was seen, and nothing is wrong.
    Healthy,
    /// No volume has stopped, but something needs attention.
    Degraded,
    /// Something essential could not be seen.
    #[default]
    Unknown,
    /// A volume does not serve I/O, or refuses writes.
    Critical,
}

/// The state of a component, node, pool, volume or replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Working, with full redundancy.
    Healthy,
    /// Being created or started.
    Pending,
    /// A replica that is receiving data, or a volume that has such a replica.
    Rebuilding,
    /// Working, with less redundancy than configured.
    Degraded,
    /// Not working.
    Offline,
    /// Being deleted.
    Deleting,
    /// Not known.
    #[default]
    Unknown,
}

/// One reason why a cluster is not healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// What it makes of the cluster's health.
    pub severity: Health,
    /// The affected object, such as `volume shop/mysql` or `pool fast-a1b2`.
    pub subject: String,
    /// Its state and the cause.
    pub message: String,
    /// What an administrator should do.
    pub next_step: Option<String>,
}

/// Something that could not be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gap {
    /// The missing part, such as `volumes`, `events` or `snapshots of VOLUME`. It is a stable key that
    /// programs may compare.
    pub what: String,
    /// The reason, such as a missing permission.
    pub why: String,
    /// Whether the cluster cannot be called healthy without it.
    pub essential: bool,
}

/// One of Ballast's own processes, or a set of equal ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Component {
    /// For example `operator`.
    pub name: String,
    /// Healthy, Degraded (some are ready) or Offline (none is).
    pub state: State,
    /// Processes that are ready.
    pub ready: u32,
    /// Processes that should run.
    pub wanted: u32,
    /// Why it is not healthy.
    pub cause: Option<String>,
}

/// A machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// What [`Pool::node`] and [`Replica::node`] refer to.
    pub name: String,
    /// Healthy, Degraded, Offline or Unknown.
    pub state: State,
    /// Why it is not healthy.
    pub cause: Option<String>,
    /// Its failure zone.
    pub zone: Option<String>,
}

/// A pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    /// Unique in the cluster.
    pub name: String,
    /// The node that it runs on.
    pub node: Option<String>,
    /// Its state.
    pub state: State,
    /// Why it is not healthy.
    pub cause: Option<String>,
    /// What an administrator should do.
    pub next_step: Option<String>,
    /// Facts that do not change its state, such as "cordoned".
    pub notes: Vec<String>,
    /// Whether it refuses new writes.
    pub read_only: bool,
    /// Whether it will soon refuse new writes.
    pub nearly_full: bool,
    /// Usable size.
    pub capacity_bytes: Option<u64>,
    /// Allocated space.
    pub used_bytes: Option<u64>,
    /// Space for new data.
    pub free_bytes: Option<u64>,
    /// Replicas that are placed in it.
    pub replicas: Option<u32>,
    /// Paths of its devices.
    pub devices: Vec<String>,
}

/// A volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// Unique in the cluster. On Kubernetes, the name of the PersistentVolume.
    pub name: String,
    /// The name of its PersistentVolumeClaim.
    pub pvc: Option<String>,
    /// The namespace of that claim.
    pub namespace: Option<String>,
    /// Its state.
    pub state: State,
    /// Why it is not healthy, or a warning about a healthy volume.
    pub cause: Option<String>,
    /// What an administrator should do.
    pub next_step: Option<String>,
    /// Whether it refuses new writes because a pool is full.
    pub read_only: bool,
    /// When it entered this state.
    pub since_ms: Option<u64>,
    /// The size that an initiator sees.
    pub size_bytes: Option<u64>,
    /// Space allocated to its largest replica.
    pub used_bytes: Option<u64>,
    /// The configured replica count, without a witness.
    pub wanted_replicas: u32,
    /// Its replicas and its witness.
    pub replicas: Vec<Replica>,
    /// Its snapshots, newest first.
    pub snapshots: Vec<Snapshot>,
}

/// One pool's copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replica {
    /// The pool that holds it.
    pub pool: String,
    /// The node of that pool.
    pub node: Option<String>,
    /// Its state.
    pub state: State,
    /// Why it is not healthy.
    pub cause: Option<String>,
    /// Whether it leads the Raft group.
    pub leader: bool,
    /// Whether it only votes, and stores no data.
    pub witness: bool,
    /// Space allocated in the pool.
    pub used_bytes: Option<u64>,
    /// Present while it is rebuilding and the progress is known.
    pub rebuild: Option<Rebuild>,
}

/// The progress of a rebuild.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rebuild {
    /// 0 to 100. Unknown for a replica that catches up from the log.
    pub percent: Option<u8>,
    /// Data that is still to be sent.
    pub remaining_bytes: Option<u64>,
    /// The leader's estimate.
    pub eta_seconds: Option<u64>,
}

/// A snapshot of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// On Kubernetes, the name of the VolumeSnapshot.
    pub name: String,
    /// When it was taken.
    pub created_ms: Option<u64>,
    /// Whether it can be restored.
    pub ready: bool,
    /// The size of the volume when it was taken.
    pub size_bytes: Option<u64>,
    /// Why it is not ready.
    pub cause: Option<String>,
}

/// A backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    /// Its name.
    pub name: String,
    /// The namespace of its object.
    pub namespace: Option<String>,
    /// What was backed up: a PVC in `namespace`, or a local volume.
    pub source: String,
    /// Where it is stored.
    pub location: Option<String>,
    /// Its state.
    pub state: BackupState,
    /// Why it failed or waits.
    pub cause: Option<String>,
    /// When it was started.
    pub created_ms: Option<u64>,
    /// 0 to 100, while it runs.
    pub percent: Option<u8>,
    /// The size of the volume.
    pub size_bytes: Option<u64>,
    /// What this backup added to the repository.
    pub stored_bytes: Option<u64>,
}

/// The state of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupState {
    /// Not started yet.
    Pending,
    /// Uploading.
    Running,
    /// It can be restored.
    Completed,
    /// It cannot be restored.
    Failed,
    /// Being deleted.
    Deleting,
    /// Not known.
    #[default]
    Unknown,
}

/// Something that happened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// When it last happened.
    pub time_ms: Option<u64>,
    /// Whether it is a warning.
    pub warning: bool,
    /// The kind of object that it is about, such as `CStorVolume`.
    pub kind: String,
    /// The namespace of that object.
    pub namespace: Option<String>,
    /// The name of that object.
    pub object: String,
    /// One word, such as `Degraded`.
    pub reason: String,
    /// What happened.
    pub message: String,
    /// How often it happened.
    pub count: u32,
}

/// The I/O counters of the volumes. Rates come from the difference of two samples.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IoSample {
    /// The volumes whose target responded.
    pub volumes: Vec<VolumeIo>,
    /// The volumes whose counters could not be read; `what` is the volume's name.
    pub gaps: Vec<Gap>,
}

/// Cumulative counters of one volume. They restart from zero with its target.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeIo {
    /// [`Volume::name`].
    pub volume: String,
    /// When the counters were read.
    pub time_ms: u64,
    /// Reads.
    pub read: Counters,
    /// Writes.
    pub write: Counters,
}

/// Cumulative counters of one kind of command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// Completed commands.
    pub ops: u64,
    /// The sum of their latencies.
    pub seconds: f64,
    /// Their payload, if the target counts it.
    pub bytes: Option<u64>,
}

impl Gap {
    /// The value of `what` if Ballast's own workloads could not be listed.
    pub const COMPONENTS: &str = "components";
    /// The value of `what` if the operator may have stopped updating the statuses.
    pub const CURRENT_STATES: &str = "current states";
}

impl From<Progress> for Rebuild {
    fn from(progress: Progress) -> Self {
        let Progress { percent, remaining_bytes, eta_seconds, .. } = progress;
        Self { percent: percent.filter(|percent| *percent <= 100), remaining_bytes, eta_seconds }
    }
}

impl Volume {
    /// The name that its user knows: `namespace/claim`, or else the volume's own.
    pub fn title(&self) -> String {
        match (&self.namespace, &self.pvc) {
            (Some(namespace), Some(pvc)) => format!("{namespace}/{pvc}"),
            _ => self.name.clone(),
        }
    }

    /// Healthy replicas, without a witness.
    pub fn healthy_replicas(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.state == State::Healthy && !replica.witness).count()
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl fmt::Display for BackupState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The current time in the model's unit.
pub fn now_ms() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0)
}
