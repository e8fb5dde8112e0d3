//! Decides which runs to merge after a deletion.

use std::collections::{HashMap, HashSet};

use crate::format::records::{Manifest, Run, Skipped, is_skipped, total_bytes};

/// Runs that are rewritten must be at least one part in this many garbage.
const GARBAGE_DIVISOR: u64 = 10;
/// Up to this many runs at the end of a group are not merged just to reduce their number.
const TOLERATED_RUNS: usize = 4;
/// Within the budget, a merge frees this many bytes for each that it uploads.
const FREED_PER_UPLOADED: u64 = 2;
/// Beyond this many runs, the small ones are merged whatever that frees. It is four hours of default checkpoints.
const BUDGETED_RUNS: usize = 64;
/// Such a merge multiplies the size of each run by at least this, which limits how often a byte is rewritten.
const GROWTH: u64 = 16;

/// What a deletion may spend on merges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merging {
    /// For the rare deletions of a user or a schedule.
    Eager,
    /// For checkpoints, which expire every few minutes.
    Budgeted,
}

/// Runs that occur only together and in this order, so no backup needs a state between them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) runs: Vec<Run>,
    /// Whether every manifest that has them starts with them.
    pub(crate) first: bool,
}

/// The groups of two or more runs, given the runs of every manifest of a volume.
pub(crate) fn groups(manifests: &[Vec<Run>]) -> Vec<Group> {
    let mut uses: HashMap<Run, usize> = HashMap::new();
    let mut starts: HashMap<Run, usize> = HashMap::new();
    let mut pairs: HashMap<(Run, Run), usize> = HashMap::new();
    for runs in manifests {
        runs.iter().for_each(|run| *uses.entry(*run).or_default() += 1);
        runs.iter().take(1).for_each(|run| *starts.entry(*run).or_default() += 1);
        runs.windows(2).for_each(|pair| *pairs.entry((pair[0], pair[1])).or_default() += 1);
    }
    let inseparable = |older: &Run, newer: &Run| {
        let together = pairs[&(*older, *newer)];
        together == uses[older] && together == uses[newer]
    };
    let mut seen = HashSet::new();
    let chains = manifests.iter().flat_map(|runs| runs.chunk_by(&inseparable));
    chains
        .filter(|runs| runs.len() > 1 && seen.insert(runs[0]))
        .map(|runs| Group { runs: runs.to_vec(), first: starts.get(&runs[0]) == uses.get(&runs[0]) })
        .collect()
}

/// The packs of a group that every manifest with the group skips. A merge may leave them out.
pub(crate) fn skipped_by_all(group: &Group, manifests: &[Manifest]) -> Vec<Skipped> {
    let mut users = manifests.iter().filter(|manifest| manifest.runs.contains(&group.runs[0]));
    let mut common = users.next().map(|manifest| manifest.skipped.clone()).unwrap_or_default();
    for manifest in users {
        for Skipped { run, packs, .. } in &mut common {
            packs.retain(|number| is_skipped(&manifest.skipped, *run, *number));
        }
    }
    common
}

/// The size of a run, and how much of it later runs of its group override.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) dead: u64,
}

/// The position from which to merge the runs of a group, if that is worth its cost.
///
/// Merging for garbage keeps it near a tenth of the group, without rewriting a large base for every
/// small change. Merging runs that are no larger than their successors together keeps their number
/// logarithmic.
pub(crate) fn merge_from(runs: &[Usage], cheap_bytes: u64) -> Option<usize> {
    (0..runs.len().saturating_sub(1)).find(|&from| {
        let (own, tail) = (runs[from], &runs[from..]);
        let bytes: u64 = tail.iter().map(|run| run.bytes).sum();
        let dead: u64 = tail.iter().map(|run| run.dead).sum();
        let cheap = own.dead > 0 && bytes <= cheap_bytes;
        let wasteful = own.dead >= own.bytes.div_ceil(GARBAGE_DIVISOR) && dead >= bytes.div_ceil(GARBAGE_DIVISOR);
        let crowded = tail.len() > TOLERATED_RUNS && own.bytes <= bytes - own.bytes;
        cheap || wasteful || crowded
    })
}

/// Like [`merge_from`], for [`Merging::Budgeted`].
pub(crate) fn budgeted_merge_from(runs: &[Usage]) -> Option<usize> {
    (0..runs.len().saturating_sub(1)).find(|&from| {
        let (own, tail) = (runs[from], &runs[from..]);
        let bytes: u64 = tail.iter().map(|run| run.bytes).sum();
        let dead: u64 = tail.iter().map(|run| run.dead).sum();
        let pays = dead >= bytes.saturating_sub(dead).saturating_mul(FREED_PER_UPLOADED);
        pays || (tail.len() > BUDGETED_RUNS && own.bytes <= bytes / GROWTH)
    })
}

/// The part of a group whose indexes are worth reading for a budgeted merge. Most of a run can be garbage only if
/// the later ones are at least half as large, so a large base is left unread.
pub(crate) fn worth_reading(group: &Group) -> Option<Group> {
    let later = |from: usize| total_bytes(&group.runs[from + 1..]);
    let from = (0..group.runs.len().saturating_sub(1)).find(|&from| group.runs[from].bytes / 2 <= later(from))?;
    Some(Group { runs: group.runs[from..].to_vec(), first: group.first && from == 0 })
}
