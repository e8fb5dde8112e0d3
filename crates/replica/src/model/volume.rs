//! The replicated state of a volume apart from its blocks: epoch, owner, capacity, snapshots and
//! the state that targets save. No I/O; the log drives it.
//!
//! Invariants:
//! * The state is a function of the log alone, so every replica makes the same decisions at the same index.
//! * The epoch only increases. A write that carries any other epoch than the newest has no effect,
//!   so a superseded target can never change the volume, however late its messages arrive.
//! * A target that reconnects takes a *new* epoch before it retries unacknowledged writes. Each
//!   original then either precedes that barrier in the log, and the retry overwrites it with the
//!   same bytes, or follows it and is fenced. None can surface later and undo a newer write.

use std::fmt;
use std::sync::Arc;

use ballast_api::rewind::{RESTORE_MARKER, REVERT_MARKER};
use ballast_api::standby::{SEED_PREFIX, SHIPPING_PREFIX, STEP_PREFIX, is_internal};
use ballast_api::{BlockCount, Epoch, Lba, SnapshotId, TargetId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::rewind::note::{Note, Policy};
use super::rewind::point::Point;

/// The id of the notes that are no snapshot.
const NO_SNAPSHOT: SnapshotId = SnapshotId::from_bytes([0; 16]);

/// The most state that a target may save with a volume, in bytes. With its header it must fit into
/// one journal record.
pub const MAX_TARGET_STATE: usize = 48 * 1024;
const _: () = assert!(MAX_TARGET_STATE + 4096 <= ballast_pool::MAX_HEADER_BYTES);

/// A command in a volume's log.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// New contents of `crcs.len()` blocks.
    Write {
        /// Epoch of the writing target.
        epoch: Epoch,
        /// First block.
        lba: Lba,
        /// The CRC32 of each block, computed by the target. It is stored with the block and
        /// returned by reads.
        crcs: Arc<[u32]>,
        /// The blocks.
        payload: Bytes,
    },
    /// Deallocates blocks, which then read as zeroes.
    Unmap {
        /// Epoch of the writing target.
        epoch: Epoch,
        /// First block.
        lba: Lba,
        /// The number of blocks.
        count: BlockCount,
    },
    /// A target takes the volume over: the epoch barrier.
    Open {
        /// The target that opens the volume.
        target: TargetId,
        /// If `false`, the target is reconnecting, and the command is fenced if another target owns
        /// the volume.
        take_over: bool,
    },
    /// Raises the volume's capacity.
    Grow {
        /// The new capacity; a smaller value than the current one has no effect.
        blocks: BlockCount,
    },
    /// Replaces the state that a target stores for its successor, such as SCSI reservations.
    SaveState {
        /// Epoch of the target.
        epoch: Epoch,
        /// Opaque here, at most [`MAX_TARGET_STATE`] bytes.
        state: Bytes,
    },
    /// Takes a snapshot.
    Snapshot(SnapshotNote),
    /// Deletes a snapshot.
    DropSnapshot {
        /// The snapshot to delete.
        id: SnapshotId,
    },
    /// Rolls the volume back to a snapshot and deletes the newer snapshots.
    Rollback {
        /// The snapshot to roll back to.
        id: SnapshotId,
    },
}

impl Command {
    /// Makes every replica hash its maps (`group/verify.rs`). It is encoded as a `Grow` to 0
    /// blocks, which older versions apply without effect.
    pub(crate) const VERIFY: Self = Self::Grow { blocks: BlockCount(0) };

    /// Changes the rewind policy.
    pub(crate) fn policy(note: Note<'_>) -> Self {
        Self::Snapshot(SnapshotNote { id: NO_SNAPSHOT, name: note.encode(), taken_ms: 0 })
    }

    pub(crate) fn point(point: Point) -> Self {
        Self::Snapshot(SnapshotNote { id: point.id(), name: Note::Point.encode(), taken_ms: 0 })
    }

    /// The point that it pins or rolls back to.
    pub(crate) fn needed_point(&self) -> Option<SnapshotId> {
        match self {
            Self::Snapshot(note) if matches!(note.meaning(), Note::Pin { .. }) => Some(note.stored_id()),
            Self::Rollback { id } => Point::of(*id).map(Point::id),
            _ => None,
        }
    }

