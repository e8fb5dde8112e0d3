//! iSCSI hosts that leave without logging out, and return after a revert.

use std::net::SocketAddr;
use std::sync::Arc;

use ballast_api::VolumeId;
use ballast_target::internal::HostRecords;
use ballast_target::{BlockDevice as _, TargetServer};
use tempfile::TempDir;

use crate::common::{GatedDevice, IQN, Initiator, Refused, cdb, eventually, rw16, serve};

const HOST: &str = "iqn.host";
const NO_ACCESS: u16 = 0x2002;

struct Rig {
    server: TargetServer<GatedDevice>,
    address: SocketAddr,
    device: Arc<GatedDevice>,
    records: HostRecords,
    _root: TempDir,
}

impl Rig {
    async fn start() -> Self {
        let ((server, address, device), root) = (serve(|_| {}).await, tempfile::tempdir().unwrap());
        server.record_hosts(root.path().to_owned());
        Self { server, address, device, records: HostRecords::new(root.path(), "one"), _root: root }
    }

    fn volume(&self) -> VolumeId {
        VolumeId::from_bytes(self.device.geometry().naa)
    }

    /// Waits until there are this many current and outdated records.
    async fn expect_records(&self, current: usize, outdated: usize) {
        eventually(|| {
            let hosts = self.records.hosts(self.volume()).unwrap();
            hosts.len() == current + outdated && hosts.iter().filter(|host| host.is_outdated).count() == outdated
        })
        .await;
    }

    async fn attach(&self, isid: u8) -> Initiator {
        let mut initiator = Initiator::ready(self.address, HOST, isid, "").await;
        // Like libiscsi, it tests the disk until no unit attention is left.
        assert_eq!(initiator.command(cdb(&[0]), &[], 0).await.status, 0);
        assert_eq!(initiator.command(cdb(&[0x25]), &[], 8).await.status, 0);
        initiator
    }

    async fn lose(&self, initiator: Initiator) {
        drop(initiator);
        eventually(|| self.server.sessions(IQN).is_empty()).await;
    }
}

#[tokio::test]
async fn an_outdated_session_is_refused_until_its_host_is_readmitted() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    rig.records.outdate().unwrap();
    assert!(matches!(Initiator::login(rig.address, HOST, 1, Some(IQN), "").await, Err(Refused(0x0202))));
    assert_eq!(rig.records.readmit(rig.volume(), HOST).unwrap(), 1);
    Initiator::ready(rig.address, HOST, 1, "").await.write(0, &[1; 512]).await;
}

#[tokio::test]
async fn a_reconnect_with_a_new_isid_gets_no_io_but_a_new_attachment_does() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    rig.records.outdate().unwrap();
    // The second reconnect must not pass as that of the first.
    for isid in [2, 3] {
        let mut late = Initiator::ready(rig.address, HOST, isid, "").await;
        assert_eq!(late.command(rw16(0x8a, 0, 1), &[1; 512], 512).await.code(), NO_ACCESS);
        assert_eq!(late.command(cdb(&[0x25]), &[], 8).await.status, 0);
        assert_eq!(late.command(rw16(0x88, 0, 1), &[], 512).await.code(), NO_ACCESS);
        rig.lose(late).await;
    }
    let mut fresh = rig.attach(4).await;
    assert_eq!(fresh.read(0, 512).await, [0; 512]);
    rig.expect_records(1, 3).await;
    rig.lose(fresh).await;
    Initiator::ready(rig.address, HOST, 5, "").await.write(0, &[2; 512]).await;
}

#[tokio::test]
async fn an_old_client_cannot_pass_as_a_successor_that_has_reconnected_idly() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    rig.records.outdate().unwrap();
    let successor = rig.attach(2).await;
    rig.expect_records(1, 1).await;
    rig.lose(successor).await;
    let idle = Initiator::ready(rig.address, HOST, 3, "").await;
    assert_eq!(rig.records.hosts(rig.volume()).unwrap().len(), 2, "a crash now leaves no further record");
    let mut old = Initiator::ready(rig.address, HOST, 4, "").await;
    assert_eq!(old.command(rw16(0x8a, 0, 1), &[1; 512], 512).await.code(), NO_ACCESS);
    idle.logout().await;
    rig.expect_records(0, 2).await;
}

