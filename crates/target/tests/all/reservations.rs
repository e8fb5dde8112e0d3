//! Reservations across sessions: their effect on another initiator's tasks and sessions.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ballast_target::BlockDevice as _;
use ballast_target::iscsi::pdu::{TaskFunction, opcode, opcode_of};

use crate::common::{IQN, Initiator, cdb, rw16, serve};

const CONFLICT: u8 = 0x18;
const REGISTER_IGNORE: u8 = 6;
const RESERVE: u8 = 1;
const PREEMPT_AND_ABORT: u8 = 5;

async fn reserve_out(initiator: &mut Initiator, action: u8, kind: u8, key: u64, action_key: u64) -> u8 {
    let list = [key.to_be_bytes(), action_key.to_be_bytes(), [0; 8]].concat();
    initiator.command(cdb(&[0x5f, action, kind, 0, 0, 0, 0, 0, 24]), &list, 0).await.status
}

#[tokio::test]
async fn preempt_and_abort_completes_only_after_the_preempted_writes() {
    // This holds even if the device takes longer than the drain timeout.
    let (_server, address, device) = serve(|config| config.drain_timeout = Duration::from_millis(20)).await;
    let mut old = Initiator::ready(address, "iqn.old", 1, "").await;
    let mut new = Initiator::ready(address, "iqn.new", 1, "").await;
    assert_eq!(reserve_out(&mut old, REGISTER_IGNORE, 0, 0, 1).await, 0);
    assert_eq!(reserve_out(&mut new, REGISTER_IGNORE, 0, 0, 2).await, 0);
    assert_eq!(reserve_out(&mut old, RESERVE, 1, 1, 0).await, 0);
    device.hold();
    let write = old.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(1).await;
    let list = [2u64.to_be_bytes(), 1u64.to_be_bytes(), [0; 8]].concat();
    let itt = new.start(cdb(&[0x5f, PREEMPT_AND_ABORT, 1, 0, 0, 0, 0, 0, 24]), &list, 0, 24).await;
    let early = tokio::time::timeout(Duration::from_millis(300), new.recv()).await;
    assert!(early.is_err(), "acknowledged while the write was in flight");
    device.release();
    assert_eq!(new.finish(itt, &list).await.status, 0);
    // The write completed first. The next command gets a unit attention, and later writes conflict.
    assert_eq!(old.finish(write, &[1; 4096]).await.status, 0);
    let attention = old.command(cdb(&[0]), &[], 0).await;
    assert_eq!(attention.code(), 0x2a05);
    assert_eq!(old.command(rw16(0x8a, 0, 8), &[3; 4096], 0).await.status, CONFLICT);
    new.write(0, &[2; 4096]).await;
    assert_eq!(new.read(0, 512).await, [2; 512]);
}

/// Opens a new session for an initiator whose previous session may not have ended yet.
async fn reconnect(address: SocketAddr, name: &str) -> Initiator {
    let mut me = Initiator::login(address, name, 1, Some(IQN), "").await.unwrap();
    me.command(cdb(&[0]), &[], 0).await;
    me
}

async fn preempt(initiator: &mut Initiator, own: u64, other: u64) -> u32 {
    let list = [own.to_be_bytes(), other.to_be_bytes(), [0; 8]].concat();
    initiator.start(cdb(&[0x5f, PREEMPT_AND_ABORT, 1, 0, 0, 0, 0, 0, 24]), &list, 0, 24).await
}

