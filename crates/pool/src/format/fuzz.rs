//! Fuzzes every decoder with input that passes its checksum.
//!
//! A case takes bytes that a pool wrote, mutates them, recomputes the checksum and decodes them. No
//! decoder may panic, and any accepted value must survive a round trip through its encoder. Case
//! `i` has the seed `BALLAST_FUZZ_SEED + i`, so a failed case can be run alone. For a long run:
//!
//! ```text
//! BALLAST_FUZZ_CASES=100000000 cargo test --release -p ballast-pool --lib format::fuzz -- --nocapture
//! BALLAST_FUZZ_CASES=1 BALLAST_FUZZ_SEED=4711 cargo test --release -p ballast-pool --lib format::fuzz     # one case again
//! ```
//! Set `CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS=true` to detect arithmetic that wraps silently in a
//! release build.

use std::fmt::Debug;
use std::task::{Context, Poll, Waker};

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId, VolumeId};
use ballast_test_support::Rng;
use bytes::Bytes;

use super::batch::{BatchHead, HEADER_BYTES, TagState, decode_batch, finish_batch, put_record};
use super::codec::{put_varint, seal};
use super::dead::DeadPiece;
use super::delta::Delta;
use super::label::{Found, LABEL_OFFSETS, Label};
use super::leaf::{Births, Leaf, MapEntry};
use super::log::{decode_chunk, encode_chunk};
use super::root::{ReplicaRecord, Root};
use super::scrub::ScrubRecord;
use super::superblock::{SUPERBLOCK_OFFSETS, Superblock};
use super::tree::{HEAD_OFFSETS, Head, Node, Paged};
use crate::alloc::{RegionImage, decode_region, encode_region};
use crate::format::holes::{decode_holes, encode_holes};
use crate::sim::SimDisks;
use crate::testing::{run, setting, wait};
use crate::types::{LogMark, LogOp, LogRecord, OpenOptions, PoolConfig, ReplicaConfig};
use crate::{Pool, Replica};

const CASES: u64 = 200_000;
/// The position of a batch's checksum.
const BATCH_CRC: std::ops::Range<usize> = 56..60;

/// Prints the seed of a case that panics.
struct Case(u64);

impl Drop for Case {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the case that failed: BALLAST_FUZZ_CASES=1 BALLAST_FUZZ_SEED={}", self.0);
        }
    }
}

/// One kind of stored structure.
struct Kind {
    name: &'static str,
    /// Valid samples that a pool wrote.
    samples: Vec<Vec<u8>>,
    /// Recomputes the checksum.
    seal: fn(&mut Vec<u8>),
    /// Returns whether the decoder accepts the bytes. Panics if it accepts an invalid value.
    accepts: fn(&[u8]) -> bool,
}

/// Returns whether `bytes` decode, and asserts that the value survives a round trip.
fn round_trips<T: PartialEq + Debug>(
    bytes: &[u8],
    decode: impl Fn(&[u8]) -> Option<T>,
    encode: impl Fn(&T) -> Vec<u8>,
) -> bool {
    let Some(first) = decode(bytes) else { return false };
    assert_eq!(decode(&encode(&first)).as_ref(), Some(&first), "accepted, but no encoder writes it");
    true
}

fn seal_end(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len().saturating_sub(4));
    seal(bytes);
}

/// Pads to a whole block, as on the device, and seals it.
fn seal_block(bytes: &mut Vec<u8>) {
    bytes.resize(BLOCK_SIZE, 0);
    seal_end(bytes);
}

fn seal_sector(bytes: &mut Vec<u8>) {
    bytes.resize(512, 0);
    seal_end(bytes);
}

fn seal_batch(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(BLOCK_SIZE).max(BLOCK_SIZE), 0);
    let claimed = usize::from(u16::from_le_bytes([bytes[10], bytes[11]])) * BLOCK_SIZE;
    let len = claimed.clamp(BLOCK_SIZE, bytes.len());
    bytes[BATCH_CRC].fill(0);
    let crc = crc32fast::hash(&bytes[..len]);
    bytes[BATCH_CRC].copy_from_slice(&crc.to_le_bytes());
}

