//! Tests the rules of the log store (`src/storage/log_store.rs`) on a real pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ballast_api::{BlockCount, Epoch, Lba, PoolId, ReplicaId, SnapshotId, TargetId, VolumeId};
use ballast_pool::{DeviceConfig, History, OpenOptions, Pool, PoolConfig, Replica};
use ballast_replica::member::{Member, MemberConfig};
use ballast_replica::peer::directory::Directory;
use ballast_replica::raft::answered::Message;
use ballast_replica::raft::log_store::LogStore;
use ballast_replica::raft::network::Network;
use ballast_replica::raft::state_machine::StateMachine;
use ballast_replica::raft::types::{Config, Entry, LeaderId, LogId, MemberNode, Vote};
use ballast_replica::snapshot::Transfers;
use ballast_replica::volume::{Command, SnapshotNote};
use bytes::Bytes;
use futures_util::StreamExt;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::network::{NetStreamAppend, RPCOption, RaftNetworkFactory};
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

use crate::support::{Group, block};

fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: 1 }, index }
}

fn write(term: u64, index: u64, payload: Bytes) -> Entry {
    let crcs = Arc::new([crc32fast::hash(&payload)]);
    let command = Command::Write { epoch: Epoch(1), lba: Lba(index % 64), crcs, payload };
    Entry::new(id(term, index), EntryPayload::Normal(command))
}

fn write_at(index: u64, lba: Lba) -> Entry {
    let payload = block(lba.0, index);
    let crcs = Arc::new([crc32fast::hash(&payload)]);
    Entry::new(id(1, index), EntryPayload::Normal(Command::Write { epoch: Epoch(2), lba, crcs, payload }))
}

fn open(index: u64) -> Entry {
    let command = Command::Open { target: TargetId::random(), take_over: true };
    Entry::new(id(1, index), EntryPayload::Normal(command))
}

struct Fixture {
    dir: TempDir,
    volume: VolumeId,
}

impl Fixture {
    async fn new() -> (Self, Pool, Replica) {
        let dir = tempfile::tempdir().unwrap();
        let config = PoolConfig {
            name: "rules".to_owned(),
            devices: vec![DeviceConfig { path: dir.path().join("0.img"), size: Some(1 << 30) }],
            journal_bytes: Some(16 << 20),
            ..PoolConfig::default()
        };
        Pool::create(&config).unwrap();
        let fixture = Self { dir, volume: VolumeId::random() };
        let pool = fixture.open();
        let config = MemberConfig {
            name: "v".to_owned(),
            replica: ReplicaId(1),
            members: vec![(ReplicaId(1), PoolId::random())],
        };
        let config = config.to_replica_config(BlockCount(1 << 16)).unwrap();
        let replica = pool.create_replica(fixture.volume, config).await.unwrap();
        (fixture, pool, replica)
    }

    fn open(&self) -> Pool {
        Pool::open(&[self.dir.path().join("0.img")], OpenOptions::default()).unwrap()
    }
}

