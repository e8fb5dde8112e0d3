//! openraft's state machine. [`VolumeState`] decides the outcome of each committed entry, and the
//! pool's map is then updated. No data I/O.
//!
//! Invariants:
//! * Only entries that are durable on this pool are applied, so the map never points to a block
//!   that a power loss could take back.
//! * A read sees every acknowledged write, because the map is updated before the acknowledgement is
//!   sent. `early_ack.rs` has the one exception, for which reads wait.
//! * A Raft snapshot is a marker, not a copy. It states that the pool's newest checkpoint holds
//!   everything up to an index, so the log before it may be purged. Contents are sent only when a
//!   replica needs a rebuild.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::standby::is_internal;
use ballast_api::{BlockCount, Epoch, SnapshotId, TargetId};
use ballast_pool::{LogMark, Replica};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::time::Instant;

use super::digests::{Digests, Job};
use super::early_ack::EarlyAcks;
use super::log_store::to_io;
use super::raft_snapshot::{RebuildData, Snapshot};
use crate::model::codec::{decode_full_state, encode_full_state, entry_of, log_id_of, mark_of};
use crate::model::lag::Timeline;
use crate::model::rewind::note::Policy;
use crate::model::rewind::point::Point;
use crate::model::rewind::wipe;
use crate::model::term_ends::TermEnds;
use crate::model::types::{Config, LogId, SnapshotMeta, StoredMembership};
use crate::model::volume::{Command, Outcome, SnapshotNote, VolumeState};

/// Entries per map update while catching up; bounds the delayed acknowledgements.
const APPLY_BATCH: usize = 512;

/// Epoch, owner, capacity, the target's state and members as of an index.
#[derive(Clone, Debug, Default)]
struct Version {
    /// The first index at which this version is valid.
    index: u64,
    volume: VolumeState,
    membership: StoredMembership,
    term_ends: TermEnds,
}

impl Version {
    fn decode(index: u64, state: &[u8]) -> Result<Self, io::Error> {
        let (volume, membership, term_ends) = decode_full_state(state).map_err(io::Error::other)?;
        Ok(Self { index, volume, membership, term_ends })
    }

    fn encode(&self) -> Bytes {
        encode_full_state(&self.volume, &self.membership, &self.term_ends)
    }
}

/// The applied state of a volume, which the services read concurrently with the state machine.
pub struct VolumeView {
    /// The newest applied epoch; checked by every read.
    epoch: AtomicU64,
    /// The capacity set by `Grow`; 0 if the volume has never grown.
    blocks: AtomicU64,
    /// Incremented when a rollback starts and when it ends. Odd in between, while the map is
    /// neither the old nor the new one.
    rollbacks: AtomicU64,
    /// Versions back to the newest checkpoint, so that its Raft snapshot can be built. There are
    /// few: one for each term, takeover, membership change and saved target state.
    versions: Mutex<VecDeque<Version>>,
    /// The newest applied rewind policy; checked by every write.
    policy: Mutex<Option<Policy>>,
    is_incomplete: AtomicBool,
    timeline: Mutex<Timeline>,
}

impl VolumeView {
    /// The newest applied epoch.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    /// The target that holds the newest applied epoch.
    pub fn owner(&self) -> Option<TargetId> {
        self.newest().volume.owner
    }

    /// What the targets have stored for their successors.
    pub(crate) fn target_state(&self) -> bytes::Bytes {
        self.versions().back().map(|newest| newest.volume.target_state.clone()).unwrap_or_default()
    }

    /// The volume's snapshots, oldest first.
    pub fn snapshots(&self) -> Vec<SnapshotNote> {
        self.listed_snapshots().into_iter().map(|(note, _)| note).collect()
    }

    /// Like [`Self::snapshots`], each with its [`Self::stored_id`].
    pub(crate) fn listed_snapshots(&self) -> Vec<(SnapshotNote, SnapshotId)> {
        self.stored_snapshots().into_iter().filter(|(note, _)| wipe::pinned_point(note.id).is_none()).collect()
    }

    /// The point that is pinned because a wipe followed it.
    pub(crate) fn before_wipe(&self) -> Option<Point> {
        self.versions().back()?.volume.snapshots.iter().find_map(|note| wipe::pinned_point(note.id))
    }

    /// [`Self::listed_snapshots`], and the pin of [`Self::before_wipe`].
    pub(crate) fn stored_snapshots(&self) -> Vec<(SnapshotNote, SnapshotId)> {
        self.versions().back().map(|newest| newest.volume.user_snapshots().collect()).unwrap_or_default()
    }

    /// See [`VolumeState::has_spare_steps`].
    pub(crate) fn has_spare_steps(&self) -> bool {
        self.versions().back().is_some_and(|newest| newest.volume.has_spare_steps())
    }

