//! Failing devices, corrupt data and full pools, on simulated disks.

use std::sync::mpsc;

use ballast_api::{BlockCount, Lba, SnapshotId};
use ballast_pool::sim::{SimDisks, SimFault};
use ballast_pool::*;
use bytes::Bytes;

use crate::support::workload::options;
use crate::support::*;

const JOURNAL: u64 = MIB + 8 * MIB;
const EXTENTS: u64 = JOURNAL + (512 << 10);

fn pool(blocks: u64) -> (SimDisks, Pool) {
    let disks = SimDisks::new(&[EXTENTS + blocks * 4096]);
    let config = small_config("faults");
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    (disks, pool)
}

fn put(pool: &Pool, replica: &Replica, records: Vec<LogRecord>) -> Result<(), PoolError> {
    let (tx, rx) = mpsc::channel();
    replica.append(records, Box::new(move |result| tx.send(result).unwrap()))?;
    while pool.write_batch().unwrap_or(false) {}
    rx.recv().unwrap()
}

fn create(pool: &Pool, n: u8) -> Replica {
    ready(pool.create_replica(volume(n), ReplicaConfig { blocks: BlockCount(10_000), user: Bytes::new() })).unwrap()
}

fn get(replica: &Replica, lba: u64) -> Result<Bytes, PoolError> {
    ready(replica.read(Lba(lba), BlockCount(1))).map(|data| data.payload)
}

#[test]
fn a_failed_write_or_flush_faults_the_pool() {
    for fault in [SimFault::FailWrites, SimFault::FailFlushes] {
        let (disks, pool) = pool(200);
        let store = create(&pool, 1);
        put(&pool, &store, vec![write(1, 1, &[1])]).unwrap();
        disks.set_fault(fault);
        assert!(matches!(put(&pool, &store, vec![write(2, 2, &[2])]), Err(PoolError::Fenced { .. })));
        disks.set_fault(SimFault::None);
        let refused = store.append(vec![write(3, 3, &[3])], Box::new(|_| {})).unwrap_err();
        assert!(matches!(refused, PoolError::Fenced { .. }), "the fault is permanent: {refused}");
        assert!(matches!(ready(store.save_hard_state(Bytes::new())), Err(PoolError::Fenced { .. })));
        assert!(pool.stats().devices[0].fenced.is_some());
        drop((store, pool));
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let store = pool.replica(volume(1)).unwrap();
        assert!(store.log_state().last.unwrap().index >= 1);
        put(&pool, &store, vec![write(store.log_state().last.unwrap().index + 1, 3, &[3])]).unwrap();
    }
}

/// An unreadable block may have been acknowledged or torn by a power loss. Recovery cannot tell
/// which, so it neither drops nor overwrites anything.
#[test]
fn one_unreadable_block_loses_no_acknowledged_write() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    for index in 1..=3 {
        put(&pool, &store, vec![write(index, index, &[index])]).unwrap();
    }
    let is_last = |at: &u64| {
        let mut found = false;
        disks.damage(0, *at, |page| found = *page == block(3)[..]);
        found
    };
    let payload = (0..200).map(|nth| EXTENTS + nth * 4096).find(is_last).unwrap();
    // Two superblocks, the second label, and the payload of the last batch.
    for unreadable in (4096..MIB).step_by(4096).chain([payload]) {
        let broken = disks.copy();
        broken.make_unreadable(0, unreadable);
        let pool = Pool::open_or_create_on(broken.devices(), &small_config("faults"), options()).unwrap();
        let store = pool.replica(volume(1)).unwrap();
        assert_eq!(store.log_state().last.unwrap().index, 3);
        ready(store.apply(3, &[], None)).unwrap();
        assert_eq!(get(&store, 2).unwrap(), block(2));
        match get(&store, 3) {
            Ok(data) => assert_eq!(data, block(3)),
            Err(error) => {
                assert!(unreadable == payload && matches!(error, PoolError::Corrupt { lba: 3, .. }), "{error}")
            }
        }
    }
}

/// The replica has acknowledged the entry to its peers. That must hold even if the block later
/// becomes readable with other contents.
#[test]
fn recovery_decides_only_once_whether_the_last_batch_is_torn() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    put(&pool, &store, vec![write(1, 1, &[1])]).unwrap();
    put(&pool, &store, vec![write(2, 2, &[2])]).unwrap();
    let broken = disks.copy();
    broken.damage(0, EXTENTS + 4096, |page| page[0] ^= 1);
    let last = |disks: &SimDisks| {
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        pool.replica(volume(1)).unwrap().log_state().last.unwrap().index
    };
    assert_eq!(last(&broken.copy()), 1, "the batch is torn");
    broken.make_unreadable(0, EXTENTS + 4096);
    assert_eq!(last(&broken), 2);
    assert_eq!(last(&broken.copy()), 2);
}

