//! The saved state of a standby volume: [`STATE_MARKER`], and then a [`State`] as JSON.

use ballast_api::standby::{STATE_MARKER, STEP_PREFIX};
use ballast_api::{SnapshotId, VolumeId};
use ballast_backup::{Lineage, Position, Traffic};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Problem, Result};

/// The folders of a standby's snapshots. A hold's name goes on with a step's key, and a receipt's with its instant.
pub(crate) const STEPS: &str = STEP_PREFIX;
pub(crate) const HOLDS: &str = "standby/hold/";
pub(crate) const WAKES: &str = "standby/wake";
pub(crate) const RECEIPTS: &str = "standby/promoted/";

/// The most checkpoints that are kept as starting points of a rewind.
const MAX_ANCHORS: usize = 12;

/// Identifies a step in all volumes of a group.
pub(crate) type Key = SnapshotId;

/// A whole state of the source, which a snapshot of the standby shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) key: Key,
    pub(crate) snapshot: SnapshotId,
    pub(crate) instant_ms: u64,
    /// The source's snapshot, if that is or becomes a backup. Such a step is an *anchor*.
    pub(crate) backed_up: Option<String>,
    pub(crate) lineage: Option<Lineage>,
    /// Where a journal continues it.
    pub(crate) position: Option<Position>,
    /// It does not count as the newest state, because a rewind or an unfinished route has made it.
    pub(crate) is_rewound: bool,
    /// See [`ballast_backup::Segment::is_final`].
    #[serde(default)]
    pub(crate) is_final: bool,
}

/// An unfinished download of a whole backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Download {
    pub(crate) instant_ms: u64,
    pub(crate) checkpoint: Vec<u8>,
    pub(crate) percent: u8,
}

/// The oldest runs of a checkpoint that the standby has passed. Later checkpoints still start with some of them after
/// that one has expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PassedRuns {
    pub(crate) position: Position,
    /// See [`ballast_backup::Runs::prefixes`].
    pub(crate) prefixes: Vec<Lineage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Promotion {
    pub(crate) key: Key,
    pub(crate) instant_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    pub(crate) group: Vec<VolumeId>,
    /// The UUID of the volume that the steps show.
    pub(crate) source: Option<String>,
    /// In the order of their creation. One counts only if every volume of the group lists it.
    pub(crate) steps: Vec<Step>,
    /// The step that the volume equals. It is cleared before any write.
    pub(crate) clean: Option<Key>,
    /// When the newest step was committed, by this site's clock.
    pub(crate) applied_ms: u64,
    pub(crate) download: Option<Download>,
    pub(crate) passed: Option<PassedRuns>,
    /// The snapshots of ordinary backups that the journal has passed, although they are dated after it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) misdated: Vec<String>,
    pub(crate) promotion: Option<Promotion>,
    pub(crate) until_ms: Option<u64>,
    /// The repository has nothing closer to `until_ms`.
    pub(crate) has_arrived: bool,
    pub(crate) earliest_ms: Option<u64>,
    pub(crate) needed_bytes: u64,
    pub(crate) problem: Option<Problem>,
    /// The follower looks at the repository only rarely, or it has been woken and has yet to catch up.
    pub(crate) is_idle: bool,
    /// The follower's, since its start.
    pub(crate) traffic: Traffic,
}

impl State {
    pub(crate) fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("a state has no map, so it always encodes");
        [STATE_MARKER, &json].concat().into()
    }

    /// `None` if the volume is not a standby.
    pub(crate) fn decode(volume: VolumeId, stored: &[u8]) -> Result<Option<Self>> {
        stored.strip_prefix(STATE_MARKER).map(serde_json::from_slice).transpose().map_err(|_| Error::NewerState(volume))
    }

    pub(crate) fn step(&self, key: Key) -> Option<&Step> {
        self.steps.iter().find(|step| step.key == key)
    }
}

/// The steps that all volumes have, as the first one lists them.
pub(crate) fn committed(states: &[State]) -> Vec<&Step> {
    let first = states.iter().take(1).flat_map(|state| &state.steps);
    first.filter(|step| states.iter().all(|state| state.step(step.key).is_some())).collect()
}

