//! One volume cannot exhaust what a pool's volumes share: the peer link, memory and the pool's lock.

use std::time::Duration;

use ballast_api::replica::peer_request::Op;
use ballast_api::replica::{Append, PeerRequest, RaftVote};
use ballast_api::{TargetId, VolumeId};
use ballast_pool::{OpenOptions, Pool};
use ballast_replica::members::Members;
use ballast_replica::peer::directory::Directory;
use ballast_replica::peer::server::serve;
use ballast_replica::raft::codec::{entry_to_wire, log_id_of, log_id_to_wire};
use ballast_replica::raft::types::{Entry, LeaderId, LogId};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::support::load::fill;
use crate::support::{Group, block};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_volume_does_not_block_the_peer_link() {
    let mut group = Group::with_pools(2, 200 << 20).await;
    for node in &mut group.nodes {
        node.stop().await;
    }
    // A manual pool does not flush appends, so the volume stalls.
    let manual = OpenOptions { manual: true, ..OpenOptions::default() };
    let pool = Pool::open(std::slice::from_ref(&group.nodes[0].device), manual).unwrap();
    let mut last = log_id_of(&pool.replica(group.volume).unwrap().log_state().last.unwrap());
    let members = Members::start(pool.clone(), Directory::new(pool.id())).await;
    let request =
        |volume: VolumeId, stream, seq, op| PeerRequest { volume: volume.to_bytes(), stream, seq, op: Some(op), to: 0 };
    let mut requests = Vec::new();
    for seq in 0..1000 {
        let (prev, vote) = (Some(log_id_to_wire(&last)), Some(RaftVote { term: 99, node: 2, committed: true }));
        last = LogId { leader_id: LeaderId { term: 99, node_id: 2 }, index: last.index + 1 };
        let entries = vec![entry_to_wire(Entry::new(last, EntryPayload::Blank))];
        requests.push(request(group.volume, 1, seq, Op::Append(Append { vote, prev, committed: None, entries })));
    }
    requests.push(request(VolumeId::random(), 2, 0, Op::Heartbeat(Append::default())));
    let (out, mut responses) = tokio::sync::mpsc::channel(64);
    tokio::spawn(serve(members, futures_util::stream::iter(requests.into_iter().map(Ok)), out));
    let (mut refused, mut other_served) = (false, false);
    while !(refused && other_served) {
        let response = tokio::time::timeout(TIMEOUT, responses.recv()).await.expect("the link is blocked");
        let response = response.unwrap().unwrap();
        refused |= format!("{:?}", response.answer).contains("not keeping up");
        other_served |= response.stream == 2;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_for_an_absent_replica_stays_within_its_memory() {
    let mut group = Group::with_pools(3, 1 << 30).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let absent = (leader + 1) % 3;
    group.nodes[absent].stop().await;
    fill(&mut client, 3000).await;
    for pool in group.nodes.iter().filter_map(|node| node.pool.as_ref()) {
        assert!(pool.stats().log_entries >= 3000);
        pool.set_log_memory(256 << 10);
        assert!(pool.max_log_entries() < 1000);
        let purged = async {
            while pool.stats().log_entries > pool.max_log_entries() {
                pool.checkpoint().await.unwrap();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, purged).await.expect("the log is purged");
    }
    // With another replica stopped, a write needs the absent one to be rebuilt.
    group.nodes[absent].start().await;
    group.set_peers().await;
    group.nodes[(leader + 2) % 3].stop().await;
    tokio::time::timeout(TIMEOUT, fill(&mut client, 1)).await.expect("the replica is rebuilt");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_of_more_than_one_mebibyte_is_refused() {
    let group = Group::with_pools(1, 200 << 20).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    assert_eq!(client.read(0, 256).await.unwrap().len(), 1 << 20);
    assert_eq!(client.read(0, 257).await, Err(Some(ballast_api::replica::failure::Code::OutOfRange)));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unbatched_write_takes_each_pools_lock_at_most_8_times() {
    let group = Group::with_pools(3, 200 << 20).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let pools: Vec<&Pool> = group.nodes.iter().filter_map(|node| node.pool.as_ref()).collect();
    let taken = || pools.iter().map(|pool| pool.lock_stats().acquisitions).collect::<Vec<_>>();
    let stores: Vec<_> = pools.iter().map(|pool| pool.replica(group.volume).unwrap()).collect();
    let mut counts = vec![Vec::new(); 3];
    for lba in 0..500 {
        let before = taken();
        client.write(lba, block(lba, 1)).await.unwrap();
        // Waiting for the last follower keeps its appends unbatched too.
        let last = stores[leader].log_state().last.unwrap().index;
        while stores.iter().any(|store| store.log_state().durable < Some(last)) {
            tokio::task::yield_now().await;
        }
        for (n, (before, after)) in before.into_iter().zip(taken()).enumerate() {
            counts[n].push(after - before);
        }
    }
    // The median leaves out timers and background threads, whose share depends on the machine's speed.
    counts.iter_mut().for_each(|counts| counts.sort_unstable());
    let medians: Vec<u64> = counts.iter().map(|counts| counts[counts.len() / 2]).collect();
    println!("leader: {leader}, acquisitions: {medians:?}");
    assert!(medians.iter().all(|median| (1..=8).contains(median)), "{medians:?}");
    group.stop().await;
}
