//! A volume's group on real pools and connections: acknowledged writes survive the stop of any
//! member.

use std::time::Duration;

use ballast_api::control::{Empty, GrowVolumeRequest};
use ballast_api::replica::failure::Code;
use ballast_api::{BlockCount, Lba, TargetId};
use bytes::Bytes;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::load::{FILL_AT, FILL_SPAN, fill};
use crate::support::{Client, Group, block};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_and_extents_reflect_writes_and_trims() {
    let group = Group::new(3).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    assert!(client.read(7, 1).await.unwrap().iter().all(|b| *b == 0), "unwritten blocks are zeroes");
    client.write(7, block(7, 1)).await.unwrap();
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 1));
    client.write(7, block(7, 2)).await.unwrap();
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    let found = client.extents(0, 1000).await.unwrap();
    assert_eq!((found.mapped_first, found.runs), (false, vec![7, 1, 992]));
    assert_eq!(client.extents(crate::support::VOLUME_BLOCKS, 1).await, Err(Some(Code::OutOfRange)));
    client.unmap(0, 16).await.unwrap();
    assert_eq!(client.extents(7, 1).await.unwrap().runs, [1]);
    assert!(!client.extents(7, 1).await.unwrap().mapped_first);
    let (_, mut newer) = group.open(TargetId::random(), true).await;
    assert_eq!(client.extents(7, 1).await, Err(Some(Code::Fenced)));
    let client = &mut newer;
    assert!(client.read(7, 1).await.unwrap().iter().all(|b| *b == 0));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_the_stop_of_any_one_pool() {
    let mut group = Group::new(3).await;
    let target = TargetId::random();
    let mut version = 0;
    for victim in 0..3 {
        let (_, mut client) = group.open(target, true).await;
        version += 1;
        for lba in 0..64 {
            client.write(lba, block(lba, version)).await.unwrap();
        }
        group.nodes[victim].stop().await;
        let (_, mut client) = group.open(target, false).await;
        for lba in 0..64 {
            assert_eq!(client.read(lba, 1).await.unwrap(), block(lba, version), "block {lba} without pool {victim}");
        }
        group.nodes[victim].start().await;
        group.set_peers().await;
    }
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_restart_of_all_pools() {
    let mut group = Group::new(3).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for lba in 0..200 {
        client.write(lba, block(lba, 9)).await.unwrap();
    }
    for node in &mut group.nodes {
        node.stop().await;
    }
    for node in &mut group.nodes {
        node.start().await;
    }
    group.set_peers().await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for lba in 0..200 {
        assert_eq!(client.read(lba, 1).await.unwrap(), block(lba, 9));
    }
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_that_lost_the_volume_neither_reads_nor_writes() {
    let group = Group::new(3).await;
    let (a, b) = (TargetId::random(), TargetId::random());
    let (leader, mut old) = group.open(a, true).await;
    old.write(1, block(1, 1)).await.unwrap();
    let (_, mut new) = group.open(b, true).await;
    assert_eq!(old.write(1, block(1, 2)).await, Err(Some(Code::Fenced)));
    assert_eq!(old.read(1, 1).await, Err(Some(Code::Fenced)));
    // A reconnect does not restore its ownership.
    let again = Client::open(&group.nodes[leader].endpoint, group.volume, a, false).await;
    assert!(matches!(again, Err(Some(Code::Fenced))));
    assert_eq!(new.read(1, 1).await.unwrap(), block(1, 1));
    new.write(1, block(1, 3)).await.unwrap();
    assert_eq!(new.read(1, 1).await.unwrap(), block(1, 3));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saved_target_state_survives_failovers_and_restarts() {
    let mut group = Group::new(3).await;
    let (a, b) = (TargetId::random(), TargetId::random());
    let (leader, mut old) = group.open(a, true).await;
    assert!(old.saved_state.is_empty());
    old.save(Bytes::from_static(b"first")).await.unwrap();
    old.save(Bytes::from_static(b"second")).await.unwrap();
    assert_eq!(old.save(vec![0; 48 * 1024 + 1].into()).await, Err(Some(Code::Internal)));
    // The state survives the loss of the leader.
    group.nodes[leader].stop().await;
    let (_, new) = group.open(b, true).await;
    assert_eq!(new.saved_state, "second");
    group.nodes[leader].start().await;
    group.set_peers().await;
    let (_, mut new) = group.open(b, true).await;
    new.save(vec![7; 48 * 1024].into()).await.unwrap();
    let (_, mut other) = group.open(a, true).await;
    assert_eq!(new.save(Bytes::from_static(b"late")).await, Err(Some(Code::Fenced)));
    other.write(1, block(1, 1)).await.unwrap();
    // It also survives a restart of all pools, both from the log and from checkpoints.
    for checkpoint in [false, true] {
        for node in &mut group.nodes {
            if checkpoint {
                node.pool.as_ref().unwrap().replica(group.volume).unwrap().checkpoint().await.unwrap();
            }
            node.stop().await;
        }
        for node in &mut group.nodes {
            node.start().await;
        }
        group.set_peers().await;
        let (_, client) = group.open(a, true).await;
        assert_eq!(client.saved_state, vec![7; 48 * 1024], "checkpoint: {checkpoint}");
    }
    group.stop().await;
}

async fn grow(group: &Group, node: usize, blocks: u64) -> Result<(), tonic::Code> {
    let request = GrowVolumeRequest { volume: group.volume.to_bytes(), blocks, ..GrowVolumeRequest::default() };
    group.nodes[node].control().await.grow_volume(request).await.map(drop).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_in_use_grows_while_one_replica_is_offline() {
    const GROWN_BLOCKS: u64 = 2 * crate::support::VOLUME_BLOCKS;
    let mut group = Group::new(3).await;
    let target = TargetId::random();
    let (leader, mut client) = group.open(target, true).await;
    assert_eq!(client.blocks, crate::support::VOLUME_BLOCKS);
    let beyond = GROWN_BLOCKS - 1;
    assert_eq!(client.write(beyond, block(beyond, 1)).await, Err(Some(Code::OutOfRange)));
    let (offline, other) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(
        grow(&group, other, GROWN_BLOCKS).await,
        Err(tonic::Code::FailedPrecondition),
        "only the leader grows a volume"
    );
    assert_eq!(grow(&group, leader, 1).await, Err(tonic::Code::InvalidArgument), "a volume never shrinks");
    group.nodes[offline].stop().await;
    grow(&group, leader, GROWN_BLOCKS).await.unwrap();
    grow(&group, leader, GROWN_BLOCKS).await.unwrap();
    client.write(beyond, block(beyond, 1)).await.unwrap();
    assert_eq!(client.read(beyond, 1).await.unwrap(), block(beyond, 1));
    assert_eq!(client.write(GROWN_BLOCKS, block(GROWN_BLOCKS, 1)).await, Err(Some(Code::OutOfRange)));
    // The offline replica applies the expansion from the log, and then completes the quorum.
    group.nodes[offline].start().await;
    group.set_peers().await;
    client.write(beyond, block(beyond, 2)).await.unwrap();
    group.nodes[other].stop().await;
    client.write(beyond, block(beyond, 3)).await.unwrap();
    // Restart all pools: first with the expansion only in the log, then with checkpoints.
    for version in [4, 5] {
        for node in &mut group.nodes {
            if let Some(pool) = &node.pool
                && version == 5
            {
                pool.replica(group.volume).unwrap().checkpoint().await.unwrap();
            }
            node.stop().await;
        }
        for node in &mut group.nodes {
            node.start().await;
        }
        group.set_peers().await;
        let (_, mut client) = group.open(target, true).await;
        assert_eq!(client.blocks, GROWN_BLOCKS);
        assert_eq!(client.read(beyond, 1).await.unwrap(), block(beyond, version - 1));
        client.write(beyond, block(beyond, version)).await.unwrap();
    }
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pool_reports_its_health_and_its_peers() {
    let group = Group::new(2).await;
    let mut health = HealthClient::new(group.nodes[0].endpoint.connect().await.unwrap());
    for service in ["", "ready"] {
        let response = health.check(HealthCheckRequest { service: service.to_owned() }).await.unwrap().into_inner();
        assert_eq!(response.status(), ServingStatus::Serving);
    }
    // A watcher is notified when the pool stops.
    let mut watch = health.watch(HealthCheckRequest { service: "ready".to_owned() }).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    let status = group.nodes[0].control().await.status(Empty {}).await.unwrap().into_inner();
    let mut expected: Vec<_> = group.nodes.iter().map(|node| (node.id.to_bytes(), node.endpoint.to_string())).collect();
    expected.sort();
    assert_eq!(status.peers.into_iter().map(|peer| (peer.pool, peer.endpoint)).collect::<Vec<_>>(), expected);
    group.stop().await;
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_payload_is_refused() {
    let group = Group::new(1).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    let mut damaged = block(3, 1).to_vec();
    let op = {
        let crcs = vec![crc32fast::hash(&damaged)];
        damaged[9] ^= 4;
        let payload = damaged.into();
        ballast_api::replica::Write { epoch: client.epoch, lba: 3, crcs, payload }
    };
    let refused = client.call(ballast_api::replica::volume_request::Op::Write(op)).await;
    assert_eq!(refused.unwrap_err(), Some(Code::BadChecksum));
    assert!(client.read(3, 1).await.unwrap().iter().all(|b| *b == 0));
    assert_eq!(client.write(crate::support::VOLUME_BLOCKS, block(0, 0)).await, Err(Some(Code::OutOfRange)));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_fell_behind_the_log_is_rebuilt() {
    let mut group = Group::with_pools(3, 600 << 20).await;
    let target = TargetId::random();
    let (leader, mut client) = group.open(target, true).await;
    client.write(50_000, block(50_000, 1)).await.unwrap();
    client.save(Bytes::from_static(b"before")).await.unwrap();
    let lagging = (leader + 1) % 3;
    group.nodes[lagging].stop().await;

    // Far more entries than the log retains after a checkpoint.
    let total = 3 * ballast_replica::raft::settings::KEEP_ENTRIES;
    fill(&mut client, total).await;
    client.unmap(50_000, 1).await.unwrap();
    grow(&group, leader, 2 * crate::support::VOLUME_BLOCKS).await.unwrap();
    client.write(crate::support::VOLUME_BLOCKS + 5, block(5, 5)).await.unwrap();
    client.save(Bytes::from_static(b"meanwhile")).await.unwrap();
    for node in group.nodes.iter().filter(|node| node.pool.is_some()) {
        let replica = node.pool.as_ref().unwrap().replica(group.volume).unwrap();
        let covered = replica.checkpoint().await.unwrap();
        assert!(covered.is_some_and(|mark| mark.index > total), "the checkpoint covers {covered:?}");
        // The purge follows the checkpoint. Wait until the log starts after the lagging replica's
        // last entry.
        let mut purged = 0;
        for _ in 0..600 {
            purged = replica.log_state().purged.map_or(0, |mark| mark.index);
            if purged > 1000 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(purged > 1000, "the log was not purged");
    }
    // No rebuild starts while the replica is offline; each attempt would cost a map scan and a
    // checkpoint.
    let checkpoints = || group.nodes[leader].pool.as_ref().unwrap().stats().checkpoints;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = checkpoints();
    tokio::time::sleep(Duration::from_secs(2)).await;
    // One periodic checkpoint may be due.
    assert!(checkpoints() <= before + 1);

    group.nodes[lagging].start().await;
    group.set_peers().await;
    let applied = |group: &Group, n: usize| {
        let replica = group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
        (replica.applied().map_or(0, |mark| mark.index), replica)
    };
    let goal = applied(&group, leader).0;
    let mut rebuilt = None;
    for _ in 0..600 {
        let (index, replica) = applied(&group, lagging);
        if index >= goal {
            rebuilt = Some(replica);
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let replica = rebuilt.expect("the replica caught up within 30 s");
    let last = total / FILL_SPAN - 1;
    for lba in [0, 1, 17, 2048, 4095].map(|at| FILL_AT + at) {
        let data = replica.read(Lba(lba), BlockCount(1)).await.unwrap();
        assert_eq!(data.payload, block(lba, last), "block {lba}");
    }
    let trimmed = replica.read(Lba(50_000), BlockCount(1)).await.unwrap();
    assert!(trimmed.payload.iter().all(|b| *b == 0), "the rebuild includes the trim");
    let grown = replica.read(Lba(crate::support::VOLUME_BLOCKS + 5), BlockCount(1)).await.unwrap();
    assert_eq!(grown.payload, block(5, 5), "the rebuild includes the expansion");
    replica.checkpoint().await.unwrap();
    let state = ballast_replica::raft::codec::decode_state(&replica.state_at_checkpoint().1.unwrap()).unwrap();
    assert_eq!(state.0.target_state, "meanwhile");
    drop(replica);
    group.stop().await;
}
