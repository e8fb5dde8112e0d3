//! What a checkpoint says about its origin. It orders journals without clocks, and outlasts the older checkpoints.

use std::collections::{HashMap, HashSet};
use std::fmt;

use ballast_backup::{BackupInfo, KnownBackup, Position};

/// Its value is a time, and then the suffixes of journals, separated by spaces.
pub(crate) const ANCESTRY_LABEL: &str = "ballast.ancestry";
/// Its value names backups that came before the checkpoint, although they are dated later.
pub(crate) const EARLIER_LABEL: &str = "ballast.earlier";
/// A label's value has at most 1024 bytes.
const MAX_JOURNALS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ancestry {
    /// When the volume was first backed up, as far as is known. Milliseconds since 1970.
    pub(crate) since_ms: u64,
    /// The [suffixes](Position::suffix) of the journals that the same source wrote before, newest first.
    journals: Vec<String>,
}

impl Ancestry {
    /// No earlier journal is known.
    pub(crate) fn since(since_ms: u64) -> Self {
        Self { since_ms, journals: Vec::new() }
    }

    /// A backup without a readable label knows only itself.
    pub(crate) fn of(backup: &BackupInfo) -> Self {
        let label = backup.labels.get(ANCESTRY_LABEL).and_then(|text| Self::parse(text));
        let own = label.unwrap_or_else(|| Self::since(u64::MAX));
        Self { since_ms: own.since_ms.min(backup.snapshot.taken_ms), ..own }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self { since_ms: words.next()?.parse().ok()?, journals: words.map(String::from).collect() })
    }

    /// The ancestry of a journal that follows `parent`, whose ancestry this is.
    pub(crate) fn after(mut self, parent: Position) -> Self {
        self.journals.insert(0, parent.suffix());
        self.journals.truncate(MAX_JOURNALS);
        self
    }

    /// The ancestry of `own`, if that also replaces the journal of `other` and all that came before it.
    pub(crate) fn replacing(mut self, (other, ancestry): &(Position, Self), own: Position) -> Self {
        for journal in ancestry.journals.iter().rev().cloned().chain([other.suffix()]) {
            if journal != own.suffix() && !self.journals.contains(&journal) {
                self.journals.insert(0, journal);
            }
        }
        self.journals.truncate(MAX_JOURNALS);
        self
    }

    /// Whether the journal of `position` came before.
    pub(crate) fn has(&self, position: Position) -> bool {
        self.journals.contains(&position.suffix())
    }
}

impl fmt::Display for Ancestry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.since_ms)?;
        self.journals.iter().try_for_each(|journal| write!(f, " {journal}"))
    }
}

/// The dates and snapshots of a volume's backups that were complete before a journal began, latest first.
#[derive(Debug, Default)]
pub(crate) struct EarlierBackups(Vec<(u64, String)>);

impl EarlierBackups {
    pub(crate) fn new(known: Vec<KnownBackup>) -> Self {
        let complete = known.into_iter().filter(|backup| backup.is_complete);
        let mut backups = Vec::from_iter(complete.filter_map(|backup| Some((backup.taken_ms, backup.snapshot_id?))));
        backups.sort_by(|one, other| other.cmp(one));
        backups.truncate(MAX_JOURNALS);
        Self(backups)
    }

    /// The [`EARLIER_LABEL`] of a checkpoint with this date, if it needs one.
    pub(crate) fn label(&self, taken_ms: u64) -> Option<String> {
        let misdated = self.0.iter().filter(|(date_ms, _)| *date_ms > taken_ms);
        Some(Vec::from_iter(misdated.map(|(_, snapshot)| short(snapshot))).join(" ")).filter(|it| !it.is_empty())
    }
}

/// The start of a snapshot's UUID, which has 48 bits.
fn short(snapshot_id: &str) -> &str {
    snapshot_id.get(..13).unwrap_or(snapshot_id)
}

/// Removes the sets of backups that only a wrong clock has dated after the checkpoints of a later journal.
pub(crate) fn drop_misdated(sets: &mut Vec<Vec<&BackupInfo>>) {
    let mut succeeded_ms = HashMap::new();
    for backup in sets.iter().map(|set| set[0]) {
        for journal in Ancestry::of(backup).journals {
            let first_ms = succeeded_ms.entry(journal).or_insert(u64::MAX);
            *first_ms = backup.snapshot.taken_ms.min(*first_ms);
        }
    }
    let labels = sets.iter().filter_map(|set| set[0].labels.get(EARLIER_LABEL));
    let earlier: HashSet<String> = labels.flat_map(|label| label.split(' ')).map(String::from).collect();
    let is_misdated = |backup: &BackupInfo| {
        let first_ms = backup.journal().and_then(|position| succeeded_ms.get(&position.suffix()));
        first_ms.is_some_and(|first_ms| *first_ms < backup.snapshot.taken_ms)
            || earlier.contains(short(&backup.snapshot.snapshot_id))
    };
    sets.retain(|set| !is_misdated(set[0]));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(87), ..ProptestConfig::default() })]

        #[test]
        fn a_label_fits_and_keeps_the_newest_journals(since_ms: u64, count in 0..100_usize, other: String) {
            let journals = Vec::from_iter((0..count).map(|_| Position::start()));
            let ancestry = journals.iter().fold(Ancestry::since(since_ms), |it, parent| it.after(*parent));
            let label = ancestry.to_string();
            prop_assert!(label.len() <= 1024);
            prop_assert!(journals.iter().rev().take(MAX_JOURNALS).all(|journal| ancestry.has(journal.next())));
            prop_assert_eq!(Ancestry::parse(&label), Some(ancestry));
            prop_assert!(Ancestry::parse(&other).is_none_or(|it| !it.has(Position::start())));
        }
    }
}
