//! Timing and limits of a volume's Raft group.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

/// The interval between a leader's heartbeats, until its group goes quiet (`model/idle.rs`).
pub const HEARTBEAT_MS: u64 = 500;

/// A follower that hears nothing for [`ELECTION_MAX_MS`] (the leader's lease) plus a random time in
/// this range requests votes: 1.6 to 2.4 s after the leader's machine vanishes. When the leader's
/// *process* dies, its connections break, and the followers request votes as soon as the lease ends
/// (`server/departure.rs`): after 0.7 to 1.3 s. An initiator must not see more than 3 s; the kill
/// test measures 1.3 s on average.
pub const ELECTION_MIN_MS: u64 = 900;
/// See [`ELECTION_MIN_MS`]; also the length of the leader's lease.
pub const ELECTION_MAX_MS: u64 = 1200;

/// How long a follower may wait to be told that what it has is committed. openraft tells at once, with a message of its
/// own, when there is no entry to send along: for one write at a time that doubles the messages. Nobody waits for it:
/// reads go to the leader, and a new leader commits what it has by an entry of its own.
pub(crate) const COMMIT_DELAY: Duration = Duration::from_millis(10);

/// Entries kept after a checkpoint covers them, so that a replica that was briefly offline catches
/// up from the log and needs no rebuild.
pub const KEEP_ENTRIES: u64 = 8192;

/// Blocks that those entries may hold: they stay in the pool although the volume may not need them any more.
/// 128 MiB for each busy volume, and less where the pool is small for its volumes ([`KEEP_SHARE`]).
pub const KEEP_BLOCKS: u64 = 32768;

/// All volumes together may hold one in so many blocks of a pool that way. It is less than what a
/// pool over its threshold has left, so that the threshold comes first.
pub const KEEP_SHARE: u64 = 16;

/// Entries kept at most for followers that are reading the log, in all replicas of a pool: some 300
/// bytes of memory each.
pub const HOLD_ENTRIES: u64 = 4 << 20;

/// The most entries retained for rebuilds in flight, across all replicas of a pool. Tests lower it
/// so that they need fewer writes.
pub static REBUILD_ENTRIES: AtomicU64 = AtomicU64::new(HOLD_ENTRIES / 2);

/// Blocks of one volume that a leader acknowledges before its own disk has them: 16 MiB.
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
        // A follower is served from the log for as long as the log has what it needs.
        replication_lag_threshold: u64::MAX / 2,
        install_snapshot_timeout: 3_600_000,
        // A follower may have lost entries that it had acknowledged (model/recovery.rs).
        allow_log_reversion: Some(true),
        // The core must not block on a slow disk while writes are acknowledged ahead of it.
        state_machine_channel_size: Some(2 * AHEAD_BLOCKS),
        enable_pre_vote: Some(true),
        // A leader that restarts must win an election: its lease may have gone to another one meanwhile.
        enable_leader_restore: Some(false),
        backoff: "20ms 50ms 100ms ..500ms".to_owned(),
        ..Config::default()
    })
}
