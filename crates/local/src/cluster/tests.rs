use super::fake::{FakeState, Fixture};
use super::placement::PlacementError;
use super::*;
use crate::report::{PoolState, VolumeState};

#[tokio::test]
async fn creating_a_volume_creates_replicas_forms_the_group_and_updates_the_target() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    assert!(session.create("demo", 3).await.unwrap());
    assert_eq!(fixture.replicas(), [1, 1, 1]);
    assert_eq!(fixture.pools.iter().map(|pool| pool.state().formed.len()).sum::<usize>(), 1);
    let served = fixture.target.state().volumes.last().unwrap().volumes[0].clone();
    assert_eq!((served.name.as_str(), served.blocks, served.replicas.len()), ("demo", 256, 3));
    assert_eq!(served.iqn, "iqn.2016-09.com.openebs.cstor:demo");
    // Every pool has received all three peers.
    for pool in &fixture.pools {
        assert_eq!(pool.state().peers.last().unwrap().peers.len(), 3);
    }
    assert!(matches!(session.create("demo", 3).await, Err(VolumeError::Exists { bytes: 1_048_576, .. })));
    let refused = session.create("big", 4).await;
    assert!(matches!(refused, Err(VolumeError::Placement(PlacementError::TooFew { wanted: 4, found: 3 }))));
}

#[tokio::test]
async fn replicas_go_to_the_pool_with_the_fewest_replicas() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    for name in ["a", "b", "c"] {
        session.create(name, 1).await.unwrap();
    }
    assert_eq!(fixture.replicas(), [1, 1, 1]);
}

#[tokio::test]
async fn the_table_is_unchanged_after_losing_the_registry() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    session.create("one", 3).await.unwrap();
    session.create("two", 2).await.unwrap();
    let before = session.cluster.table();
    session.down().await;

    let session = fixture.all_up().await;
    assert_eq!(session.cluster.table(), before);
    session.down().await;

    std::fs::remove_dir_all(fixture.dir.registry()).unwrap();
    let session = fixture.all_up().await;
    assert_eq!(session.cluster.table(), Table { adopted: before.volumes.keys().copied().collect(), ..before });
    assert_eq!(fixture.served().len(), 2);
    assert!(fixture.target.state().volumes.last().unwrap().volumes.iter().all(|volume| volume.replicas.len() >= 2));
}

#[tokio::test]
async fn a_pool_is_not_online_before_its_volumes_are_listed() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    session.create("one", 3).await.unwrap();
    session.down().await;
    std::fs::remove_dir_all(fixture.dir.registry()).unwrap();
    let mut session = fixture.up(&[]).await;
    let cluster = session.cluster.clone();
    let _busy = cluster.changes.lock().await;
    session.spawn(&fixture, 0);
    let status = cluster.status().await;
    assert_eq!((status.volumes.len(), status.pools[0].state), (0, PoolState::Unknown));
    assert!(status.pools[0].detail.contains("not listed yet"), "{}", status.pools[0].detail);
}

#[tokio::test]
async fn no_name_is_given_out_while_a_pool_that_may_have_it_is_unknown() {
    let fixture = Fixture::new();
    let mut session = fixture.up(&[0, 1, 3]).await;
    let refused = session.create("demo", 1).await;
    assert!(matches!(refused, Err(VolumeError::Placement(PlacementError::NameInDoubt { .. }))), "{refused:?}");
    session.start(&fixture, 2).await;
    session.kill(2).await;
    session.create("demo", 1).await.unwrap();
}

#[tokio::test]
async fn a_failed_creation_leaves_no_replica_or_record() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    fixture.pools[1].state().refuse_create = true;
    let error = session.create("demo", 3).await.unwrap_err();
    assert!(error.to_string().contains("the pool is full"), "{error}");
    assert_eq!(fixture.replicas(), [0, 0, 0]);
    assert_eq!(session.cluster.table().volumes.len(), 0);
    fixture.pools[1].state().refuse_create = false;
    session.create("demo", 3).await.unwrap();
}

