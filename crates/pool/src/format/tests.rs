//! Tests that every codec round-trips, detects single-bit errors, and survives arbitrary input.

use std::sync::Arc;

use ballast_api::{PoolId, SnapshotId, VolumeId};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::batch::*;
use super::codec::{Reader, put_varint};
use super::dead::{DeadBlock, DeadPiece};
use super::delta::Delta;
use super::label::{Annexes, DATA_START, Found, Label, Layout, LegLabel, MirrorLabel};
use super::leaf::{Births, Leaf, MapEntry};
use super::lineage::{LineageRecord, Origin, Revived, Snapshot, Visibility};
use super::log::{decode_chunk, encode_chunk};
use super::root::{ReplicaRecord, Root, SlotKind};
use super::superblock::{Owner, Superblock};
use super::{BLOCK, Extent, pool_block};
use crate::types::LogMark;

const HASH: u64 = 0x1122_3344_5566_7788;

fn mark() -> impl Strategy<Value = LogMark> {
    (0..1u64 << 48, any::<[u8; 16]>()).prop_map(|(index, tag)| LogMark { index, tag })
}

fn bytes(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max).prop_map(Bytes::from)
}

fn op() -> impl Strategy<Value = StoredOp> {
    let write = (0..1u64 << 40, vec((1..1u64 << 40, 1..4u32, any::<[u32; 4]>()), 1..4)).prop_map(|(lba, parts)| {
        let crcs: Vec<u32> = parts.iter().flat_map(|(_, len, crcs)| crcs[..*len as usize].to_vec()).collect();
        let extents = parts.iter().map(|(addr, len, _)| Extent { addr: *addr, len: *len }).collect();
        let hashes = lba.is_multiple_of(2).then(|| crcs.iter().map(|crc| !crc).collect());
        StoredOp::Write { lba, crcs: Arc::from(crcs), hashes, extents: Extents::from_vec(extents) }
    });
    prop_oneof![
        Just(StoredOp::None),
        (any::<u64>(), any::<u64>()).prop_map(|(lba, count)| StoredOp::Unmap { lba, count }),
        any::<[u8; 16]>().prop_map(|id| StoredOp::Snapshot(SnapshotId::from_bytes(id))),
        any::<[u8; 16]>().prop_map(|id| StoredOp::DropSnapshot(SnapshotId::from_bytes(id))),
        any::<[u8; 16]>().prop_map(|id| StoredOp::Rollback(SnapshotId::from_bytes(id))),
        write
    ]
}

fn entry() -> impl Strategy<Value = StoredEntry> {
    (mark(), bytes(40), op()).prop_map(|(mark, header, op)| StoredEntry { mark, header, op })
}

fn record() -> impl Strategy<Value = Record> {
    let slot = any::<u32>();
    prop_oneof![
        (slot, entry()).prop_map(|(slot, entry)| Record::Append { slot, entry }),
        (slot, proptest::option::of(0..1u64 << 48)).prop_map(|(slot, after)| Record::Truncate { slot, after }),
        (slot, mark()).prop_map(|(slot, upto)| Record::Purge { slot, upto }),
        (slot, bytes(100)).prop_map(|(slot, state)| Record::HardState { slot, state }),
        (slot, mark()).prop_map(|(slot, mark)| Record::Committed { slot, mark }),
        (slot, any::<u64>(), vec(any::<u64>(), 0..5)).prop_map(|(slot, upto, skips)| Record::Applied {
            slot,
            upto,
            skips
        }),
        (slot, any::<[u8; 16]>(), any::<u64>(), bytes(50)).prop_map(|(slot, volume, blocks, user)| Record::Create {
            slot,
            volume: VolumeId::from_bytes(volume),
            blocks,
            user
        }),
        slot.prop_map(|slot| Record::Delete { slot }),
        (slot, any::<[u8; 16]>(), any::<u64>(), bytes(50), any::<u32>()).prop_map(
            |(slot, id, blocks, user, source)| {
                let (volume, snapshot) = (VolumeId::from_bytes(id), SnapshotId::from_bytes(id));
                Record::Clone { slot, volume, blocks, user, source, snapshot }
            }
        ),
    ]
}

fn batch(records: &[Record]) -> (Vec<u8>, BatchHead) {
    let head = BatchHead {
        pool_hash: HASH,
        seq: 9,
        durable_upto: 8,
        incarnation: 3,
        prev_crc: 77,
        records: records.len() as u32,
    };
    let mut out = vec![0; HEADER_BYTES];
    let mut tags = TagState::default();
    records.iter().for_each(|record| put_record(&mut out, record, &mut tags));
    finish_batch(&mut out, &head);
    (out, head)
}

