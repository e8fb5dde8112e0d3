//! Timing and limits of a volume's group, each with its reason.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use openraft::{Config, SnapshotPolicy};

/// How often a leader shows an idle follower that it lives. This is the whole cost of an idle volume: 50 volumes with
/// three replicas on one machine send 200 such messages a second.
pub const HEARTBEAT_MS: u64 = 500;

/// A follower that heard nothing for [`ELECTION_MAX_MS`] (the leader's lease) plus a random time in this range asks
/// for votes: 1.6 to 2.4 s after the leader's machine vanished. When the leader's *process* dies its connections break,
/// and the followers ask as soon as the lease is over (`peer/departure.rs`): after 0.7 to 1.3 s. An initiator must not
/// see more than 3 s; the kill test measures 1.3 s on average.
pub const ELECTION_MIN_MS: u64 = 900;
/// See [`ELECTION_MIN_MS`]; also the length of the leader's lease.
pub const ELECTION_MAX_MS: u64 = 1200;

/// Entries kept in the log after a checkpoint covers them, so that a replica that was away for a moment catches up
/// from the log instead of by a snapshot.
pub const KEEP_ENTRIES: u64 = 8192;

/// Blocks that those entries may hold: they stay in the pool although the volume may not need them any more.
/// 128 MiB for each busy volume, and less where the pool is small for its volumes ([`KEEP_SHARE`]).
pub const KEEP_BLOCKS: u64 = 32768;

/// All volumes together may hold one in so many blocks of a pool that way. It is less than what a pool over its threshold has left, so that
/// the threshold comes first.
pub const KEEP_SHARE: u64 = 16;

/// Unused: a voter that is away for longer than the usual tail gets a delta rebuild.
pub const AWAY_ENTRIES: u64 = 1 << 19;

/// Entries kept at most for followers that are reading the log, in all replicas of a pool: some 300 bytes of memory each.
pub const HOLD_ENTRIES: u64 = 4 << 20;

/// Entries kept at most behind images that are being sent, in all replicas of a pool. Not a constant, so that tests need not write so much.
pub static IMAGE_ENTRIES: AtomicU64 = AtomicU64::new(HOLD_ENTRIES / 2);

/// The configuration of every group.
pub fn config() -> Arc<Config> {
    Arc::new(Config {
        cluster_name: "ballast".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: ELECTION_MIN_MS,
        election_timeout_max: ELECTION_MAX_MS,
        // Appends are capped by bytes in the log store; this only bounds the count of tiny entries.
        max_payload_entries: 1024,
        // A snapshot is tied to the pool's checkpoints (housekeeping.rs), never to a count.
        snapshot_policy: SnapshotPolicy::Never,
        // Purging is by entries *and* bytes, which openraft's own policy cannot say: housekeeping.rs asks for it.
        max_in_snapshot_log_to_keep: u64::MAX,
        // A follower is served from the log for as long as the log has what it needs.
        replication_lag_threshold: u64::MAX / 2,
        install_snapshot_timeout: 3_600_000,
        enable_pre_vote: Some(true),
        // A leader that restarts must win an election: its lease may have gone to another one meanwhile.
        enable_leader_restore: Some(false),
        backoff: "20ms 50ms 100ms ..500ms".to_owned(),
        ..Config::default()
    })
}
