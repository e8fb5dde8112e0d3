//! The content hash, which tells apart blocks that have the same CRC.
//!
//! A CRC is linear. Blocks that end in their own CRC-32, as F2FS checkpoints do, therefore all have
//! the same CRC-32, whatever seed is used. The CRC still detects damage to such a block, but not an
//! older version in its place.
//!
//! A log entry stores the hash of every block. The map keeps it only where the CRC is likely to be
//! shared, so that a leaf of ordinary data still fits in one page.

use std::sync::LazyLock;

use ballast_api::BLOCK_SIZE;
use twox_hash::XxHash3_64;

use crate::planted::PoolBug;

/// Stands for a hash that is not stored.
pub(crate) const NO_HASH: u32 = 0;

/// The low 32 bits of XXH3-64, or 1 in place of [`NO_HASH`].
pub(crate) fn content_hash(block: &[u8]) -> u32 {
    (XxHash3_64::oneshot(block) as u32).max(1)
}

/// Whether `block` has this CRC and, if one is stored, this hash.
pub(crate) fn matches(block: &[u8], crc: u32, hash: u32) -> bool {
    crc32fast::hash(block) == crc && (hash == NO_HASH || content_hash(block) == hash)
}

/// The CRC of a block whose map entry was lost. Its map entry has [`UNKNOWN_HASH`] too, so that whatever its
/// address happens to hold never matches.
pub(crate) const UNKNOWN_CRC: u32 = u32::from_le_bytes(*b"LOST");
pub(crate) const UNKNOWN_HASH: u32 = 1;

const LOST_MAGIC: &[u8; 16] = b"BALLAST LOST BLK";

/// The placeholder for a block that no replica could read. It is stored and sent under the lost
/// block's CRC, which it never has. So reads of it fail, and a good copy can still replace it.
pub(crate) fn lost_block(crc: u32) -> Vec<u8> {
    let mut block = [LOST_MAGIC.as_slice(), &crc.to_le_bytes()].concat();
    block.resize(BLOCK_SIZE, 0);
    block[BLOCK_SIZE - 1] = u8::from(crc32fast::hash(&block) == crc);
    block
}

/// Whether `block` is the placeholder for a lost block with this CRC.
pub fn is_lost_block(block: &[u8], crc: u32) -> bool {
    block.starts_with(LOST_MAGIC) && block == lost_block(crc)
}

/// The hash to store for a block that has arrived; `None` if it was corrupted on the way.
pub(crate) fn verify_received(block: &[u8], crc: u32) -> Option<u32> {
    if crc32fast::hash(block) == crc { Some(content_hash(block)) } else { is_lost_block(block, crc).then_some(NO_HASH) }
}

/// The seed and the final XOR of common trailing CRC-32s: zlib, JAMCRC, Linux's `crc32_le(0)`, F2FS.
const VARIANTS: [(u32, u32); 4] = [(!0, !0), (!0, 0), (0, 0), (0xf2f5_2010, 0)];

static SHARED_CRCS: LazyLock<[u32; VARIANTS.len()]> =
    LazyLock::new(|| VARIANTS.map(|variant| crc32fast::hash(&self_checksummed(0, variant))));
static ZERO_HASH: LazyLock<u32> = LazyLock::new(|| content_hash(&[0; BLOCK_SIZE]));

fn self_checksummed(fill: u8, (seed, xor): (u32, u32)) -> Vec<u8> {
    let mut block = vec![fill; BLOCK_SIZE - 4];
    // crc32fast inverts its state at both ends.
    let mut hasher = crc32fast::Hasher::new_with_initial(!seed);
    hasher.update(&block);
    block.extend((!hasher.finalize() ^ xor).to_le_bytes());
    block
}

/// Whether every block that ends in a common CRC-32 of its own has this CRC.
pub(crate) fn is_shared_crc(crc: u32) -> bool {
    SHARED_CRCS.contains(&crc)
}

/// Whether the map must keep a block's hash. `others` are the CRCs of the block that it replaces and
/// of its neighbours with other contents, which reveal shared CRCs that are not known in advance.
pub(crate) fn is_ambiguous(crc: u32, hash: u32, mut others: impl Iterator<Item = u32>) -> bool {
    hash != *ZERO_HASH && !PoolBug::CacheByCrc.is_planted() && (is_shared_crc(crc) || others.any(|other| other == crc))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn self_checksummed_blocks_share_a_crc_and_differ_in_their_hash() {
        for variant in VARIANTS {
            let [old, new] = [1, 2].map(|fill| self_checksummed(fill, variant));
            let (crc, hash) = (crc32fast::hash(&new), content_hash(&new));
            assert!(matches(&old, crc, NO_HASH));
            assert!(matches(&new, crc, hash) && !matches(&old, crc, hash));
            assert!(is_ambiguous(crc, hash, std::iter::empty()));
        }
        assert_eq!(SHARED_CRCS[0], 0x2144_df1c);
    }

    #[test]
    fn ordinary_blocks_keep_a_hash_only_beside_an_equal_crc() {
        let block = [7; BLOCK_SIZE];
        let (crc, hash) = (crc32fast::hash(&block), content_hash(&block));
        assert!(!is_ambiguous(crc, hash, [crc ^ 1].into_iter()));
        assert!(is_ambiguous(crc, hash, [crc].into_iter()));
        let zero = crc32fast::hash(&[0; BLOCK_SIZE]);
        assert!(!is_ambiguous(zero, *ZERO_HASH, [zero].into_iter()));
    }

    #[test]
    fn a_placeholder_is_accepted_only_under_its_own_crc_and_never_matches_it() {
        let block = lost_block(7);
        assert_eq!((verify_received(&block, 7), verify_received(&block, 8)), (Some(NO_HASH), None));
        assert!(!matches(&block, 7, NO_HASH));
        assert_eq!(verify_received(&block, crc32fast::hash(&block)), Some(content_hash(&block)), "as a user's data");
    }

    #[test]
    fn the_hash_is_xxh3() {
        assert_eq!(content_hash(&[]), 0x38d3_94c2);
    }
}