/// A journal that is larger than the largest batch.
fn with_long_journal() -> (SimDisks, Pool) {
    let disks = SimDisks::new(&[64 * MIB]);
    let config = PoolConfig { journal_bytes: Some(4 * MIB), ..small_config("faults") };
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    (disks, pool)
}

#[test]
fn a_batch_never_exceeds_the_size_that_recovery_reads() {
    let (disks, pool) = with_long_journal();
    let store = create(&pool, 1);
    let others: Vec<Replica> = (2..=60).map(|n| create(&pool, n)).collect();
    for other in &others {
        put(&pool, other, vec![nothing(1)]).unwrap();
    }
    // These headers fill the 1 MiB limit of a batch, and the other replicas add their own records.
    let header = (MIB as usize - 60) / 16 - 64;
    let record = |index| LogRecord { mark: mark(index), header: Bytes::from(vec![7; header]), op: LogOp::None };
    others.iter().for_each(|other| other.note_committed(mark(1)));
    put(&pool, &store, (1..=16).map(record).collect()).unwrap();
    let again = Pool::open_on(disks.copy().devices(), options()).unwrap();
    assert_eq!(again.replica(volume(1)).unwrap().log_state().last, Some(mark(16)));
}

#[test]
fn an_unreadable_journal_block_before_the_checkpoint_is_ignored() {
    let (disks, pool) = with_long_journal();
    let store = create(&pool, 1);
    ready(pool.checkpoint()).unwrap();
    put(&pool, &store, vec![write(1, 1, &[1])]).unwrap();
    let broken = disks.copy();
    broken.make_unreadable(0, JOURNAL);
    let pool = Pool::open_on(broken.devices(), options()).unwrap();
    assert_eq!(pool.replica(volume(1)).unwrap().log_state().last, Some(mark(1)));
}

#[test]
fn a_damaged_middle_of_the_journal_is_never_dropped() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    for index in 1..=6 {
        put(&pool, &store, vec![write(index, index, &[index])]).unwrap();
    }
    // Batch 1 created the replica; batch 3 is the second write.
    let damaged = disks.copy();
    damaged.damage(0, JOURNAL + 3 * 4096, |page| page[100] ^= 1);
    let refused = Pool::open_on(damaged.devices(), options()).unwrap_err();
    assert!(matches!(refused, PoolError::JournalDamaged { seq: 4, later: 5.., .. }), "{refused}");
    // The last batch may be torn, so it is dropped.
    let torn = disks.copy();
    torn.damage(0, JOURNAL + 6 * 4096, |page| page[100] ^= 1);
    let pool = Pool::open_on(torn.devices(), options()).unwrap();
    assert_eq!(pool.replica(volume(1)).unwrap().log_state().last, Some(mark(5)));
    // It is also dropped if its payload is corrupt.
    let torn = disks.copy();
    torn.damage(0, EXTENTS + 5 * 4096, |page| page[0] ^= 1);
    let pool = Pool::open_on(torn.devices(), options()).unwrap();
    assert_eq!(pool.replica(volume(1)).unwrap().log_state().last, Some(mark(5)));
}

#[test]
fn an_unreadable_journal_block_matters_only_where_an_acknowledged_batch_may_be() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    for index in 1..=6 {
        put(&pool, &store, vec![write(index, index, &[index])]).unwrap();
    }
    let with_bad_blocks = |blocks: std::ops::Range<u64>| {
        let disks = disks.copy();
        blocks.for_each(|block| disks.make_unreadable(0, JOURNAL + block * 4096));
        Pool::open_on(disks.devices(), options())
    };
    // The batches are in blocks 0 to 6.
    for block in [8, 60, 127] {
        let pool = with_bad_blocks(block..block + 1).unwrap();
        assert_eq!(pool.replica(volume(1)).unwrap().log_state().last, Some(mark(6)));
    }
    for block in [3, 6, 7] {
        let refused = with_bad_blocks(block..block + 1).unwrap_err().to_string();
        assert!(refused.contains("its next batch, which may have been acknowledged, cannot be read"), "{refused}");
    }
    // After a clean shutdown, the pool needs nothing from the journal.
    pool.close().unwrap();
    let pool = with_bad_blocks(0..128).unwrap();
    let store = pool.replica(volume(1)).unwrap();
    assert_eq!(store.log_state().last, Some(mark(6)));
    put(&pool, &store, vec![write(7, 7, &[7])]).unwrap();
}