#[tokio::test]
async fn a_half_created_volume_is_completed_at_the_next_start() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    session.create("demo", 3).await.unwrap();
    let id = session.cluster.table().volumes.keys().copied().next().unwrap();
    session.down().await;
    // Simulate a crash after the first CreateReplica, with and without the registry.
    for registry_lost in [false, true] {
        for (pool, n) in fixture.pools.iter().zip(0..) {
            let mut state = pool.state();
            state.formed.clear();
            if n > 0 {
                state.replicas.clear();
            } else if let Some(replica) = state.replicas.get_mut(&id) {
                replica.term = 0;
            }
        }
        let (registry, _) = Registry::open(&fixture.dir.registry()).unwrap();
        let volume = registry.load().volumes[&id].clone();
        registry.save_volume(&Volume { phase: Phase::Creating, ..volume }).await.unwrap();
        drop(registry);
        if registry_lost {
            std::fs::remove_dir_all(fixture.dir.registry()).unwrap();
        }
        let session = fixture.up(&[0, 1, 3]).await;
        assert_eq!(fixture.replicas(), [1, 0, 0]);
        assert!(fixture.served().is_empty());
        session.down().await;
        let session = fixture.all_up().await;
        assert_eq!(fixture.replicas(), [1, 1, 1]);
        assert_eq!(fixture.pools.iter().map(|pool| pool.state().formed.len()).sum::<usize>(), 1);
        assert_eq!(fixture.served(), ["demo"]);
        session.down().await;
    }
}

#[tokio::test]
async fn a_volume_grows_only_through_its_leader_and_never_shrinks() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    session.create("demo", 3).await.unwrap();
    let name = "demo".parse().unwrap();
    let sizes = || -> Vec<u64> {
        let blocks = |state: &FakeState| state.replicas.values().map(|replica| replica.blocks).max();
        let mut sizes: Vec<u64> = fixture.pools.iter().filter_map(|pool| blocks(&pool.state())).collect();
        sizes.sort_unstable();
        sizes
    };
    assert_eq!(sizes(), [256, 256, 256]);
    assert!(session.cluster.grow_volume(&name, (2 << 20) + 1).await.unwrap());
    assert_eq!(sizes(), [256, 256, 513], "only the leader receives the request");
    let served = fixture.target.state().volumes.last().unwrap().volumes[0].blocks;
    assert_eq!((served, session.cluster.table().by_name(&name).unwrap().blocks), (513, 513));
    let error = session.cluster.grow_volume(&name, 1 << 20).await.unwrap_err();
    assert!(matches!(error, VolumeError::Smaller { .. }), "{error}");
    fixture
        .pools
        .iter()
        .for_each(|pool| pool.state().replicas.values_mut().for_each(|r| r.role = "follower".to_owned()));
    let error = session.cluster.grow_volume(&name, 1 << 30).await.unwrap_err();
    assert!(matches!(error, VolumeError::NoLeader { .. }), "{error}");
    // After a restart, the largest size that a pool reports wins.
    session.down().await;
    std::fs::remove_dir_all(fixture.dir.registry()).unwrap();
    let session = fixture.all_up().await;
    assert_eq!(session.cluster.table().by_name(&name).unwrap().blocks, 513);
}

#[tokio::test]
async fn a_returning_pool_does_not_resurrect_a_deleted_volume() {
    let fixture = Fixture::new();
    let mut session = fixture.all_up().await;
    session.create("demo", 3).await.unwrap();
    session.kill(2).await;
    assert!(!session.delete("demo").await.unwrap());
    assert_eq!((fixture.replicas(), session.names()), (vec![0, 0, 1], vec![]));
    assert!(fixture.served().is_empty());
    // The name is free again, and the tombstone does not touch the new volume.
    session.create("demo", 2).await.unwrap();
    session.down().await;

    let mut session = fixture.up(&[0, 1, 3]).await;
    assert_eq!(session.names(), ["demo"]);
    session.start(&fixture, 2).await;
    assert_eq!((fixture.replicas(), session.names()), (vec![1, 1, 0], vec!["demo".to_owned()]));
    assert_eq!(session.cluster.table().volumes.len(), 1);
    session.down().await;
    assert_eq!(fixture.all_up().await.names(), ["demo"]);
}

