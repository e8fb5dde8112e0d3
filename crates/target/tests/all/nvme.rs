//! NVMe/TCP over loopback: access control, fencing, path failover and limits.

mod host;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::nvme::{HOST_PREFIX, host_proof};
use ballast_api::{IoLimits, VolumeId};
use ballast_target::attachments::Attachments;
use ballast_target::internal::HostRecords;
use ballast_target::iscsi::login::{ChapAccount, Credentials};
use ballast_target::{BlockDevice as _, DeviceError, ServerConfig, TargetAccess, TargetServer};
use futures_util::future::try_join_all;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use self::host::{Failure, Host};
use crate::common::{GatedDevice, IQN, Initiator, eventually};

const NQN: &str = "nqn.2026-01.test:one";
const DISCOVERY: &str = "nqn.2014-08.org.nvmexpress.discovery";
const BUSY: Failure = Failure::Status(0x181);
const INVALID_PARAMETERS: Failure = Failure::Status(0x182);
const INVALID_HOST: Failure = Failure::Status(0x184);
const AUTHENTICATION_REQUIRED: Failure = Failure::Status(0x4191);
/// How long a test waits for something that must not happen.
const QUIET: Duration = Duration::from_millis(100);

async fn serve(change: impl FnOnce(&mut ServerConfig)) -> (TargetServer<GatedDevice>, Host<'static>, Arc<GatedDevice>) {
    let portals = vec!["127.0.0.1:0".parse().unwrap()];
    let mut config = ServerConfig::new(portals.clone());
    change(&mut config);
    let (server, run) = TargetServer::bind_with_nvme(config, portals).await.unwrap();
    tokio::spawn(run);
    let device = Arc::new(GatedDevice::new());
    server.add_target(NQN.into(), device.clone(), TargetAccess::default()).unwrap();
    let host = Host { address: server.nvme_addrs()[0], name: "nqn.host", subsystem: NQN, secret: None };
    (server, host, device)
}

/// Attaches the device to `user` alone. Returns the host's NQN and secret.
fn attach(device: &GatedDevice, user: &str) -> (String, String) {
    let list = Attachments::default().replaced_by(&[user.to_owned()]).unwrap();
    let secret = list.credentials().next().unwrap().1;
    *device.attachments.lock().unwrap() = Some(Arc::new(list));
    (format!("{HOST_PREFIX}{user}"), secret)
}

async fn discovered(host: Host<'_>) -> u8 {
    Host { subsystem: DISCOVERY, secret: None, ..host }.admin().await.unwrap().1.log(0x70).await[8]
}

#[tokio::test]
async fn a_host_without_the_key_gets_nothing_on_any_queue() {
    let (_server, stranger, device) = serve(|_| {}).await;
    let (name, secret) = attach(&device, "csi-a");
    let host = Host { name: &name, secret: Some(&secret), ..stranger };
    let (wrong, without) = (Host { secret: Some("wrong"), ..host }, Host { secret: None, ..host });
    let mut controller = host.connect().await.unwrap();
    assert_eq!((discovered(host).await, discovered(stranger).await), (1, 0));
    assert_eq!(stranger.connect().await.err(), Some(INVALID_HOST));
    assert_eq!(wrong.connect().await.err(), Some(Failure::Rejected));
    assert_eq!(without.connect().await.err(), Some(AUTHENTICATION_REQUIRED));
    assert_eq!(wrong.queue(controller.id, 2).await.err(), Some(Failure::Rejected));
    assert_eq!(without.queue(controller.id, 2).await.unwrap().1.read().await, Err(AUTHENTICATION_REQUIRED));
    assert_eq!(host.queue(controller.id, 2).await.unwrap().1.read().await, Ok(0), "failed attempts take no queue");
    assert_eq!(controller.io.read().await, Ok(0));
}

#[tokio::test]
async fn a_secret_host_nqn_replaces_the_key_and_is_revoked_like_it() {
    let (server, stranger, device) = serve(|_| {}).await;
    let (public, secret) = attach(&device, "csi-a");
    let [name, guess] = [secret.as_bytes(), b"guess"].map(|secret| format!("{public}{}", host_proof(secret)));
    let (host, wrong) = (Host { name: &name, ..stranger }, Host { name: &guess, ..stranger });
    let mut controller = host.connect().await.unwrap();
    assert_eq!(controller.io.read().await, Ok(0));
    assert_eq!(server.sessions(NQN)[0].initiator, public, "the status does not show the secret");
    assert_eq!(wrong.connect().await.err(), Some(INVALID_HOST));
    assert_eq!(wrong.queue(controller.id, 2).await.err(), Some(INVALID_HOST));
    assert_eq!(Host { name: &public, ..stranger }.queue(controller.id, 2).await.err(), Some(INVALID_PARAMETERS));
    attach(&device, "csi-b");
    server.close_revoked(NQN).await;
    assert_eq!(controller.io.read().await, Err(Failure::Closed));
    assert_eq!(host.connect().await.err(), Some(INVALID_HOST));
}

