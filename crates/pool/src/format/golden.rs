//! Builds every structure byte by byte from docs/internals/format.md, and compares it with the encoder's
//! output, which must never change within a format version.

use std::sync::Arc;

use ballast_api::{PoolId, SnapshotId, VolumeId};
use bytes::Bytes;

use super::batch::*;
use super::changes::{Bookmark, Changes, Segment};
use super::dead::{DeadBlock, DeadPiece};
use super::delta::Delta;
use super::label::{Annexes, Label, Layout, LegLabel, MirrorLabel};
use super::leaf::{Births, Leaf, MapEntry};
use super::lineage::{LineageRecord, Origin, Revived, Snapshot, Visibility};
use super::log::encode_chunk;
use super::root::{ReplicaRecord, Root, SlotKind, chunk_key, dead_key, delta_key, leaf_key, region_key, replica_key};
use super::scrub::{Round, ScrubRecord};
use super::superblock::{Owner, Superblock};
use super::tree::{Counts, Entry, Head, Node, Page, Paged};
use super::{BLOCK, Extent, pool_block};
use crate::types::LogMark;

/// Concatenates the parts and appends their CRC-32.
fn sealed(parts: &[&[u8]]) -> Vec<u8> {
    let mut out = parts.concat();
    out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
    out
}

/// Concatenates the parts, and pads them to a block that ends with its CRC-32.
fn block(parts: &[&[u8]]) -> Vec<u8> {
    let mut out = parts.concat();
    out.resize(BLOCK as usize - 4, 0);
    sealed(&[&out])
}

