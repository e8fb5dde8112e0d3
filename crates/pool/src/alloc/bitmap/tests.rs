use super::*;

fn allocator(sizes: &[u64]) -> Bitmap {
    let mut alloc = Bitmap::default();
    for size in sizes {
        alloc.add_device(1000, *size, *size);
    }
    alloc
}

#[test]
fn the_next_used_block_is_found() {
    let mut alloc = Bitmap::default();
    alloc.add_device(100, 3 * REGION_BLOCKS, 3 * REGION_BLOCKS);
    let used = [100, 163, 164, 100 + 2 * REGION_BLOCKS + 65];
    used.iter().for_each(|block| assert!(alloc.claim(pool_block(0, *block))));
    let mut found = Vec::new();
    let mut from = 0;
    while let Some(next) = alloc.next_used(0, from) {
        found.push(next);
        from = next + 1;
    }
    assert_eq!(found, used);
}

#[test]
fn next_fit_is_sequential_and_complete() {
    let mut alloc = allocator(&[300]);
    let mut expected = 1000;
    for _ in 0..100 {
        let extents = alloc.allocate(3, 0).unwrap();
        assert_eq!(extents.iter().map(|e| e.len).sum::<u32>(), 3);
        assert_eq!(extents[0].addr, expected);
        expected += 3;
    }
    assert_eq!(alloc.allocate(1, 0), None);
    assert_eq!(alloc.free(), 0);
}

#[test]
fn allocation_spills_to_other_devices_only_when_one_is_full() {
    let mut alloc = allocator(&[10, 10]);
    let extents = alloc.allocate(14, 1).unwrap();
    let on = |device| extents.iter().filter(|e| split_block(e.addr).0 == device).map(|e| e.len).sum::<u32>();
    assert_eq!((on(0), on(1)), (4, 10));
    assert_eq!(alloc.allocate(7, 0), None);
    assert_eq!(alloc.free(), 6, "a refused allocation takes nothing");
}

#[test]
fn space_that_is_not_preallocated_is_not_allocated() {
    let mut alloc = Bitmap::default();
    alloc.add_device(8, 1000, 100);
    assert!(alloc.allocate(101, 0).is_none());
    assert!(alloc.allocate(100, 0).is_some());
    assert_eq!((alloc.free(), alloc.free_preallocated()), (900, 0));
    assert_eq!(alloc.wants_preallocation(10), Some(0));
    alloc.set_preallocated(0, 1000);
    assert!(alloc.allocate(900, 0).is_some());
    assert_eq!(alloc.wants_preallocation(10), None);
}

#[test]
fn region_images_contain_only_durable_blocks() {
    let mut alloc = allocator(&[200]);
    let addr = alloc.allocate(2, 0).unwrap()[0].addr;
    assert!(!alloc.is_dirty(), "a new block changes no image");
    alloc.clear_volatile(addr);
    let image = alloc.take_dirty().remove(0).2;
    assert_eq!(image.words().next(), Some(1));
    alloc.set_volatile(addr);
    assert_eq!(alloc.take_dirty()[0].2.words().next(), Some(0));
    assert_eq!(image.words().next(), Some(1), "an earlier image does not change");
    assert_eq!(alloc.used(), 2, "a volatile block is not free");
    alloc.release(addr);
    alloc.release(addr);
    assert_eq!(alloc.used(), 1);
    assert!(!alloc.is_dirty());
}

#[test]
fn claim_refuses_used_and_nonexistent_blocks() {
    let mut alloc = allocator(&[64, 64]);
    assert!(alloc.claim(pool_block(1, 1003)));
    assert!(!alloc.claim(pool_block(1, 1003)));
    assert!(!alloc.claim(pool_block(2, 1003)));
    assert!(!alloc.claim(pool_block(0, 999)));
    assert!(!alloc.claim(pool_block(0, 1064)));
    assert_eq!(alloc.differences(&alloc.empty_copy()).collect::<Vec<_>>(), [(pool_block(1, 1003), true)]);
}

