//! Operations that must not wait behind a volume's I/O limits. The rates are tested in
//! `server/throttle`.

use std::net::SocketAddr;

use ballast_api::IoLimits;
use ballast_target::TargetServer;
use ballast_target::iscsi::pdu::TaskFunction;
use tokio::task::spawn_blocking;

use crate::common::*;

/// Stops tokio's clock until it is dropped, so that a delayed command stays delayed. A paused clock
/// alone would jump ahead while the test waits for a socket, unless a blocking task is running.
fn freeze_clock() -> std::sync::mpsc::Sender<()> {
    let (guard, dropped) = std::sync::mpsc::channel();
    // The timeout turns a hang into a failure: the clock moves on, and the delayed write completes.
    spawn_blocking(move || dropped.recv_timeout(std::time::Duration::from_secs(60)));
    guard
}

/// Returns a session that has used up its limit, and the tag of its delayed write of 0x02 bytes to
/// block 0.
async fn throttled() -> (TargetServer<GatedDevice>, SocketAddr, Initiator, u32) {
    let (server, address, _) = serve(|_| {}).await;
    let mut me = Initiator::ready(address, "iqn.i", 1, "").await;
    server.set_limits(IQN, IoLimits::new(Some(1), None));
    me.write(0, &[1; 4096]).await;
    let delayed = me.start(rw16(0x8a, 0, 8), &[2; 4096], 0, 4096).await;
    // `command` fails if another response comes first.
    assert_eq!(me.command(cdb(&[0]), &[], 0).await.status, 0, "TEST UNIT READY overtakes the delayed write");
    (server, address, me, delayed)
}

#[tokio::test(start_paused = true)]
async fn lifting_the_limit_starts_a_delayed_write() {
    let _frozen = freeze_clock();
    let (server, _, mut me, delayed) = throttled().await;
    server.set_limits(IQN, IoLimits::default());
    assert_eq!(me.finish(delayed, &[]).await.status, 0);
    assert_eq!(me.read(0, 4096).await, [2; 4096]);
}

#[tokio::test(start_paused = true)]
async fn delayed_write_starts_when_its_delay_expires() {
    let _frozen = freeze_clock();
    let (_server, _, mut me, delayed) = throttled().await;
    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    assert_eq!(me.finish(delayed, &[]).await.status, 0);
}

#[tokio::test(start_paused = true)]
async fn an_abort_discards_a_delayed_write() {
    let _frozen = freeze_clock();
    let (server, address, mut me, delayed) = throttled().await;
    me.task_management(TaskFunction::AbortTask, delayed).await;
    assert_eq!(me.task_response().await, 0);
    let mut other = Initiator::ready(address, "iqn.j", 1, "").await;
    server.set_limits(IQN, IoLimits::new(None, Some(100)));
    assert_eq!(other.read(0, 4096).await, [1; 4096]);
}

#[tokio::test(start_paused = true)]
async fn a_logout_does_not_wait_for_a_delayed_write() {
    let _frozen = freeze_clock();
    let (_server, _, me, _) = throttled().await;
    let start = tokio::time::Instant::now();
    me.logout().await;
    assert!(start.elapsed().is_zero());
}

#[tokio::test(start_paused = true)]
async fn closing_a_session_discards_its_delayed_write() {
    let _frozen = freeze_clock();
    let (server, address, mut old, _) = throttled().await;
    // Reinstatement closes the old session and waits for its writes, as a detach does.
    let mut new = Initiator::login(address, "iqn.i", 1, Some(IQN), "").await.unwrap();
    assert!(old.recv_until_closed().await.is_empty());
    server.set_limits(IQN, IoLimits::default());
    assert_eq!(new.command(cdb(&[0]), &[], 0).await.code(), 0x2907);
    assert_eq!(new.read(0, 4096).await, [1; 4096]);
}