fn batch(bytes: &[u8]) -> bool {
    let Some(hash) = bytes.get(16..24).and_then(|hash| hash.try_into().ok()).map(u64::from_le_bytes) else {
        return false;
    };
    let decode = |bytes: &[u8]| decode_batch(bytes, hash).map(|batch| (batch.head, batch.records));
    round_trips(bytes, decode, |(head, records)| {
        let mut out = vec![0; HEADER_BYTES];
        let mut tags = TagState::default();
        records.iter().for_each(|record| put_record(&mut out, record, &mut tags));
        finish_batch(&mut out, &BatchHead { records: records.len() as u32, ..*head });
        out
    })
}

fn node(bytes: &[u8]) -> bool {
    let Some(node) = Node::decode(bytes.to_vec()) else { return false };
    let mut entries = Vec::new();
    for (nth, entry) in node.entries_from(0).enumerate() {
        assert_eq!(node.rank(|key| key < entry.key), nth);
        assert!(entry.is_paged || entry.child().is_none());
        entry.put(&mut entries);
    }
    assert!(bytes[3..].starts_with(&entries), "accepted, but no encoder writes it");
    true
}

fn leaf(bytes: &[u8]) -> bool {
    let births = |leaf: &Leaf| leaf.entries.iter().map(MapEntry::birth).collect::<Vec<_>>();
    let decode = |bytes: &[u8]| Leaf::decode(bytes).map(|leaf| (births(&leaf), leaf));
    round_trips(bytes, decode, |(_, leaf)| leaf.encode(&Births::default()))
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("a manual pool made its caller wait"),
    }
}

fn put(pool: &Pool, replica: &Replica, op: LogOp) -> u64 {
    let index = replica.log_state().last.map_or(1, |last| last.index + 1);
    // The term and leader change every 20 entries.
    let mark = LogMark { index, tag: [(index / 20) as u8; 16] };
    let header = Bytes::from(vec![7; index as usize % 30]);
    replica.append(vec![LogRecord { mark, header, op }], Box::new(|result| result.unwrap())).unwrap();
    while pool.write_batch().unwrap() {}
    index
}

fn write(lba: u64, blocks: usize) -> LogOp {
    let payload: Vec<u8> = (0..blocks * BLOCK_SIZE).map(|at| (at / 512 + lba as usize) as u8 | 1).collect();
    let crcs = payload.as_chunks::<BLOCK_SIZE>().0.iter().map(|block| crc32fast::hash(block)).collect();
    LogOp::Write { lba: Lba(lba), crcs, payload: payload.into() }
}

/// The labels of a three-leg mirror, each of which lists all legs.
fn mirror_labels() -> impl Iterator<Item = Vec<u8>> {
    let disks = SimDisks::new(&[32 << 20; 3]);
    Pool::create_on(&disks.devices(), &PoolConfig { sides: 3, ..PoolConfig::default() }).unwrap();
    disks.devices().into_iter().map(|device| {
        let mut label = vec![0; BLOCK_SIZE];
        device.read_at(LABEL_OFFSETS[0], &mut label).unwrap();
        label
    })
}