    /// Whether it pins a point or freezes the history.
    pub(crate) fn keeps_points(&self) -> bool {
        let Self::Snapshot(note) = self else { return false };
        match note.meaning() {
            Note::Window { seconds, budget } => Policy::default().with_window(seconds, budget).is_frozen,
            meaning => matches!(meaning, Note::Pin { .. }),
        }
    }

    /// Whether it is encoded as a snapshot that the pool must not take.
    pub(crate) fn is_only_a_note(&self) -> bool {
        matches!(self, Self::Snapshot(note) if !note.meaning().ends_generation())
    }
}

/// A snapshot's user-visible metadata; the pool holds its contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotNote {
    /// The snapshot's id.
    pub id: SnapshotId,
    /// The snapshot's name, unique within the volume.
    pub name: String,
    /// The creation time by the leader's clock, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
}

impl SnapshotNote {
    fn meaning(&self) -> Note<'_> {
        Note::parse(&self.name)
    }

    /// The id of the pool's snapshot that has its contents.
    fn stored_id(&self) -> SnapshotId {
        if let Note::Pin { point, .. } = self.meaning() { point } else { self.id }
    }
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command took effect.
    Done,
    /// The command had no effect, because a newer epoch precedes it in the log.
    Fenced {
        /// The newest epoch.
        epoch: Epoch,
    },
    /// The target owns the volume with this epoch.
    Opened {
        /// The epoch that the target's later commands must carry.
        epoch: Epoch,
        /// The target state that was saved last.
        state: Bytes,
    },
    /// The target state was saved.
    Saved,
    /// The list of snapshots changed.
    Snapshots,
    /// The command had no effect: the snapshot does not exist, or the new snapshot's name or id is
    /// taken.
    Nothing,
    /// The volume has at least the requested capacity.
    Grown {
        /// The resulting capacity.
        blocks: BlockCount,
    },
}

/// The state that the commands change, besides the map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeState {
    /// The newest epoch; 0 before the first target.
    pub epoch: Epoch,
    /// The target that holds the newest epoch.
    pub owner: Option<TargetId>,
    /// The capacity set by `Grow`; 0 if the volume still has its initial capacity.
    pub blocks: BlockCount,
    /// The state that the owner or an earlier target saved last.
    pub target_state: Bytes,
    /// The snapshots, oldest first. Names that start with a NUL belong to the rewind window.
    pub snapshots: Vec<SnapshotNote>,
}

