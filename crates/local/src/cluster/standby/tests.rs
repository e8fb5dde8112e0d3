use ballast_api::control::SnapshotStatus;

use super::*;
use crate::cluster::error::SnapshotError;
use crate::cluster::fake::{Fixture, Session};

fn name(text: &str) -> VolumeName {
    text.parse().unwrap()
}

async fn follow(session: &Session, names: &[&str]) -> Result<(), StandbyError> {
    let names: Vec<VolumeName> = names.iter().copied().map(name).collect();
    let new = names.iter().map(|one| NewStandby::new(one.clone(), 1 << 20, one.to_string(), "id".into())).collect();
    session.cluster.begin_standby(names, new, None).await
}

#[tokio::test]
async fn a_standby_outlives_the_registry_and_is_served_only_after_its_promotion() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    follow(&session, &["wal", "db"]).await.unwrap();
    let group = session.cluster.placements(None).await.unwrap();
    session.down().await;
    std::fs::remove_dir_all(fixture.dir.registry()).unwrap();

    let session = fixture.all_up().await;
    let cluster = &session.cluster;
    follow(&session, &["db", "wal"]).await.unwrap();
    let restore = NewVolume { name: name("db"), bytes: 1 << 20, replicas: None };
    assert!(cluster.begin_restore(restore, "backup".into()).await.is_err());
    let snapshot = cluster.take_snapshot(&name("db"), "one".into()).await;
    assert!(matches!(snapshot, Err(VolumeError::Snapshot(SnapshotError::Standby(_)))));
    assert!(cluster.status().await.volumes[0].detail.contains("standby"));
    assert_eq!(cluster.placements(None).await.unwrap(), group);
    assert!(fixture.served().is_empty());

    let promoted = Stage::Promoted { instant_ms: 7 };
    cluster.set_stage(&[group[0].id, group[1].id], promoted).await.unwrap();
    assert_eq!(fixture.served().len(), 2);
    assert!(matches!(follow(&session, &["db", "wal"]).await, Err(StandbyError::NotStandby(_))));
    assert_eq!(Stage::of(&cluster.placements(None).await.unwrap()), promoted);
}

#[tokio::test]
async fn a_group_takes_no_ordinary_volume_and_replaces_no_deleted_one() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    session.create("plain", 3).await.unwrap();
    assert!(matches!(follow(&session, &["new", "plain"]).await, Err(StandbyError::NotStandby(_))));
    follow(&session, &["db", "wal"]).await.unwrap();
    assert!(matches!(follow(&session, &["db"]).await, Err(StandbyError::OtherGroup { .. })));
    session.delete("wal").await.unwrap();
    assert!(matches!(follow(&session, &["db", "wal"]).await, Err(StandbyError::Deleted)));
    assert_eq!(session.names(), ["db", "plain"]);
}

#[tokio::test]
async fn internal_snapshots_are_hidden_and_reserved_and_block_no_rollback() {
    let fixture = Fixture::new();
    let session = fixture.all_up().await;
    let (cluster, db) = (&session.cluster, name("db"));
    session.create("db", 1).await.unwrap();
    cluster.take_snapshot(&db, "mine".into()).await.unwrap();
    assert!(cluster.take_snapshot(&db, format!("shipping/{}", ballast_api::SnapshotId::random())).await.is_err());
    for pool in &fixture.pools {
        for replica in pool.state().replicas.values_mut() {
            replica.snapshots.push(SnapshotStatus {
                name: format!("shipping/{}", ballast_api::SnapshotId::random()),
                ..SnapshotStatus::default()
            });
        }
    }
    assert_eq!(cluster.list_snapshots(&db).await.unwrap().len(), 1);
    cluster.rollback(&db, "mine", false).await.unwrap();
}