/// Collects samples of every structure from a pool with a varied history.
fn samples() -> Vec<Kind> {
    let disks = SimDisks::new(&[64 << 20]);
    let config = PoolConfig { name: String::from("fuzz"), journal_bytes: Some(4 << 20), ..PoolConfig::default() };
    Pool::create_on(&disks.devices(), &config).unwrap();
    let options = OpenOptions { manual: true, ..OpenOptions::default() };
    let pool = Pool::open_on(disks.devices(), options).unwrap();
    let replica = |n: u8| {
        let config = ReplicaConfig { blocks: BlockCount(1 << 30), user: Bytes::from(vec![n; 9]) };
        ready(pool.create_replica(VolumeId::from_bytes([n; 16]), config)).unwrap()
    };
    let (one, two, three) = (replica(1), replica(2), replica(3));
    for nth in 0..150 {
        put(&pool, &one, write(nth * 5 % 600, 1 + nth as usize % 9));
        put(&pool, &two, write(nth << 20, 1));
        if nth % 10 == 0 {
            put(&pool, &one, LogOp::None);
            let last = put(&pool, &one, LogOp::Unmap { lba: Lba(nth), count: BlockCount(30) });
            ready(one.apply(last, &[last.saturating_sub(5)], Some(Bytes::from(vec![9; 20])))).unwrap();
            one.note_committed(one.log_mark(last).unwrap());
            ready(two.apply(two.log_state().last.unwrap().index, &[], None)).unwrap();
        }
        if nth % 50 == 20 {
            ready(one.save_hard_state(Bytes::from(vec![1; 40]))).unwrap();
            let covered = ready(one.checkpoint()).unwrap().unwrap();
            one.purge(covered).unwrap();
            put(&pool, &two, write(3, 1));
            ready(two.truncate_after(two.log_state().last.map(|last| last.index - 1))).unwrap();
        }
    }
    // Snapshots with overwrites between them, a clone, and a rollback.
    let snapshots = [1, 2, 3].map(|n| SnapshotId::from_bytes([n; 16]));
    for (nth, id) in (0..).zip(snapshots) {
        run(&pool, &two, [write(nth, 7), LogOp::Snapshot(id), write(nth + 3, 9)]);
    }
    let clone = VolumeId::from_bytes([4; 16]);
    wait(pool.clone_replica(two.volume(), snapshots[1], clone, two.config())).unwrap();
    let clone = pool.replica(clone).unwrap();
    run(&pool, &clone, [write(1, 4)]);
    run(&pool, &two, [LogOp::DropSnapshot(snapshots[0]), write(5, 5), LogOp::Rollback(snapshots[2]), write(2, 2)]);
    pool.start_scrub().unwrap();
    (0..3).for_each(|_| assert!(pool.scrub_step().unwrap()));
    ready(pool.delete_replica(three.volume())).unwrap();
    let pairs = || pool.engine().meta.scan(&[], &[0xff], usize::MAX).unwrap();
    let mut stored = pairs();
    ready(pool.checkpoint()).unwrap();
    stored.extend(pairs());
    let of = |prefix: &[u8]| -> Vec<Vec<u8>> {
        stored.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(_, value)| value.clone()).collect()
    };
    // The slot is in the key.
    let chunks = stored.iter().filter(|(key, _)| key.starts_with(&[b'E', 0, 0, 0, 1])).map(|(_, value)| value.clone());
    let mut disk = vec![0; 64 << 20];
    disks.devices()[0].read_at(0, &mut disk).unwrap();
    let blocks = |offsets: [u64; 2]| -> Vec<Vec<u8>> {
        offsets.iter().map(|at| disk[*at as usize..][..BLOCK_SIZE].to_vec()).collect()
    };
    let mut labels = blocks(LABEL_OFFSETS);
    // A label from before rosters were introduced.
    let Found::Label(label) = Label::decode(&labels[0]) else { panic!("no label") };
    labels.push(Label { roster: 0, ..label }.encode());
    let batches = disk.as_chunks::<BLOCK_SIZE>().0.iter().filter(|block| batch(*block)).map(Vec::from).take(500);
    labels.extend(mirror_labels());
    let leaves: Vec<Leaf> = of(b"L").iter().filter_map(|bytes| Leaf::decode(bytes)).collect();
    let old_leaves = leaves.iter().map(super::leaf::bytes::encode).collect();
    let deltas = leaves.windows(2).map(|pair| Delta::between(&pair[0], &pair[1]).encode()).collect();
    let nodes = disk.as_chunks::<BLOCK_SIZE>().0.iter().filter(|block| node(*block)).map(Vec::from).take(500);
    let heads = blocks(HEAD_OFFSETS[0]);
    let paged = heads.iter().map(|head| Head::decode(head).unwrap().bitmap.encode()).collect();
    let kind = |name, samples, seal, accepts| Kind { name, samples, seal, accepts };
    vec![
        kind("label", labels, seal_block, |bytes| {
            let decode = |bytes: &[u8]| match Label::decode(bytes) {
                Found::Label(label) => Some(label),
                Found::OtherVersion(_) | Found::Nothing => None,
            };
            round_trips(bytes, decode, Label::encode)
        }),
        kind("superblock", blocks(SUPERBLOCK_OFFSETS), seal_block, |b| {
            round_trips(b, Superblock::decode, Superblock::encode)
        }),
        kind("batch", batches.collect(), seal_batch, batch),
        kind("head", heads, seal_sector, |bytes| round_trips(bytes, Head::decode, Head::encode)),
        // Their checksums are in the pointers to them.
        kind("node", nodes.collect(), |bytes| bytes.resize(BLOCK_SIZE, 0), node),
        kind("paged", paged, |_| {}, |bytes| round_trips(bytes, Paged::decode, Paged::encode)),
        kind("root", of(b"R"), seal_end, |bytes| round_trips(bytes, Root::decode, Root::encode)),
        kind("replica", of(b"V"), seal_end, |bytes| round_trips(bytes, ReplicaRecord::decode, ReplicaRecord::encode)),
        kind("leaf", of(b"L"), seal_end, leaf),
        kind("leaf of an earlier version", old_leaves, seal_end, leaf),
        kind("delta", deltas, seal_end, |bytes| round_trips(bytes, Delta::decode, Delta::encode)),
        kind("chunk", chunks.collect(), seal_end, |bytes| {
            round_trips(bytes, |bytes| decode_chunk(1, bytes), |entries| encode_chunk(1, entries.iter()))
        }),
        kind("region", of(b"A"), seal_end, |bytes| {
            round_trips(bytes, decode_region, |image| encode_region(&RegionImage::from_words(image)))
        }),
        kind("dead", of(b"D"), seal_end, |bytes| round_trips(bytes, DeadPiece::decode, DeadPiece::encode)),
        kind("holes", [1, 1 << 63, u64::MAX].map(encode_holes).to_vec(), seal_end, |bytes| {
            round_trips(bytes, decode_holes, |pieces| encode_holes(*pieces))
        }),
        kind("scrub", of(b"scrub"), seal_end, |bytes| round_trips(bytes, ScrubRecord::decode, ScrubRecord::encode)),
    ]
}