#[test]
fn regions_round_trip_and_notice_damage() {
    let image: Vec<u64> = (0..REGION_WORDS as u64).map(|i| i.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
    let used = Bits::from_words(image.as_slice().try_into().unwrap());
    let bytes = encode_region(&RegionImage { used, volatile: Bits::default() });
    assert_eq!(decode_region(&bytes), Some(image));
    for at in (0..bytes.len()).step_by(97) {
        let mut bad = bytes.clone();
        bad[at] ^= 4;
        assert_eq!(decode_region(&bad), None);
    }
}

#[test]
fn regions_that_are_full_or_empty_need_no_bitmap() {
    let mut alloc = allocator(&[3 * REGION_BLOCKS]);
    let words = |alloc: &Bitmap| {
        let regions = alloc.devices[0].regions.iter();
        regions.map(|region| usize::from(region.used.has_words()) + usize::from(region.volatile.has_words())).sum()
    };
    assert_eq!(words(&alloc), 0_usize);
    let taken: Vec<u64> = (0..2 * REGION_BLOCKS + 5).map(|_| alloc.allocate(1, 0).unwrap()[0].addr).collect();
    assert_eq!(words(&alloc), 2);
    taken.iter().for_each(|addr| alloc.clear_volatile(*addr));
    assert_eq!((words(&alloc), alloc.used()), (1, 2 * REGION_BLOCKS + 5));
    taken.iter().for_each(|addr| alloc.release(*addr));
    assert_eq!((words(&alloc), alloc.used()), (0, 0));
}

#[test]
fn holes_count_as_free_but_are_not_allocated() {
    let mut alloc = Bitmap::default();
    alloc.add_device(8, 2 * REGION_BLOCKS, REGION_BLOCKS + 3 * PIECE_BLOCKS + 7);
    assert_eq!(alloc.scan_idle(0, 0..9), [], "nothing was ever used");
    let all = alloc.allocate(REGION_BLOCKS + 3 * PIECE_BLOCKS + 7, 0).unwrap();
    let blocks: Vec<u64> = all.iter().flat_map(|e| (0..u64::from(e.len)).map(|at| e.addr + at)).collect();
    // One block in the second piece stays in use.
    let kept = 8 + PIECE_BLOCKS + 3;
    blocks.iter().filter(|addr| **addr != kept).for_each(|addr| alloc.release(*addr));
    assert_eq!(alloc.scan_idle(0, 0..9), [], "the pieces were free at only one scan");
    let runs = alloc.scan_idle(0, 0..9);
    assert_eq!(runs.iter().map(|run| run.pieces.count_ones()).collect::<Vec<_>>(), [1, 62, 3]);
    assert_eq!(runs[1].blocks(), (2 * PIECE_BLOCKS, 62 * PIECE_BLOCKS));
    assert_eq!(runs[2].blocks(), (REGION_BLOCKS, 3 * PIECE_BLOCKS));
    // One idle piece is used before the holes are made.
    alloc.offer(8 + 5 * PIECE_BLOCKS);
    let late = alloc.allocate(1, 0).unwrap()[0].addr;
    let (free, _) = (alloc.free(), alloc.take_dirty());
    let holes = alloc.make_holes(runs[1]);
    assert_eq!(holes.pieces.count_ones(), 61);
    assert!(!alloc.is_dirty());
    assert_eq!((alloc.free(), alloc.free_preallocated()), (free, 6 * PIECE_BLOCKS + 7 - 2));
    assert_eq!(alloc.allocate(6 * PIECE_BLOCKS + 7 - 1, 0), None);
    let given = alloc.allocate(6 * PIECE_BLOCKS + 7 - 2, 0).unwrap();
    assert!(
        given.iter().all(|extent| extent.addr < 8 + 2 * PIECE_BLOCKS
            || (late - 3 - PIECE_BLOCKS..late + PIECE_BLOCKS).contains(&extent.addr)
            || extent.addr >= 8 + REGION_BLOCKS),
        "{given:?}"
    );
    let Unallocated::Hole(first) = alloc.next_unallocated(0, 1000) else { panic!() };
    assert_eq!(first.blocks(), (2 * PIECE_BLOCKS, 3 * PIECE_BLOCKS));
    alloc.fill_holes(holes);
    assert_eq!(alloc.free_preallocated(), 61 * PIECE_BLOCKS);
    let end = REGION_BLOCKS + 3 * PIECE_BLOCKS + 7;
    assert_eq!(alloc.next_unallocated(0, 1000), Unallocated::Tail { from: end, to: end + 1000 });
    alloc.set_growth(0, PIECE_BLOCKS + 10);
    assert_eq!(alloc.next_unallocated(0, 1000), Unallocated::Tail { from: end, to: end + PIECE_BLOCKS });
    assert_eq!(alloc.capacity(), end + PIECE_BLOCKS);
    alloc.set_preallocated(0, end + PIECE_BLOCKS);
    assert_eq!(alloc.wants_preallocation(u64::MAX), None, "the file system has no free space");
    assert_eq!(alloc.capacity(), end + PIECE_BLOCKS);
}

#[test]
fn extending_preallocation_over_used_blocks_turns_free_pieces_into_holes() {
    let mut alloc = Bitmap::default();
    alloc.add_device(8, 3 * REGION_BLOCKS, 2 * PIECE_BLOCKS);
    assert_eq!((alloc.used_end(0), alloc.next_preallocated(0, 0)), (0, Some(8..8 + PIECE_BLOCKS)));
    for block in [5, 4 * PIECE_BLOCKS, REGION_BLOCKS + PIECE_BLOCKS + 3] {
        assert!(alloc.claim(8 + block));
    }
    let end = REGION_BLOCKS + PIECE_BLOCKS + 4;
    assert_eq!(alloc.used_end(0), end);
    assert!(alloc.is_used(0, end - 1..end) && !alloc.is_used(0, end..end + 10) && alloc.is_used(0, end - 9..end + 10));
    let holes = alloc.preallocate_with_holes(0, end);
    assert_eq!(holes.iter().map(|run| run.pieces).collect::<Vec<_>>(), [!0b10011, 1]);
    assert_eq!(alloc.preallocated(0).0, 4 * PIECE_BLOCKS);
    assert_eq!(alloc.next_preallocated(0, 8 + 2 * PIECE_BLOCKS + 9), Some(8 + 4 * PIECE_BLOCKS..8 + 5 * PIECE_BLOCKS));
    let last = 8 + REGION_BLOCKS + PIECE_BLOCKS;
    assert_eq!(alloc.next_preallocated(0, 8 + 5 * PIECE_BLOCKS), Some(last..last + PIECE_BLOCKS));
    assert_eq!((alloc.next_preallocated(0, last + PIECE_BLOCKS), alloc.used_end(0)), (None, end));
    assert_eq!(alloc.free_preallocated(), 4 * PIECE_BLOCKS - 3);
    // Holes after the preallocated part, which were made while the device was a disk.
    let mut alloc = Bitmap::default();
    alloc.add_device(8, 3 * REGION_BLOCKS, 2 * PIECE_BLOCKS);
    alloc.make_holes(Run { device: 0, region: 1, pieces: 0b10 });
    assert_eq!(alloc.used_end(0), REGION_BLOCKS + 2 * PIECE_BLOCKS);
    alloc.preallocate_with_holes(0, alloc.used_end(0));
    assert_eq!((alloc.preallocated(0).0, alloc.free_preallocated()), (2 * PIECE_BLOCKS, 2 * PIECE_BLOCKS));
}
