//! Blocks that are being read or repaired in place. They may be freed meanwhile, but not reallocated.

/// Pinned blocks; nearly always none.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// Each pin's address, and whether the block was freed since.
    blocks: Vec<(u64, bool)>,
}

impl Pins {
    pub(super) fn pin(&mut self, addr: u64) {
        self.blocks.push((addr, false));
    }

    /// Defers the release of a pinned block. Returns `false` if it is not pinned.
    pub(super) fn defer_release(&mut self, addr: u64) -> bool {
        let pinned = self.blocks.iter_mut().find(|(pinned, _)| *pinned == addr);
        pinned.map(|(_, freed)| *freed = true).is_some()
    }

    /// Removes one pin. Returns whether the block was freed meanwhile and must be released.
    pub(super) fn unpin(&mut self, addr: u64) -> bool {
        let Some(at) = self.blocks.iter().position(|(pinned, _)| *pinned == addr) else { return false };
        let (_, freed) = self.blocks.swap_remove(at);
        // If the block has another pin, that one inherits the release.
        freed && !self.defer_release(addr)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Bitmap;

    #[test]
    fn a_released_block_stays_allocated_until_its_last_pin_is_removed() {
        let mut alloc = Bitmap::default();
        alloc.add_device(1, 4, 4);
        let extents = alloc.allocate(4, 0).unwrap();
        let addr = extents[0].addr;
        alloc.pin(addr);
        alloc.pin(addr);
        alloc.release(addr);
        alloc.release(addr + 1);
        assert_eq!(alloc.free(), 1);
        alloc.unpin(addr);
        assert_eq!(alloc.free(), 1);
        alloc.unpin(addr);
        assert_eq!(alloc.free(), 2);
        // Unpinning does not free a block that is still in use.
        alloc.pin(addr + 2);
        alloc.unpin(addr + 2);
        assert_eq!(alloc.free(), 2);
    }
}