#[tokio::test]
async fn a_malformed_key_or_an_unreadable_state_admits_nobody() {
    let (server, host, device) = serve(|_| {}).await;
    device.save_state(b"\xa7ATTACH9"[..].into()).await.unwrap();
    assert_eq!(host.connect().await.err(), Some(Failure::Closed));
    let account = ChapAccount::new(Credentials::new("user", "DHHC-1:00:mistyped:").unwrap(), None).unwrap();
    server.set_access(NQN, TargetAccess { initiators: Vec::new(), chap: Some(Arc::new(account)) });
    assert_eq!(host.connect().await.err(), Some(INVALID_HOST));
}

#[tokio::test]
async fn revocation_closes_a_controller_and_waits_for_its_writes() {
    let (server, host, device) = serve(|config| config.login_timeout = Duration::from_secs(3600)).await;
    let (name, secret) = attach(&device, "csi-a");
    let host = Host { name: &name, secret: Some(&secret), ..host };
    let mut controller = host.connect().await.unwrap();
    let _stalled = Host { secret: None, ..host }.queue(controller.id, 2).await.unwrap();
    device.hold();
    controller.io.start_write(1).await;
    device.wait_for_writes(1).await;
    attach(&device, "csi-b");
    assert!(timeout(QUIET, server.close_revoked(NQN)).await.is_err());
    assert_eq!(controller.io.receive().await, Err(Failure::Closed));
    device.release();
    server.close_revoked(NQN).await;
    assert!(server.sessions(NQN).is_empty());
    assert_eq!(host.connect().await.err(), Some(INVALID_HOST));
}

#[tokio::test]
async fn only_a_host_that_sends_keep_alives_is_alive() {
    let (server, host, device) = serve(|config| config.nop_interval = Duration::from_secs(3)).await;
    let (name, secret) = attach(&device, "csi-a");
    let mut controller = Host { name: &name, secret: Some(&secret), ..host }.connect().await.unwrap();
    assert_eq!(server.is_alive(NQN, "csi-a").await, Some(false));
    let (alive, _) = tokio::join!(biased; server.is_alive(NQN, "csi-a"), controller.admin.call(0x18, &[], &[]));
    assert_eq!(alive, Some(true));
    tokio::time::pause();
    assert_eq!(controller.io.receive().await, Err(Failure::Closed), "the Keep Alive Timeout ends all queues");
}

#[tokio::test]
async fn a_write_on_an_abandoned_path_cannot_overwrite_a_newer_one() {
    let (_server, host, device) = serve(|_| {}).await;
    let (mut old, mut new) = (host.connect().await.unwrap(), host.connect().await.unwrap());
    let mut other = Host { name: "nqn.other", ..host }.connect().await.unwrap();
    assert_eq!((old.admin.log(0x0c).await[32], new.admin.log(0x0c).await[32]), (1, 2));
    device.hold();
    old.io.start_write(1).await;
    device.wait_for_writes(1).await;
    new.io.start_write(2).await;
    assert_eq!(old.io.receive().await, Err(Failure::Closed));
    for _ in 0..2 {
        new.admin.call(0x18, &[], &[]).await.unwrap();
    }
    assert!(timeout(QUIET, device.wait_for_writes(2)).await.is_err(), "the old path's write is still in flight");
    device.release();
    new.io.receive().await.unwrap();
    old.io.start_write(1).await;
    assert_eq!(old.io.receive().await, Err(Failure::Closed));
    assert_eq!((other.io.read().await, new.admin.log(0x0c).await[32]), (Ok(2), 1));
    assert!(timeout(QUIET, host.queue(new.id, 1)).await.is_err(), "nor can an open queue be replaced");
}

