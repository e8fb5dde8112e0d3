//! Damage to data that a disk has flushed.

use ballast_api::{BLOCK_SIZE, VolumeId};
use ballast_pool::sim::SimDisks;
use ballast_test_support::Rng;

use crate::block;
use crate::node::Node;
use crate::world::World;

const BATCH_MAGIC: &[u8] = b"BLSTJRNL";
const SEQUENCE_AT: usize = 24;

/// Changes a block durably, so that a power loss does not undo it.
fn rewrite(disks: &SimDisks, offset: u64, change: impl FnOnce(&mut Vec<u8>)) {
    let (device, mut page) = (&disks.devices()[0], vec![0; BLOCK_SIZE]);
    device.read_at(offset, &mut page).unwrap();
    change(&mut page);
    device.write_many(&[(offset, &page)]).unwrap();
    device.flush().unwrap();
}

/// The index and offset of the payload in a replica's log, oldest first.
pub(crate) fn payload(node: &Node, volume: VolumeId) -> Vec<(u64, u64)> {
    let blocks = node.process.iter().flat_map(|process| process.pool.logged_blocks(volume));
    blocks.map(|(index, _, offset)| (index, offset)).collect()
}

fn address_at(disks: &SimDisks, offset: u64) -> Option<u64> {
    let mut page = [0; BLOCK_SIZE];
    disks.devices()[0].read_at(offset, &mut page).unwrap();
    block::address(&page)
}

/// Damages one block of [`payload`]. Another replica certainly has it only if it is committed.
pub(crate) fn spoil_logged(world: &mut World, node: usize, volume: VolumeId, (index, offset): (u64, u64)) {
    let node = &world.nodes[node];
    if node.store(volume).and_then(|store| store.applied()).is_none_or(|applied| applied.index < index) {
        world.destroyed.extend(address_at(&node.disks, offset));
    }
    spoil_payload(&node.disks, offset, &mut world.random);
}

/// Damages every version of these blocks on one node.
pub(crate) fn spoil_addresses(world: &mut World, node: usize, addresses: &[u64]) {
    let disks = &world.nodes[node].disks;
    for offset in (0..disks.devices()[0].len()).step_by(BLOCK_SIZE) {
        if address_at(disks, offset).is_some_and(|lba| addresses.contains(&lba)) {
            rewrite(disks, offset, |page| page[100] ^= 1);
        }
    }
}

/// Flips a bit, or puts other valid-looking contents in the block's place, as a lost write does.
fn spoil_payload(disks: &SimDisks, offset: u64, random: &mut Rng) {
    rewrite(disks, offset, |page| match random.below(2) {
        0 => page[random.index(8)] ^= 1 << random.below(8),
        _ => *page = block::encode(block::decode(page) ^ 1 << 60, block::has_shared_crc(page)),
    });
}

/// Flips a bit in the header of the journal's last batch.
pub(crate) fn spoil_last_header(disks: &SimDisks, random: &mut Rng) {
    let (device, mut head) = (&disks.devices()[0], [0; SEQUENCE_AT + 8]);
    let headers = (0..device.len()).step_by(BLOCK_SIZE).filter_map(|offset| {
        device.read_at(offset, &mut head).unwrap();
        head.starts_with(BATCH_MAGIC).then(|| (u64::from_le_bytes(*head.last_chunk().unwrap()), offset))
    });
    rewrite(disks, headers.max().unwrap().1, |page| page[random.index(100)] ^= 1);
}
