//! Status reports, used both on the control socket and as the CLI's JSON output.
//!
//! The JSON is stable: fields are added, never renamed or removed. `null` means "not known right now"; nothing here is
//! a remembered value except names, ids, sizes and device paths, which do not change.
//!
//! ```text
//! ballast status -o json
//! {"portal":"127.0.0.1:3260",
//!  "data_dir":"/path",
//!  "processes":[{"name":"pool-0","kind":"pool","pid":123,"state":"running","restarts":0,"last_exit":null}],
//!  "volumes":[{"name":"demo","id":"uuid","iqn":"iqn...:demo","size_bytes":1073741824,"state":"Healthy",
//!    "detail":"","target_state":"online","sessions":1,"epoch":3,"tolerated_losses":1,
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

use std::fmt;

use serde::{Deserialize, Serialize};

/// All of `ballast status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatusReport {
    /// Where the target listens.
    pub portal: String,
    /// The data directory.
    pub data_dir: String,
    /// The supervisor's children.
    pub processes: Vec<ProcessReport>,
    /// Volumes by name.
    pub volumes: Vec<VolumeReport>,
    /// Pools by number.
    pub pools: Vec<PoolReport>,
}

/// What kind of child a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessKind {
    /// `ballast pool serve`
    Pool,
    /// `ballast target serve`
    Target,
}

/// Where a child is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessState {
    /// It has a pid.
    Running,
    /// It died and is started again.
    Restarting,
    /// It was stopped on purpose, or not started yet.
    Stopped,
}

/// One child.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProcessReport {
    /// `pool-N` or `target`
    pub name: String,
    /// What it is.
    pub kind: ProcessKind,
    /// Its pid while it runs.
    pub pid: Option<u32>,
    /// Where it is in its life.
    pub state: ProcessState,
    /// How often it was started again.
    pub restarts: u32,
    /// How it ended the last time.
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
    /// Too few processes answered to tell.
    Unknown,
}

/// One volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeReport {
    /// Its name.
    pub name: String,
    /// Its uuid.
    pub id: String,
    /// Its iSCSI name.
    pub iqn: String,
    /// Its size.
    pub size_bytes: u64,
    /// Its health.
    pub state: VolumeState,
    /// Why it is not healthy, or a warning if it is.
    pub detail: String,
    /// What the target says: `online`, `opening`, `waiting`, `fenced`, or `unknown`.
    pub target_state: String,
    /// Connected initiators.
    pub sessions: Option<u32>,
    /// The target's epoch.
    pub epoch: Option<u64>,
    /// How many more replicas can be lost without stopping I/O.
    #[serde(default)]
    pub tolerated_losses: Option<usize>,
    /// Its copies.
    pub replicas: Vec<ReplicaReport>,
    /// The member that only votes, if it has one.
    #[serde(default)]
    pub witness: Option<ReplicaReport>,
}

/// What to do with a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubAction {
    /// Say how it is getting on.
    Status,
    /// Begin one.
    Start,
    /// Stop reading for now.
    Pause,
    /// Go on.
    Resume,
    /// End it.
    Cancel,
}

impl ScrubAction {
    /// For a pool.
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
    /// `idle`, `running` or `paused`; none when the pool did not answer.
    pub state: Option<String>,
    /// Read so far.
    pub done_bytes: u64,
    /// To read in all.
    pub total_bytes: u64,
    /// How fast.
    pub bytes_per_second: u64,
    /// How long the rest takes.
    pub remaining_s: Option<u64>,
    /// Damaged blocks found so far.
    pub damaged_blocks: u64,
    /// Those that nobody could mend.
    pub unrepaired_blocks: u64,
    /// When the last complete one ended, in seconds since 1970.
    pub last_finished_s: Option<u64>,
    /// What it found.
    pub last_damaged_blocks: Option<u64>,
    /// What nobody could mend then.
    pub last_unrepaired_blocks: Option<u64>,
    /// Why there is no answer.
    pub detail: String,
}

/// One snapshot of a volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// Its name.
    pub name: String,
    /// Its uuid.
    pub id: String,
    /// When it was taken, in milliseconds since 1970.
    pub taken_ms: u64,
    /// Size of the volume then.
    pub size_bytes: u64,
    /// Of that written.
    pub mapped_bytes: u64,
    /// What no other snapshot shows, nor the volume itself: it comes free, in each pool, when this one is deleted. Absent: not known
    /// right now.
    pub unique_bytes: Option<u64>,
}

