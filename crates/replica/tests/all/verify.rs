//! Verification finds a replica whose map differs from the others'.

use std::time::Duration;

use ballast_api::control::{Verification, VolumeRef};
use ballast_api::{ReplicaRole, TargetId};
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
    tokio::time::timeout(Duration::from_secs(120), diverge_and_verify(false, ReplicaRole::Failed)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_a_reverted_majority_outvotes_is_kept() {
    tokio::time::timeout(Duration::from_secs(120), diverge_and_verify(true, ReplicaRole::Forked)).await.unwrap();
}

async fn diverge_and_verify(is_majority_reverted: bool, expected: ReplicaRole) {
    let mut group = Group::with_pools(3, 200 << 20).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    assert_eq!(verify(&group).await.agreeing.len(), 3);

    // Only the leader logs the next write, and then applies it without effect.
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let before = group.stop_after_unreplicated_write(leader, client, block(1, 2)).await;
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
    if is_majority_reverted {
        assert_eq!(group.open(TargetId::random(), true).await.1.write(2, block(2, 1)).await, Ok(()));
        group.nodes[leader].stop().await;
        group.start_ahead_of(leader, others).await;
        // A response replaces the stamp, so the peer has checked it by then.
        let pool = group.nodes[leader].pool.as_ref().unwrap();
        while others.iter().any(|n| pool.stamp_of(group.nodes[*n].id).is_some_and(|seen| seen.batch == u64::MAX)) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    assert_eq!(verify(&group).await.differing, [before.replica]);
    let role = loop {
        match group.status(leader).await.map(|status| status.role()) {
            Some(role @ (ReplicaRole::Failed | ReplicaRole::Forked)) => break role,
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    assert_eq!(role, expected);
    // A forked replica shows its role before it has stepped down.
    let mut client = loop {
        match group.open(TargetId::random(), true).await {
            (serving, client) if serving != leader => break client,
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    assert_eq!(client.read(1, 1).await.unwrap(), block(1, 2));
    group.stop().await;
}
