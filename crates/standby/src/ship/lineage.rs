//! Finds the journal that a volume wrote last, from its own snapshots, and notices if another source has gone on from there.

use ballast_api::control::StandbyView;
use ballast_backup::{BackupInfo, Position, Repository};

use super::capture::positions;
use crate::ancestry::{Ancestry, EarlierBackups};
use crate::error::{Error, Result};
use crate::volume::Volume;

/// Where one volume's continuous backup stands.
pub(super) struct Lineage {
    /// The volume's newest snapshot in a journal that the repository knows, with that journal's ancestry.
    last: Option<(Position, Ancestry)>,
    since_ms: u64,
    /// The journals in the repository, oldest first. A journal without a known parent replaces them all, and their ancestors.
    existing: Vec<(Position, Ancestry)>,
    /// Empty for a checkpoint that an earlier run has begun.
    pub(super) earlier: EarlierBackups,
}

impl Lineage {
    /// `checkpoints` are this stream's of this volume, and were listed before `view` was read.
    pub(super) async fn find(
        repository: &Repository,
        (volume, view): (&Volume, &StandbyView),
        prefix: &str,
        checkpoints: &[&BackupInfo],
    ) -> Result<Self> {
        let all = Vec::from_iter(checkpoints.iter().filter_map(|it| Some((it.journal()?, Ancestry::of(it)))));
        let since_ms = all.iter().map(|(_, ancestry)| ancestry.since_ms).min().unwrap_or(u64::MAX);
        let ancestry_of = |own: Position| all.iter().find(|(at, _)| at.suffix() == own.suffix()).map(|(_, it)| it);
        let has_successor = |own: Position| all.iter().any(|(_, ancestry)| ancestry.has(own));
        let held = positions(view, prefix);
        // A shipper that was still stopping may have left a snapshot after those of its successor.
        let is_left_over = |own: Position| held.iter().any(|(at, _)| ancestry_of(*at).is_some_and(|it| it.has(own)));
        let is_known = |own: Position| (ancestry_of(own).is_some() || has_successor(own)) && !is_left_over(own);
        let Some(index) = held.iter().rposition(|(own, _)| is_known(*own)) else {
            let mut by_date = checkpoints.to_vec();
            by_date.sort_by_key(|checkpoint| checkpoint.snapshot.taken_ms);
            let existing = by_date.iter().filter_map(|it| Some((it.journal()?, Ancestry::of(it)))).collect();
            return Ok(Self { last: None, since_ms, existing, earlier: EarlierBackups::default() });
        };
        let (last, is_continuous) = held[index];
        // A newer snapshot shows that this check has passed before.
        if is_continuous && index + 1 == held.len() {
            let has_next = match repository.segment(last.next()).await {
                // Release 0.2.0 deletes all snapshots but that of the last checkpoint before it takes a new one.
                _ if all.iter().any(|(at, _)| *at == last) => false,
                Err(error) if error.is_damage() => true,
                next => next?.is_some(),
            };
            if has_next || has_successor(last) || all.iter().any(|(at, _)| at.includes(last.next())) {
                return Err(Error::Diverged(volume.id));
            }
        }
        let ancestry = ancestry_of(last).cloned().unwrap_or_else(|| Ancestry::since(since_ms));
        Ok(Self { last: Some((last, ancestry)), since_ms, existing: Vec::new(), earlier: EarlierBackups::default() })
    }

    /// The snapshots from here on are the evidence for the next start.
    pub(super) fn last(&self) -> Option<Position> {
        self.last.as_ref().map(|(last, _)| *last)
    }

    /// For the checkpoint at `position`, which was taken at `taken_ms`.
    pub(super) fn ancestry_at(&self, position: Position, taken_ms: u64) -> Ancestry {
        let mut ancestry = match self.last.clone() {
            Some((last, ancestry)) if last.suffix() == position.suffix() => ancestry,
            Some((last, ancestry)) => ancestry.after(last),
            None => self.existing.iter().fold(Ancestry::since(taken_ms), |it, other| it.replacing(other, position)),
        };
        ancestry.since_ms = self.since_ms.min(taken_ms);
        ancestry
    }
}
