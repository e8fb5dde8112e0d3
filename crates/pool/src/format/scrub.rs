//! The pool's scrub state: one value in the metadata store, written independently of checkpoints.
//!
//! ```text
//! | since 8 | 0, or state 1 (1 running, 2 paused) and a round | 0, or 1, a round and when it was complete 8 | crc 4 |
//! round: started 8 | end slot 4 | next slot 4 | next leaf 8 | checked 8 | damaged 8 | repaired 8
//! ```
//! Times are seconds since 1970. Losing the value only costs another scrub.

use super::codec::{Reader, seal, unseal};

/// Checkpoint keys start with a capital letter (`format/root.rs`), so this one cannot collide.
pub(crate) const SCRUB_KEY: &[u8] = b"scrub";

/// The progress of one pass over all blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Round {
    pub(crate) started: u64,
    /// Slots from this one on were created after the scrub started.
    pub(crate) end: u32,
    /// The leaf that is checked next.
    pub(crate) slot: u32,
    pub(crate) leaf: u64,
    /// Blocks that were read, found damaged, and repaired.
    pub(crate) checked: u64,
    pub(crate) damaged: u64,
    pub(crate) repaired: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ScrubRecord {
    /// The next scrub is scheduled relative to this time.
    pub(crate) since: u64,
    pub(crate) round: Option<Round>,
    pub(crate) paused: bool,
    /// The last complete round, and when it finished.
    pub(crate) last: Option<(Round, u64)>,
}

fn put_round(out: &mut Vec<u8>, round: &Round) {
    out.extend_from_slice(&round.started.to_le_bytes());
    out.extend_from_slice(&round.end.to_le_bytes());
    out.extend_from_slice(&round.slot.to_le_bytes());
    for field in [round.leaf, round.checked, round.damaged, round.repaired] {
        out.extend_from_slice(&field.to_le_bytes());
    }
}

fn get_round(r: &mut Reader<'_>) -> Option<Round> {
    Some(Round {
        started: r.u64()?,
        end: r.u32()?,
        slot: r.u32()?,
        leaf: r.u64()?,
        checked: r.u64()?,
        damaged: r.u64()?,
        repaired: r.u64()?,
    })
}

impl ScrubRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.since.to_le_bytes().to_vec();
        match &self.round {
            None => out.push(0),
            Some(round) => {
                out.push(if self.paused { 2 } else { 1 });
                put_round(&mut out, round);
            }
        }
        out.push(u8::from(self.last.is_some()));
        if let Some((round, finished)) = &self.last {
            put_round(&mut out, round);
            out.extend_from_slice(&finished.to_le_bytes());
        }
        seal(&mut out);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(unseal(bytes)?);
        let since = r.u64()?;
        let (round, paused) = match r.u8()? {
            0 => (None, false),
            state @ (1 | 2) => (Some(get_round(&mut r)?), state == 2),
            _ => return None,
        };
        let last = match r.u8()? {
            0 => None,
            1 => Some((get_round(&mut r)?, r.u64()?)),
            _ => return None,
        };
        r.is_empty().then_some(Self { since, round, paused, last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip() {
        let round = Round { started: 1, end: 2, slot: 3, leaf: 4, checked: 5, damaged: 6, repaired: 7 };
        for (round, paused) in [(None, false), (Some(round), false), (Some(round), true)] {
            for last in [None, Some((Round { started: 9, ..Round::default() }, 10))] {
                let record = ScrubRecord { since: 8, round, paused, last };
                let bytes = record.encode();
                assert_eq!(ScrubRecord::decode(&bytes), Some(record));
                assert_eq!(ScrubRecord::decode(&bytes[1..]), None);
            }
        }
    }
}
