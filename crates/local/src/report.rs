//! Status reports, used both on the control socket and as the CLI's JSON output.
//!
//! The JSON is stable: fields are added, never renamed or removed. `null` means that the value is
//! currently unknown. Only names, ids, sizes and device paths, which do not change, come from
//! records; all other values are live.
//!
//! ```text
//! ballast status -o json
//! {"portal":"127.0.0.1:3260","nvme_portals":[],
//!  "data_dir":"/path","health":"Healthy",
//!  "processes":[{"name":"pool-0","kind":"pool","pid":123,"state":"running","restarts":0,"last_exit":null}],
//!  "volumes":[{"name":"demo","id":"uuid","iqn":"iqn...:demo","size_bytes":1073741824,"state":"Healthy",
//!    "detail":"","target_state":"online","sessions":1,"epoch":3,"tolerated_losses":1,"rewind":null,"protocol":"iscsi",
//!    "hosts":[{"name":"iqn...","address":"10.0.0.7","state":"connected"}],
//!    "replicas":[{"pool":"pool-0","replica":1,"role":"leader","applied_index":9,"last_index":9,
//!                 "allocated_bytes":4096,"mapped_bytes":4096,"shared_bytes":0,"snapshot_bytes":0,"clearing_percent":null,
//!                 "lag_bytes":0,"lag_ms":0,"detail":""}]}],
//!  "pools":[{"name":"pool-0","id":"uuid","state":"Online","detail":"","layout":"striped","capacity_bytes":1,
//!    "allocated_bytes":1,"free_bytes":1,"journal_bytes":1,"journal_used_bytes":1,"replicas":1,
//!    "devices":[{"path":"/path","bytes":1,"healthy":true,"detail":"","bad_blocks":0}],
//!    "device_bytes_written":1,"prepare_bytes_written":1,"payload_bytes_written":1,"checkpoint_bytes_written":1,
//!    "device_flushes":1,"mended_blocks":0,"read_only":false,"deleted_bytes":0,"draining":false}]}
//! ballast volume list -o json    the array `volumes`
//! ballast volume usage -o json   the same
//! ballast pool list -o json      the array `pools`
//! ballast volume stats -o json   see `crates/ballast/src/stats.rs`
//! ```

pub(crate) mod hosts;
mod rewind;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub use self::rewind::{ClonePurpose, RewindReport, SecondsReport};

/// A [`StatusReport`], and what that type cannot hold because programs may construct it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DetailedStatus {
    /// The processes, pools and volumes.
    pub report: StatusReport,
    /// By volume name, for the volumes that have a rewind window and a leader.
    #[serde(default)]
    pub rewind: BTreeMap<String, RewindReport>,
    /// By pool name: how far its clock is ahead of those of its peers.
    #[serde(default)]
    pub clock_offsets_ms: BTreeMap<String, i64>,
    /// Where the target and the standby listen for NVMe/TCP.
    #[serde(default)]
    pub nvme_portals: Vec<SocketAddr>,
    /// By volume name.
    #[doc(hidden)]
    #[serde(default)]
    pub hosts: BTreeMap<String, Vec<hosts::HostReport>>,
    /// The targets that run, but have not responded.
    #[doc(hidden)]
    #[serde(default)]
    pub unresponsive_targets: Vec<String>,
}

impl DetailedStatus {
    /// A status without details.
    pub(crate) fn from_report(report: StatusReport) -> Self {
        let (rewind, clock_offsets_ms, nvme_portals, hosts, unresponsive_targets) = Default::default();
        Self { report, rewind, clock_offsets_ms, nvme_portals, hosts, unresponsive_targets }
    }
}

/// The output of `ballast status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatusReport {
    /// The address on which the target listens.
    pub portal: String,
    /// The data directory.
    pub data_dir: String,
    /// The supervisor's children.
    pub processes: Vec<ProcessReport>,
    /// The volumes, sorted by name.
    pub volumes: Vec<VolumeReport>,
    /// The pools, sorted by number.
    pub pools: Vec<PoolReport>,
}

/// The role of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessKind {
    /// `ballast pool serve`
    Pool,
    /// `ballast target serve`
    Target,
}

/// The lifecycle state of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessState {
    /// The process is running.
    Running,
    /// The process exited and will be restarted.
    Restarting,
    /// The process was stopped deliberately, or has not started yet.
    Stopped,
}

/// The status of a child process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProcessReport {
    /// `pool-N`, `target` or `standby`.
    pub name: String,
    /// Pool or target.
    pub kind: ProcessKind,
    /// The pid, while the process runs.
    pub pid: Option<u32>,
    /// Running, restarting or stopped.
    pub state: ProcessState,
    /// The number of restarts.
    pub restarts: u32,
    /// How the process last exited.
    pub last_exit: Option<String>,
}