/// One copy of a volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// Name of its pool; the uuid when no such pool is known.
    pub pool: String,
    /// Raft node id.
    pub replica: u64,
    /// `leader`, `follower`, `learner`, `candidate`, `failed`, `missing` or `unknown`.
    pub role: String,
    /// Newest entry in its map.
    pub applied_index: Option<u64>,
    /// Newest entry in its log.
    pub last_index: Option<u64>,
    /// Room it takes in its pool.
    pub allocated_bytes: Option<u64>,
    /// What the volume itself holds.
    #[serde(default)]
    pub mapped_bytes: Option<u64>,
    /// The part of that which belongs to the volume that this one is a clone of. It does not count in `allocated_bytes`.
    #[serde(default)]
    pub shared_bytes: Option<u64>,
    /// What only snapshots hold.
    #[serde(default)]
    pub snapshot_bytes: Option<u64>,
    /// How much of what deleted snapshots held has been given back.
    #[serde(default)]
    pub clearing_percent: Option<u32>,
    /// Acknowledged payload that the leader still has to send to it.
    #[serde(default)]
    pub lag_bytes: Option<u64>,
    /// Age of the oldest acknowledged write that it lacks.
    #[serde(default)]
    pub lag_ms: Option<u64>,
    /// What is wrong with it.
    pub detail: String,
}

/// The health of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolState {
    /// It answers and its devices are well.
    Online,
    /// It answers; a device is not well.
    Degraded,
    /// Its process does not run.
    Offline,
    /// Its process runs and does not answer.
    #[default]
    Unknown,
}

/// One pool. Every number is what the pool said just now.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PoolReport {
    /// `pool-N`
    pub name: String,
    /// Its uuid, once it was known.
    pub id: Option<String>,
    /// Its health.
    pub state: PoolState,
    /// Why it is not online, or takes no new writes.
    pub detail: String,
    /// `striped` or `mirrored`.
    pub layout: Option<String>,
    /// Room for payload.
    pub capacity_bytes: Option<u64>,
    /// Of it in use.
    pub allocated_bytes: Option<u64>,
    /// Of it free.
    pub free_bytes: Option<u64>,
    /// Size of the journal.
    pub journal_bytes: Option<u64>,
    /// Of it in use.
    pub journal_used_bytes: Option<u64>,
    /// Replicas it holds.
    pub replicas: Option<u64>,
    /// Its devices.
    pub devices: Vec<DeviceReport>,
    /// Everything it wrote to its devices since its start.
    pub device_bytes_written: Option<u64>,
    /// The part that only prepared a sparse file.
    pub prepare_bytes_written: Option<u64>,
    /// The part that is payload.
    pub payload_bytes_written: Option<u64>,
    /// The part that went to checkpoints.
    pub checkpoint_bytes_written: Option<u64>,
    /// Flushes of devices.
    pub device_flushes: Option<u64>,
    /// Damaged blocks that were put back from other replicas since its start.
    #[serde(default)]
    pub mended_blocks: Option<u64>,
    /// New writes are refused for lack of room.
    #[serde(default)]
    pub read_only: Option<bool>,
    /// In use, and of no volume: it is being given back, or clones need it of deleted volumes.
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

/// What a salvage keeps and what it gives up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvageReport {
    /// The survivor's last log entry.
    pub last_index: u64,
    /// The pool of each other member, and its last log entry if it runs.
    pub others: Vec<(String, Option<u64>)>,
}

/// How far a change of a volume's replicas is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairProgress {
    /// The volume has the wanted number of replicas, and all are current.
    Done {
        /// The number of replicas.
        replicas: usize,
    },
    /// What is being done.
    Working(String),
    /// Why nothing can be done now.
    Blocked(String),
}

/// One device of a pool. Size and health are unknown while the pool does not answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeviceReport {
    /// Where it is.
    pub path: String,
    /// Its size.
    pub bytes: Option<u64>,
    /// Whether the pool can use it.
    pub healthy: Option<bool>,
    /// What is wrong with it.
    pub detail: String,
    /// Blocks that could not be read or were damaged, since the pool's start.
    #[serde(default)]
    pub bad_blocks: Option<u64>,
}

macro_rules! shown_as_debug {
    ($($name:ty),*) => { $(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                // `pad` keeps column widths working.
                f.pad(&format!("{self:?}"))
            }
        }
    )* };
}
shown_as_debug!(VolumeState, PoolState, ProcessState, ProcessKind);
