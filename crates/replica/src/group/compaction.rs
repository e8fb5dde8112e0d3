//! Log compaction.
//!
//! After each pool checkpoint, this task builds a Raft snapshot and purges the part of the log that
//! the checkpoint covers and `model/retention.rs` does not keep. Entries that follow a rebuild in
//! flight are retained.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, VolumeId};
use ballast_pool::Replica;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::metrics::group_view;
use crate::model::codec::log_id_of;
use crate::model::retention::{HeldForRebuilds, Log, Space, keep};
use crate::model::settings;
use crate::rebuild::transfers::Transfers;
use crate::replication::pipeline::Purge;
use crate::storage::Raft;

/// Building a Raft snapshot from a checkpoint takes one round trip to the Raft core.
const RAFT_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);

/// How often to check whether the log is still held for other replicas.
const HOLD_POLL: Duration = Duration::from_secs(2);

/// How often to check whether an idle volume exceeds its share, which each new volume reduces.
const SHARE_POLL: Duration = Duration::from_secs(15);

/// A follower counts as reading the log if it acknowledged a message sent within this time. Busy
/// disks delay acknowledgements.
const READER_TIMEOUT: Duration = Duration::from_secs(10);

/// Channels between compaction and the replication streams.
pub(crate) struct Signals {
    /// Requests a purge of the first entry.
    pub requested: Arc<Notify>,
    /// An entry that must be purged; see `LogStore::unreadable`.
    pub unreadable: watch::Sender<u64>,
    /// Announces each purge.
    pub purging: watch::Sender<Purge>,
}

/// Runs until the member stops.
pub(crate) async fn compact_log(volume: VolumeId, store: Replica, raft: Raft, transfers: Transfers, signals: Signals) {
    let Signals { requested, unreadable, purging } = signals;
    let mut damaged = unreadable.subscribe();
    let mut checkpoints = store.checkpointed();
    let mut raft_snapshots = raft.watch_snapshot_progress();
    // The log retains entries that could have been purged.
    let mut is_held = false;
    // The length of the log when the last rebuild ended. Its receiver has that much to read, and
    // the next rebuild would leave as much.
    let mut rebuild_backlog = 0;
    // After a crash, the last checkpoint may hold an older volume state, and the current one was
    // recovered from the log. The log is needed until another checkpoint saves that state.
    let mut is_state_saved = false;
    let mut must_purge_first = false;
    loop {
        let changed = tokio::select! {
            changed = checkpoints.changed() => changed.is_ok(),
            () = requested.notified() => {
                must_purge_first = true;
                store.checkpoint().await.is_ok()
            }
            Ok(()) = damaged.changed() => {
                let is_purged = *damaged.borrow() == 0;
                is_purged || store.checkpoint().await.is_ok()
            }
            () = tokio::time::sleep(HOLD_POLL), if is_held => true,
            () = tokio::time::sleep(SHARE_POLL), if !is_held => {
                let covered = checkpoints.borrow().map_or(0, |mark| mark.index);
                if tail(&store, covered) <= first(&store) {
                    continue;
                }
                true
            }
        };
        if !changed {
            // The replica was deleted or the pool has faulted; this task is about to be aborted.
            return;
        }
        let Some(covered) = *checkpoints.borrow_and_update() else { continue };
        let first_index = first(&store);
        unreadable.send_if_modified(|entry| *entry < first_index && std::mem::take(entry) > 0);
        let lost = *damaged.borrow();
        let (has_space, usual) = (space(&store).is_enough(), settings::HOLD_ENTRIES / share(&store).0);
        let behind = || covered.index.saturating_sub(first(&store));
        let stopped = |error: String| tracing::warn!(%volume, error, "Raft member stopped");
        let group = {
            let now = Instant::now();
            group_view(&raft.metrics().borrow_watched(), now.checked_sub(READER_TIMEOUT).unwrap_or(now))
        };
        // Entries that are kept even without rebuilds and readers are not charged to a rebuild.
        let log = log(&store, covered.index);
        let retained_from = keep(&log, group.as_ref()).from;
        let held = |at: u64| held_for_rebuilds(&store, &transfers, retained_from.saturating_sub(at + 1));
        let mut rebuild = transfers.at().filter(|at| lost <= *at && held(*at).can_retain());
        if rebuild.is_none() && transfers.at().is_some() {
            if transfers.release() {
                tracing::info!(%volume, entries = behind(), "log released during a rebuild; newer writes will be sent in another round");
            }
            // Only rebuilds that are about to end remain.
            rebuild = transfers.at().filter(|at| lost <= *at && held(*at).can_retain_until_done());
        }
        if let Some(at) = rebuild {
            // With several rebuilds, take the longest backlog.
            rebuild_backlog = covered.index.saturating_sub(at).max(rebuild_backlog);
        } else if transfers.holds(store.held_for_readers()) > 0
            && !held(transfers.at().unwrap_or(retained_from)).can_retain_until_done()
        {
            tracing::warn!(%volume, "rebuild aborted: no free space for the blocks overwritten since it started");
            transfers.give_up();
        }
        // Also during a rebuild: it may not be the first, and only entries covered by the last Raft
        // snapshot can be purged.
        if let Err(error) = raft.trigger().snapshot().await {
            return stopped(error.to_string());
        }
        let limit = if has_space { usual.max(2 * rebuild_backlog).min(memory_left(&store)) } else { 0 };
        let kept = keep(&Log { limit, ..log }, group.as_ref());
        is_held = kept.is_held || lost > 0 || transfers.is_sending() || !has_space;
        // A reader may briefly appear to be offline.
        if !is_held && behind() < usual {
            rebuild_backlog = 0;
        }
        // No entry holds a clone's initial contents, or a volume's initial size. Purging the first entry
        // forces new members to be rebuilt.
        let from = if store.began_as_clone() || must_purge_first { kept.from.max(1) } else { kept.from };
        let from = if lost > 0 { from.max(lost + 1).min(covered.index + 1) } else { from };
        let Some(upto) = from.checked_sub(1) else { continue };
        // openraft purges only what its Raft snapshot covers, so wait for that snapshot.
        let goal = Some(log_id_of(&covered));
        let snapshot_built = raft_snapshots.wait_until_ge(&goal);
        let has_snapshot = tokio::time::timeout(RAFT_SNAPSHOT_TIMEOUT, snapshot_built).await.is_ok();
        // Another rebuild may have started meanwhile. The one above may have ended, but its
        // receiver still has to read the log.
        let newly_started = transfers.at().filter(|at| lost <= *at);
        let upto = upto.min(rebuild.unwrap_or(u64::MAX)).min(newly_started.unwrap_or(u64::MAX));
        if !is_state_saved && store.checkpoint().await.is_err() {
            return;
        }
        is_state_saved = true;
        if let Err(error) = raft.trigger().purge_log(upto).await {
            return stopped(error.to_string());
        }
        // Dropping a follower for entries that are not purged would only make it reconnect.
        if has_snapshot {
            purging.send_replace(Purge { upto, is_urgent: !has_space || kept.drops_follower || lost > 0 });
        }
    }
}

