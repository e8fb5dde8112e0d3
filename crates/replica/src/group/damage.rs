//! Retries the repair of a replica's damaged blocks, and finds the ranges that they affect.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::Lba;
use ballast_api::control::DamagedRange;
use ballast_pool::Replica;
use tokio::time::Instant;

use crate::model::rewind::point::Point;
use crate::storage::state_machine::VolumeView;
use crate::transport::directory::Directory;
use crate::transport::repair::repair;

/// A member with a good copy may have returned, or the block may have been overwritten.
const RETRY_EVERY: Duration = Duration::from_secs(10);
const MAX_RANGES: usize = 64;

#[derive(Default)]
struct Found {
    /// The known damage after the last review, and when that ended.
    reviewed: Option<(Vec<(Lba, u32)>, Instant)>,
    ranges: Vec<DamagedRange>,
    blocks: u64,
}

/// The damage of one replica that its status shows.
#[derive(Default)]
pub(super) struct Damage(Mutex<Found>);

impl Damage {
    fn found(&self) -> MutexGuard<'_, Found> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first ranges, and the number of blocks.
    pub(super) fn report(&self) -> (Vec<DamagedRange>, u64) {
        let found = self.found();
        (found.ranges.clone(), found.blocks)
    }

    pub(super) fn needs_review(&self, store: &Replica) -> bool {
        let known = store.known_damage();
        match &self.found().reviewed {
            Some((reviewed, at)) => *reviewed != known || (!known.is_empty() && at.elapsed() >= RETRY_EVERY),
            None => !known.is_empty(),
        }
    }

    pub(super) async fn review(&self, store: &Replica, view: &VolumeView, directory: &Directory) {
        let (mut remaining, mut lost, mut blocks) = (Vec::new(), BTreeSet::new(), 0);
        let known = store.known_damage();
        if let Some(last) = store.log_state().last {
            // A placeholder in the log is found only once it is written.
            _ = store.wait_durable(last.index).await;
        }
        for (lba, crc) in known {
            if matches!(repair(store, directory, lba, crc).await, Ok(true)) {
                store.forget_damage(lba, crc);
                continue;
            }
            remaining.push((lba, crc));
            // A block that only the log still has harms no reader.
            let views = store.damaged_views(lba, crc).await.unwrap_or_default();
            blocks += u64::from(!views.is_empty());
            lost.extend(views.into_iter().map(|snapshot| (snapshot, lba.0)));
        }
        let (lost, snapshots) = (Vec::from_iter(lost), view.stored_snapshots());
        let ranges = lost.chunk_by(|a, b| a.0 == b.0 && a.1 + 1 == b.1).take(MAX_RANGES).map(|run| {
            let name = |id| {
                let named = snapshots.iter().find(|(_, stored)| *stored == id).map(|(note, _)| note.name.clone());
                named.unwrap_or_else(|| Point::of(id).map_or_else(|| id.to_string(), |_| "(rewind history)".to_owned()))
            };
            DamagedRange { snapshot: run[0].0.map(name).unwrap_or_default(), lba: run[0].1, blocks: run.len() as u64 }
        });
        *self.found() = Found { reviewed: Some((remaining, Instant::now())), ranges: ranges.collect(), blocks };
    }
}