fn leaf() -> impl Strategy<Value = Leaf> {
    let entry = || (0..512usize, 1..1u64 << 48, 0..1u64 << 48, any::<u32>());
    prop_oneof![vec(entry(), 0..40), vec(entry(), 0..600)].prop_map(|entries| {
        let mut leaf = Leaf::default();
        for (at, addr, birth, crc) in entries {
            leaf.entries[at] = MapEntry::new(addr, birth, crc);
        }
        leaf
    })
}

/// Map entries compare equal regardless of their births, so these are compared separately.
fn births(entries: &[MapEntry]) -> Vec<u64> {
    entries.iter().map(MapEntry::birth).collect()
}

/// Flips every `step`th bit in turn, and asserts that decoding fails.
fn assert_flips_detected(good: &[u8], step: usize, decodes: impl Fn(&[u8]) -> bool) {
    assert!(decodes(good));
    for bit in (0..good.len() * 8).step_by(step) {
        let mut bad = good.to_vec();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(!decodes(&bad), "bit {bit} flipped and not noticed");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn varints_round_trip(value: u64) {
        let mut out = Vec::new();
        put_varint(&mut out, value);
        prop_assert_eq!(Reader::new(&out).varint(), Some(value));
    }

    #[test]
    fn batches_round_trip(records in vec(record(), 0..40)) {
        let (bytes, head) = batch(&records);
        let found = decode_batch(&bytes, HASH).unwrap();
        prop_assert_eq!(&found.records, &records);
        prop_assert_eq!(found.head, head);
        prop_assert_eq!(found.blocks * BLOCK, bytes.len() as u64);
        prop_assert_eq!(decode_batch(&bytes, HASH + 1), None);
    }

    #[test]
    fn leaves_round_trip(leaf in leaf(), from in 0..512_usize, len in 0..100_usize) {
        let part = from..(from + len).min(512);
        for bytes in [leaf.encode(&Births::default()), super::leaf::bytes::encode(&leaf)] {
            let found = Leaf::decode_part(&bytes, part.clone()).unwrap();
            prop_assert_eq!(&found, &leaf.entries[part.clone()]);
            prop_assert_eq!(births(&found), births(&leaf.entries[part.clone()]));
            let found = Leaf::decode(&bytes).unwrap();
            prop_assert_eq!(births(&found.entries), births(&leaf.entries));
            prop_assert_eq!(&found, &leaf);
        }
    }

    #[test]
    fn an_old_leaf_is_reconstructed_from_its_delta(old in leaf(), new in leaf(), same in 0..512_usize) {
        let mut new = new;
        new.entries[..same].copy_from_slice(&old.entries[..same]);
        let bytes = Delta::between(&old, &new).encode();
        let found = Delta::decode(&bytes).unwrap().before(&new);
        prop_assert_eq!(births(&found.entries), births(&old.entries));
        prop_assert_eq!(found, old);
    }

    #[test]
    fn dead_pieces_round_trip(leaves in vec(any::<u64>(), 0..50), blocks in vec((1..1u64 << 48, 0..1u64 << 48), 0..50)) {
        let mut leaves = leaves;
        leaves.sort_unstable();
        let blocks = blocks.into_iter().map(|(addr, birth)| DeadBlock { addr, birth }).collect();
        let piece = DeadPiece { leaves, blocks };
        let bytes = piece.encode();
        assert_flips_detected(&bytes, 97, |bytes| DeadPiece::decode(bytes).is_some());
        prop_assert_eq!(DeadPiece::decode(&bytes), Some(piece));
    }

    #[test]
    fn chunks_round_trip(entries in vec(entry(), 0..20), first in 0..1u64 << 40) {
        let mut entries = entries;
        for (at, entry) in entries.iter_mut().enumerate() {
            entry.mark.index = first + at as u64;
        }
        let bytes = encode_chunk(5, entries.iter());
        prop_assert_eq!(decode_chunk(5, &bytes), Some(entries.clone()));
        prop_assert!(entries.is_empty() || decode_chunk(6, &bytes).is_none());
    }

    #[test]
    fn decoders_do_not_panic_on_random_bytes(noise in vec(any::<u8>(), 0..9000)) {
        let mut sealed = noise.clone();
        super::codec::seal(&mut sealed);
        for bytes in [&noise, &sealed] {
            let _ = decode_batch(bytes, HASH);
            let _ = Leaf::decode(bytes);
            let _ = Leaf::decode_part(bytes, 9..200);
            let _ = decode_chunk(1, bytes);
            let _ = Root::decode(bytes);
            let _ = ReplicaRecord::decode(bytes);
            let _ = DeadPiece::decode(bytes);
            let _ = Superblock::decode(bytes);
            let _ = Label::decode(bytes);
            let _ = get_record(&mut Reader::new(bytes), &mut TagState::default());
        }
    }

    /// Random records inside a batch with a valid header and checksum.
    #[test]
    fn batches_of_noise_do_not_panic(noise in vec(any::<u8>(), 0..3000), records in 0..50u32) {
        let head = BatchHead { pool_hash: HASH, seq: 1, durable_upto: 0, incarnation: 1, prev_crc: 0, records };
        let mut out = vec![0; HEADER_BYTES];
        out.extend_from_slice(&noise);
        finish_batch(&mut out, &head);
        let _ = decode_batch(&out, HASH);
    }

    #[test]
    fn bit_flips_in_batches_are_detected(records in vec(record(), 1..20)) {
        let (bytes, _) = batch(&records);
        assert_flips_detected(&bytes, 101, |bytes| decode_batch(bytes, HASH).is_some());
    }

    #[test]
    fn bit_flips_in_leaves_are_detected(leaf in leaf()) {
        assert_flips_detected(&leaf.encode(&Births::default()), 97, |bytes| Leaf::decode(bytes).is_some());
    }
}

#[test]
fn map_entries_hold_48_bit_fields_in_20_bytes() {
    let entry = MapEntry::new((1 << 48) - 2, (1 << 48) - 3, 7);
    assert_eq!((entry.addr(), entry.birth(), entry.crc), ((1 << 48) - 2, (1 << 48) - 3, 7));
    assert_eq!(size_of::<MapEntry>(), 20);
}

/// One metadata page per leaf instead of two halves the metadata of large volumes.
#[test]
fn a_leaf_of_a_large_volume_fits_into_a_page() {
    let mut leaf = Leaf::default();
    for (at, entry) in (0_u64..).zip(&mut leaf.entries) {
        // The blocks are spread over two disks of 1 TiB, or one of 2 TiB. One was just written, and
        // the others at random times.
        let random = (at + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let (device, block) = ((random >> 63) as usize, (random >> 20) % (1 << 28));
        *entry = MapEntry::new(pool_block(device, block), if at == 99 { 1 << 40 } else { random >> 25 }, at as u32);
    }
    let settled = Births::new((1 << 40) - 1, vec![0]);
    assert!(leaf.encode(&settled).len() < 4060, "{}", leaf.encode(&settled).len());
    assert_eq!(Leaf::decode(&leaf.encode(&settled)), Some(leaf));
}

#[test]
fn seventy_small_writes_fit_in_one_journal_block() {
    let write = |index, addr| Record::Append {
        slot: 3,
        entry: StoredEntry {
            mark: LogMark { index, tag: [9; 16] },
            header: Bytes::from_static(&[1; 20]),
            op: StoredOp::Write {
                lba: 1 << 28,
                crcs: Arc::new([5]),
                hashes: Some(Arc::new([6])),
                extents: Extents::One(Extent { addr, len: 1 }),
            },
        },
    };
    let records: Vec<Record> = (0..70).map(|at| write((1 << 30) + at, (1 << 40) + at)).collect();
    assert_eq!(batch(&records).0.len(), BLOCK as usize, "70 writes of 4 KiB fit one header block");
}

fn label() -> Label {
    let layout = Layout {
        annexes: Annexes::default(),
        size: 1 << 30,
        meta_offset: DATA_START,
        meta_bytes: 8 << 20,
        journal_offset: DATA_START + (8 << 20),
        journal_bytes: 4 << 20,
        extents_offset: DATA_START + (12 << 20),
    };
    Label {
        pool: PoolId::from_bytes([1; 16]),
        device: [2; 16],
        index: 1,
        devices: 3,
        layout,
        name: String::from("tank"),
        roster: 9,
        mirror: None,
    }
}

#[test]
fn labels_round_trip_and_notice_damage() {
    let bytes = label().encode();
    assert_eq!(bytes.len(), BLOCK as usize);
    assert_eq!(Label::decode(&bytes), Found::Label(label()));
    assert_flips_detected(&bytes, 1, |bytes| Label::decode(bytes) != Found::Nothing);
    let long = Label { name: "ä".repeat(400), ..label() };
    assert!(matches!(Label::decode(&long.encode()), Found::Label(found) if found.name == "ä".repeat(127)));
    let leg = |n, copied| LegLabel { id: [n; 16], copied };
    let legs = vec![leg(5, 77), leg(2, LegLabel::CURRENT), leg(0, 0)];
    let mirror = MirrorLabel { id: [8; 16], leg: 1, generation: 4, legs };
    let mirrored = Label { mirror: Some(mirror.clone()), ..label() };
    assert_eq!(Label::decode(&mirrored.encode()), Found::Label(mirrored.clone()));
    assert_eq!((mirrored.member(), label().member()), ([8; 16], [2; 16]));
    let mismatched = Label { mirror: Some(MirrorLabel { leg: 0, ..mirror }), ..label() };
    assert_eq!(Label::decode(&mismatched.encode()), Found::Nothing, "the leg's entry has another device id");
}

#[test]
fn superblocks_round_trip_and_notice_damage() {
    let sb = Superblock {
        pool: PoolId::from_bytes([1; 16]),
        generation: 5,
        incarnation: 6,
        clean: true,
        preallocated: 7,
        meta_len: 8,
        owner: Owner { pid: 9, boot: String::from("boot"), host: String::from("host") },
    };
    let bytes = sb.encode();
    assert_eq!(Superblock::decode(&bytes), Some(sb));
    assert_flips_detected(&bytes, 1, |bytes| Superblock::decode(bytes).is_some());
}

#[test]
fn checkpoint_records_round_trip_and_notice_damage() {
    let root = Root { seq: 1, crc: 2, incarnation: 3, heads: vec![4, 500], next_slot: 6, checkpoint: 7 };
    let bytes = root.encode();
    assert_eq!(Root::decode(&bytes), Some(root));
    assert_flips_detected(&bytes, 1, |bytes| Root::decode(bytes).is_some());
    let at = |index| Some(LogMark { index, tag: [3; 16] });
    let replica = ReplicaRecord {
        integrity: Default::default(),
        kind: SlotKind::Deleted,
        volume: VolumeId::from_bytes([4; 16]),
        blocks: 5,
        user: Bytes::from_static(b"user"),
        purged: at(6),
        applied: None,
        committed: at(1 << 40),
        hard_state: Some(Bytes::from_static(b"vote")),
        blob: at(7).map(|mark| (mark, Bytes::from_static(b"blob"))),
        mapped: 8,
        log: Some((9, 12)),
        dead: vec![(9, 0), (9, 255), (11, 3)],
        lineage: LineageRecord::default(),
        changes: None,
    };
    let old = replica.encode();
    assert_eq!(ReplicaRecord::decode(&old).as_ref(), Some(&replica));
    let snapshot = Snapshot {
        id: SnapshotId::from_bytes([5; 16]),
        generation: 1,
        birth: 2,
        mark: LogMark { index: 3, tag: [4; 16] },
        blocks: 5,
        mapped: 6,
        inherited: 7,
        visibility: Visibility::Hidden,
    };
    let lineage = LineageRecord {
        base: 1,
        generation: 2,
        pieces: 3,
        held: 4,
        inherited: 5,
        origin: Some(Origin { slot: 6, generation: 7 }),
        snapshots: vec![snapshot, Snapshot { visibility: Visibility::Visible, generation: 8, ..snapshot }],
        dropped: vec![9, 10],
        revived: vec![Revived { from: 11, to: 12, birth: 13 }],
        aside: (14, 15),
    };
    let replica = ReplicaRecord { lineage, ..replica };
    let bytes = replica.encode();
    assert_eq!(ReplicaRecord::decode(&bytes), Some(replica));
    assert_flips_detected(&bytes, 1, |bytes| ReplicaRecord::decode(bytes).is_some());
}

/// Earlier versions stored one covering range. Each version can read the other's records.
#[test]
fn aside_ranges_are_compatible_with_earlier_versions() {
    let back = Revived { from: 4, to: 9, birth: 13 };
    let record = LineageRecord { revived: vec![back], ..LineageRecord::default() };
    let legacy = LineageRecord { aside: (2, 9), ..record.clone() };
    assert_eq!(legacy.split_revived(), (vec![(2, 9)], vec![back]));
    let ranges = [(2, 3), (4, 9)];
    let record = record.with_aside(&ranges);
    assert_eq!((record.aside, record.split_revived()), ((2, 9), (ranges.to_vec(), vec![back])));
    assert!(!record.revived[1..].iter().any(|range| (0..20).any(|death| range.covers(death, 1))));
    assert_eq!(LineageRecord::default().with_aside(&[]).split_revived(), (vec![], vec![]));
}
