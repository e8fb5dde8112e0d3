//! A violated invariant faults the pool, and the devices keep the last acknowledged state.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use ballast_api::{BlockCount, Lba};

use super::testing::{open, pool, records, replica, run, wait, writes};
use crate::engine::commit;
use crate::invariant::Monitor;
use crate::sim::SimDisks;
use crate::state::DamagedTails;
use crate::{Invariant, LogOp, OpenOptions, Pool, PoolError, Replica};

/// A pool that treats violations as a release build does. Its replica has applied a block of ones.
fn release_pool(manual: bool) -> (SimDisks, Pool, Replica) {
    let (disks, first) = pool();
    run(&first, &replica(&first, 1, 1), writes(1, 1));
    first.close().unwrap();
    let engine =
        crate::admin::open::open(disks.devices(), OpenOptions { manual, ..OpenOptions::default() }, DamagedTails::Cut)
            .unwrap();
    let pool = Pool::start(engine, Monitor::without_panics()).unwrap();
    let replica = pool.replica(pool.replicas()[0]).unwrap();
    (disks, pool, replica)
}

fn append(replica: &Replica, content: u8) -> Receiver<Result<(), PoolError>> {
    let (sender, result) = channel();
    replica.append(records(replica, writes(1, content)), Box::new(move |result| _ = sender.send(result))).unwrap();
    result
}

fn is_faulted<T>(result: Result<T, PoolError>) -> bool {
    matches!(result, Err(PoolError::Fenced { .. }))
}

/// Reopens the devices, applies the whole log, and returns the contents of block 0.
fn recovered_content(disks: &SimDisks, pool: Pool) -> u8 {
    assert!(is_faulted(pool.close()));
    let pool = open(disks);
    let replica = pool.replica(pool.replicas()[0]).unwrap();
    wait(replica.apply(replica.log_state().last.unwrap().index, &[], None)).unwrap();
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    wait(replica.read(Lba(0), BlockCount(1))).unwrap().payload[0]
}

/// The pool address of block 0.
fn first_block(replica: &Replica) -> u64 {
    wait(crate::replica::read::lookup(replica.pool().engine(), replica.slot(), 0, 1)).unwrap()[0].addr()
}

#[test]
fn a_double_free_fails_queued_writes_and_keeps_acknowledged_ones() {
    let (disks, pool, replica) = release_pool(true);
    let acknowledged = append(&replica, 2);
    commit::drive(pool.engine()).unwrap();
    acknowledged.try_recv().unwrap().unwrap();
    let (queued, addr, before) = (append(&replica, 3), first_block(&replica), pool.stats());

    pool.engine().state().release_unlogged([addr, addr].into_iter());

    assert_eq!(pool.violated_invariant(), Some(Invariant::NoDoubleFree));
    assert!(!pool.write_batch().unwrap());
    assert!(is_faulted(queued.try_recv().unwrap()));
    assert!(is_faulted(replica.append(records(&replica, [LogOp::None]), Box::new(drop))));
    assert!(is_faulted(wait(replica.apply(2, &[], None))));
    assert!(is_faulted(wait(pool.checkpoint())));
    let after = pool.stats();
    assert_eq!((after.batches, after.checkpoints), (before.batches, before.checkpoints));
    assert_eq!(recovered_content(&disks, pool), 2);
}

#[test]
fn the_writer_thread_fails_queued_writes_after_a_violation() {
    let (disks, pool, replica) = release_pool(false);
    append(&replica, 2).recv().unwrap().unwrap();
    let (addr, slot, (done, queued)) = (first_block(&replica), replica.slot(), commit::callback());
    {
        // Under one lock, so that no batch starts in between.
        let mut state = pool.engine().state();
        state.truncate(slot, Some(1), done).unwrap();
        state.release_unlogged([addr, addr].into_iter());
    }
    assert!(is_faulted(pool.check_open()));
    let (sender, result) = channel();
    std::thread::spawn(move || sender.send(queued.blocking_recv().unwrap()));
    assert!(is_faulted(result.recv_timeout(Duration::from_secs(30)).unwrap()));
    assert_eq!(recovered_content(&disks, pool), 2);
}

#[test]
fn a_batch_whose_completion_violates_an_invariant_is_not_acknowledged() {
    let (disks, pool, replica) = release_pool(true);
    let addr = first_block(&replica);
    run(&pool, &replica, writes(1, 2));
    // The overwritten block awaits the next batch, which releases it again.
    pool.engine().state().release_unlogged([addr].into_iter());
    let (done, result) = commit::callback();
    pool.engine().state().push_barrier(done);
    assert!(is_faulted(pool.write_batch()));
    assert!(is_faulted(result.blocking_recv().unwrap()));
    assert_eq!(pool.violated_invariant(), Some(Invariant::NoDoubleFree));
    assert_eq!(recovered_content(&disks, pool), 2);
}

#[test]
fn a_checkpoint_is_not_committed_after_a_violation() {
    let (disks, pool, replica) = release_pool(true);
    let (before, applied, slot) = (pool.stats().checkpoints, replica.applied().unwrap(), replica.slot());
    let beyond_the_log = crate::LogMark { index: applied.index + 1, ..applied };
    let apply = || pool.engine().state().finish_bulk_apply(slot, beyond_the_log, Vec::new()).unwrap();
    assert!(is_faulted(pool.checkpoint_while(apply)));
    assert_eq!((pool.violated_invariant(), pool.stats().checkpoints), (Some(Invariant::MarkOrder), before));
    assert_eq!(recovered_content(&disks, pool), 1);
}

#[test]
#[should_panic(expected = "invariant violated: journal batches are consecutive")]
fn a_violation_panics_in_tests() {
    let (_disks, pool) = pool();
    (0..2).for_each(|_| drop(pool.engine().state().reserve_batch(1, 0)));
}
