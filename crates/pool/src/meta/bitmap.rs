//! A set of page numbers. Its memory use is proportional to the highest one.

use ballast_api::BLOCK_SIZE;

/// The page numbers that one page of a stored bitmap covers.
pub(super) const PER_PAGE: u32 = BLOCK_SIZE as u32 * u8::BITS;

/// One bit for each number, low bits first, as on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Bitmap(pub(super) Vec<u8>);

impl Bitmap {
    fn byte(&self, number: u32) -> u8 {
        self.0.get(number as usize / 8).copied().unwrap_or(0)
    }

    pub(super) fn contains(&self, number: u32) -> bool {
        self.byte(number) & 1 << (number % 8) != 0
    }

    pub(super) fn set(&mut self, number: u32, is_in: bool) {
        let (at, bit) = (number as usize / 8, number % 8);
        if at >= self.0.len() {
            self.0.resize((at + 1).next_multiple_of(BLOCK_SIZE), 0);
        }
        self.0[at] = self.0[at] & !(1 << bit) | u8::from(is_in) << bit;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        (0..u32::try_from(self.0.len() * 8).unwrap_or(u32::MAX)).filter(|number| self.contains(*number))
    }

    /// The first number in `from..to` that is not in the set.
    pub(super) fn first_absent(&self, mut from: u32, to: u32) -> Option<u32> {
        while from < to && self.contains(from) {
            from = if self.byte(from) == u8::MAX { (from | 7).saturating_add(1) } else { from + 1 };
        }
        (from < to).then_some(from)
    }
}