#[tokio::test]
async fn a_superseded_controller_can_still_be_reset_and_then_closes() {
    let (_server, host, _) = serve(|_| {}).await;
    let (mut old, mut new) = (host.connect().await.unwrap(), host.connect().await.unwrap());
    new.io.start_write(2).await;
    assert_eq!(old.io.receive().await, Err(Failure::Closed));
    assert!(old.admin.call(0x7f, &[(11, 0x14), (12, 0)], &[]).await.is_ok());
    assert_eq!(host.queue(old.id, 2).await.err(), Some(INVALID_PARAMETERS));
    assert_eq!(old.admin.receive().await, Err(Failure::Closed));
}

#[tokio::test]
async fn a_queue_id_can_be_used_again_once_its_writes_have_drained() {
    let (_server, host, device) = serve(|_| {}).await;
    let mut controller = host.connect().await.unwrap();
    device.hold();
    controller.io.start_write(1).await;
    device.wait_for_writes(1).await;
    drop(controller.io);
    let mut again = std::pin::pin!(host.queue(controller.id, 1));
    assert!(timeout(QUIET, &mut again).await.is_err());
    device.release();
    assert_eq!(again.await.unwrap().1.read().await, Ok(1));
}

#[tokio::test]
async fn discovery_lists_the_portals_of_both_targets() {
    let (server, host, _) = serve(|_| {}).await;
    server.add_nvme_peers(&["0.0.0.0:4421".parse().unwrap()]);
    let log = Host { subsystem: DISCOVERY, ..host }.admin().await.unwrap().1.log(0x70).await;
    let field = |at: usize| String::from_utf8_lossy(&log[at..at + 32]).trim().to_owned();
    let portals = [1024, 2048].map(|entry| format!("{}:{}", field(entry + 512), field(entry + 32)));
    assert_eq!((log[8], portals), (2, [host.address.to_string(), String::from("127.0.0.1:4421")]));
}

