//! The stages of a revert, and how one is undone.
//!
//! ```text
//! Prepared -> Copying -> Copied
//!     |          |
//!     |       Undoing
//!     +-------> Undone
//! ```
//! The *base* is the snapshot of the volume's state before the revert.

use ballast_api::standby::is_internal;

/// How far a revert has come. No stage leads to an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Nothing has been written.
    Prepared,
    /// Part of the volume may have changed.
    Copying,
    /// The volume equals the source. It is too late to cancel.
    Copied,
    /// The copy was given up, and the volume must return to its base.
    Undoing,
    /// The volume is as it was.
    Undone,
}

/// The stage after the copy has failed or was cancelled. `None` if the volume has to stay held, because its base
/// does not show a complete state.
pub fn after_failure(stage: Stage, has_complete_base: bool) -> Option<Stage> {
    match stage {
        _ if !has_complete_base => None,
        Stage::Prepared | Stage::Undone => Some(Stage::Undone),
        Stage::Copying | Stage::Undoing => Some(Stage::Undoing),
        Stage::Copied => Some(Stage::Copied),
    }
}

/// How a partly reverted volume returns to its base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undo {
    /// Roll back to it, which needs no free space.
    RollBack,
    /// Write its blocks again, because a rollback would delete a newer snapshot.
    CopyBack,
}

/// Decides on the names of the snapshots that are newer than the base.
pub fn undo<'a>(mut newer: impl Iterator<Item = &'a str>) -> Undo {
    // A shipper that loses a snapshot starts a new journal.
    if newer.all(is_internal) { Undo::RollBack } else { Undo::CopyBack }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_revert_is_undone_only_to_a_complete_base() {
        assert_eq!(after_failure(Stage::Prepared, true), Some(Stage::Undone));
        assert_eq!(after_failure(Stage::Copying, true), Some(Stage::Undoing));
        assert_eq!(after_failure(Stage::Prepared, false), None);
    }

    #[test]
    fn an_undo_deletes_no_snapshot_of_a_user() {
        let shipping = format!("shipping/{}", ballast_api::SnapshotId::from_bytes([1; 16]));
        assert_eq!(undo([shipping.as_str()].into_iter()), Undo::RollBack);
        assert_eq!(undo([shipping.as_str(), "monday"].into_iter()), Undo::CopyBack);
    }
}
