//! The device reads that reading a log causes.

use ballast_pool::*;

use crate::support::*;

/// A lagging follower must receive the log faster than it is written, even from a disk that is busy
/// with those writes.
#[test]
fn adjacent_log_entries_are_read_together() {
    const ENTRIES: u64 = 200;
    let disks = create_sim_pool(&[64 * MIB]);
    let open = || Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap();
    let pool = open();
    let store = create(&pool, 1);
    (1..=ENTRIES).for_each(|index| put(&pool, &store, index % 7 * 50, &[index, index + 1000]));
    drop((store, pool));
    // Nothing is in memory after a restart.
    let pool = open();
    let store = pool.replica(volume(1)).unwrap();
    let before = disks.reads();
    let records = ready(store.read_log(1..ENTRIES + 1, usize::MAX)).unwrap();
    let reads = disks.reads() - before;
    for (index, record) in (1..).zip(&records) {
        let expected = [block(index), block(index + 1000)].concat();
        assert!(matches!(&record.op, LogOp::Write { payload, .. } if *payload == expected), "entry {index}");
    }
    assert_eq!(records.len() as u64, ENTRIES);
    assert!(reads <= ENTRIES / 10, "{reads} reads for {ENTRIES} entries");
}