/// Applies one mutation, biased towards the start, where counts and lengths are.
fn mutate(rng: &mut Rng, bytes: &mut Vec<u8>, other: &[u8]) {
    let len = bytes.len();
    let at = if rng.index(2) == 0 { rng.index(len.min(100)) } else { rng.index(len) };
    let end = (at + 1 + rng.index(9)).min(len);
    match rng.index(10) {
        _ if len == 0 => bytes.push(rng.next_u64() as u8),
        0 => bytes[at] ^= 1 << rng.index(8),
        1 => bytes[at] = [0, 1, 2, 0x7f, 0x80, 0xff][rng.index(6)],
        // Maximal integers, of fixed and variable width.
        2 => bytes[at..end].fill(0xff),
        3 => drop(bytes.drain(at..end)),
        4 => drop(bytes.splice(at..at, [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01])),
        5 => bytes.truncate(at),
        // Plausible lengths and counts.
        6 | 7 => {
            let mut number = Vec::new();
            put_varint(&mut number, rng.index(600) as u64);
            drop(bytes.splice(at..=at, number));
        }
        8 => {
            let from = rng.index(other.len());
            let piece = &other[from..(from + end - at).min(other.len())];
            drop(bytes.splice(at..at, piece.iter().copied()));
        }
        _ => bytes[at..end].iter_mut().for_each(|byte| *byte = rng.next_u64() as u8),
    }
}

#[test]
fn decoders_never_panic_and_accept_only_values_that_round_trip() {
    let kinds = samples();
    let mut tally: Vec<[u64; 2]> = vec![[0; 2]; kinds.len()];
    for kind in &kinds {
        assert!(!kind.samples.is_empty(), "no samples: {}", kind.name);
        assert!(kind.samples.iter().all(|bytes| (kind.accepts)(bytes)), "{}: a valid sample was rejected", kind.name);
    }
    let cases = setting("BALLAST_FUZZ_CASES").unwrap_or(CASES);
    let first = setting("BALLAST_FUZZ_SEED").unwrap_or(1);
    println!("BALLAST_FUZZ_CASES={cases} BALLAST_FUZZ_SEED={first}");
    for seed in (0..cases).map(|case| first.wrapping_add(case)) {
        let case = Case(seed);
        let mut rng = Rng::new(seed);
        let number = rng.index(kinds.len());
        let kind = &kinds[number];
        let mut bytes = match rng.index(20) {
            0 => (0..rng.index(300)).map(|_| rng.next_u64() as u8).collect(),
            _ => kind.samples[rng.index(kind.samples.len())].clone(),
        };
        for _ in 0..1 + rng.index(4) {
            let other = rng.index(kind.samples.len());
            mutate(&mut rng, &mut bytes, &kind.samples[other]);
        }
        // Decoding stops at a bad checksum, so only a few cases keep one.
        if rng.index(20) > 0 {
            (kind.seal)(&mut bytes);
        }
        tally[number][usize::from((kind.accepts)(&bytes))] += 1;
        drop(case);
    }
    for (kind, [refused, accepted]) in kinds.iter().zip(&tally) {
        println!("{}: {refused} refused, {accepted} accepted", kind.name);
        // Both outcomes must be common, or the code past the checksum was not reached.
        assert!(cases < CASES || (*accepted > 100 && *refused > 100), "{}", kind.name);
    }
}