#[tokio::test]
async fn an_old_client_that_only_reads_the_new_capacity_gets_no_io_until_it_is_readmitted() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    rig.records.outdate().unwrap();
    let mut old = Initiator::login(rig.address, HOST, 2, Some(IQN), "").await.unwrap();
    assert_eq!(old.command(cdb(&[0x25]), &[], 8).await.code(), 0x2900);
    assert_eq!(old.command(cdb(&[0x25]), &[], 8).await.status, 0);
    assert_eq!(old.command(rw16(0x8a, 0, 1), &[1; 512], 512).await.code(), NO_ACCESS);
    assert_eq!(rig.records.readmit(rig.volume(), HOST).unwrap(), 2);
    rig.expect_records(1, 0).await;
    let resumed = async { while old.command(rw16(0x8a, 0, 1), &[1; 512], 512).await.status != 0 {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), resumed).await.unwrap();
}

#[tokio::test]
async fn an_idle_client_that_is_readmitted_is_recorded_again() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    rig.records.outdate().unwrap();
    let _idle = Initiator::ready(rig.address, HOST, 2, "").await;
    assert_eq!(rig.records.readmit(rig.volume(), HOST).unwrap(), 2);
    rig.expect_records(1, 0).await;
}

#[tokio::test]
async fn a_reconnect_that_begins_with_the_new_capacity_continues_its_attachment() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    let mut resized = Initiator::login(rig.address, HOST, 2, Some(IQN), "").await.unwrap();
    assert_eq!(resized.command(cdb(&[0x25]), &[], 8).await.code(), 0x2900);
    assert_eq!(resized.command(cdb(&[0x25]), &[], 8).await.status, 0);
    resized.write(0, &[1; 512]).await;
    resized.logout().await;
    rig.expect_records(0, 0).await;
}

#[tokio::test]
async fn a_logout_ends_an_attachment_and_those_that_it_continued() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    rig.attach(2).await.logout().await;
    rig.expect_records(1, 0).await;
    let mut reconnected = Initiator::ready(rig.address, HOST, 3, "").await;
    reconnected.write(0, &[1; 512]).await;
    reconnected.logout().await;
    rig.expect_records(0, 0).await;
}

#[tokio::test]
async fn an_idle_reconnect_continues_an_attachment_but_an_inquiry_does_not() {
    let rig = Rig::start().await;
    rig.lose(rig.attach(1).await).await;
    let mut inquirer = Initiator::ready(rig.address, HOST, 2, "").await;
    assert_eq!(inquirer.command(cdb(&[0x12, 0, 0, 0, 36]), &[], 36).await.status, 0);
    inquirer.logout().await;
    rig.expect_records(1, 0).await;
    Initiator::ready(rig.address, HOST, 3, "").await.logout().await;
    rig.expect_records(0, 0).await;
}

#[tokio::test]
async fn a_session_that_never_used_the_disk_ends_no_other_attachment() {
    let rig = Rig::start().await;
    let mut running = rig.attach(1).await;
    running.write(0, &[1; 512]).await;
    Initiator::ready(rig.address, HOST, 2, "").await.logout().await;
    eventually(|| rig.server.sessions(IQN).len() == 1).await;
    rig.expect_records(1, 0).await;

    rig.lose(running).await;
    let mut mistyped = Initiator::login(rig.address, HOST, 3, Some(IQN), "").await.unwrap();
    mistyped.lun = 1 << 48;
    assert_eq!(mistyped.command(cdb(&[0]), &[], 0).await.code(), 0x2500);
    mistyped.logout().await;
    // This login waits until the last session is recorded.
    let _next = rig.attach(4).await;
    rig.expect_records(2, 0).await;
}

#[tokio::test]
async fn a_logout_that_the_target_requested_does_not_end_an_attachment() {
    let rig = Rig::start().await;
    let mut initiator = rig.attach(1).await;
    let comply = async {
        assert_eq!(initiator.recv().await.unwrap().bhs[0] & 0x3f, 0x32, "an asynchronous message");
        initiator.logout().await;
    };
    tokio::join!(rig.server.shutdown(), comply);
    assert_eq!(rig.records.hosts(rig.volume()).unwrap().len(), 1);
}