fn le8(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

const TAG: [u8; 16] = [0xaa; 16];

fn mark(index: u64) -> LogMark {
    LogMark { index, tag: TAG }
}

#[test]
fn labels_match_the_specification() {
    let mib = |count: u64| count << 20;
    let layout = Layout {
        annexes: Annexes::default(),
        size: mib(64),
        meta_offset: mib(1),
        meta_bytes: mib(8),
        journal_offset: mib(9),
        journal_bytes: mib(4),
        extents_offset: mib(13),
    };
    let label = Label {
        pool: PoolId::from_bytes([1; 16]),
        device: [2; 16],
        index: 1,
        devices: 3,
        layout,
        name: String::from("tank"),
        roster: 0x0403_0201,
        mirror: None,
    };
    let fields = le8(&[mib(64), mib(1), mib(8), mib(9), mib(4), mib(13)]);
    let start: [&[u8]; 8] = [b"BLSTLABL", &[8, 0], &[1; 16], &[2; 16], &[1, 3], &fields, b"\x04tank", &[1, 2, 3, 4]];
    assert_eq!(label.encode(), block(&start));
    let leg = |id, copied| LegLabel { id, copied };
    let legs = vec![leg([2; 16], u64::MAX), leg([7; 16], 4096)];
    let mirror = Some(MirrorLabel { id: [6; 16], leg: 0, generation: 5, legs });
    let of_mirror: [&[u8]; 7] = [&[2, 0], &[6; 16], &le8(&[5]), &[2; 16], &le8(&[u64::MAX]), &[7; 16], &le8(&[4096])];
    assert_eq!(Label { mirror, ..label }.encode(), block(&[start.concat().as_slice(), &of_mirror.concat()]));
}

#[test]
fn superblocks_match_the_specification() {
    let superblock = Superblock {
        pool: PoolId::from_bytes([1; 16]),
        generation: 2,
        incarnation: 3,
        clean: true,
        preallocated: 4,
        meta_len: 5,
        owner: Owner { pid: 6, boot: String::from("boot"), host: String::from("h") },
    };
    let parts: [&[u8]; 7] =
        [b"BLSTSUPR\x08\x00", &[1; 16], &le8(&[2, 3]), &[1], &le8(&[4, 5]), &[6, 0, 0, 0], b"\x04boot\x01h"];
    assert_eq!(superblock.encode(), block(&parts));
}

#[test]
fn journal_batches_match_the_specification() {
    let entry = |index, op| StoredEntry { mark: mark(index), header: Bytes::from_static(b"hd"), op };
    let append = |index, op| Record::Append { slot: 300, entry: entry(index, op) };
    let extent = |addr, len| Extent { addr, len };
    let extents = Extents::from_vec(vec![extent(pool_block(1, 5), 1), extent(7, 1)]);
    let id = SnapshotId::from_bytes([9; 16]);
    let volume = VolumeId::from_bytes([4; 16]);
    let user = Bytes::from_static(b"u");
    let cases: Vec<(Record, Vec<u8>)> = vec![
        // The address of a block on device 1 has bit 40 set: five full groups of seven bits, and bit 5 of the sixth.
        (
            append(1, StoredOp::Write { lba: 130, crcs: Arc::new([0x0403_0201, 5]), hashes: None, extents }),
            [
                &[1, 0xac, 2, 1][..],
                &TAG,
                b"\x02hd",
                &[1, 0x82, 1, 2, 0x85, 0x80, 0x80, 0x80, 0x80, 0x20, 1, 7, 1],
                &[1, 2, 3, 4, 5, 0, 0, 0],
            ]
            .concat(),
        ),
        (
            append(
                2,
                StoredOp::Write {
                    lba: 3,
                    crcs: Arc::new([4]),
                    hashes: Some(Arc::new([5])),
                    extents: Extents::One(extent(7, 1)),
                },
            ),
            b"\x81\xac\x02\x02\x02hd\x06\x03\x01\x07\x01\x04\0\0\0\x05\0\0\0".to_vec(),
        ),
        (append(2, StoredOp::None), b"\x81\xac\x02\x02\x02hd\x00".to_vec()),
        (append(3, StoredOp::Unmap { lba: 8, count: 9 }), b"\x81\xac\x02\x03\x02hd\x02\x08\x09".to_vec()),
        (append(4, StoredOp::Snapshot(id)), [b"\x81\xac\x02\x04\x02hd\x03".as_slice(), &[9; 16]].concat()),
        (append(5, StoredOp::DropSnapshot(id)), [b"\x81\xac\x02\x05\x02hd\x04".as_slice(), &[9; 16]].concat()),
        (append(6, StoredOp::Rollback(id)), [b"\x81\xac\x02\x06\x02hd\x05".as_slice(), &[9; 16]].concat()),
        (Record::Truncate { slot: 1, after: Some(6) }, vec![2, 1, 7]),
        (Record::Truncate { slot: 1, after: None }, vec![2, 1, 0]),
        (Record::Purge { slot: 1, upto: mark(5) }, [&[3, 1, 5][..], &TAG].concat()),
        (Record::HardState { slot: 1, state: Bytes::from_static(b"vote") }, b"\x04\x01\x04vote".to_vec()),
        (Record::Committed { slot: 1, mark: mark(5) }, [&[5, 1, 5][..], &TAG].concat()),
        (Record::Applied { slot: 1, upto: 5, skips: vec![3, 5] }, vec![6, 1, 5, 2, 3, 5]),
        (
            Record::Create { slot: 1, volume, blocks: 3, user: user.clone() },
            [&[7, 1][..], &[4; 16], b"\x03\x01u"].concat(),
        ),
        (Record::Delete { slot: 1 }, vec![8, 1]),
        (
            Record::Clone { slot: 2, volume, blocks: 3, user, source: 1, snapshot: id },
            [&[9, 2][..], &[4; 16], b"\x03\x01u\x01", &[9; 16]].concat(),
        ),
    ];
    let (mut out, mut tags) = (vec![0; HEADER_BYTES], TagState::default());
    for (record, expected) in &cases {
        let from = out.len();
        put_record(&mut out, record, &mut tags);
        assert_eq!(out[from..], *expected, "{record:?}");
    }
    let records = out[HEADER_BYTES..].to_vec();
    let head = BatchHead { pool_hash: 11, seq: 12, durable_upto: 10, incarnation: 13, prev_crc: 14, records: 16 };
    finish_batch(&mut out, &head);
    let length = u32::try_from(records.len()).unwrap().to_le_bytes();
    let head: [&[u8]; 6] =
        [b"BLSTJRNL\x08\x00\x01\x00", &[16, 0, 0, 0], &le8(&[11, 12, 10, 13]), &length, &[14, 0, 0, 0], &[0; 4]];
    let mut expected = [head.concat(), records].concat();
    expected.resize(BLOCK as usize, 0);
    let crc = crc32fast::hash(&expected).to_le_bytes();
    expected[56..60].copy_from_slice(&crc);
    assert_eq!(out, expected);
}

#[test]
fn metadata_keys_match_the_specification() {
    assert_eq!(replica_key(258), b"V\x00\x00\x01\x02");
    assert_eq!(leaf_key(1, 2, 0), b"L\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02");
    assert_eq!(leaf_key(1, 2, 3), b"L\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x03");
    assert_eq!(delta_key(1, 2, 0), b"O\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00");
    assert_eq!(dead_key(1, 2, 3), b"D\x00\x00\x00\x01\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x03");
    assert_eq!(chunk_key(1, 2), b"E\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02");
    assert_eq!(region_key(1, 2), b"A\x01\x00\x00\x00\x02");
}

#[test]
fn metadata_values_match_the_specification() {
    let root = Root { seq: 1, crc: 2, incarnation: 3, heads: vec![4, 200], next_slot: 6, checkpoint: 7 };
    let parts: [&[u8]; 6] = [&le8(&[1]), &[2, 0, 0, 0], &le8(&[3]), &[6, 0, 0, 0], &le8(&[7]), &[2, 4, 0xc8, 1]];
    assert_eq!(root.encode(), sealed(&parts));

    let dead = |addr, birth| DeadBlock { addr, birth };
    let piece = DeadPiece { leaves: vec![5, 9], blocks: vec![dead(1, 2)] };
    assert_eq!(piece.encode(), sealed(&[&[2, 5, 4, 1], &[1, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0]]));

    let entry = StoredEntry { mark: mark(64), header: Bytes::new(), op: StoredOp::None };
    assert_eq!(encode_chunk(1, [&entry].into_iter()), sealed(&[&[1, 1, 64], &TAG, &[0, 0]]));

    let round = Round { started: 1, end: 2, slot: 3, leaf: 4, checked: 5, damaged: 6, repaired: 7 };
    let stored: [&[u8]; 4] = [&le8(&[1]), &[2, 0, 0, 0], &[3, 0, 0, 0], &le8(&[4, 5, 6, 7])];
    let stored = stored.concat();
    let record = ScrubRecord { since: 8, round: Some(round), paused: true, last: Some((round, 9)) };
    assert_eq!(record.encode(), sealed(&[&le8(&[8]), &[2], &stored, &[1], &stored, &le8(&[9])]));
}

#[test]
fn map_leaves_match_the_specification() {
    let encode = |leaf: &Leaf| leaf.encode(&Births::default());
    let mut leaf = Leaf::default();
    leaf.entries[3] = MapEntry::new(1000, 7, 0x0403_0201);
    leaf.entries[511] = MapEntry::new(1300, 8, 5);
    // The addresses differ by 300, which takes nine bits, and the births by one. A sparse leaf
    // lists its positions.
    let head = [0x2f, 1, 0, 0xe8, 7, 9, 2, 7, 1, 2, 3, 0, 0xff, 1];
    let second: u32 = (300 | 1 << 9) << 10;
    let crcs = [1, 2, 3, 4, 5, 0, 0, 0];
    assert_eq!(encode(&leaf), sealed(&[&head, &second.to_le_bytes()[..3], &crcs]));
    // The previous version did not map block 3, and had block 511 at another address.
    let mut before = Leaf::default();
    before.entries[511] = MapEntry::new(600, 6, 9);
    let changed = sealed(&[&[0x2f, 1, 0, 0xd8, 4, 0, 1, 6], &[1, 0xff, 1], &[9, 0, 0, 0]]);
    assert_eq!(Delta::between(&before, &leaf).encode(), sealed(&[&[1, 3, 0], &changed]));
    // A denser leaf uses a bitmap. Consecutive blocks of one write need only a checksum and a few
    // bits each.
    let (mut leaf, mut bitmap, mut fields, mut crcs) = (Leaf::default(), [0; 64], [0; 30], Vec::new());
    for at in 0..40 {
        leaf.entries[at] = MapEntry::new(50 + at as u64, 7, at as u32);
        bitmap[at / 8] |= 1 << (at % 8);
        (0..6).filter(|bit| at & 1 << bit != 0).for_each(|bit| fields[(6 * at + bit) / 8] |= 1 << ((6 * at + bit) % 8));
        crcs.extend_from_slice(&[at as u8, 0, 0, 0]);
    }
    assert_eq!(encode(&leaf), sealed(&[&[0x1f, 1, 0, 50, 6, 1, 7], &bitmap, &fields, &crcs]));
    // A full leaf needs no bitmap.
    (0..512).for_each(|at| leaf.entries[at] = MapEntry::new(pool_block(at % 2, 9), 7, 1));
    let (fields, crcs) = ([0b1010_1010; 64], [1, 0, 0, 0].repeat(512));
    assert_eq!(encode(&leaf), sealed(&[&[0x0f, 2, 0, 1, 9, 0, 1, 7], &fields, &crcs]));
}

#[test]
fn map_leaves_of_versions_1_to_3_match_the_specification() {
    let mut leaf = Leaf::default();
    leaf.entries[3] = MapEntry::new(1000, 7, 0x0403_0201);
    leaf.entries[511] = MapEntry::new(1300, 8, 5);
    let entries: [&[u8]; 2] = [&[0, 0, 0, 1, 2, 3, 4], &[44, 1, 1, 5, 0, 0, 0]];
    let stored = sealed(&[&[0x92, 0xe8, 7, 7], &[2, 3, 0, 0xff, 1], &entries.concat()]);
    assert_eq!(super::leaf::bytes::encode(&leaf), stored);
    assert_eq!(Leaf::decode(&stored), Some(leaf));
    let (mut leaf, mut bitmap, mut entries) = (Leaf::default(), [0; 64], Vec::new());
    for at in 0..40 {
        leaf.entries[at] = MapEntry::new(50 + at as u64, 7, at as u32);
        bitmap[at / 8] |= 1 << (at % 8);
        entries.extend_from_slice(&[at as u8, at as u8, 0, 0, 0]);
    }
    let stored = sealed(&[&[1, 50, 7], &bitmap, &entries]);
    assert_eq!(super::leaf::bytes::encode(&leaf), stored);
    assert_eq!(Leaf::decode(&stored), Some(leaf));
}

#[test]
fn replica_records_match_the_specification() {
    let mut replica = ReplicaRecord {
        integrity: Default::default(),
        kind: SlotKind::Live,
        volume: VolumeId::from_bytes([4; 16]),
        blocks: 5,
        user: Bytes::from_static(b"user"),
        purged: Some(mark(6)),
        applied: None,
        committed: Some(mark(7)),
        hard_state: Some(Bytes::from_static(b"vote")),
        blob: Some((mark(8), Bytes::from_static(b"blob"))),
        mapped: 9,
        log: Some((10, 12)),
        dead: vec![(10, 0), (12, 255)],
        lineage: LineageRecord::default(),
        changes: None,
    };
    let parts: [&[u8]; 12] = [
        &[0],
        &[4; 16],
        b"\x05\x04user\x01\x06",
        &TAG,
        b"\x00\x01\x07",
        &TAG,
        b"\x01\x04vote\x01\x08",
        &TAG,
        b"\x04blob\x09",
        &[1, 10, 12],
        &[2, 10, 0],
        &[2, 255],
    ];
    let parts = parts.concat();
    assert_eq!(replica.encode(), sealed(&[&parts]));
    let snapshot = Snapshot {
        id: SnapshotId::from_bytes([9; 16]),
        generation: 1,
        birth: 2,
        mark: mark(3),
        blocks: 4,
        mapped: 5,
        inherited: 6,
        visibility: Visibility::Hidden,
    };
    replica.lineage = LineageRecord {
        base: 1,
        generation: 2,
        pieces: 3,
        held: 4,
        inherited: 5,
        origin: Some(Origin { slot: 6, generation: 7 }),
        snapshots: vec![snapshot],
        dropped: vec![8],
        revived: vec![Revived { from: 9, to: 10, birth: 11 }],
        aside: (12, 13),
    };
    let lineage: [&[u8]; 6] =
        [&[1, 2, 3, 4, 5, 1, 6, 7, 1], &[9; 16], &[1, 2, 3], &TAG, &[4, 5, 6, 1], &[1, 8, 1, 9, 10, 11, 12, 13]];
    assert_eq!(replica.encode(), sealed(&[&parts, &lineage.concat()]));
    replica.changes = Some(Changes {
        exact_after: 1,
        keep_after: Some(2),
        rolled_back: 4,
        newest: 5,
        bookmarks: vec![Bookmark { taken: 6, deleted: 7 }],
        rebuild: Some(vec![Segment { end: 8, index: 9 }]),
    });
    let bytes = sealed(&[&parts, &lineage.concat(), &[1, 3, 4, 5, 1, 6, 7, 2, 8, 9]]);
    assert_eq!(replica.encode(), bytes);
    assert_eq!(ReplicaRecord::decode(&bytes), Some(replica));
}

#[test]
fn metadata_tree_pages_match_the_specification() {
    assert_eq!(Page::crc_of(b"123456789"), 0xe306_9283);
    let (single, double) = (Page { number: 300, ditto: None, crc: 7 }, Page { number: 1, ditto: Some(65), crc: 8 });
    let paged = Paged { len: 4097, is_list: false, pages: vec![single, double] }.encode();
    assert_eq!(paged, [0x82, 0x40, 0xac, 2, 0, 7, 0, 0, 0, 1, 66, 8, 0, 0, 0]);

    let mut entries = Vec::new();
    Entry { key: b"R", is_paged: false, body: b"abc" }.put(&mut entries);
    Entry { key: b"V1", is_paged: true, body: &paged }.put(&mut entries);
    let mut node = [&[0, 2, 0], b"\x01R\x06abc".as_slice(), b"\x02V1\x1f", &paged].concat();
    node.resize(BLOCK as usize, 0);
    assert_eq!(Node::encode(0, 2, &entries), node);

    let head = Head {
        pool: PoolId::from_bytes([1; 16]),
        generation: 2,
        end: 3,
        preallocated: 4,
        counts: Counts { nodes: 5, values: 6, entries: 7 },
        root: Some(double),
        bitmap: Paged { len: 9, is_list: true, pages: vec![single] },
    };
    let (root, bitmap) = ([8, 0x80, 0x40, 1, 66, 8, 0, 0, 0], [8, 19, 0xac, 2, 0, 7, 0, 0, 0]);
    let sector = sealed(&[b"BLSTHEAD", &[1; 16], &[2, 3, 4, 5, 6, 7], &root, &bitmap, &[0; 460]]);
    assert_eq!(head.encode(), [sector, vec![0; 3584]].concat());
    assert_eq!(head.offsets(), [128 << 10, 384 << 10]);
}

#[test]
fn map_leaves_with_content_hashes_match_the_specification() {
    let mut leaf = Leaf::default();
    for (at, hash) in [(1, 9), (2, 0), (3, 9), (4, 8)] {
        leaf.entries[at] = MapEntry::new(50, 7, 6).with_hash(hash);
    }
    let positions = [4, 1, 0, 2, 0, 3, 0, 4, 0];
    let hashes = [8, 0, 0, 0, 1, 3, 9, 0, 0, 0, 2, 0, 2];
    let bytes = sealed(&[&[0x2f, 1, 0, 50, 0, 1, 7], &positions, &[6, 0, 0, 0].repeat(4), &hashes]);
    assert_eq!(leaf.encode(&Births::default()), bytes);
    assert_eq!(Leaf::decode(&bytes).unwrap().entries.map(|entry| entry.hash), leaf.entries.map(|entry| entry.hash));
}