#[test]
fn corrupt_blocks_are_never_returned() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    put(&pool, &store, vec![write(1, 70, &[1, 2, 3])]).unwrap();
    ready(store.apply(1, &[], None)).unwrap();
    disks.damage(0, EXTENTS + 4096, |page| page[9] ^= 1);
    assert_eq!(get(&store, 70).unwrap(), block(1));
    match get(&store, 71) {
        Err(PoolError::Corrupt { lba: 71, block, volume: of, expected, got, .. }) => {
            assert_eq!((block, of), (EXTENTS / 4096 + 1, volume(1)));
            assert_ne!(expected, got);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(pool.check(true).unwrap().len(), 1);
    // Another batch, so that the first one is known to be durable and cannot be a torn tail.
    put(&pool, &store, vec![nothing(2)]).unwrap();
    drop((store, pool));
    let report = inspect_on(disks.devices(), true).unwrap();
    assert_eq!(report.problems.len(), 1, "{report}");
}

/// A rebuild leaves its receiver's old copy in this state, with the damage that it was meant to remove.
#[test]
fn a_bad_block_of_a_deleted_replica_is_a_problem_only_if_a_clone_needs_it() {
    let (disks, pool) = pool(200);
    let (store, snapshot) = (create(&pool, 1), SnapshotId::random());
    put(&pool, &store, vec![write(1, 70, &[1]), plain(2, LogOp::Snapshot(snapshot)), write(3, 71, &[2])]).unwrap();
    ready(store.apply(3, &[], None)).unwrap();
    ready(pool.clone_replica(volume(1), snapshot, volume(2), store.config())).unwrap();
    ready(pool.delete_replica(volume(1))).unwrap();
    let spoil = |nth: u64| {
        disks.damage(0, EXTENTS + nth * 4096, |page| {
            assert!(*page == block(nth + 1)[..]);
            page[9] ^= 1;
        });
        inspect_on(disks.copy().devices(), true).unwrap()
    };
    let report = spoil(1);
    assert_eq!((report.replicas[0].kind, report.replicas[0].mapped), ("deleted replica", 2), "{report}");
    assert!(report.problems.is_empty(), "{report}");
    let report = spoil(0);
    assert!(matches!(&report.problems[..], [problem] if problem.contains("lba 70")), "{report}");
}

#[test]
fn a_damaged_block_is_repaired_in_place_only_with_matching_contents() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    put(&pool, &store, vec![write(1, 70, &[1, 2, 3])]).unwrap();
    ready(store.apply(1, &[], None)).unwrap();
    disks.damage(0, EXTENTS + 4096, |page| page[9] ^= 1);
    assert!(get(&store, 71).is_err());
    let repair = |lba, data: Vec<u8>| ready(store.mend(Lba(lba), data.into())).unwrap();
    assert!(!repair(71, block(9)), "the contents do not match the map");
    assert!(get(&store, 71).is_err());
    assert!(!repair(300, vec![0; 4096]), "the block is unmapped");
    assert!(repair(71, block(2)));
    assert_eq!(ready(store.read(Lba(70), BlockCount(3))).unwrap().payload, [block(1), block(2), block(3)].concat());
    assert_eq!(pool.stats().mended_blocks, 1);
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    // After an overwrite, the old contents are accepted only while the log still holds them.
    put(&pool, &store, vec![write(2, 71, &[7])]).unwrap();
    ready(store.apply(2, &[], None)).unwrap();
    assert!(repair(71, block(2)));
    ready(store.checkpoint()).unwrap();
    store.purge(mark(1)).unwrap();
    assert!(!repair(71, block(2)));
    assert_eq!(get(&store, 71).unwrap(), block(7));
    assert!(ready(store.mend(Lba(1 << 40), block(2).into())).is_err());
}

#[test]
fn a_cached_write_is_read_from_memory_until_it_is_overwritten() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    let payload = |record: &LogRecord| match &record.op {
        LogOp::Write { payload, .. } => payload.clone(),
        _ => unreachable!(),
    };
    let first = write(1, 70, &[1, 2, 3]);
    let remembered = payload(&first);
    put(&pool, &store, vec![first]).unwrap();
    ready(store.apply(1, &[], None)).unwrap();
    store.remember(Lba(70), 1, &remembered);
    for nth in 0..3 {
        disks.damage(0, EXTENTS + nth * 4096, |page| page[9] ^= 1);
    }
    let all = || ready(store.read(Lba(70), BlockCount(3)));
    assert_eq!(all().unwrap().payload, remembered, "the device was not read");
    // The overwrite is not cached, so it comes from the device. Its neighbours stay cached.
    put(&pool, &store, vec![write(2, 71, &[9])]).unwrap();
    ready(store.apply(2, &[], None)).unwrap();
    assert_eq!(all().unwrap().payload, [block(1), block(9), block(3)].concat());
    // The cache is empty after reopening.
    drop((store, pool));
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let store = pool.replica(volume(1)).unwrap();
    ready(store.apply(2, &[], None)).unwrap();
    assert!(matches!(ready(store.read(Lba(70), BlockCount(3))), Err(PoolError::Corrupt { lba: 70, .. })));
}

