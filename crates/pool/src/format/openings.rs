//! Which batches the pool wrote each time that it was open. A peer's stamp that contradicts this shows a
//! reversion, even after the pool has written past the stamp and restarted.
//!
//! After a crash, the record may lack an opening or its last batches.

use super::codec::{Reader, seal, unseal};
use super::integrity::Stamp;

pub(crate) const OPENINGS_KEY: &[u8] = b"Q";
const MAX_OPENINGS: usize = 16;
/// As `opened_at`: batches of this opening were lost, and that loss has been handled.
const LOST: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Opening {
    id: u64,
    /// The last batch that recovery found.
    opened_at: u64,
    /// It wrote at least up to this batch.
    reached: u64,
}

/// Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Openings(Vec<Opening>);

impl Openings {
    /// The history after a reversion that `seen` has shown. Other peers must not report it again.
    pub(crate) fn after_reversion(seen: Stamp) -> Self {
        Self(vec![Opening { id: seen.opening, opened_at: LOST, reached: 0 }])
    }

    pub(crate) fn begin(&mut self, start: Stamp) {
        // Recovery may have dropped a damaged batch, whose number is now used again.
        self.0.iter_mut().for_each(|opening| opening.reached = opening.reached.min(start.batch));
        self.0.push(Opening { id: start.opening, opened_at: start.batch, reached: start.batch });
        self.0.drain(..self.0.len().saturating_sub(MAX_OPENINGS));
    }

    pub(crate) fn advance(&mut self, now: Stamp) {
        if let Some(current) = self.0.last_mut().filter(|last| last.id == now.opening) {
            current.reached = now.batch;
        }
    }

    /// Whether a reversion has lost batches of this opening.
    pub(crate) fn is_lost(&self, id: u64) -> bool {
        self.0.iter().any(|opening| opening.id == id && opening.opened_at == LOST)
    }

    /// Whether another opening has written the batch of `seen`.
    pub(crate) fn contradicts(&self, seen: Stamp) -> bool {
        match self.0.iter().rposition(|opening| opening.id == seen.opening) {
            Some(at) if self.0[at].opened_at == LOST => false,
            Some(at) => self.0.get(at + 1).is_some_and(|next| seen.batch > next.opened_at),
            // An opening's first stamp has the last batch of the opening before it.
            None => self.0.iter().any(|opening| opening.opened_at < seen.batch && seen.batch < opening.reached),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for opening in &self.0 {
            [opening.id, opening.opened_at, opening.reached].iter().for_each(|field| out.extend(field.to_le_bytes()));
        }
        seal(&mut out);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut r, mut openings) = (Reader::new(unseal(bytes)?), Vec::new());
        while !r.is_empty() {
            openings.push(Opening { id: r.u64()?, opened_at: r.u64()?, reached: r.u64()? });
        }
        Some(Self(openings))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_true_stamp_is_contradicted_whatever_was_stored(runs in prop::collection::vec((0..4_u64, 0..5_u64), 1..40)) {
            let (mut stored, mut stamps, mut batch) = (Openings::default(), Vec::new(), 0);
            for (id, (written, stored_after)) in (0..).zip(runs) {
                let mut openings = stored.clone();
                openings.begin(Stamp::new(id, batch));
                for nth in 0..=written {
                    let now = Stamp::new(id, batch + nth);
                    stamps.push(now);
                    openings.advance(now);
                    if nth == stored_after {
                        stored = Openings::decode(&openings.encode()).unwrap();
                        prop_assert_eq!(&stored, &openings);
                    }
                }
                batch += written;
                prop_assert!(stamps.iter().all(|stamp| !openings.contradicts(*stamp)));
            }
        }

        #[test]
        fn only_whole_records_are_decoded(mut bytes: Vec<u8>) {
            let is_whole = bytes.len().is_multiple_of(24);
            seal(&mut bytes);
            prop_assert_eq!(Openings::decode(&bytes).is_some(), is_whole);
        }
    }
}