    /// See [`VolumeState::shipping_snapshots`].
    pub(crate) fn shipping_snapshots(&self) -> Vec<SnapshotId> {
        self.versions().back().map(|newest| newest.volume.shipping_snapshots().collect()).unwrap_or_default()
    }

    /// The id under which the pool has a snapshot. It differs for one that was made from a past second.
    pub fn stored_id(&self, id: SnapshotId) -> SnapshotId {
        self.stored_snapshots().into_iter().find(|(note, _)| note.id == id).map_or(id, |(_, stored)| stored)
    }

    /// `None` if the volume never had a rewind window.
    pub(crate) fn policy(&self) -> Option<Policy> {
        *self.policy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The capacity set by `Grow`; 0 if the volume has never grown.
    pub fn blocks(&self) -> BlockCount {
        BlockCount(self.blocks.load(Ordering::Acquire))
    }

    /// See [`VolumeState::is_incomplete`].
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(Ordering::Acquire)
    }

    pub(crate) fn has_grown(&self) -> bool {
        self.blocks().0 > 0
    }

    /// A counter that is odd during a rollback, and is higher afterwards. A read during which it
    /// changes may mix old and new blocks.
    pub fn rollbacks(&self) -> u64 {
        self.rollbacks.load(Ordering::Acquire)
    }

    /// The time since entry `index` was applied.
    pub(crate) fn age(&self, index: u64) -> Duration {
        self.timeline().age(index, Instant::now())
    }

    fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn versions(&self) -> MutexGuard<'_, VecDeque<Version>> {
        // The list is replaced in single steps; a panic elsewhere cannot leave it half changed.
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn newest(&self) -> Version {
        self.versions().back().cloned().unwrap_or_default()
    }

    fn at(&self, index: u64) -> Version {
        self.versions().iter().rev().find(|version| version.index <= index).cloned().unwrap_or_default()
    }

    fn push(&self, version: Version, forget_below: u64) {
        self.epoch.store(version.volume.epoch.0, Ordering::Release);
        self.blocks.store(version.volume.blocks.0, Ordering::Release);
        self.is_incomplete.store(version.volume.is_incomplete(), Ordering::Release);
        *self.policy.lock().unwrap_or_else(PoisonError::into_inner) = version.volume.policy();
        let mut versions = self.versions();
        versions.push_back(version);
        while versions.len() > 1 && versions[1].index <= forget_below {
            versions.pop_front();
        }
    }
}

/// The state machine of one replica.
pub struct StateMachine {
    replica: Replica,
    view: Arc<VolumeView>,
    /// The last entry that `view` reflects. The pool may be further ahead, because the worker of a
    /// member that has just stopped finishes its batch. The pool then refuses to apply those
    /// entries again, and the member restarts.
    applied: Option<LogId>,
    early: Arc<EarlyAcks>,
    digests: Digests,
    hashing: Option<Job>,
    /// The view's newest version, left by the last `apply`. Cloning it copies the members and every snapshot's note.
    newest: Option<Version>,
}