async fn append(log: &mut LogStore, entries: Vec<Entry>) {
    let (done, wait) = Config::oneshot();
    log.append(entries, IOFlushed::signal(done)).await.unwrap();
    wait.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_group_counts_as_formed_only_once_its_first_entry_is_durable() {
    let (_fixture, pool, _) = Fixture::new().await;
    let members: Vec<_> = (1..).map(ReplicaId).zip([pool.id(), PoolId::random(), PoolId::random()]).collect();
    let config = MemberConfig { name: "v".to_owned(), replica: ReplicaId(1), members: members.clone() };
    // One attempt could be saved by a fast flush.
    for volume in std::iter::repeat_with(VolumeId::random).take(20) {
        let replica = pool.create_replica(volume, config.to_replica_config(BlockCount(64)).unwrap()).await.unwrap();
        let member = Member::start(pool.clone(), volume, Directory::new(pool.id())).await.unwrap();
        member.form(&members).await.unwrap();
        assert_eq!(replica.log_state().durable, Some(0));
        member.form(&members).await.expect("forming is idempotent");
        member.stop().await;
    }
}

#[tokio::test]
async fn entries_are_readable_without_a_copy_as_soon_as_append_returns() {
    let (_fixture, _pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica);
    let mut reader = log.get_log_reader().await;
    let mut waits = Vec::new();
    for index in 1..=50 {
        let payload = block(index, 1);
        let at = payload.as_ptr();
        let (done, wait) = Config::oneshot();
        log.append(vec![write(1, index, payload)], IOFlushed::signal(done)).await.unwrap();
        waits.push(wait);
        let read = reader.limited_get_log_entries(index, index + 1).await.unwrap();
        let EntryPayload::Normal(Command::Write { payload, .. }) = &read[0].payload else { panic!("a write") };
        assert_eq!(payload.as_ptr(), at, "served from memory, without a copy");
    }
    for wait in waits {
        wait.await.unwrap().unwrap();
    }
    assert_eq!(reader.try_get_log_entries(..).await.unwrap().len(), 50);
    assert_eq!(reader.limited_get_log_entries(10, 20).await.unwrap().len(), 10);
}

#[tokio::test]
async fn completions_come_in_append_order_and_only_when_durable() {
    let (_fixture, _pool, replica) = Fixture::new().await;
    let order = Arc::new(AtomicUsize::new(0));
    let records = |index: u64| vec![ballast_replica::raft::codec::record_of(write(1, index, block(index, 1)))];
    let mut waits = Vec::new();
    for index in 1..=200u64 {
        let (order, watch) = (order.clone(), replica.clone());
        let (done, wait) = tokio::sync::oneshot::channel();
        let completed = move |result: Result<(), ballast_pool::PoolError>| {
            result.unwrap();
            let nth = order.fetch_add(1, Ordering::SeqCst) as u64 + 1;
            _ = done.send((nth, watch.log_state().durable));
        };
        replica.append(records(index), Box::new(completed)).unwrap();
        waits.push((index, wait));
    }
    for (index, wait) in waits {
        let (nth, durable) = wait.await.unwrap();
        assert_eq!(nth, index, "out of order");
        assert!(durable.is_some_and(|durable| durable >= index), "called back before it was durable");
    }
}

#[tokio::test]
async fn a_vote_waits_for_the_entries_before_it() {
    let (fixture, pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    let (done, _wait) = Config::oneshot();
    log.append(vec![write(1, 1, block(1, 1))], IOFlushed::signal(done)).await.unwrap();
    let vote = Vote { leader_id: LeaderId { term: 7, node_id: 2 }, committed: false };
    log.save_vote(&vote).await.unwrap();
    assert_eq!(replica.log_state().durable, Some(1), "the vote became durable before an earlier entry");
    // Drop the pool without closing it, to simulate a crash.
    drop((log, replica, pool));
    let pool = fixture.open();
    let mut log = LogStore::new(pool.replica(fixture.volume).unwrap());
    assert_eq!(log.read_vote().await.unwrap(), Some(vote));
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(1, 1)));
}

#[tokio::test]
async fn an_append_that_leaves_a_hole_is_refused() {
    let (_fixture, _pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica);
    append(&mut log, vec![write(1, 1, block(1, 1))]).await;
    assert!(log.append(vec![write(1, 3, block(3, 1))], IOFlushed::noop()).await.is_err());
    append(&mut log, vec![write(1, 2, block(2, 1))]).await;
    log.truncate_after(Some(id(1, 1))).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(1, 1)));
    append(&mut log, vec![write(2, 2, block(2, 2))]).await;
    assert_eq!(log.try_get_log_entries(1..3).await.unwrap()[1].log_id, id(2, 2));
}

/// A stopped member may have left an install in flight.
#[tokio::test]
async fn entries_after_a_full_rebuild_wait_for_its_install() {
    let (_fixture, _pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    append(&mut log, vec![write(1, 1, block(1, 1))]).await;
    let at = ballast_replica::raft::codec::mark_of(&id(1, 100));
    let install = replica.begin_install(at, Bytes::new(), &History::default()).unwrap();
    {
        let mut next = std::pin::pin!(append(&mut log, vec![write(2, 101, block(101, 1))]));
        tokio::select! {
            biased;
            () = &mut next => panic!("entry 101 was appended before the install finished"),
            () = std::future::ready(()) => {}
        }
        install.finish().await.unwrap();
        next.await;
    }
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(2, 101)));
    // An abandoned install blocks no append.
    drop(replica.begin_install(at, Bytes::new(), &History::default()).unwrap());
    assert!(log.append(vec![write(2, 103, block(103, 1))], IOFlushed::noop()).await.is_err());
}

