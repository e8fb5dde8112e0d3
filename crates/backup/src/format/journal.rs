//! A journal continues backups with numbered segments of changes. It has its own folders, which releases
//! without journals ignore.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::layout::{self, Id};
use super::records::{MAX_PACKS, Record, Run, valid_size};

/// The label of a *checkpoint*: a backup that shows the state after one segment. Its value is a [`Position`].
pub const JOURNAL_LABEL: &str = "ballast.journal";

/// Follows a segment's number in the name of an [`Obstacle`].
pub(crate) const OBSTACLE_SUFFIX: &str = ".obstacle";

/// Identifies a segment, and the state after it. Number 0 is the state before the first segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    pub(crate) journal: Id,
    pub(crate) number: u64,
}

impl Position {
    /// The start of a new journal.
    pub fn start() -> Self {
        Self { journal: Id::random(), number: 0 }
    }

    /// The following segment.
    #[must_use]
    pub fn next(self) -> Self {
        Self { number: self.number.saturating_add(1), ..self }
    }

    /// Whether `other` is in the same journal, and no later.
    pub fn includes(self, other: Self) -> bool {
        self.journal == other.journal && self.number >= other.number
    }

    /// How the names of this journal's checkpoints end. A deletion finds them by it.
    pub fn suffix(self) -> String {
        format!(".j{:.12}", self.journal.to_string())
    }

    /// The reverse of `to_string`.
    pub fn parse(text: &str) -> Option<Self> {
        let (journal, number) = text.split_once('/')?;
        Some(Self { journal: Id::parse(journal)?, number: number.parse().ok()? })
    }

    pub(crate) fn path(self) -> String {
        format!("{}/{:020}", layout::segments(self.journal), self.number)
    }

    pub(crate) fn obstacle_path(self) -> String {
        self.path() + OBSTACLE_SUFFIX
    }

    /// A run's id starts with its segment's number, so the packs of a failed attempt expire too.
    pub(crate) fn new_run(self) -> Id {
        let mut id = Id::random();
        id.0[..8].copy_from_slice(&self.number.to_be_bytes());
        id
    }

    pub(crate) fn number_of(run: Id) -> u64 {
        (u128::from_be_bytes(run.0) >> 64) as u64
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.journal, self.number)
    }
}

/// The changes of a group of volumes since the previous segment. Writing it commits them together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Segment {
    /// Where it is.
    pub position: Position,
    /// The instant that it leads to, in milliseconds since 1970.
    pub taken_ms: u64,
    /// Whether that state also becomes a checkpoint.
    pub checkpoint: bool,
    /// No host had the volumes attached, so this state has every write. A planned switchover waits for it.
    #[serde(default, rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// The same volumes in every segment of a journal.
    pub volumes: Vec<Track>,
}

impl Segment {
    /// Creates a segment from its fields.
    pub fn new(position: Position, taken_ms: u64, checkpoint: bool, volumes: Vec<Track>) -> Self {
        Self { position, taken_ms, checkpoint, is_final: false, volumes }
    }
}

/// One volume's part of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Track {
    /// The volume's UUID.
    pub volume_id: String,
    /// The snapshot that the last increment leads to.
    pub snapshot_id: String,
    /// Oldest first, and never empty.
    pub increments: Vec<Increment>,
}

impl Track {
    /// Creates a track from its fields.
    pub fn new(volume_id: String, snapshot_id: String, increments: Vec<Increment>) -> Self {
        Self { volume_id, snapshot_id, increments }
    }
}

/// The difference between two consecutive states of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Increment {
    pub(crate) run: Run,
    /// The volume's size afterwards.
    pub size: u64,
    /// The first and the last second at whose start the volume had the resulting content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<(u64, u64)>,
}

impl Increment {
    /// Whether it changes no block.
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.run.packs == 0
    }
}

/// Why the source could not write the segment after `position`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Obstacle {
    pub(crate) position: Position,
    pub(crate) message: String,
}

impl Record for Obstacle {
    const MAX_JSON: usize = 16 << 10;

    fn is_valid(&self, path: &str) -> bool {
        path == self.position.obstacle_path()
    }
}

impl Record for Segment {
    fn is_valid(&self, path: &str) -> bool {
        let is_valid = |increment: &Increment| {
            valid_size(increment.size)
                && increment.run.packs <= MAX_PACKS
                && increment.seconds.is_none_or(|(first, last)| first <= last && last <= u32::MAX.into())
        };
        path == self.position.path()
            && self.volumes.iter().all(|track| !track.increments.is_empty() && track.increments.iter().all(is_valid))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(55), ..ProptestConfig::default() })]

        #[test]
        fn a_position_survives_its_label_and_its_runs(journal: [u8; 16], number: u64, junk in "[^/]{0,60}") {
            let position = Position { journal: Id(journal), number };
            prop_assert_eq!(Position::parse(&position.to_string()), Some(position));
            prop_assert_eq!(Position::number_of(position.new_run()), number);
            prop_assert_eq!([junk.clone(), format!("{position}/{junk}")].map(|text| Position::parse(&text)), [None; 2]);
        }
    }

    #[test]
    fn the_stored_form_is_stable() {
        let id = "07".repeat(16);
        let run = serde_json::json!({"id": id, "packs": 1, "bytes": 90, "blocks": 1});
        let stored = serde_json::json!({
            "position": {"journal": id, "number": 3}, "taken_ms": 9500, "checkpoint": false,
            "volumes": [{"volume_id": "v", "snapshot_id": "s", "increments": [{"run": run, "size": 4096, "seconds": [8, 9]}]}],
        });
        let segment: Segment = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(serde_json::json!(segment), stored);
        assert!(segment.is_valid(&format!("journal/{id}/00000000000000000003")));
        assert!(!segment.is_valid(&segment.position.next().path()));
    }
}
