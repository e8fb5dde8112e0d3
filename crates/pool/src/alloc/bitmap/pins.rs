//! Blocks that are being read or repaired in place. They may be freed meanwhile, but not reallocated.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
struct Pin {
    count: u32,
    was_freed: bool,
}

/// Pinned blocks by address; nearly always none.
#[derive(Debug, Default)]
pub(super) struct Pins {
    blocks: BTreeMap<u64, Pin>,
}

impl Pins {
    pub(super) fn pin(&mut self, addr: u64) {
        self.blocks.entry(addr).or_default().count += 1;
    }

    /// Defers the release of a pinned block. Returns `false` if it is not pinned.
    pub(super) fn defer_release(&mut self, addr: u64) -> bool {
        self.blocks.get_mut(&addr).map(|pin| pin.was_freed = true).is_some()
    }

    /// Removes one pin. Returns whether it was the last one of a block that was freed meanwhile.
    pub(super) fn unpin(&mut self, addr: u64) -> bool {
        let Some(pin) = self.blocks.get_mut(&addr) else { return false };
        pin.count -= 1;
        pin.count == 0 && self.blocks.remove(&addr).is_some_and(|pin| pin.was_freed)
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