/// The first entry of the log.
fn first(store: &Replica) -> u64 {
    store.log_state().purged.map_or(0, |mark| mark.index + 1)
}

/// The number of replicas in the pool, and the blocks that each one's log may hold.
fn share(store: &Replica) -> (u64, u64) {
    let replicas = store.pool().replicas().len().max(1) as u64;
    (replicas, store.pool().stats().capacity_bytes / BLOCK_SIZE as u64 / settings::KEEP_SHARE / replicas)
}

/// Entries that every replica of the pool may retain. Half of the log memory is divided evenly; the
/// rest is for the volumes whose followers are catching up.
fn memory_share(store: &Replica, replicas: u64) -> u64 {
    store.pool().max_log_entries() / 2 / replicas
}

/// Entries that this replica may retain, given the current logs of the pool's other replicas.
fn memory_left(store: &Replica) -> u64 {
    let own = store.log_state().last.map_or(0, |last| last.index + 1).saturating_sub(first(store));
    let others = store.pool().stats().log_entries.saturating_sub(own);
    store.pool().max_log_entries().saturating_sub(others).max(memory_share(store, share(store).0))
}

/// The first entry to keep for replicas that were briefly offline.
fn tail(store: &Replica, covered: u64) -> u64 {
    // Blocks of deleted snapshots count towards the threshold until their entries are purged.
    if store.gc_awaits_purge() && store.pool().is_short_of_space() {
        return covered + 1;
    }
    let (replicas, blocks) = share(store);
    let entries = settings::KEEP_ENTRIES.min(memory_share(store, replicas));
    store.first_of_tail(covered, entries, blocks.min(settings::KEEP_BLOCKS))
}

/// The input for the retention policy, with no allowance for readers.
fn log(store: &Replica, covered: u64) -> Log {
    Log { purged: store.log_state().purged.map_or(0, |mark| mark.index), covered, tail: tail(store, covered), limit: 0 }
}

fn space(store: &Replica) -> Space {
    let (stats, usage) = (store.pool().stats(), store.usage());
    let bytes = |blocks: u64| blocks * BLOCK_SIZE as u64;
    Space {
        free_bytes: stats.free_bytes,
        all_log_bytes: stats.log_bytes,
        log_bytes: bytes(usage.log),

        replicas: share(store).0,
    }
}

/// The entries and space retained only for rebuilds in flight. `entries` counts log entries.
fn held_for_rebuilds(store: &Replica, transfers: &Transfers, entries: u64) -> HeldForRebuilds {
    let (stats, usage) = (store.pool().stats(), store.usage());
    HeldForRebuilds {
        entries,
        log_bytes: if entries > 0 { usage.log * BLOCK_SIZE as u64 } else { 0 },
        overwritten_bytes: transfers.holds(store.held_for_readers()) * BLOCK_SIZE as u64,
        all_entries: stats.log_entries,
        max_entries: Some(store.pool().max_log_entries()),
        all_log_bytes: stats.log_bytes,
        budget_bytes: space(store).budget(),
        replicas: share(store).0,
    }
}