impl VolumeState {
    /// Applies the next command of the log.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        match command {
            Command::Write { epoch, .. } | Command::Unmap { epoch, .. } => {
                if *epoch == self.epoch {
                    Outcome::Done
                } else {
                    Outcome::Fenced { epoch: self.epoch }
                }
            }
            Command::Open { target, take_over } => {
                if !take_over && self.owner.is_some_and(|owner| owner != *target) {
                    return Outcome::Fenced { epoch: self.epoch };
                }
                self.epoch = Epoch(self.epoch.0 + 1);
                self.owner = Some(*target);
                Outcome::Opened { epoch: self.epoch, state: self.target_state.clone() }
            }
            Command::Grow { blocks } => {
                self.blocks = self.blocks.max(*blocks);
                Outcome::Grown { blocks: self.blocks }
            }
            Command::SaveState { epoch, state } if *epoch == self.epoch => {
                self.target_state = state.clone();
                Outcome::Saved
            }
            Command::SaveState { .. } => Outcome::Fenced { epoch: self.epoch },
            Command::Snapshot(note) => self.apply_note(note),
            Command::DropSnapshot { id } => {
                if let Some(at) = self.position(*id) {
                    self.snapshots.remove(at);
                    return Outcome::Snapshots;
                }
                let is_pinned = self.snapshots.iter().any(|note| note.stored_id() == *id);
                if Point::of(*id).is_some() && !is_pinned { Outcome::Done } else { Outcome::Nothing }
            }
            Command::Rollback { id } => {
                let is_target = |note: &SnapshotNote| note.stored_id() == *id && note.meaning().user_name().is_some();
                let Some(at) = self.snapshots.iter().rposition(is_target) else { return Outcome::Nothing };
                self.snapshots.truncate(at + 1);
                self.policy().into_iter().for_each(|policy| self.store_policy(policy.next_period()));
                Outcome::Snapshots
            }
        }
    }

    fn apply_note(&mut self, note: &SnapshotNote) -> Outcome {
        let (meaning, policy) = (note.meaning(), self.policy().unwrap_or_default());
        let is_taken = |other: &SnapshotNote| other.id == note.id || other.meaning().user_name() == meaning.user_name();
        match meaning {
            Note::Point => return Outcome::Done,
            Note::Window { seconds, budget } => {
                self.store_policy(policy.changed_to(policy.with_window(seconds, budget)));
            }
            Note::Pause(pause) => self.store_policy(policy.changed_to(Policy { pause, ..policy })),
            Note::Policy(_) => return Outcome::Nothing,
            _ if self.snapshots.iter().any(is_taken) => return Outcome::Nothing,
            Note::Plain(_) => self.snapshots.push(note.clone()),
            Note::Pin { after, .. } => {
                // Without a predecessor, it follows the policy.
                let before = after.map_or(self.policy().map(|_| 0), |id| self.position(id));
                let Some(before) = before else { return Outcome::Nothing };
                self.snapshots.insert(before + 1, note.clone());
            }
        }
        Outcome::Snapshots
    }

    fn position(&self, id: SnapshotId) -> Option<usize> {
        self.snapshots.iter().position(|note| note.id == id && note.meaning().user_name().is_some())
    }

    /// `None` if the volume never had a rewind window.
    pub(crate) fn policy(&self) -> Option<Policy> {
        if let Note::Policy(policy) = self.snapshots.first()?.meaning() { Some(policy) } else { None }
    }

    /// Whether a revert or a restore has marked the volume, whose contents may then be a mixture.
    pub(crate) fn is_incomplete(&self) -> bool {
        [REVERT_MARKER, RESTORE_MARKER].iter().any(|marker| self.target_state.starts_with(marker))
    }

    fn store_policy(&mut self, policy: Policy) {
        let note = SnapshotNote { id: NO_SNAPSHOT, name: Note::Policy(policy).encode(), taken_ms: 0 };
        let replaced = usize::from(self.policy().is_some());
        self.snapshots.splice(..replaced, [note]);
    }

    /// The users' snapshots, oldest first, each with the id under which the pool has its contents.
    pub(crate) fn user_snapshots(&self) -> impl Iterator<Item = (SnapshotNote, SnapshotId)> {
        self.snapshots.iter().filter_map(|note| {
            let name = note.meaning().user_name()?.to_owned();
            Some((SnapshotNote { name, id: note.id, taken_ms: note.taken_ms }, note.stored_id()))
        })
    }

    /// The snapshots of continuous backups and of a seed's copy, oldest first.
    pub(crate) fn shipping_snapshots(&self) -> impl Iterator<Item = SnapshotId> {
        let is_own = |name: &str| name.starts_with(SHIPPING_PREFIX) || name.starts_with(SEED_PREFIX);
        self.snapshots.iter().filter(move |note| is_own(&note.name) && is_internal(&note.name)).map(|note| note.id)
    }

    /// Whether it is a standby that has more than its newest state.
    pub(crate) fn has_spare_steps(&self) -> bool {
        self.snapshots.iter().filter(|note| note.name.starts_with(STEP_PREFIX) && is_internal(&note.name)).count() > 1
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Write { epoch, lba, crcs, .. } => write!(f, "write {lba}+{} (epoch {epoch})", crcs.len()),
            Command::Unmap { epoch, lba, count } => write!(f, "unmap {lba}+{count} (epoch {epoch})"),
            Command::Open { target, take_over } => write!(f, "open by {target} (take over: {take_over})"),
            Command::Grow { blocks } => write!(f, "grow to {blocks} blocks"),
            Command::Snapshot(note) => write!(f, "snapshot {} ({})", note.name.escape_debug(), note.id),
            Command::DropSnapshot { id } => write!(f, "drop {id}"),
            Command::Rollback { id } => write!(f, "roll back to {id}"),
            Command::SaveState { epoch, state } => {
                write!(f, "save {} bytes of target state (epoch {epoch})", state.len())
            }
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(epoch: u64, state: &'static [u8]) -> Outcome {
        Outcome::Opened { epoch: Epoch(epoch), state: Bytes::from_static(state) }
    }

    fn save(epoch: u64, state: &'static [u8]) -> Command {
        Command::SaveState { epoch: Epoch(epoch), state: Bytes::from_static(state) }
    }

    fn write(epoch: u64) -> Command {
        Command::Unmap { epoch: Epoch(epoch), lba: Lba(0), count: BlockCount(1) }
    }

    #[test]
    fn a_target_that_lost_the_volume_is_fenced() {
        let (a, b) = (TargetId::random(), TargetId::random());
        let mut volume = VolumeState::default();
        assert_eq!(volume.apply(&Command::Open { target: a, take_over: true }), opened(1, b""));
        assert_eq!(volume.apply(&write(1)), Outcome::Done);
        assert_eq!(volume.apply(&Command::Open { target: b, take_over: true }), opened(2, b""));
        assert_eq!(volume.apply(&write(1)), Outcome::Fenced { epoch: Epoch(2) });
        // A reconnect of the old owner must not take the volume back.
        let reconnect = Command::Open { target: a, take_over: false };
        assert_eq!(volume.apply(&reconnect), Outcome::Fenced { epoch: Epoch(2) });
        assert_eq!(volume.apply(&write(2)), Outcome::Done);
    }

    #[test]
    fn a_reconnect_fences_the_owners_own_late_writes() {
        let a = TargetId::random();
        let mut volume = VolumeState::default();
        volume.apply(&Command::Open { target: a, take_over: true });
        let reconnect = Command::Open { target: a, take_over: false };
        assert_eq!(volume.apply(&reconnect), opened(2, b""));
        assert_eq!(volume.apply(&write(1)), Outcome::Fenced { epoch: Epoch(2) });
    }

    #[test]
    fn a_new_target_receives_the_saved_target_state() {
        let (a, b) = (TargetId::random(), TargetId::random());
        let mut volume = VolumeState::default();
        assert_eq!(volume.apply(&Command::Open { target: a, take_over: true }), opened(1, b""));
        assert_eq!(volume.apply(&save(1, b"reserved")), Outcome::Saved);
        assert_eq!(volume.apply(&Command::Open { target: b, take_over: true }), opened(2, b"reserved"));
        // The previous target can no longer change the state.
        assert_eq!(volume.apply(&save(1, b"free")), Outcome::Fenced { epoch: Epoch(2) });
        assert_eq!(volume.apply(&Command::Open { target: b, take_over: false }), opened(3, b"reserved"));
    }

    #[test]
    fn a_volume_grows_and_never_shrinks() {
        let mut volume = VolumeState::default();
        let grown = |blocks| Outcome::Grown { blocks: BlockCount(blocks) };
        for (requested, expected) in [(10, 10), (20, 20), (15, 20)] {
            assert_eq!(volume.apply(&Command::Grow { blocks: BlockCount(requested) }), grown(expected));
        }
    }

    #[test]
    fn snapshot_names_are_unique_and_a_rollback_deletes_newer_snapshots() {
        let note = |byte, name: &str| SnapshotNote {
            id: SnapshotId::from_bytes([byte; 16]),
            name: name.to_owned(),
            taken_ms: u64::from(byte),
        };
        let mut volume = VolumeState::default();
        for (byte, name, outcome) in [
            (1, "a", Outcome::Snapshots),
            (2, "a", Outcome::Nothing),
            (1, "b", Outcome::Nothing),
            (2, "b", Outcome::Snapshots),
            (3, "c", Outcome::Snapshots),
        ] {
            assert_eq!(volume.apply(&Command::Snapshot(note(byte, name))), outcome);
        }
        let id = |byte| SnapshotId::from_bytes([byte; 16]);
        assert_eq!(volume.apply(&Command::DropSnapshot { id: id(1) }), Outcome::Snapshots);
        assert_eq!(volume.apply(&Command::Rollback { id: id(1) }), Outcome::Nothing);
        assert_eq!(volume.apply(&Command::Rollback { id: id(2) }), Outcome::Snapshots);
        assert_eq!(volume.snapshots, [note(2, "b")]);
    }

    #[test]
    fn a_write_before_the_first_open_is_fenced() {
        let mut volume = VolumeState::default();
        // Epoch 0 means "no target yet"; clients never carry it.
        assert_eq!(volume.apply(&write(1)), Outcome::Fenced { epoch: Epoch(0) });
    }
}
