//! One bit per block of a region, in 2 KiB. A region whose bits are all equal takes no memory. Clones
//! share the bits until one of them changes.

use std::sync::Arc;

use super::{REGION_BLOCKS, REGION_WORDS};

#[derive(Clone, Debug, Default)]
enum Words {
    #[default]
    Zeroes,
    Ones,
    Mixed(Arc<[u64; REGION_WORDS]>),
}

/// The bits of a region, and how many are set.
#[derive(Clone, Debug, Default)]
pub(super) struct Bits {
    words: Words,
    ones: u32,
    /// Words that are not zero.
    busy_words: u32,
}

impl Bits {
    pub(super) fn from_words(words: &[u64; REGION_WORDS]) -> Self {
        let ones = words.iter().map(|word| word.count_ones()).sum();
        let busy_words = words.iter().filter(|word| **word != 0).count() as u32;
        let mut bits = Self { words: Words::Mixed(Arc::new(*words)), ones, busy_words };
        bits.shrink();
        bits
    }

    pub(super) fn ones(&self) -> u32 {
        self.ones
    }

    pub(super) fn busy_words(&self) -> u32 {
        self.busy_words
    }

    fn is_full(&self) -> bool {
        u64::from(self.ones) == REGION_BLOCKS
    }

    pub(super) fn word(&self, at: usize) -> u64 {
        match &self.words {
            Words::Zeroes => 0,
            Words::Ones => u64::MAX,
            Words::Mixed(words) => words[at],
        }
    }

    /// Sets or clears the bits of `mask`; returns how many changed.
    pub(super) fn change(&mut self, at: usize, mask: u64, set: bool) -> u32 {
        let old = self.word(at);
        let new = if set { old | mask } else { old & !mask };
        if old == new {
            return 0;
        }
        if !matches!(self.words, Words::Mixed(_)) {
            self.words = Words::Mixed(Arc::new([old; REGION_WORDS]));
        }
        if let Words::Mixed(words) = &mut self.words {
            Arc::make_mut(words)[at] = new;
        }
        self.busy_words = self.busy_words + u32::from(new != 0) - u32::from(old != 0);
        let changed = (old ^ new).count_ones();
        self.ones = if set { self.ones + changed } else { self.ones - changed };
        self.shrink();
        changed
    }

    fn shrink(&mut self) {
        if self.ones == 0 {
            self.words = Words::Zeroes;
        } else if self.is_full() {
            self.words = Words::Ones;
        }
    }

    #[cfg(test)]
    pub(super) fn has_words(&self) -> bool {
        matches!(self.words, Words::Mixed(_))
    }
}