#[test]
fn payloads_that_do_not_match_are_refused() {
    let (_, pool) = pool(200);
    let store = create(&pool, 1);
    let mut record = write(1, 5, &[1, 2]);
    let LogOp::Write { payload, .. } = &mut record.op else { unreachable!() };
    let mut bytes = payload.to_vec();
    bytes[5000] ^= 1;
    *payload = Bytes::from(bytes);
    assert!(matches!(put(&pool, &store, vec![record]), Err(PoolError::PayloadMismatch { lba: 6, .. })));
    assert!(matches!(put(&pool, &store, vec![write(1, 9_999, &[1, 2])]), Err(PoolError::OutOfRange { .. })));
    put(&pool, &store, vec![write(1, 9_999, &[1])]).unwrap();
    assert!(matches!(put(&pool, &store, vec![nothing(3)]), Err(PoolError::LogGap { got: 3, .. })));
    assert_eq!(store.allocated_blocks(), 1);
}

#[test]
fn a_full_pool_refuses_writes_and_recovers_by_unmap() {
    let (_, pool) = pool(200);
    let store = create(&pool, 1);
    let mut index = 1;
    let full = loop {
        match put(&pool, &store, vec![write(index, index * 4, &[index; 4])]) {
            Ok(()) => index += 1,
            Err(e) => break e,
        }
        ready(store.apply(index - 1, &[], None)).unwrap();
    };
    assert!(matches!(full, PoolError::NoSpace { needed: 4, .. }), "{full}");
    assert!(matches!(pool.admit(100), Err(PoolError::NoSpace { .. })));
    assert_eq!(store.log_state().last, Some(mark(index - 1)), "a refused append changes nothing");
    // An unmap, a checkpoint and a purge free the space.
    put(&pool, &store, vec![unmap(index, 0, 10_000)]).unwrap();
    ready(store.apply(index, &[], None)).unwrap();
    assert_eq!(get(&store, 8).unwrap(), vec![0; 4096]);
    assert!(
        matches!(put(&pool, &store, vec![write(index + 1, 0, &[1; 4])]), Err(PoolError::NoSpace { .. })),
        "the log still needs them"
    );
    let covered = ready(store.checkpoint()).unwrap().unwrap();
    assert_eq!(covered, mark(index));
    assert!(matches!(store.purge(mark(index + 1)), Err(PoolError::LogGap { .. })));
    store.purge(covered).unwrap();
    for next in index + 1..index + 30 {
        put(&pool, &store, vec![write(next, next, &[next; 4])]).unwrap();
    }
    pool.admit(10).unwrap();
    assert!(pool.check(true).unwrap().is_empty());
}

#[test]
fn an_admission_reserves_its_space_against_later_ones() {
    let (_, pool) = pool(200);
    let store = create(&pool, 1);
    let mut admissions = Vec::new();
    let full = loop {
        match pool.admit(16) {
            Ok(admission) => admissions.push(admission),
            Err(e) => break e,
        }
    };
    let PoolError::NoSpace { needed: 16, free, .. } = full else { panic!("{full}") };
    assert!(free < 16, "{free}");
    assert!(admissions.len() > 3, "{} promises", admissions.len());
    for (nth, admission) in admissions.drain(..).enumerate() {
        let index = nth as u64 + 1;
        put(&pool, &store, vec![write(index, index * 16, &[index; 16])]).unwrap();
        drop(admission);
    }
    assert!(matches!(pool.admit(16), Err(PoolError::NoSpace { .. })), "the log holds the space");
}