impl StateMachine {
    /// Resumes from the pool's recovery: the checkpoint's state plus the entries applied since.
    ///
    /// The recovered state is passed to the pool first. The next checkpoint must include it,
    /// because the entries that it came from may then be purged.
    pub async fn open(replica: Replica) -> Result<Self, io::Error> {
        let (mark, blob) = replica.state_at_checkpoint();
        let mut version = Version { index: mark.map_or(0, |mark| mark.index), ..Version::default() };
        if let Some(blob) = blob {
            version = Version::decode(version.index, &blob)?;
        }
        let view = Arc::new(VolumeView {
            epoch: AtomicU64::new(0),
            blocks: AtomicU64::new(0),
            rollbacks: AtomicU64::new(0),
            versions: Mutex::new(VecDeque::new()),
            policy: Mutex::default(),
            is_incomplete: AtomicBool::new(false),
            timeline: Mutex::new(Timeline::new(Instant::now())),
        });
        view.push(version.clone(), 0);
        let applied = replica.applied();
        if let Some(applied) = applied {
            let first = mark.map_or(0, |mark| mark.index + 1);
            // Writes change nothing besides the map, which the pool's recovery has brought up to date.
            for record in replica.records_without_data(first..applied.index + 1) {
                let entry = entry_of(record).map_err(io::Error::other)?;
                let before = (version.volume.clone(), version.membership.clone());
                let previous = entry.log_id.index.checked_sub(1).and_then(|index| replica.log_mark(index));
                let ends_term = version.term_ends.observe(previous.as_ref().map(log_id_of), entry.log_id);
                match &entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Normal(command) => _ = version.volume.apply(command),
                    EntryPayload::Membership(membership) => {
                        version.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                    }
                }
                if ends_term || before != (version.volume.clone(), version.membership.clone()) {
                    version.index = entry.log_id.index;
                    view.push(version.clone(), 0);
                }
            }
            replica.apply(applied.index, &[], Some(version.encode())).await.map_err(to_io)?;
        }
        grow(&replica, version.volume.blocks).await?;
        exempt_snapshots(&replica, &version.volume);
        let (applied, early) = (applied.as_ref().map(log_id_of), Arc::default());
        Ok(Self { replica, view, applied, early, digests: Digests::default(), hashing: None, newest: None })
    }

    /// Reports its progress to the log store's [`EarlyAcks`].
    pub(crate) fn reporting_to(self, early: Arc<EarlyAcks>) -> Self {
        Self { early, ..self }
    }

    pub(crate) fn digests(&self) -> Digests {
        self.digests.clone()
    }

    /// The applied state, for the services.
    pub fn view(&self) -> Arc<VolumeView> {
        self.view.clone()
    }

    async fn apply_batch(&mut self, batch: &mut Batch) -> Result<(), io::Error> {
        let Some(last) = batch.last else { return Ok(()) };
        self.replica.wait_durable(last.index).await.map_err(to_io)?;
        if batch.changed {
            // The new capacity is committed, so it is valid in any checkpoint that includes it.
            grow(&self.replica, batch.version.volume.blocks).await?;
        }
        let state = batch.changed.then(|| batch.version.encode());
        let is_rollback = std::mem::take(&mut batch.is_rollback);
        self.view.rollbacks.fetch_add(u64::from(is_rollback), Ordering::AcqRel);
        self.replica.apply(last.index, &batch.skip, state).await.map_err(to_io)?;
        self.view.rollbacks.fetch_add(u64::from(is_rollback), Ordering::AcqRel);
        self.view.timeline().record(self.applied.map_or(0, |id| id.index + 1), Instant::now());
        self.applied = Some(last);
        if batch.changed {
            let forget = self.replica.checkpointed().borrow().map_or(0, |mark| mark.index);
            exempt_snapshots(&self.replica, &batch.version.volume);
            self.view.push(batch.version.clone(), forget);
        }
        self.early.applied(last.index, self.view.epoch());
        for (responder, outcome) in batch.responses.drain(..) {
            responder.send(outcome);
        }
        (batch.last, batch.changed) = (None, false);
        batch.skip.clear();
        Ok(())
    }
}

/// Grows the volume and checkpoints the new size. The journal does not record the size, so a replay
/// after a crash would otherwise give later snapshots the old size.
async fn grow(replica: &Replica, blocks: BlockCount) -> Result<(), io::Error> {
    if replica.config().blocks < blocks {
        replica.grow(blocks);
        replica.checkpoint().await.map_err(to_io)?;
    }
    Ok(())
}

/// A full pool may have deleted a point that its group has pinned meanwhile. The replica then lacks a
/// snapshot, so it shows as failed and is replaced. It keeps voting until then.
async fn require_point(replica: &Replica, point: SnapshotId, index: u64) -> Result<(), io::Error> {
    if replica.snapshots().iter().all(|info| info.id != point) && !replica.has_diverged() {
        tracing::error!(volume = %replica.volume(), index, "this replica has given up history that is now a snapshot");
        replica.mark_diverged(index).await.map_err(to_io)?;
    }
    Ok(())
}

/// Blocks that a user's snapshot holds do not count against the rewind budget. A revert would otherwise
/// push out the history around its own target. A shipper's snapshots last only minutes, so their blocks count.
fn exempt_snapshots(replica: &Replica, volume: &VolumeState) {
    if volume.policy().is_some() {
        let newest = volume.user_snapshots().filter(|(note, _)| !is_internal(&note.name)).last();
        replica.count_displaced_after(newest.map(|(_, stored)| stored));
    }
}

struct Batch {
    version: Version,
    changed: bool,
    /// Whether the batch ends with a rollback.
    is_rollback: bool,
    last: Option<LogId>,
    skip: Vec<u64>,
    responses: Vec<(ApplyResponder<Config>, Outcome)>,
    entries: usize,
}

