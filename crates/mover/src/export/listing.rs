//! Sorts the names of one directory. A large one is held as compressed, sorted runs, which are merged on demand.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::{io, vec};

use super::packed::{GROUP, Packed};

/// Names that are sorted at once.
const RUN: usize = 16_384;

struct Run {
    names: vec::IntoIter<Vec<u8>>,
    groups: vec::IntoIter<Packed>,
}

#[derive(Default)]
pub(super) struct Listing {
    runs: Vec<Run>,
    /// The least remaining name of each run, with the run's index.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
    memory: usize,
}

impl Listing {
    /// `None` if the names need more than `limit` bytes.
    pub(super) fn sort(mut all: impl Iterator<Item = io::Result<Vec<u8>>>, limit: usize) -> io::Result<Option<Self>> {
        let mut listing = Self::default();
        loop {
            let mut names = all.by_ref().take(RUN).collect::<io::Result<Vec<_>>>()?;
            names.sort_unstable();
            let (plain, rest) = names.split_at(names.len().min(GROUP));
            let groups = rest.chunks(GROUP).map(Packed::new).collect::<io::Result<Vec<_>>>()?;
            listing.memory += plain.iter().map(|name| size_of_val(name) + name.len()).sum::<usize>();
            listing.memory += groups.iter().map(Packed::memory).sum::<usize>();
            if listing.memory > limit {
                return Ok(None);
            }
            listing.runs.push(Run { names: Vec::from(plain).into_iter(), groups: groups.into_iter() });
            listing.advance(listing.runs.len() - 1)?;
            if names.len() < RUN {
                return Ok(Some(listing));
            }
        }
    }

    /// The bytes that it took when it was complete.
    pub(super) fn memory(&self) -> usize {
        self.memory
    }

    /// Removes the least name.
    pub(super) fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(Reverse((name, index))) = self.heads.pop() else { return Ok(None) };
        self.advance(index)?;
        Ok(Some(name))
    }

    fn advance(&mut self, index: usize) -> io::Result<()> {
        let run = &mut self.runs[index];
        if run.names.len() == 0
            && let Some(group) = run.groups.next()
        {
            run.names = group.names()?.into_iter();
        }
        self.heads.extend(run.names.next().map(|name| Reverse((name, index))));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sorted_across_runs_within_the_memory_limit() {
        let name = |number: usize| format!("{number:0100}").into_bytes();
        for count in [0, 1, GROUP, GROUP + 1, RUN, 2 * RUN + 100] {
            let shuffled = || (0..count).map(|step| Ok(name(step * 7919 % count)));
            let mut listing = Listing::sort(shuffled(), 10_000 + 20 * count).unwrap().unwrap();
            assert!(std::iter::from_fn(|| listing.pop().unwrap()).eq((0..count).map(name)), "{count}");
            assert_eq!(Listing::sort(shuffled(), 0).unwrap().is_some(), count == 0);
        }
    }
}