/// The newest step, or the newest at or before `until_ms`.
pub(crate) fn current(states: &[State], until_ms: Option<u64>) -> Option<&Step> {
    let mut steps = committed(states).into_iter();
    match until_ms {
        None => steps.rfind(|step| !step.is_rewound),
        Some(until) => steps.filter(|step| step.instant_ms <= until).max_by_key(|step| step.instant_ms),
    }
}

/// The steps to keep. Anchors only save downloads, so they yield to a full pool.
pub(crate) fn retained(states: &[State], with_anchors: bool) -> Vec<Key> {
    let Some(newest) = current(states, None) else {
        // A volume may have lost its latest writes, and then these are the only whole states.
        return states.iter().flat_map(|state| &state.steps).map(|step| step.key).collect();
    };
    let mut keys = vec![newest.key];
    // A mistyped time must not discard the previous rewind, whose history may have expired.
    let shown = current(states, states[0].until_ms).or_else(|| committed(states).pop());
    keys.extend(shown.map(|step| step.key));
    let anchors = committed(states).into_iter().rev().filter(|step| with_anchors && step.backed_up.is_some());
    for (newer, step) in anchors.take(MAX_ANCHORS).enumerate() {
        let is_in_history = step.position.is_some() && states[0].earliest_ms.is_some_and(|at| step.instant_ms >= at);
        if newer == 0 || is_in_history {
            keys.push(step.key);
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const VOLUME: VolumeId = VolumeId::from_bytes([1; 16]);

    fn state(steps: &[(u8, bool)]) -> State {
        let step = |&(instant, is_rewound): &(u8, bool)| Step {
            key: Key::from_bytes([instant; 16]),
            snapshot: SnapshotId::random(),
            instant_ms: instant.into(),
            backed_up: None,
            lineage: None,
            position: None,
            is_rewound,
            is_final: false,
        };
        State { steps: steps.iter().map(step).collect(), ..State::default() }
    }

    #[test]
    fn a_step_counts_once_every_volume_has_it() {
        let states = [state(&[(1, false), (2, false)]), state(&[(1, false)])];
        assert_eq!(current(&states, None).unwrap().instant_ms, 1);
        assert_eq!(retained(&[state(&[(1, false)]), state(&[(2, false)])], false).len(), 2);
    }

    #[test]
    fn a_rewind_keeps_the_newest_step() {
        let states = [State { until_ms: Some(6), ..state(&[(9, false), (3, true), (5, true)]) }];
        assert_eq!(retained(&states, false), [9, 5].map(|instant| Key::from_bytes([instant; 16])));
        assert_eq!(current(&states, Some(2)), None);
        assert_eq!(retained(&[State { until_ms: Some(2), ..states[0].clone() }], false), retained(&states, false));
    }

    #[test]
    fn the_stored_form_is_stable_and_keeps_targets_out() {
        let id = Key::from_bytes([7; 16]);
        let step = format!(r#"{{"key":"{id}","snapshot":"{id}","instant_ms":7,"is_rewound":false}}"#);
        let stored = [b"\xa7RESTORE1STANDBY1", format!(r#"{{"steps":[{step}],"clean":"{id}"}}"#).as_bytes()].concat();
        let state = State::decode(VOLUME, &stored).unwrap().unwrap();
        assert_eq!(state.step(state.clean.unwrap()).unwrap().instant_ms, 7);
        assert!(state.encode().starts_with(ballast_api::rewind::RESTORE_MARKER));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(55), ..ProptestConfig::default() })]

        #[test]
        fn only_a_whole_state_decodes(steps: Vec<(u8, bool)>, cut: prop::sample::Index) {
            let state = state(&steps);
            let stored = state.encode();
            prop_assert_eq!(State::decode(VOLUME, &stored).unwrap(), Some(state));
            prop_assert!(!matches!(State::decode(VOLUME, &stored[..cut.index(stored.len())]), Ok(Some(_))));
        }
    }
}
