use super::*;
use crate::cluster::NewVolume;
use crate::cluster::fake::Fixture;
use crate::report::VolumeState;

fn name() -> VolumeName {
    "db".parse().unwrap()
}

fn new_volume() -> NewVolume {
    NewVolume { name: name(), bytes: 1 << 20, replicas: Some(1) }
}

fn with_portal() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.nvme_portals.push("127.0.0.1:4420".parse().unwrap());
    fixture
}

/// The protocols of the volumes that the target accepts logins to.
fn open(fixture: &Fixture) -> Vec<Frontend> {
    let table = fixture.target.state().volumes.last().cloned().unwrap();
    table.volumes.iter().filter(|volume| !volume.closed).map(|volume| Frontend::of_name(&volume.iqn)).collect()
}

#[tokio::test]
async fn the_protocol_of_a_volume_and_its_clone_survives_the_loss_of_the_registry() {
    let fixture = with_portal();
    let session = fixture.all_up().await;
    session.cluster.create_volume(new_volume(), Frontend::Nvme).await.unwrap();
    session.cluster.take_snapshot(&name(), "s".to_owned()).await.unwrap();
    session.cluster.clone_volume(&name(), "s", "copy".parse().unwrap(), None).await.unwrap();
    session.down().await;
    std::fs::remove_dir_all(fixture.dir.registry()).unwrap();
    let session = fixture.all_up().await;
    assert_eq!(open(&fixture), [Frontend::Nvme; 2]);
    assert_eq!(session.cluster.status().await.volumes[1].iqn, "nqn.2016-09.com.openebs.cstor:db");
    session.delete("copy").await.unwrap();
    session.delete("db").await.unwrap();
    assert_eq!(std::fs::read_dir(fixture.dir.root().join("protocols")).unwrap().count(), 0);
}

#[tokio::test]
async fn the_protocol_changes_only_when_the_volume_is_known_to_be_unused() {
    let fixture = with_portal();
    let mut session = fixture.all_up().await;
    session.create("db", 1).await.unwrap();
    fixture.target.state().sessions = 2;
    let refused = session.cluster.set_frontend(&name(), Frontend::Nvme).await;
    assert!(matches!(refused, Err(FrontendError::InUse { sessions: 2, .. })), "{refused:?}");
    assert_eq!(open(&fixture), [Frontend::Iscsi]);
    assert!(session.cluster.set_frontend(&name(), Frontend::Iscsi).await.unwrap());

    fixture.target.state().sessions = 0;
    session.kill(3).await;
    assert!(session.cluster.set_frontend(&name(), Frontend::Nvme).await.is_err());
    session.start(&fixture, 3).await;
    assert_eq!(open(&fixture), [Frontend::Iscsi]);
    assert!(session.cluster.set_frontend(&name(), Frontend::Nvme).await.unwrap());
    assert_eq!(open(&fixture), [Frontend::Nvme]);
}

#[tokio::test]
async fn without_a_portal_an_nvme_volume_is_offline_until_it_is_changed() {
    let mut fixture = with_portal();
    let session = fixture.all_up().await;
    session.cluster.create_volume(new_volume(), Frontend::Nvme).await.unwrap();
    session.down().await;
    fixture.nvme_portals.clear();
    let session = fixture.all_up().await;
    let volume = session.cluster.status().await.volumes.remove(0);
    assert!(volume.state == VolumeState::Offline && volume.detail.contains("--nvme-portal"), "{volume:?}");
    assert!(fixture.served().is_empty());
    session.cluster.set_frontend(&name(), Frontend::Iscsi).await.unwrap();
    assert!(matches!(session.cluster.set_frontend(&name(), Frontend::Nvme).await, Err(FrontendError::NoPortal)));
    assert_eq!(open(&fixture), [Frontend::Iscsi]);
}

#[tokio::test]
async fn a_restore_takes_a_protocol_and_a_revert_keeps_it() {
    let fixture = with_portal();
    let session = fixture.all_up().await;
    let (id, _) = session.cluster.begin_restore(new_volume(), "backup".to_owned()).await.unwrap();
    session.cluster.set_frontend(&name(), Frontend::Nvme).await.unwrap();
    assert!(fixture.served().is_empty());
    session.cluster.finish_restore(id).await.unwrap();
    assert_eq!(open(&fixture), [Frontend::Nvme]);
    session.cluster.begin_revert(&name(), "before".to_owned(), String::new(), None).await.unwrap();
    session.cluster.finish_revert(id, false).await.unwrap();
    assert_eq!(open(&fixture), [Frontend::Nvme]);
}