#[tokio::test]
async fn a_failed_deletion_is_retried() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    session.create("demo", 3).await.unwrap();
    fixture.pools[0].state().refuse_delete = true;
    assert!(!session.delete("demo").await.unwrap());
    fixture.pools[0].state().refuse_delete = false;
    let mut table = session.cluster.table.subscribe();
    let gone = table.wait_for(|table| table.volumes.is_empty());
    tokio::time::timeout(std::time::Duration::from_secs(60), gone)
        .await
        .expect("the deletion should be retried")
        .unwrap();
    assert_eq!(fixture.replicas(), [0, 0, 0]);
}

#[tokio::test]
async fn a_deletion_needs_a_majority() {
    let fixture = Fixture::new();
    let mut session = fixture.all_up().await;
    session.create("demo", 3).await.unwrap();
    session.kill(1).await;
    session.kill(2).await;
    let refused = session.delete("demo").await;
    assert!(matches!(refused, Err(VolumeError::TooFewToDelete { answered: 1, total: 3, .. })), "{refused:?}");
    assert_eq!((fixture.replicas(), session.names()), (vec![1, 1, 1], vec!["demo".to_owned()]));
    session.down().await;
    // The same holds without the registry, when the ids of the stopped pools are unknown.
    std::fs::remove_dir_all(fixture.dir.registry()).unwrap();
    let session = fixture.up(&[0, 3]).await;
    assert!(matches!(session.delete("demo").await, Err(VolumeError::TooFewToDelete { .. })));
    assert!(matches!(session.delete("other").await, Err(VolumeError::NotFound(_))));
}

#[tokio::test]
async fn restarted_processes_are_configured_again() {
    let fixture = Fixture::new();
    let mut session = fixture.all_up().await;
    session.create("demo", 3).await.unwrap();
    let updates_before = (fixture.pools[0].state().peers.len(), fixture.target.state().volumes.len());
    session.kill(0).await;
    session.start(&fixture, 0).await;
    assert!(fixture.pools[0].state().peers.len() > updates_before.0);
    session.kill(3).await;
    // Create a volume while the target is down.
    assert!(!session.create("more", 1).await.unwrap());
    session.start(&fixture, 3).await;
    assert!(fixture.target.state().volumes.len() > updates_before.1);
    let mut served = fixture.served();
    served.sort();
    assert_eq!(served, ["demo", "more"]);
}

#[tokio::test]
async fn status_shows_unknown_instead_of_stale_values() {
    let fixture = Fixture::new();
    let mut session = fixture.all_up().await;
    session.create("demo", 3).await.unwrap();
    // A leader that still responded could vouch for the pool that hangs.
    for (pool, role) in fixture.pools.iter().zip(["leader", "follower", "follower"]) {
        for replica in pool.state().replicas.values_mut() {
            (replica.role, replica.term) = (role.to_owned(), 1);
            for member in &mut replica.members {
                (member.in_contact, member.matched_index) = (Some(true), Some(1));
            }
        }
    }
    let report = session.cluster.status().await;
    assert_eq!(report.volumes[0].state, VolumeState::Healthy, "{report:?}");
    assert_eq!(report.pools.iter().map(|pool| pool.free_bytes).collect::<Vec<_>>(), [Some(90); 3]);
    assert_eq!(report.portal, "127.0.0.1:9");

    fixture.pools[0].state().hang = true;
    session.kill(1).await;
    let report = session.cluster.status().await;
    assert_eq!(report.volumes[0].state, VolumeState::Offline);
    let states: Vec<_> = report.pools.iter().map(|pool| (pool.state, pool.free_bytes)).collect();
    assert_eq!(states, [(PoolState::Unknown, None), (PoolState::Offline, None), (PoolState::Online, Some(90))]);
    assert!(report.pools.iter().all(|pool| pool.id.is_some()));

    session.kill(3).await;
    let report = session.cluster.status().await;
    assert_eq!(report.volumes[0].target_state, "unknown");
}
