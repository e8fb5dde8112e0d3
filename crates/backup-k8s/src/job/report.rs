//! What a successful Job tells the operator, in its termination message.

use std::ops::Range;

use ballast_backup::Damage;
use serde::{Deserialize, Serialize};

/// With these limits, a report fits in the 4 KiB of a termination message.
const MAX_RANGES: usize = 64;
const MAX_DAMAGE_CHARS: usize = 300;

/// The damage that a Job has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub(crate) damage: Option<String>,
    pub(crate) damaged_bytes: u64,
    /// `OFFSET+LENGTH`. Together they include every damaged byte.
    pub(crate) damaged_ranges: Vec<String>,
    /// Why a revert has left its volume unchanged.
    pub(crate) cancelled: Option<String>,
}

impl Report {
    pub(crate) fn cancelled(reason: &str) -> Self {
        Self { cancelled: Some(reason.chars().take(MAX_DAMAGE_CHARS).collect()), ..Self::default() }
    }

    /// `ranges` are sorted.
    pub(crate) fn new(damage: &[Damage], ranges: &[Range<u64>]) -> Self {
        let describe = |first: &Damage| {
            let first: String = first.to_string().chars().take(MAX_DAMAGE_CHARS).collect();
            format!("{} object(s) are missing or corrupt, such as {first}", damage.len())
        };
        let joined = ranges.chunks(ranges.len().div_ceil(MAX_RANGES).max(1));
        Self {
            damage: damage.first().map(describe),
            damaged_bytes: ranges.iter().map(|range| range.end - range.start).sum(),
            damaged_ranges: joined
                .map(|all| format!("{}+{}", all[0].start, all[all.len() - 1].end - all[0].start))
                .collect(),
            cancelled: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_any_damage_fits_in_a_termination_message() {
        let ranges: Vec<_> = (1..10_000_u64).map(|each| each << 38..(each << 38) + 4096).collect();
        let report = Report::new(&[Damage { object: "é".repeat(9999), reason: String::new() }], &ranges);
        assert!(serde_json::to_vec(&report).unwrap().len() < 4096);
        assert_eq!(report.damaged_bytes, 9999 * 4096);
        assert_eq!(Report::new(&[], &[0..1, 5..7]).damaged_ranges, ["0+1", "5+2"]);
    }
}