/// The health of a volume, as the user sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeState {
    /// Served, and every replica is current.
    Healthy,
    /// Served, but another failure may stop it.
    Degraded,
    /// Not served.
    Offline,
    /// Too few processes responded to determine the state.
    Unknown,
}

/// The status of a volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeReport {
    /// The volume's name.
    pub name: String,
    /// The volume's UUID.
    pub id: String,
    /// The volume's iSCSI qualified name, or its NQN if it uses NVMe/TCP.
    pub iqn: String,
    /// The volume's capacity.
    pub size_bytes: u64,
    /// The volume's health.
    pub state: VolumeState,
    /// Why the volume is not healthy, or a warning about a healthy volume.
    pub detail: String,
    /// The state that the target reports: `online`, `opening`, `waiting`, `standby`, `fenced` or
    /// `unknown`.
    pub target_state: String,
    /// Connected initiators.
    pub sessions: Option<u32>,
    /// The target's epoch.
    pub epoch: Option<u64>,
    /// How many more replicas can be lost without stopping I/O.
    #[serde(default)]
    pub tolerated_losses: Option<usize>,
    /// The members that hold data.
    pub replicas: Vec<ReplicaReport>,
    /// The member that only votes, if there is one.
    #[serde(default)]
    pub witness: Option<ReplicaReport>,
}

/// An action on a pool's scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubAction {
    /// Only report the progress.
    Status,
    /// Start a scrub, unless one is in progress.
    Start,
    /// Pause the scrub.
    Pause,
    /// Resume a paused scrub.
    Resume,
    /// Cancel the scrub.
    Cancel,
}

impl ScrubAction {
    /// The action as encoded in a `ScrubRequest`.
    pub(crate) fn wire(self) -> ballast_api::control::scrub_request::Action {
        use ballast_api::control::scrub_request::Action;
        match self {
            Self::Status => Action::Look,
            Self::Start => Action::Start,
            Self::Pause => Action::Pause,
            Self::Resume => Action::Resume,
            Self::Cancel => Action::Cancel,
        }
    }
}

/// The scrub of one pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScrubReport {
    /// `pool-N`
    pub pool: String,
    /// `idle`, `running` or `paused`. `None` if the pool did not respond.
    pub state: Option<String>,
    /// Bytes read so far.
    pub done_bytes: u64,
    /// Total bytes to read.
    pub total_bytes: u64,
    /// The read rate.
    pub bytes_per_second: u64,
    /// Estimated seconds until the scrub completes.
    pub remaining_s: Option<u64>,
    /// Damaged blocks found so far.
    pub damaged_blocks: u64,
    /// Damaged blocks that could not be repaired.
    pub unrepaired_blocks: u64,
    /// When the last complete scrub ended, in seconds since 1970.
    pub last_finished_s: Option<u64>,
    /// Damaged blocks that the last complete scrub found.
    pub last_damaged_blocks: Option<u64>,
    /// Damaged blocks that the last complete scrub could not repair.
    pub last_unrepaired_blocks: Option<u64>,
    /// The error, if the request to the pool failed.
    pub detail: String,
}

/// One snapshot of a volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// The snapshot's name.
    pub name: String,
    /// The snapshot's UUID.
    pub id: String,
    /// When the snapshot was taken, in milliseconds since 1970.
    pub taken_ms: u64,
    /// The volume's size when the snapshot was taken.
    pub size_bytes: u64,
    /// The part of that size that is mapped.
    pub mapped_bytes: u64,
    /// Space that neither the live volume nor another snapshot shares. Deleting the snapshot frees
    /// it in each pool. `None` if it is currently unknown.
    pub unique_bytes: Option<u64>,
}

/// The status of one member of a volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The name of the replica's pool, or its UUID if the pool is unknown.
    pub pool: String,
    /// Raft node id.
    pub replica: u64,
    /// `leader`, `follower`, `learner`, `candidate`, `witness`, `failed`, `missing` or `unknown`.
    pub role: String,
    /// The index of the last entry applied to the block map.
    pub applied_index: Option<u64>,
    /// The index of the last entry in the log.
    pub last_index: Option<u64>,
    /// Space allocated in the pool.
    pub allocated_bytes: Option<u64>,
    /// Data mapped in the live volume.
    #[serde(default)]
    pub mapped_bytes: Option<u64>,
    /// The part of `mapped_bytes` that a clone inherits from its origin. It does not count in
    /// `allocated_bytes`.
    #[serde(default)]
    pub shared_bytes: Option<u64>,
    /// Space that only snapshots hold.
    #[serde(default)]
    pub snapshot_bytes: Option<u64>,
    /// Progress of freeing the blocks of deleted snapshots. `None` if there are none to free.
    #[serde(default)]
    pub clearing_percent: Option<u32>,
    /// Acknowledged payload that the leader still has to send to the replica.
    #[serde(default)]
    pub lag_bytes: Option<u64>,
    /// Age of the oldest acknowledged write that the replica lacks.
    #[serde(default)]
    pub lag_ms: Option<u64>,
    /// The replica's problem, if it has one.
    pub detail: String,
}