#[test]
fn deleting_a_replica_frees_its_blocks() {
    let (_, pool) = pool(200);
    let (one, two) = (create(&pool, 1), create(&pool, 2));
    for index in 1..=10 {
        put(&pool, &one, vec![write(index, index * 600, &[index; 4])]).unwrap();
        put(&pool, &two, vec![write(index, index * 600, &[100 + index; 4])]).unwrap();
    }
    ready(one.apply(8, &[3], None)).unwrap();
    assert_eq!(pool.stats().allocated_bytes, 80 * 4096);
    ready(pool.delete_replica(volume(1))).unwrap();
    assert!(matches!(pool.replica(volume(1)), Err(PoolError::UnknownReplica { .. })));
    assert!(matches!(one.append(vec![nothing(11)], Box::new(|_| {})), Err(PoolError::UnknownReplica { .. })));
    // The first checkpoint stores the map, and later ones free it. In a manual pool some do little.
    (0..14).for_each(|_| ready(pool.checkpoint()).unwrap());
    assert_eq!(pool.stats().allocated_bytes, 40 * 4096);
    let again = create(&pool, 1);
    assert_eq!((again.log_state(), again.applied()), (LogState::default(), None));
    let other = ReplicaConfig { blocks: BlockCount(20_000), user: Bytes::new() };
    assert!(matches!(ready(pool.create_replica(volume(1), other)), Err(PoolError::ReplicaExists { .. })));
    // A replica that has grown since its creation still matches its original configuration.
    again.grow(BlockCount(20_000));
    create(&pool, 1);
    assert_eq!(again.config().blocks, BlockCount(20_000));
    assert!(pool.check(true).unwrap().is_empty());
}

#[test]
fn an_export_and_install_copy_a_replica() {
    let (_, from) = pool(300);
    let (disks, to) = pool(300);
    let (source, target) = (create(&from, 1), create(&to, 1));
    for index in 1..=20 {
        put(&from, &source, vec![write(index, index * 400, &[index, index + 1000, index + 2000])]).unwrap();
    }
    ready(source.apply(20, &[7], None)).unwrap();
    put(&to, &target, vec![write(1, 0, &[5]), write(2, 1, &[6])]).unwrap();
    ready(target.apply(1, &[], None)).unwrap();
    ready(target.save_hard_state(Bytes::from_static(b"vote"))).unwrap();
    let nothing = History::default();
    let mut abandoned = target.begin_install(mark(20), Bytes::new(), &nothing).unwrap();
    let (crcs, payload) = (vec![crc32fast::hash(&block(1))], Bytes::from(block(1)));
    let chunk = ExportChunk { lba: Lba(3), births: vec![1], crcs, payload, ..ExportChunk::default() };
    ready(abandoned.write(chunk)).unwrap();
    drop(abandoned);
    let mut export = ready(source.begin_export()).unwrap();
    let mut installer = target.begin_install(mark(20), Bytes::from_static(b"state"), export.history()).unwrap();
    let mut blocks = 0;
    while let Some(chunk) = ready(export.next(2)).unwrap() {
        assert!(chunk.births.iter().all(|birth| *birth == chunk.lba.0 / 400));
        blocks += chunk.crcs.len();
        ready(installer.write(chunk)).unwrap();
    }
    assert_eq!(blocks, 19 * 3);
    assert_eq!(get(&target, 0).unwrap(), block(5), "nothing changes before the end");
    let watch = target.checkpointed();
    ready(installer.finish()).unwrap();
    assert_eq!(*watch.borrow(), Some(mark(20)), "the same channel reports the new map");
    ready(to.checkpoint()).unwrap();
    assert_eq!(to.stats().allocated_bytes, 57 * 4096);
    drop((target, to));
    let to = Pool::open_on(disks.devices(), options()).unwrap();
    let target = to.replica(volume(1)).unwrap();
    assert_eq!(target.log_state(), LogState { purged: Some(mark(20)), last: Some(mark(20)), durable: Some(20) });
    assert_eq!(target.state_at_checkpoint(), (Some(mark(20)), Some(Bytes::from_static(b"state"))));
    assert_eq!(target.hard_state().unwrap(), "vote");
    assert_eq!(get(&target, 0).unwrap(), vec![0; 4096]);
    assert_eq!(get(&target, 8001).unwrap(), block(1020));
    assert_eq!(get(&target, 2801).unwrap(), vec![0; 4096], "entry 7 was skipped");
    put(&to, &target, vec![write(21, 0, &[9])]).unwrap();
    assert!(to.check(true).unwrap().is_empty());
}

/// Installs all remaining chunks of an export, and returns the number of blocks.
fn transfer(export: &mut Exporter, installer: &mut Installer) -> usize {
    let mut blocks = 0;
    while let Some(chunk) = ready(export.next(3)).unwrap() {
        blocks += chunk.crcs.len();
        ready(installer.write(chunk)).unwrap();
    }
    blocks
}