#[tokio::test]
async fn applied_entries_count_as_committed_after_a_crash() {
    let (fixture, pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    append(&mut log, vec![open(1), write(1, 2, block(2, 1))]).await;
    log.save_committed(Some(id(1, 2))).await.unwrap();
    replica.apply(2, &[], None).await.unwrap();
    // The commit index is written lazily, with the next batch.
    append(&mut log, vec![write(1, 3, block(3, 1))]).await;
    drop((log, replica, pool));
    let pool = fixture.open();
    let replica = pool.replica(fixture.volume).unwrap();
    let mut log = LogStore::new(replica.clone());
    assert_eq!(log.read_committed().await.unwrap(), Some(id(1, 2)));
}

/// openraft saves the commit index when it has accepted the entries, and a crash may occur before
/// they are durable.
#[tokio::test]
async fn the_recovered_commit_index_never_exceeds_the_log() {
    let (fixture, pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    log.save_committed(Some(id(1, 9))).await.unwrap();
    append(&mut log, vec![open(1), write(1, 2, block(2, 1))]).await;
    drop((log, replica, pool));
    let pool = fixture.open();
    let replica = pool.replica(fixture.volume).unwrap();
    assert_eq!(replica.committed().map(|mark| mark.index), Some(9), "the commit index is durable");
    assert_eq!(LogStore::new(replica).read_committed().await.unwrap(), Some(id(1, 2)));
}

#[tokio::test]
async fn a_raft_snapshot_is_a_checkpoint_and_bounds_the_purge() {
    let (_fixture, _pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    let mut machine = StateMachine::open(replica.clone()).await.unwrap();
    append(&mut log, (1..=20).map(|index| write(1, index, block(index, 1))).collect()).await;
    replica.apply(15, &[], None).await.unwrap();
    assert!(log.purge(id(1, 10)).await.is_err(), "nothing is covered by a checkpoint yet");
    let snapshot = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(id(1, 15)));
    assert!(log.purge(id(1, 16)).await.is_err(), "16 is not covered");
    log.purge(id(1, 10)).await.unwrap();
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1, 10)), Some(id(1, 20))));
    assert_eq!(log.try_get_log_entries(..).await.unwrap()[0].log_id, id(1, 11));
    assert!(log.limited_get_log_entries(10, 21).await.unwrap().is_empty(), "a follower must get no gap");
}

