//! After each checkpoint of the pool: tells openraft, then lets it drop what `retention.rs` does not want to keep of the log that the
//! checkpoint covers. While an image is being sent, all behind it stays.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, VolumeId};
use ballast_pool::Replica;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::member::group_view;
use crate::raft::codec::log_id_of;
use crate::raft::pipeline::Purge;
use crate::raft::settings;
use crate::raft::types::Raft;
use crate::retention::{HeldForImages, Log, Space, keep};
use crate::snapshot::Sending;

/// Taking note of a checkpoint is a message to the Raft core and back.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(5);

/// How often it is looked whether the log is still held for others.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// How often it is looked whether an idle volume holds more than its share, which gets smaller with each new volume.
const LOOK_AT_SHARE: Duration = Duration::from_secs(15);

/// Who has answered something that was sent within this time reads the log, or will go on in a moment. Behind a busy disk answers come late.
const READS: Duration = Duration::from_secs(10);

/// What others want of the log, and are to know of it.
pub(crate) struct Signals {
    /// Somebody needs the first entry to go.
    pub asked: Arc<Notify>,
    /// An entry that has to go, see `LogStore::unreadable`.
    pub unreadable: watch::Sender<u64>,
    /// What goes.
    pub purging: watch::Sender<Purge>,
}

/// Runs as long as the member.
pub(crate) async fn keep_house(volume: VolumeId, store: Replica, raft: Raft, sending: Sending, signals: Signals) {
    let Signals { asked, unreadable, purging } = signals;
    let mut damaged = unreadable.subscribe();
    let mut checkpoints = store.checkpointed();
    let mut snapshots = raft.watch_snapshot_progress();
    // The log has what could have been purged.
    let mut is_held = false;
    // How long the log was when the last image had been sent: so much is to be read behind it, and so much would be behind the next one.
    let mut behind_image = 0;
    // After a crash the last checkpoint may have the state of before it, which was made anew from the log since: until the next one has it, the log
    // is needed for that.
    let mut is_state_saved = false;
    loop {
        let changed = tokio::select! {
            changed = checkpoints.changed() => changed.is_ok(),
            () = asked.notified() => store.checkpoint().await.is_ok(),
            Ok(()) = damaged.changed() => {
                let is_gone = *damaged.borrow() == 0;
                is_gone || store.checkpoint().await.is_ok()
            }
            () = tokio::time::sleep(LOOK_AGAIN), if is_held => true,
            () = tokio::time::sleep(LOOK_AT_SHARE), if !is_held => {
                let covered = checkpoints.borrow().map_or(0, |mark| mark.index);
                if tail(&store, covered) <= first(&store) {
                    continue;
                }
                true
            }
        };
        if !changed {
            // The replica was deleted, or the pool has failed; this task is about to be ended.
            return;
        }
        let Some(covered) = *checkpoints.borrow_and_update() else { continue };
        let gone = first(&store);
        unreadable.send_if_modified(|entry| *entry < gone && std::mem::take(entry) > 0);
        let lost = *damaged.borrow();
        let (has_room, usual) = (space(&store).is_enough(), settings::HOLD_ENTRIES / share(&store).0);
        let behind = || covered.index.saturating_sub(first(&store));
        let stopped = |error: String| tracing::warn!(%volume, error, "the Raft member has stopped");
        let group = {
            let now = Instant::now();
            group_view(&raft.metrics().borrow_watched(), now.checked_sub(READS).unwrap_or(now))
        };
        // What stays without an image and without those that read is not held for it.
        let log = log(&store, covered.index);
        let least = keep(&log, group.as_ref()).from;
        let held = |at: u64| held_for_images(&store, &sending, least.saturating_sub(at + 1));
        let mut image = sending.at().filter(|at| lost <= *at && held(*at).can_stay());
        if image.is_none() && sending.at().is_some() {
            if sending.release() {
                tracing::info!(%volume, entries = behind(), "the log is not kept for an image any longer; what is written meanwhile is sent after it");
            }
            // Those that are about to end.
            image = sending.at().filter(|at| lost <= *at && held(*at).can_stay_to_the_end());
        }
        if let Some(at) = image {
            // Of several, the longest.
            behind_image = covered.index.saturating_sub(at).max(behind_image);
        } else if sending.holds(store.held_for_readers()) > 0
            && !held(sending.at().unwrap_or(least)).can_stay_to_the_end()
        {
            tracing::warn!(%volume, "an image of the volume is given up: the pool has no room for what was overwritten since it began");
            sending.give_up();
        }
        // Also while an image is under way: it may be the second one, and nothing but what the last snapshot covers can go.
        if let Err(error) = raft.trigger().snapshot().await {
            return stopped(error.to_string());
        }
        let limit = if has_room { usual.max(2 * behind_image).min(memory_left(&store)) } else { 0 };
        let kept = keep(&Log { limit, ..log }, group.as_ref());
        is_held = kept.is_held || lost > 0 || sending.is_sending() || !has_room;
        // Whoever reads may seem to be away for a moment.
        if !is_held && behind() < usual {
            behind_image = 0;
        }
        // What a clone began with is in no entry. With its first entry gone, new members are filled by an image of the volume.
        let from = if store.began_as_clone() { kept.from.max(1) } else { kept.from };
        let from = if lost > 0 { from.max(lost + 1).min(covered.index + 1) } else { from };
        let Some(upto) = from.checked_sub(1) else { continue };
        // openraft only purges what its snapshot covers, so the snapshot must have been taken note of.
        let goal = Some(log_id_of(&covered));
        let noted = snapshots.wait_until_ge(&goal);
        let is_noted = tokio::time::timeout(SNAPSHOT_WAIT, noted).await.is_ok();
        // Another image may have begun meanwhile, and the one from above may have ended, whose receiver has still to read on.
        let begun = sending.at().filter(|at| lost <= *at);
        let upto = upto.min(image.unwrap_or(u64::MAX)).min(begun.unwrap_or(u64::MAX));
        if !is_state_saved && store.checkpoint().await.is_err() {
            return;
        }
        is_state_saved = true;
        if let Err(error) = raft.trigger().purge_log(upto).await {
            return stopped(error.to_string());
        }
        // Who is given up for what does not go would only come again.
        if is_noted {
            purging.send_replace(Purge { upto, is_urgent: !has_room || kept.gives_up || lost > 0 });
        }
    }
}