/// An initiator that loses its connection before the response reconnects, finds the other key gone,
/// and concludes that the preemption is complete.
#[tokio::test]
async fn preempting_initiator_reconnects_only_after_the_preempted_writes() {
    let (_server, address, device) = serve(|_| {}).await;
    let mut old = Initiator::ready(address, "iqn.old", 1, "").await;
    let mut new = Initiator::ready(address, "iqn.new", 1, "").await;
    assert_eq!(reserve_out(&mut old, REGISTER_IGNORE, 0, 0, 1).await, 0);
    assert_eq!(reserve_out(&mut new, REGISTER_IGNORE, 0, 0, 2).await, 0);
    device.hold();
    let write = old.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(1).await;
    preempt(&mut new, 2, 1).await;
    assert!(tokio::time::timeout(Duration::from_millis(300), new.recv()).await.is_err());
    drop(new);
    let mut reconnecting = tokio::spawn(reconnect(address, "iqn.new"));
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut reconnecting).await.is_err(),
        "reconnected while the write was in flight"
    );
    device.release();
    assert_eq!(old.finish(write, &[1; 4096]).await.status, 0);
    reconnecting.await.unwrap().write(0, &[2; 4096]).await;
}

#[tokio::test]
async fn mutual_preemption_does_not_deadlock() {
    let (_server, address, device) = serve(|_| {}).await;
    let mut one = Initiator::ready(address, "iqn.one", 1, "").await;
    let mut two = Initiator::ready(address, "iqn.two", 1, "").await;
    assert_eq!(reserve_out(&mut one, REGISTER_IGNORE, 0, 0, 1).await, 0);
    assert_eq!(reserve_out(&mut two, REGISTER_IGNORE, 0, 0, 2).await, 0);
    device.hold();
    one.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    two.start(rw16(0x8a, 8, 8), &[2; 4096], 0, 4096).await;
    device.wait_for_writes(2).await;
    preempt(&mut one, 1, 2).await;
    assert!(tokio::time::timeout(Duration::from_millis(300), one.recv()).await.is_err());
    // The second initiator registers again and preempts the first.
    let list = [[0; 8], 3u64.to_be_bytes(), [0; 8]].concat();
    two.start(cdb(&[0x5f, REGISTER_IGNORE, 0, 0, 0, 0, 0, 0, 24]), &list, 0, 24).await;
    preempt(&mut two, 3, 1).await;
    tokio::time::timeout(Duration::from_secs(30), two.recv()).await.expect("no response to the registration");
    drop((one, two));
    device.release();
    reconnect(address, "iqn.one").await.write(0, &[3; 512]).await;
    reconnect(address, "iqn.two").await.write(0, &[4; 512]).await;
}

#[tokio::test]
async fn a_superseded_target_does_not_confirm_a_reservation() {
    let (_server, address, device) = serve(|_| {}).await;
    let mut me = Initiator::ready(address, "iqn.me", 1, "").await;
    assert_eq!(reserve_out(&mut me, REGISTER_IGNORE, 0, 0, 1).await, 0);
    assert_eq!(reserve_out(&mut me, RESERVE, 3, 1, 0).await, 0);
    device.fail(ballast_client::DeviceError::Fenced);
    // This changes nothing, but the target must still ask the leader.
    let list = [1_u64.to_be_bytes(), [0; 8], [0; 8]].concat();
    me.start(cdb(&[0x5f, RESERVE, 3, 0, 0, 0, 0, 0, 24]), &list, 0, 4096).await;
    let last = me.recv_until_closed().await;
    assert_eq!(Vec::from_iter(last.iter().map(|pdu| opcode_of(&pdu.bhs))), [opcode::ASYNC_MESSAGE]);
}

#[tokio::test]
async fn a_superseded_target_does_not_grant_reserve_6() {
    let (_server, address, device) = serve(|_| {}).await;
    let mut me = Initiator::ready(address, "iqn.me", 1, "").await;
    assert_eq!(me.command(cdb(&[0x16]), &[], 0).await.status, 0);
    device.fail(ballast_client::DeviceError::Fenced);
    me.start(cdb(&[0x16]), &[], 0, 4096).await;
    let last = me.recv_until_closed().await;
    assert_eq!(Vec::from_iter(last.iter().map(|pdu| opcode_of(&pdu.bhs))), [opcode::ASYNC_MESSAGE]);
}