#[tokio::test]
async fn the_payload_is_stored_once() {
    let (_fixture, pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    let before = pool.stats().payload_bytes_written;
    append(&mut log, (1..=100).map(|index| write(1, index, block(index, 1))).collect()).await;
    replica.apply(100, &[], None).await.unwrap();
    replica.checkpoint().await.unwrap();
    assert_eq!(pool.stats().payload_bytes_written - before, 100 * 4096);
    let data = replica.read(Lba(100 % 64), BlockCount(1)).await.unwrap();
    assert_eq!(data.payload, block(100, 1), "the map points to the block that the log wrote");
}

#[tokio::test]
async fn rewind_points_applied_together_with_an_expansion_have_the_size_of_their_time() {
    let (_fixture, _pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    let mut machine = StateMachine::open(replica.clone()).await.unwrap();
    let point = || Command::Snapshot(SnapshotNote { id: SnapshotId::random(), name: "\0point".into(), taken_ms: 0 });
    let commands = (1..).zip([point(), Command::Grow { blocks: BlockCount(1 << 17) }, point()]);
    let entries = commands.map(|(index, command)| Entry::new(id(1, index), EntryPayload::Normal(command)));
    append(&mut log, entries.collect()).await;
    let entries = log.try_get_log_entries(1..=3).await.unwrap();
    machine.apply(futures_util::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
    assert!(machine.view().snapshots().is_empty(), "they are points, not a user's snapshots");
    assert_eq!(replica.snapshots().iter().map(|point| point.blocks.0).collect::<Vec<_>>(), [1 << 16, 1 << 17]);
}

#[tokio::test]
async fn a_state_change_survives_the_purge_of_its_entry() {
    let (fixture, pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    let mut machine = StateMachine::open(replica.clone()).await.unwrap();
    append(&mut log, vec![open(1)]).await;
    append(&mut log, (2..=30).map(|index| write(1, index, block(index, 1))).collect()).await;
    let entries = log.try_get_log_entries(1..=30).await.unwrap();
    let stream = futures_util::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
    machine.apply(stream).await.unwrap();
    assert_eq!(machine.view().epoch(), Epoch(1));
    replica.checkpoint().await.unwrap();
    log.purge(id(1, 20)).await.unwrap();
    append(&mut log, vec![open(31)]).await;
    drop((log, machine, replica, pool));
    let pool = fixture.open();
    let replica = pool.replica(fixture.volume).unwrap();
    assert_eq!(StateMachine::open(replica.clone()).await.unwrap().view().epoch(), Epoch(1));
    // An epoch from after the checkpoint takes effect when its entry is applied.
    replica.apply(31, &[], None).await.unwrap();
    assert_eq!(StateMachine::open(replica).await.unwrap().view().epoch(), Epoch(2));
}

/// If the next checkpoint lacked the epoch recovered from the log, a purge and a second crash would
/// lose it. The replica would then discard acknowledged writes as coming from a stale target.
#[tokio::test]
async fn state_recovered_from_the_log_is_in_the_next_checkpoint() {
    let (fixture, pool, replica) = Fixture::new().await;
    let mut log = LogStore::new(replica.clone());
    // An overwrite, so that the next batch records the applied index.
    append(&mut log, vec![open(1), open(2), write(1, 3, block(0, 1)), write(1, 4, block(0, 2))]).await;
    append(&mut log, vec![write_at(5, Lba(3))]).await;
    replica.apply(5, &[], None).await.unwrap();
    append(&mut log, vec![write(1, 6, block(6, 1))]).await;
    drop((log, replica, pool));

    let pool = fixture.open();
    let replica = pool.replica(fixture.volume).unwrap();
    assert_eq!(replica.applied().map(|mark| mark.index), Some(5));
    assert_eq!(StateMachine::open(replica.clone()).await.unwrap().view().epoch(), Epoch(2));
    replica.apply(6, &[], None).await.unwrap();
    replica.checkpoint().await.unwrap();
    let mut log = LogStore::new(replica.clone());
    log.purge(id(1, 6)).await.unwrap();
    append(&mut log, vec![write(1, 7, block(7, 1))]).await;
    drop((log, replica, pool));

    let pool = fixture.open();
    let replica = pool.replica(fixture.volume).unwrap();
    assert_eq!(StateMachine::open(replica).await.unwrap().view().epoch(), Epoch(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_of_appends_ends_cleanly_after_its_last_response() {
    let group = Group::new(1).await;
    let directory = Directory::new(PoolId::random());
    directory.set([(group.nodes[0].id, group.nodes[0].endpoint.clone())]);
    let log = LogStore::new(group.nodes[0].pool.as_ref().unwrap().replica(group.volume).unwrap());
    let mut network = Network::new(group.volume, directory, Transfers::default(), &log, None);
    let acks = network.answered();
    let before = Message { term: 99, sent: tokio::time::Instant::now() };
    let node = MemberNode { pool: group.nodes[0].id };
    let mut client = network.new_client(1, &node).await;
    let vote = Vote { leader_id: LeaderId { term: 99, node_id: 2 }, committed: true };
    let request = AppendEntriesRequest::<Config> { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    let input = futures_util::stream::iter(vec![request.clone(), request.clone(), request]);
    let option = RPCOption::new(std::time::Duration::from_secs(5));
    let mut responses = client.stream_append(input, option).await.unwrap();
    for _ in 0..3 {
        assert!(matches!(responses.next().await, Some(Ok(Ok(None)))));
    }
    assert!(responses.next().await.is_none(), "openraft's probing waits for the end of the stream");
    let all = [[1, 2].into()];
    assert!(acks.by_quorum(&all, ReplicaId(2), before));
    assert!(!acks.by_quorum(&all, ReplicaId(2), Message { sent: tokio::time::Instant::now(), ..before }));
    drop((responses, log));
    group.stop().await;
}
