//! Verification finds a replica whose map differs from the others'.

use std::time::Duration;

use ballast_api::TargetId;
use ballast_api::control::{Verification, VolumeRef};
use ballast_pool::{OpenOptions, Pool};

use crate::support::{Group, block};

async fn verify(group: &Group) -> Verification {
    for _ in 0..100 {
        let request = VolumeRef { volume: group.volume.to_bytes(), ..VolumeRef::default() };
        let mut leader = group.nodes[group.leader().await.0].control().await;
        if let Some(result) =
            leader.verify_volume(request).await.ok().filter(|result| result.get_ref().unchecked.is_empty())
        {
            return result.into_inner();
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    panic!("no verification covered all replicas");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_skipped_a_write_is_outvoted_and_fails() {
    tokio::time::timeout(Duration::from_secs(120), diverge_and_verify()).await.unwrap();
}

async fn diverge_and_verify() {
    let mut group = Group::with_pools(3, 200 << 20).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    assert_eq!(verify(&group).await.agreeing.len(), 3);

    // Only the leader logs the next write, and then applies it without effect.
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    for n in others {
        group.nodes[n].stop().await;
    }
    let before = group.status(leader).await.unwrap();
    client.send(client.write_op(1, block(1, 2)));
    while group.status(leader).await.unwrap().last_index == before.last_index {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    drop(client);
    group.nodes[leader].stop().await;
    {
        let pool = Pool::open(std::slice::from_ref(&group.nodes[leader].device), OpenOptions::default()).unwrap();
        let (store, index) = (pool.replica(group.volume).unwrap(), before.last_index + 1);
        store.note_committed(store.log_mark(index).unwrap());
        store.apply(index, &[index], None).await.unwrap();
        store.checkpoint().await.unwrap();
    }
    for n in [leader, others[0]] {
        group.nodes[n].start().await;
    }
    while group.status(others[0]).await.is_none_or(|status| status.applied_index <= before.last_index) {
        group.set_peers().await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    group.nodes[others[1]].start().await;
    group.set_peers().await;

    assert_eq!(verify(&group).await.differing, [before.replica]);
    let (_, mut client) = loop {
        if group.status(leader).await.is_some_and(|status| status.role == "failed") {
            break group.open(TargetId::random(), true).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(client.read(1, 1).await.unwrap(), block(1, 2));
    group.stop().await;
}