#[tokio::test]
async fn a_change_that_failed_is_undone_before_the_next_write() {
    let (_server, address, device) = serve(|_| {}).await;
    let mut me = Initiator::ready(address, "iqn.me", 1, "").await;
    assert_eq!(reserve_out(&mut me, REGISTER_IGNORE, 0, 0, 1).await, 0);
    let enforced = device.load_state().await.unwrap();
    device.loses_save_response.store(true, Ordering::SeqCst);
    assert_ne!(reserve_out(&mut me, RESERVE, 3, 1, 0).await, 0);
    assert_ne!(device.load_state().await.unwrap(), enforced);
    Initiator::ready(address, "iqn.other", 1, "").await.write(0, &[1; 512]).await;
    assert_eq!(device.load_state().await.unwrap(), enforced, "the next target would enforce this");
}

#[tokio::test]
async fn persistent_reservations_outlive_the_session_and_reserve_does_not() {
    let (server, address, _) = serve(|_| {}).await;
    let mut other = Initiator::ready(address, "iqn.other", 1, "").await;
    let mut me = Initiator::ready(address, "iqn.me", 1, "").await;
    assert_eq!(me.command(cdb(&[0x16]), &[], 0).await.status, 0);
    assert_eq!(other.command(cdb(&[0]), &[], 0).await.status, CONFLICT);
    me.logout().await;
    assert_eq!(other.command(cdb(&[0]), &[], 0).await.status, 0);

    let mut me = Initiator::ready(address, "iqn.me", 1, "").await;
    assert_eq!(reserve_out(&mut me, REGISTER_IGNORE, 0, 0, 1).await, 0);
    assert_eq!(reserve_out(&mut me, RESERVE, 3, 1, 0).await, 0);
    drop(me);
    while server.sessions(crate::common::IQN).len() > 1 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(other.command(rw16(0x88, 0, 1), &[], 512).await.status, CONFLICT);
    // The same name with a different ISID is a different port.
    let mut path = Initiator::ready(address, "iqn.me", 2, "").await;
    assert_eq!(path.command(rw16(0x88, 0, 1), &[], 512).await.status, CONFLICT);
    let mut me = Initiator::ready(address, "iqn.me", 1, "").await;
    assert_eq!(me.read(0, 512).await, [0; 512]);
}

#[tokio::test]
async fn reset_releases_reserve_but_not_a_persistent_reservation() {
    let (_server, address, _) = serve(|_| {}).await;
    let mut holder = Initiator::ready(address, "iqn.holder", 1, "").await;
    let mut other = Initiator::ready(address, "iqn.other", 1, "").await;
    assert_eq!(holder.command(cdb(&[0x16]), &[], 0).await.status, 0);
    other.task_management(TaskFunction::LogicalUnitReset, 0).await;
    assert_eq!(other.task_response().await, 0);
    assert_eq!(other.command(cdb(&[0]), &[], 0).await.code(), 0x2903);
    assert_eq!(other.command(cdb(&[0]), &[], 0).await.status, 0);
    assert_eq!(holder.command(cdb(&[0]), &[], 0).await.code(), 0x2903);
    assert_eq!(reserve_out(&mut holder, REGISTER_IGNORE, 0, 0, 1).await, 0);
    assert_eq!(reserve_out(&mut holder, RESERVE, 1, 1, 0).await, 0);
    other.task_management(TaskFunction::LogicalUnitReset, 0).await;
    assert_eq!(other.task_response().await, 0);
    assert_eq!(other.command(cdb(&[0]), &[], 0).await.code(), 0x2903);
    assert_eq!(other.command(rw16(0x8a, 0, 1), &[1; 512], 0).await.status, CONFLICT);
    let itt = other.start(cdb(&[0]), &[], 0, 0).await;
    assert_eq!(opcode_of(&other.recv().await.unwrap().bhs), opcode::SCSI_RESPONSE, "{itt}");
}