#[tokio::test]
async fn a_host_that_was_absent_during_a_revert_sees_the_volume_under_another_id() {
    let (server, host, device) = serve(|_| {}).await;
    let root = tempfile::tempdir().unwrap();
    server.record_hosts(root.path().to_owned());
    let (records, volume) = (HostRecords::new(root.path(), "one"), VolumeId::from_bytes(device.geometry().naa));
    drop(host.connect().await.unwrap());
    let mut reconnected = host.connect().await.unwrap();
    assert_eq!(reconnected.io.read().await, Ok(0));
    drop(reconnected);
    eventually(|| server.sessions(NQN).is_empty()).await;
    records.outdate().unwrap();

    let mut late = host.connect().await.unwrap();
    late.io.start_write(1).await;
    assert_eq!(late.io.receive().await, Err(Failure::Status(0x400b)));
    assert_eq!(late.admin.call(6, &[(8, 4096), (10, 2)], &[]).await.unwrap().data[..8], [2, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(late.admin.log(0x0c).await[48], 2);
    assert_eq!(late.io.call(2, &[(1, 2), (8, 512)], &[]).await.unwrap().data[0], 0);
    let mut other = Host { name: "nqn.other", ..host }.connect().await.unwrap();
    assert_eq!(other.io.read().await, Ok(0));

    for mut controller in [late, other] {
        controller.admin.call(0x7f, &[(11, 0x14), (12, 1 | 1 << 14)], &[]).await.unwrap();
    }
    eventually(|| records.hosts(volume).unwrap().is_empty()).await;
    assert_eq!(host.connect().await.unwrap().io.read().await, Ok(0), "a shutdown has ended the old attachment");
}

#[tokio::test]
async fn the_health_log_shows_a_full_pool_and_lost_blocks() {
    let (_server, host, device) = serve(|_| {}).await;
    let mut controller = host.connect().await.unwrap();
    let mut write_and_look = async |error: Option<DeviceError>| {
        error.into_iter().for_each(|error| device.fail(error));
        controller.io.start_write(1).await;
        _ = controller.io.receive().await;
        let log = controller.admin.log(2).await;
        assert!(log[1..3] != [0, 0]);
        (log[0], log[3], log[160])
    };
    assert_eq!(write_and_look(Some(DeviceError::NoSpace)).await, (1, 0, 0));
    assert_eq!(write_and_look(None).await, (0, 100, 0));
    assert_eq!(write_and_look(Some(DeviceError::Corrupt { lba512: 0 })).await, (4, 100, 1));
}

#[tokio::test]
async fn a_late_write_on_an_abandoned_spare_does_not_land() {
    let (_server, host, device) = serve(|_| {}).await;
    let (mut primary, mut spare) = (host.connect().await.unwrap(), host.connect().await.unwrap());
    spare.io.start_write(1).await;
    assert_eq!(primary.io.receive().await, Err(Failure::Closed));
    spare.admin.send(0x18, &[], &[]).await;
    assert!(timeout(QUIET, device.wait_for_writes(1)).await.is_err());
    drop(spare.admin);
    assert_eq!(spare.io.receive().await, Err(Failure::Closed));
    assert_eq!(host.connect().await.unwrap().io.read().await, Ok(0));
}

#[tokio::test]
async fn device_errors_become_statuses_and_a_fenced_target_disconnects() {
    let (_server, host, device) = serve(|_| {}).await;
    let mut controller = host.connect().await.unwrap();
    assert_eq!(controller.io.call(5, &[(1, 1)], &[1; 512]).await, Err(Failure::Status(0x4285)));
    for (error, expected) in [
        (DeviceError::NoSpace, Failure::Status(0x4081)),
        (DeviceError::Corrupt { lba512: 0 }, Failure::Status(0x4281)),
        (DeviceError::Fenced, Failure::Closed),
    ] {
        device.fail(error);
        assert_eq!(controller.io.read().await, Err(expected));
    }
    assert_eq!(controller.admin.receive().await, Err(Failure::Closed));
}

#[tokio::test]
async fn an_unavailable_volume_fails_commands_until_it_recovers() {
    let (_server, host, device) = serve(|_| {}).await;
    // Linux retries on a new controller.
    for _ in 0..2 {
        let mut controller = host.connect().await.unwrap();
        device.fail(DeviceError::Unavailable("no leader".into()));
        controller.io.start_write(1).await;
        assert_eq!(controller.io.receive().await, Err(Failure::Status(0x82)));
    }
    device.fail(DeviceError::Corrupt { lba512: 0 });
    assert_eq!(host.connect().await.unwrap().io.read().await, Ok(0), "the test read took the error, and is a response");
}

#[tokio::test]
async fn a_volume_is_reachable_over_its_own_protocol_only() {
    let (server, host, device) = serve(|_| {}).await;
    server.add_target(IQN.into(), device, TargetAccess::default()).unwrap();
    let portal = server.local_addrs()[0];
    assert_eq!(Host { subsystem: IQN, ..host }.connect().await.err(), Some(INVALID_PARAMETERS));
    assert!(Initiator::login(portal, "iqn.i", 1, Some(NQN), "").await.is_err());
    let targets = Initiator::login(portal, "iqn.i", 1, None, "").await.unwrap().targets("All").await;
    assert_eq!((targets.len(), discovered(host).await), (1, 1));
}

#[tokio::test]
async fn many_volumes_connect_at_once_and_a_queue_joins_only_its_own() {
    let (server, host, device) = serve(|_| {}).await;
    let names: Vec<_> = (0..50).map(|n| format!("{NQN}-{n}")).collect();
    names.iter().for_each(|name| server.add_target(name.clone(), device.clone(), TargetAccess::default()).unwrap());
    for mut controller in
        try_join_all(names.iter().map(|subsystem| Host { subsystem, ..host }.connect())).await.unwrap()
    {
        assert_eq!(controller.io.read().await, Ok(0));
        assert_eq!(host.queue(controller.id, 2).await.err(), Some(INVALID_PARAMETERS));
    }
}

#[tokio::test]
async fn sessions_and_logins_have_the_limits_of_iscsi() {
    let (server, host, _) = serve(|config| config.max_sessions = 1).await;
    server.set_closed(NQN, true);
    assert_eq!(host.connect().await.err(), Some(BUSY));
    server.set_closed(NQN, false);
    let _first = host.connect().await.unwrap();
    assert_eq!(host.connect().await.err(), Some(BUSY));
    let mut silent = TcpStream::connect(host.address).await.unwrap();
    tokio::time::pause();
    assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn io_limits_delay_commands_but_not_keep_alives() {
    let (server, host, device) = serve(|_| {}).await;
    server.set_limits(NQN, IoLimits::new(Some(1), None));
    let mut controller = host.connect().await.unwrap();
    for byte in 0..30 {
        controller.io.start_write(byte).await;
    }
    controller.admin.call(0x18, &[], &[]).await.unwrap();
    assert!(timeout(QUIET, device.wait_for_writes(30)).await.is_err());
    server.set_limits(NQN, IoLimits::default());
    device.wait_for_writes(30).await;
}
