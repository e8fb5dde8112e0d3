//! Turns old leaf versions into deltas, before each checkpoint. [`crate::blockmap::versions`] has the rules.

use std::collections::BTreeSet;

use super::Engine;
use crate::blockmap::gc::Compaction;
use crate::blockmap::versions::{Run, WHOLE, whole_versions};
use crate::error::{Result, unless_damaged};
use crate::meta::{Compacted, Stopwatch};
use crate::state::State;

/// Leaf versions in one scan for candidates.
const SCAN: usize = 4096;
/// Leaves of each map that a manual pool compacts in one step. Its checkpoints must not depend on time.
const MANUAL_LEAVES: usize = 16;

/// The compaction of one checkpoint, over all maps.
pub(super) struct Compactor<'a> {
    engine: &'a Engine,
    begun: Stopwatch,
    /// Leaves to visit before the time limit applies.
    quota: usize,
    result: Compacted,
}

impl<'a> Compactor<'a> {
    pub(super) fn new(engine: &'a Engine) -> Self {
        let quota = engine.state().budget().compaction_quota();
        Self { engine, begun: engine.meta.pace().begin(), quota, result: Compacted::default() }
    }

    pub(super) fn finish(self) -> Compacted {
        self.result
    }

    /// Returns whether no candidate is left. The leaves in `changed` wait for the next step, because the
    /// store does not show their staged changes yet.
    pub(super) fn compact(&mut self, slot: u32, changed: &BTreeSet<u64>) -> Result<bool> {
        let (engine, meta) = (self.engine, &*self.engine.meta);
        let (mut visited, mut deferred) = (0, Vec::new());
        engine.state().begin_compaction(slot);
        loop {
            let (next, volume) = {
                let mut state = engine.state();
                let Some(rs) = state.replicas().get(slot) else { return Ok(true) };
                if self.must_stop(&state, visited) {
                    break;
                }
                let volume = rs.volume();
                (state.next_compaction(slot), volume)
            };
            match next {
                None => break,
                Some(Compaction::Scan(from)) => {
                    let stored = whole_versions(meta, slot, from, u64::MAX, SCAN)?;
                    let next = stored.get(SCAN - 1).map(|(number, _)| number + 1);
                    engine.state().add_compaction_candidates(slot, stored.iter().map(|(number, _)| *number), next);
                }
                Some(Compaction::Leaf(number, new)) if changed.contains(&number) => deferred.push((number, new)),
                Some(Compaction::Leaf(number, new)) => {
                    visited += 1;
                    self.quota = self.quota.saturating_sub(1);
                    meta.pace().pause();
                    if whole_versions(meta, slot, number, number + 1, WHOLE + 1)?.len() > WHOLE {
                        let run = unless_damaged(Run::to_compact(meta, (volume, slot, number), new))?;
                        let (changes, saved) = run.unwrap_or_default().compact(slot, number);
                        self.result.saved_bytes += saved;
                        engine.state().stage(changes);
                    }
                }
            }
        }
        self.result.has_deferred |= !deferred.is_empty();
        Ok(engine.state().end_compaction(slot, deferred))
    }

    fn must_stop(&self, state: &State, visited: usize) -> bool {
        if self.quota > 0 {
            return false;
        }
        if self.engine.is_manual() {
            return visited >= MANUAL_LEAVES;
        }
        // Yield to writes that are about to wait, but not once the region is half full.
        let is_urgent = state.budget().pressure() > 0.75 && !state.budget().is_half_full();
        is_urgent || self.engine.meta.pace().worked_since(self.begun) > state.budget().gc_time()
    }
}