/// A volume in use is never transferred in a single round.
#[test]
fn each_export_round_sends_only_the_changes_since_the_last() {
    let (_, from) = pool(2000);
    let (disks, to) = pool(2000);
    let (source, target) = (create(&from, 1), create(&to, 1));
    let step = |records: Vec<LogRecord>| {
        let last = records.last().unwrap().mark.index;
        put(&from, &source, records).unwrap();
        ready(source.apply(last, &[], None)).unwrap();
    };
    let snapshot = |index, n: u8| LogRecord { op: LogOp::Snapshot(SnapshotId::from_bytes([n; 16])), ..nothing(index) };
    step((1..=20).map(|index| write(index, index * 400, &[index, index + 1000])).collect());
    step(vec![snapshot(21, 1), write(22, 400, &[22]), write(23, 9000, &[23, 24])]);
    let mut export = ready(source.begin_export()).unwrap();
    step(vec![write(24, 1200, &[77]), write(25, 401, &[78]), unmap(26, 800, 2), write(27, 9000, &[79])]);
    ready(from.checkpoint()).unwrap();
    let mut installer = target.begin_install(mark(23), Bytes::new(), export.history()).unwrap();
    assert_eq!(transfer(&mut export, &mut installer), 43);
    for index in 28..=37 {
        // Fewer writes arrive between later rounds.
        let mut next = ready(source.begin_next_export(&export)).unwrap().expect("nothing but writes");
        step(vec![write(index, 9200 + index, &[index])]);
        installer.go_on(mark(index - 1), Bytes::from_static(b"state"), next.history()).unwrap();
        let changed = transfer(&mut next, &mut installer);
        assert_eq!(changed, if index == 28 { 3 } else { 1 }, "round {index}");
        export = next;
    }
    drop(export);
    ready(installer.finish()).unwrap();
    let same = |lba| assert_eq!(get(&target, lba).unwrap(), get(&source, lba).unwrap(), "{lba}");
    (0..9100).chain(9228..9237).for_each(same);
    let then = |replica: &Replica| ready(replica.open_snapshot(SnapshotId::from_bytes([1; 16]))).unwrap();
    let (theirs, ours) = (then(&source), then(&target));
    for lba in (0..9100).map(Lba) {
        assert_eq!(
            ready(ours.read(lba, BlockCount(1))).unwrap().payload,
            ready(theirs.read(lba, BlockCount(1))).unwrap().payload
        );
    }
    drop((theirs, ours));
    assert!(to.check(true).unwrap().is_empty());
    // Deleting the replica frees everything.
    drop(target);
    ready(to.delete_replica(volume(1))).unwrap();
    (0..9).for_each(|_| ready(to.checkpoint()).unwrap());
    assert_eq!((to.stats().allocated_bytes, to.check(true).unwrap()), (0, Vec::new()));
    drop((to, disks));
}