impl RaftStateMachine<Config> for StateMachine {
    type SnapshotData = RebuildData;
    type SnapshotBuilder = CheckpointMarker;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.view.newest().membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Config>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batch = Batch {
            version: self.newest.take().unwrap_or_else(|| self.view.newest()),
            changed: false,
            is_rollback: false,
            last: None,
            skip: Vec::new(),
            responses: Vec::new(),
            entries: 0,
        };
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            // The pool grows before it applies a batch, and rewind points before the expansion keep the old size.
            if matches!(&entry.payload, EntryPayload::Normal(Command::Grow { .. })) {
                self.apply_batch(&mut batch).await?;
            }
            let index = entry.log_id.index;
            let needed_point =
                if let EntryPayload::Normal(command) = &entry.payload { command.needed_point() } else { None };
            if needed_point.is_some() {
                // That point may be in the batch.
                self.apply_batch(&mut batch).await?;
            }
            if batch.version.term_ends.observe(batch.last.or(self.applied), entry.log_id) {
                (batch.version.index, batch.changed) = (index, true);
            }
            let outcome = match &entry.payload {
                EntryPayload::Blank => Outcome::Done,
                EntryPayload::Normal(command) => batch.version.volume.apply(command),
                EntryPayload::Membership(membership) => {
                    batch.version.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                    (batch.version.index, batch.changed) = (index, true);
                    Outcome::Done
                }
            };
            if let (Some(point), Outcome::Snapshots) = (needed_point, &outcome) {
                require_point(&self.replica, point, index).await?;
            }
            match outcome {
                Outcome::Done => {}
                Outcome::Fenced { .. } | Outcome::Nothing => batch.skip.push(index),
                // A rollback ends its batch.
                Outcome::Snapshots if matches!(&entry.payload, EntryPayload::Normal(Command::Rollback { .. })) => {
                    (batch.version.index, batch.changed, batch.is_rollback) = (index, true, true);
                }
                Outcome::Snapshots if matches!(&entry.payload, EntryPayload::Normal(note) if note.is_only_a_note()) => {
                    batch.skip.push(index);
                    (batch.version.index, batch.changed) = (index, true);
                }
                Outcome::Opened { .. } | Outcome::Saved | Outcome::Grown { .. } | Outcome::Snapshots => {
                    (batch.version.index, batch.changed) = (index, true)
                }
            }
            batch.last = Some(entry.log_id);
            batch.entries += 1;
            if let Some(responder) = responder {
                batch.responses.push((responder, outcome));
            }
            // A state change ends its batch. The pool may checkpoint in the middle of a batch, so
            // the previous state must be valid for every entry but the last.
            if batch.changed || batch.entries.is_multiple_of(APPLY_BATCH) {
                self.apply_batch(&mut batch).await?;
            }
            if matches!(&entry.payload, EntryPayload::Normal(command) if *command == Command::VERIFY) {
                self.hashing = self.digests.start(&self.replica, index).await.map_err(to_io)?;
            }
        }
        self.apply_batch(&mut batch).await?;
        debug_assert!(
            self.view.versions().back().is_some_and(|newest| newest.volume == batch.version.volume),
            "every change of the state reaches the view"
        );
        self.newest = Some(batch.version);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        CheckpointMarker { replica: self.replica.clone(), view: self.view.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: RebuildData) -> Result<(), io::Error> {
        let at = meta
            .last_log_id
            .as_ref()
            .map(mark_of)
            .ok_or_else(|| io::Error::other("the Raft snapshot has no log id"))?;
        let (finished, state) = match data {
            RebuildData::Received { installer, state } => (installer.finish().await, state),
            RebuildData::Local { state, .. } => (self.replica.finish_rebuild(at, state.clone()).await, state),
        };
        finished.map_err(to_io)?;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let version = Version::decode(index, &state)?;
        self.replica.grow(version.volume.blocks);
        exempt_snapshots(&self.replica, &version.volume);
        self.view.versions().clear();
        self.newest = None;
        self.view.push(version, index);
        self.applied = meta.last_log_id;
        self.early.applied(index, self.view.epoch());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(current_raft_snapshot(&self.replica, &self.view))
    }
}

/// Builds a Raft snapshot from the pool's newest checkpoint, without copying data.
pub struct CheckpointMarker {
    replica: Replica,
    view: Arc<VolumeView>,
}

impl RaftSnapshotBuilder<Config> for CheckpointMarker {
    type SnapshotData = RebuildData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        if let Some(snapshot) = current_raft_snapshot(&self.replica, &self.view) {
            return Ok(snapshot);
        }
        self.replica.checkpoint().await.map_err(to_io)?;
        current_raft_snapshot(&self.replica, &self.view)
            .ok_or_else(|| io::Error::other("cannot build a Raft snapshot: no entry has been applied"))
    }
}

fn current_raft_snapshot(replica: &Replica, view: &VolumeView) -> Option<Snapshot> {
    let mark: LogMark = (*replica.checkpointed().borrow())?;
    let version = view.at(mark.index);
    let state = version.encode();
    let meta = SnapshotMeta { last_log_id: Some(log_id_of(&mark)), last_membership: version.membership };
    Some(Snapshot { meta, snapshot: RebuildData::Local { replica: replica.clone(), state } })
}
