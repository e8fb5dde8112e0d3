//! Blocks that are being written in place: nobody else may get them meanwhile, although they may become free.

/// Pinned blocks; nearly always none.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// Address, and whether it became free since.
    blocks: Vec<(u64, bool)>,
}

impl Pins {
    pub(super) fn pin(&mut self, addr: u64) {
        self.blocks.push((addr, false));
    }

    /// A block becomes free; `true`: later, when it is unpinned.
    pub(super) fn hold_back(&mut self, addr: u64) -> bool {
        let pinned = self.blocks.iter_mut().find(|(pinned, _)| *pinned == addr);
        pinned.map(|(_, freed)| *freed = true).is_some()
    }

    /// Takes one pin away; `true`: the block became free meanwhile, and is to be released now.
    pub(super) fn unpin(&mut self, addr: u64) -> bool {
        let Some(at) = self.blocks.iter().position(|(pinned, _)| *pinned == addr) else { return false };
        let (_, freed) = self.blocks.swap_remove(at);
        // Pinned twice: the other one takes care of it.
        freed && !self.hold_back(addr)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Bitmap;

    #[test]
    fn a_pinned_block_is_given_to_nobody_until_the_last_pin_is_gone() {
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
        // One that stays in use is not touched.
        alloc.pin(addr + 2);
        alloc.unpin(addr + 2);
        assert_eq!(alloc.free(), 2);
    }
}
