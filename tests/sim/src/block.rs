//! The contents of the blocks that clients write. Each block holds one value; 0 is a hole.

use ballast_api::BLOCK_SIZE;

/// The CRC-32 of every block that ends in its own CRC-32.
const SHARED_CRC: u32 = 0x2144_df1c;

/// A value ends in its block's address.
const ADDRESSES: u64 = 10_000;

/// What the write that starts at `time` puts into block `lba`.
pub(crate) fn value(time: u64, lba: u64) -> u64 {
    time * ADDRESSES + lba
}

/// The address in the volume of a disk's page, if that holds a client's intact block.
pub(crate) fn address(page: &[u8]) -> Option<u64> {
    let is_payload = (ADDRESSES..1 << 40).contains(&decode(page)) && page[..BLOCK_SIZE - 16] == page[8..BLOCK_SIZE - 8];
    is_payload.then(|| decode(page) % ADDRESSES)
}

pub(crate) fn encode(value: u64, shares_crc: bool) -> Vec<u8> {
    let mut block = value.to_le_bytes().repeat(BLOCK_SIZE / 8);
    if shares_crc {
        let (body, end) = block.split_at_mut(BLOCK_SIZE - 4);
        end.copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    }
    block
}

pub(crate) fn decode(block: &[u8]) -> u64 {
    u64::from_le_bytes(*block.first_chunk().unwrap())
}

pub(crate) fn has_shared_crc(block: &[u8]) -> bool {
    crc32fast::hash(block) == SHARED_CRC
}

pub(crate) fn values(data: &[u8]) -> impl Iterator<Item = u64> {
    data.chunks(BLOCK_SIZE).map(decode)
}