/// Hourly snapshots are taken and deleted while a full rebuild is in flight.
#[test]
fn snapshots_can_be_taken_and_deleted_between_the_rounds_of_a_full_rebuild() {
    let (_, from) = pool(2000);
    let (_disks, to) = pool(2000);
    let (source, target) = (create(&from, 1), create(&to, 1));
    let mut last = 0;
    let mut step = |ops: Vec<LogOp>| {
        let records = (last + 1..).zip(ops).map(|(index, op)| LogRecord { op, ..nothing(index) }).collect::<Vec<_>>();
        last += records.len() as u64;
        put(&from, &source, records).unwrap();
        ready(source.apply(last, &[], None)).unwrap();
        last
    };
    let id = |n: u8| SnapshotId::from_bytes([n; 16]);
    let (take, delete) = (|n| LogOp::Snapshot(id(n)), |n| LogOp::DropSnapshot(id(n)));
    let put = |lba: u64, tag: u64| write(0, lba, &[tag, tag + 1000]).op;
    step((0..20).map(|n| put(n * 400, n)).collect());
    step(vec![take(1), put(400, 50), take(2), put(400, 51), put(9000, 52)]);
    let mut export = ready(source.begin_export()).unwrap();
    let mut installer = target.begin_install(mark(25), Bytes::new(), export.history()).unwrap();
    transfer(&mut export, &mut installer);
    let between = [
        // The newest snapshot is deleted, and two are taken with writes between them.
        vec![put(400, 60), put(401, 61), delete(2), take(3), put(400, 62), put(800, 63), take(4), put(9000, 64)],
        vec![put(800, 70)],
        // A snapshot that no round sees.
        vec![put(800, 80), take(5), put(800, 81), delete(5), delete(1), put(0, 82)],
        vec![take(6), put(0, 90), put(1200, 91), delete(3)],
        vec![put(400, 95), LogOp::Unmap { lba: Lba(800), count: BlockCount(2) }, take(7)],
    ];
    for ops in between {
        let at = step(ops);
        ready(from.checkpoint()).unwrap();
        let mut next = ready(source.begin_next_export(&export)).unwrap().expect("the volume has its size");
        installer.go_on(mark(at), Bytes::from_static(b"state"), next.history()).unwrap();
        transfer(&mut next, &mut installer);
        export = next;
        ready(to.checkpoint()).unwrap();
    }
    drop(export);
    ready(installer.finish()).unwrap();
    assert_eq!(source.snapshots().iter().map(|info| info.id).collect::<Vec<_>>(), [4, 6, 7].map(id));
    assert_eq!(source.snapshots(), target.snapshots());
    let compare = || {
        (0..9100).for_each(|lba| assert_eq!(get(&target, lba).unwrap(), get(&source, lba).unwrap(), "{lba}"));
        for info in source.snapshots() {
            let open = |replica: &Replica| ready(replica.open_snapshot(info.id)).unwrap();
            let (theirs, ours) = (open(&source), open(&target));
            for lba in (0..9100).map(Lba) {
                let read = |view: &SnapshotView| ready(view.read(lba, BlockCount(1))).unwrap().payload;
                assert_eq!(read(&ours), read(&theirs), "{lba:?} of {info:?}");
            }
        }
    };
    compare();
    // Only the blocks that belonged to deleted snapshots alone are freed.
    source.purge(ready(source.checkpoint()).unwrap().unwrap()).unwrap();
    for pool in (0..9).flat_map(|_| [&from, &to]) {
        while pool.write_batch().unwrap() {}
        ready(pool.checkpoint()).unwrap();
    }
    compare();
    assert_eq!(to.check(true).unwrap(), Vec::<String>::new());
    assert_eq!(to.stats().allocated_bytes, from.stats().allocated_bytes);
    drop(target);
    ready(to.delete_replica(volume(1))).unwrap();
    (0..30).for_each(|_| ready(to.checkpoint()).unwrap());
    assert_eq!((to.stats().allocated_bytes, to.check(true).unwrap()), (0, Vec::new()));
}

#[test]
fn an_export_round_fails_after_a_rollback() {
    let (_disks, pool) = pool(2000);
    let store = create(&pool, 1);
    let id = SnapshotId::from_bytes([1; 16]);
    let step = |records: Vec<LogRecord>| {
        let last = records.last().unwrap().mark.index;
        put(&pool, &store, records).unwrap();
        ready(store.apply(last, &[], None)).unwrap();
    };
    let op = |index, op| LogRecord { op, ..nothing(index) };
    step(vec![write(1, 7, &[1]), write(2, 8, &[2]), op(3, LogOp::Snapshot(id)), write(4, 7, &[3])]);
    let export = ready(store.begin_export()).unwrap();
    step(vec![op(5, LogOp::Rollback(id))]);
    let assert_rolled_back = |export: &mut Exporter| {
        let error = ready(export.next(9)).unwrap_err().to_string();
        assert!(error.contains("rolled back while it was exported"), "{error}");
    };
    assert_rolled_back(&mut ready(store.begin_next_export(&export)).unwrap().unwrap());
    // It also fails if that snapshot has since been deleted.
    step(vec![op(6, LogOp::DropSnapshot(id)), op(7, LogOp::Snapshot(SnapshotId::from_bytes([2; 16])))]);
    assert_rolled_back(&mut ready(store.begin_next_export(&export)).unwrap().unwrap());
}

#[test]
fn a_full_rebuild_does_not_replace_newer_state() {
    let (_disks, pool) = pool(300);
    let store = create(&pool, 1);
    put(&pool, &store, vec![write(1, 0, &[5]), write(2, 1, &[6])]).unwrap();
    let begin_rebuild = || store.begin_install(mark(2), Bytes::new(), &History::default()).unwrap();
    let late = begin_rebuild();
    put(&pool, &store, vec![write(3, 2, &[7])]).unwrap();
    let refused = ready(late.finish()).unwrap_err().to_string();
    assert!(refused.contains("a full rebuild to entry 2 is older than entry 3"), "{refused}");
    ready(store.apply(3, &[], None)).unwrap();
    assert_eq!(get(&store, 2).unwrap(), block(7));
    // Applied, and no longer in the log.
    store.purge(ready(store.checkpoint()).unwrap().unwrap()).unwrap();
    assert!(ready(begin_rebuild().finish()).is_err());
    assert_eq!(get(&store, 1).unwrap(), block(6));
    ready(store.begin_install(mark(3), Bytes::new(), &History::default()).unwrap().finish()).unwrap();
    assert_eq!(get(&store, 1).unwrap(), vec![0; 4096]);
}