/// The first entry of the log.
fn first(store: &Replica) -> u64 {
    store.log_state().purged.map_or(0, |mark| mark.index + 1)
}

/// Replicas of the pool, and the blocks that the log of each may have of it.
fn share(store: &Replica) -> (u64, u64) {
    let replicas = store.pool().replicas().len().max(1) as u64;
    (replicas, store.pool().stats().capacity_bytes / BLOCK_SIZE as u64 / settings::KEEP_SHARE / replicas)
}

/// Entries that every replica of the pool may retain. Half of the log memory is divided evenly; the
/// rest is for the volumes whose followers are catching up.
fn memory_share(store: &Replica) -> u64 {
    store.pool().max_log_entries() / 2 / share(store).0
}

/// Entries that this replica may retain beside those that the others have now.
fn memory_left(store: &Replica) -> u64 {
    let own = store.log_state().last.map_or(0, |last| last.index + 1).saturating_sub(first(store));
    let others = store.pool().stats().log_entries.saturating_sub(own);
    store.pool().max_log_entries().saturating_sub(others).max(memory_share(store))
}

/// The first entry to keep for replicas that were away for a moment.
fn tail(store: &Replica, covered: u64) -> u64 {
    store.first_of_tail(
        covered,
        settings::KEEP_ENTRIES.min(memory_share(store)),
        share(store).1.min(settings::KEEP_BLOCKS),
    )
}

/// The log as `retention.rs` wants to know it, with nothing for those that are reading.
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

/// What is kept for the images that are being sent, and for nobody else. `entries`: of the log.
fn held_for_images(store: &Replica, sending: &Sending, entries: u64) -> HeldForImages {
    let (stats, usage) = (store.pool().stats(), store.usage());
    HeldForImages {
        entries,
        log_bytes: if entries > 0 { usage.log * BLOCK_SIZE as u64 } else { 0 },
        overwritten_bytes: sending.holds(store.held_for_readers()) * BLOCK_SIZE as u64,
        all_entries: stats.log_entries,
        max_entries: Some(store.pool().max_log_entries()),
        all_log_bytes: stats.log_bytes,
        room_bytes: space(store).room(),
        replicas: share(store).0,
    }
}
