//! Seeded random values, mutations and coverage counters.

use std::collections::BTreeMap;
use std::fmt;

use ballast_test_support::Rng;

/// The generator of the case with this seed.
pub fn for_case(seed: u64) -> Rng {
    Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Field values and mutations for fuzzing.
pub trait Fuzz {
    fn word(&mut self) -> u32;
    fn byte(&mut self) -> u8;
    /// `len` results of [`Fuzz::byte`].
    fn noise(&mut self, len: usize) -> Vec<u8>;
    /// A number that is likely to be a boundary value.
    fn edge(&mut self) -> u32;
    /// Changes up to three bytes.
    fn damage(&mut self, bytes: &mut [u8]);
}

impl Fuzz for Rng {
    fn word(&mut self) -> u32 {
        (self.next_u64() >> 32) as u32
    }

    fn byte(&mut self) -> u8 {
        (self.next_u64() >> 56) as u8
    }

    fn noise(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.byte()).collect()
    }

    fn edge(&mut self) -> u32 {
        match self.below(8) {
            0 => 0,
            1 => u32::MAX,
            2 => u32::MAX - self.below(4) as u32,
            3 => 1 << self.below(32),
            4 => (1u32 << self.below(32)).wrapping_sub(1),
            5 => self.below(16) as u32,
            _ => self.word(),
        }
    }

    fn damage(&mut self, bytes: &mut [u8]) {
        if bytes.is_empty() {
            return;
        }
        for _ in 0..=self.below(3) {
            let at = self.index(bytes.len());
            bytes[at] = match self.below(4) {
                0 => 0,
                1 => 0xff,
                2 => bytes[at] ^ 1 << self.below(8),
                _ => self.byte(),
            };
        }
    }
}

/// Counts how often each outcome was reached. A fuzzer whose inputs are all rejected early proves
/// nothing.
#[derive(Default)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    pub fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    pub fn add(&mut self, other: Self) {
        for (what, n) in other.0 {
            *self.0.entry(what).or_default() += n;
        }
    }

    pub fn assert_reached(&self, all: &[&'static str]) {
        for what in all {
            assert!(self.0.contains_key(what), "never reached: {what}");
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(what, n)| writeln!(f, "{n:>12}  {what}"))
    }
}