/// A file is used as a disk through a loop device, and later as a file again.
#[test]
fn a_sparse_file_that_was_a_disk_for_a_while_loses_nothing() {
    let sparse = |disks: SimDisks| {
        disks.set_host_limit(1 << 40);
        disks
    };
    let disks = sparse(SimDisks::new(&[EXTENTS + 60_000 * 4096]));
    Pool::create_on(&disks.devices(), &small_config("image")).unwrap();
    let open = |disks: &SimDisks| {
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let store = pool.replica(volume(1)).ok();
        (pool, store)
    };
    // A copy behaves as a block device. Nothing is preallocated yet.
    let disks = disks.copy();
    let (pool, _) = open(&disks);
    let store = create(&pool, 1);
    let tags = |from: u64| (from..from + 250).collect::<Vec<_>>();
    for index in 1..=8 {
        put(&pool, &store, vec![write(index, index * 250, &tags(index * 250))]).unwrap();
    }
    // Free the first half, so that whole pieces need preallocation.
    put(&pool, &store, vec![unmap(9, 250, 1000)]).unwrap();
    ready(store.apply(9, &[], None)).unwrap();
    store.purge(ready(store.checkpoint()).unwrap().unwrap()).unwrap();
    put(&pool, &store, vec![nothing(10)]).unwrap();
    drop((store, pool));
    let disks = sparse(disks.copy());
    let (pool, store) = open(&disks);
    let stats = pool.stats();
    assert_eq!(stats.devices[0].prepared_bytes, 5 * MIB, "the pieces that hold something: {stats:?}");
    let store = store.unwrap();
    for index in 11..=50 {
        put(&pool, &store, vec![write(index, 3000 + (index % 20) * 250, &tags(index))]).unwrap();
    }
    let check = |pool: &Pool, store: &Replica| {
        (1250..2250).for_each(|lba| assert_eq!(get(store, lba).unwrap(), block(lba)));
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    };
    check(&pool, &store);
    drop((store, pool));
    let (pool, store) = open(&disks);
    check(&pool, &store.unwrap());
}

#[test]
fn an_interrupted_creation_can_be_repeated() {
    let config = small_config("again");
    let disks = SimDisks::new(&[EXTENTS + 200 * 4096]);
    disks.record();
    Pool::create_on(&disks.devices(), &config).unwrap();
    let mut rng = Rng::new(1);
    let (mut created, mut repeated) = (0, 0);
    disks.crashes(
        |_| true,
        |n| rng.below(n),
        |point, after| match Pool::create_on(&after.devices(), &config) {
            Ok(_) => {
                repeated += 1;
                Pool::open_on(after.devices(), options()).unwrap().close().unwrap();
            }
            Err(PoolError::ForeignDevice { found, .. }) => {
                assert!(found.contains("pool again") || found.contains("unknown"), "crash point {point}: {found}");
                created += 1;
            }
            Err(e) => panic!("crash point {point}: {e}"),
        },
    );
    assert!(repeated > 5 && created > 0, "repeated {repeated}, created {created}");
}

#[test]
fn a_full_file_system_under_a_sparse_pool_is_a_full_pool() {
    let disks = SimDisks::new(&[EXTENTS + 40_000 * 4096]);
    disks.set_host_limit(EXTENTS + 20_000 * 4096);
    let config = small_config("thin");
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let config = ReplicaConfig { blocks: BlockCount(1 << 20), user: Bytes::new() };
    let store = ready(pool.create_replica(volume(1), config)).unwrap();
    let zeroes = vec![0; 256];
    let mut index = 1;
    let full = loop {
        match put(&pool, &store, vec![write(index, index * 256, &zeroes)]) {
            Ok(()) => index += 1,
            Err(e) => break e,
        }
    };
    // One chunk of 16384 blocks was preallocated, and the second did not fit.
    assert!(matches!(full, PoolError::NoSpace { needed: 256, .. }), "{full}");
    assert_eq!(index - 1, 16384 / 256);
    ready(store.apply(index - 1, &[], None)).unwrap();
    put(&pool, &store, vec![unmap(index, 0, 1 << 20)]).unwrap();
    ready(store.apply(index, &[], None)).unwrap();
    let covered = ready(store.checkpoint()).unwrap().unwrap();
    store.purge(covered).unwrap();
    put(&pool, &store, vec![write(index + 1, 0, &zeroes)]).unwrap();
    assert!(pool.stats().devices[0].fenced.is_none());
}
