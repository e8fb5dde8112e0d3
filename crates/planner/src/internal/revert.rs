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
use serde::{Deserialize, Serialize};

/// How far a revert has come. Each stage is recorded before its first step, and none leads to an earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// Nothing has been written.
    Prepared,
    /// Part of the volume may have changed. A record without a stage must be taken for this.
    #[default]
    Copying,
    /// The volume equals the source, and the base may be gone. It is too late to cancel.
    Copied,
    /// The copy was given up for this reason, and the volume must return to its base.
    Undoing(String),
    /// The volume is as it was, and the base may be gone.
    Undone(String),
}

impl Stage {
    /// The stage after the copy has failed or was cancelled for `reason`.
    #[must_use]
    pub fn after_failure(&self, reason: String) -> Self {
        match self {
            Self::Prepared => Self::Undone(reason),
            Self::Copying => Self::Undoing(reason),
            Self::Copied | Self::Undoing(_) | Self::Undone(_) => self.clone(),
        }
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
    fn only_a_revert_that_may_have_written_needs_an_undo() {
        let after = [Stage::Prepared, Stage::Copying, Stage::Copied].map(|stage| stage.after_failure("why".into()));
        assert_eq!(after, [Stage::Undone("why".into()), Stage::Undoing("why".into()), Stage::Copied]);
    }

    #[test]
    fn an_undo_deletes_no_snapshot_of_a_user() {
        let shipping = format!("shipping/{}", ballast_api::SnapshotId::from_bytes([1; 16]));
        assert_eq!(undo([shipping.as_str()].into_iter()), Undo::RollBack);
        assert_eq!(undo([shipping.as_str(), "monday"].into_iter()), Undo::CopyBack);
    }
}
