//! Timing and limits of a volume's Raft group.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy, StepDownPolicy};

/// The interval between a leader's heartbeats, until its group goes quiet (`model/idle.rs`).
pub const HEARTBEAT_MS: u64 = 500;

/// A follower that receives nothing for [`ELECTION_MAX_MS`] (the leader's lease) plus a random time
/// in this range requests votes: 1.6 to 2.4 s after the leader's machine vanishes. When the
/// leader's *process* dies, its connections break, and the followers request votes as soon as the
/// lease ends (`server/departure.rs`): after 0.7 to 1.3 s. An initiator must not see more than 3 s;
/// the kill test measures 1.3 s on average.
pub const ELECTION_MIN_MS: u64 = 900;
/// See [`ELECTION_MIN_MS`]; also the length of the leader's lease.
pub const ELECTION_MAX_MS: u64 = 1200;

/// The longest delay before a follower is sent the commit index. Without an entry to carry it,
/// openraft sends it immediately in a separate message, which doubles the messages at a queue depth
/// of 1. Nothing waits for the notice: reads go to the leader, and a new leader commits its log by
/// appending an entry of its own.
pub(crate) const COMMIT_DELAY: Duration = Duration::from_millis(10);

/// Entries kept after a checkpoint covers them, so that a replica that was briefly offline catches
/// up from the log and needs no rebuild.
pub const KEEP_ENTRIES: u64 = 8192;

/// The most blocks that the entries of [`KEEP_ENTRIES`] may reference. These blocks stay allocated
/// even if the volume has overwritten them. This is 128 MiB for each busy volume, and less in a
/// pool that is small for its number of volumes ([`KEEP_SHARE`]).
pub const KEEP_BLOCKS: u64 = 32768;

/// The log tails of all volumes may together reference 1/`KEEP_SHARE` of a pool's blocks. This is
/// less than the space above the pool's threshold, so the threshold is reached first.
pub const KEEP_SHARE: u64 = 16;

/// The most entries retained for followers that are reading the log, across all replicas of a pool.
/// Each takes about 300 bytes of memory.
pub const HOLD_ENTRIES: u64 = 4 << 20;

/// The most entries retained for rebuilds in flight, across all replicas of a pool. Tests lower it
/// so that they need fewer writes.
pub static REBUILD_ENTRIES: AtomicU64 = AtomicU64::new(HOLD_ENTRIES / 2);

/// The most blocks of one volume that a leader acknowledges before they are on its own disk: 16
/// MiB.
pub(crate) const AHEAD_BLOCKS: u64 = 4096;

/// The configuration of every group.
pub fn config() -> Arc<Config> {
    Arc::new(Config {
        cluster_name: "ballast".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: ELECTION_MIN_MS,
        election_timeout_max: ELECTION_MAX_MS,
        // Appends are capped by bytes in the log store; this only bounds the count of tiny entries.
        max_payload_entries: 1024,
        // Raft snapshots follow the pool's checkpoints (group/compaction.rs), never an entry count.
        snapshot_policy: SnapshotPolicy::Never,
        // Purging is by entries *and* bytes, which openraft's policy cannot express;
        // group/compaction.rs triggers it.
        max_in_snapshot_log_to_keep: u64::MAX,
        // A follower replicates from the log for as long as the log has the entries that it needs.
        replication_lag_threshold: u64::MAX / 2,
        install_snapshot_timeout: 3_600_000,
        // A follower may have lost entries that it had acknowledged (model/recovery.rs).
        allow_log_reversion: Some(true),
        // The core must not block on a slow disk while writes are acknowledged ahead of it.
        state_machine_channel_size: Some(2 * AHEAD_BLOCKS),
        enable_pre_vote: Some(true),
        // A leader that restarts must win an election, because another leader may hold the lease by
        // then.
        enable_leader_restore: Some(false),
        // See group/step_down.rs.
        removed_leader_step_down: StepDownPolicy::Never,
        backoff: Some("20ms 50ms 100ms ..500ms".to_owned()),
        ..Config::default()
    })
}