/// The health of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolState {
    /// The pool responds and its devices are healthy.
    Online,
    /// The pool responds, but a device is unhealthy or another pool has the same id.
    Degraded,
    /// The pool's process is not running, or was refused as a duplicate.
    Offline,
    /// The pool's process runs but does not respond.
    #[default]
    Unknown,
}

/// The status of a pool. The figures are live, and `None` while the pool does not respond.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PoolReport {
    /// `pool-N`
    pub name: String,
    /// The pool's UUID, if the pool has ever responded.
    pub id: Option<String>,
    /// The pool's health.
    pub state: PoolState,
    /// Why the pool is not online, or refuses new writes.
    pub detail: String,
    /// `striped` or `mirrored`.
    pub layout: Option<String>,
    /// Total space for payload.
    pub capacity_bytes: Option<u64>,
    /// Payload space in use.
    pub allocated_bytes: Option<u64>,
    /// Free payload space.
    pub free_bytes: Option<u64>,
    /// Size of the journal.
    pub journal_bytes: Option<u64>,
    /// Journal space in use.
    pub journal_used_bytes: Option<u64>,
    /// The number of replicas in the pool.
    pub replicas: Option<u64>,
    /// The pool's devices.
    pub devices: Vec<DeviceReport>,
    /// All bytes written to the devices since the pool started.
    pub device_bytes_written: Option<u64>,
    /// The part of `device_bytes_written` that preallocated a sparse file.
    pub prepare_bytes_written: Option<u64>,
    /// The part of `device_bytes_written` that is payload.
    pub payload_bytes_written: Option<u64>,
    /// The part of `device_bytes_written` that went to checkpoints.
    pub checkpoint_bytes_written: Option<u64>,
    /// The number of device flushes since the pool started.
    pub device_flushes: Option<u64>,
    /// Damaged blocks repaired from other replicas since the pool started.
    #[serde(default)]
    pub mended_blocks: Option<u64>,
    /// Whether new writes are refused for lack of free space.
    #[serde(default)]
    pub read_only: Option<bool>,
    /// Allocated space that belongs to no volume: blocks that are being freed, and blocks of
    /// deleted volumes that clones still share.
    #[serde(default)]
    pub deleted_bytes: Option<u64>,
    /// Closed to replicas by `ballast pool drain`.
    #[serde(default)]
    pub draining: bool,
}

/// How the block maps of a volume's replicas compare. The lists have pool names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VerificationReport {
    /// The log entry at which they were compared.
    pub index: u64,
    /// The majority. Empty if the replicas differ and there is none.
    pub agreeing: Vec<String>,
    /// These are rebuilt, if there is a majority.
    pub differing: Vec<String>,
    /// Unreachable, being rebuilt, or of an older version.
    pub unchecked: Vec<String>,
}

/// What a salvage keeps and what it discards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvageReport {
    /// The survivor's last log entry.
    pub last_index: u64,
    /// The pool of each other member, and its last log entry if it runs.
    pub others: Vec<(String, Option<u64>)>,
}

/// The progress of a change to a volume's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairProgress {
    /// The volume has the wanted number of replicas, and all are current.
    Done {
        /// The number of replicas.
        replicas: usize,
    },
    /// A step is in progress, as described.
    Working(String),
    /// No step is currently possible, for the given reason.
    Blocked(String),
}

/// One device of a pool. Size and health are unknown while the pool does not respond.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeviceReport {
    /// The device's path.
    pub path: String,
    /// The device's size.
    pub bytes: Option<u64>,
    /// Whether the pool can use the device.
    pub healthy: Option<bool>,
    /// The device's problem, if it has one.
    pub detail: String,
    /// Blocks that could not be read or were damaged, since the pool's start.
    #[serde(default)]
    pub bad_blocks: Option<u64>,
}

macro_rules! display_as_debug {
    ($($name:ty),*) => { $(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                // `pad` keeps column widths working.
                f.pad(&format!("{self:?}"))
            }
        }
    )* };
}
display_as_debug!(VolumeState, PoolState, ProcessState, ProcessKind);
