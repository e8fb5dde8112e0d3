//! The latency histograms after commands over loopback TCP.

use std::time::Duration;

use ballast_target::iscsi::pdu::TaskFunction;
use ballast_target::latency::{Kind, Snapshot};
use ballast_target::{DeviceError, TargetServer};

use crate::common::{GatedDevice, IQN, Initiator, cdb, rw16, serve};

/// The snapshots of one kind, stage by stage.
fn stages(server: &TargetServer<GatedDevice>, expected: Kind) -> [Snapshot; 5] {
    let all = server.latencies(IQN).into_iter();
    let of_kind: Vec<_> = all.filter(|(kind, ..)| *kind == expected).map(|(.., snapshot)| snapshot).collect();
    of_kind.try_into().expect("one snapshot per stage")
}

fn counts(server: &TargetServer<GatedDevice>, kind: Kind) -> [u64; 5] {
    stages(server, kind).map(|snapshot| snapshot.count())
}

/// Polls for the counts. A command is recorded after its response is written, so the initiator may
/// see the response first.
async fn until_counted(server: &TargetServer<GatedDevice>, kind: Kind, expected: [u64; 5]) {
    let counted = async {
        while counts(server, kind) != expected {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(20), counted).await;
    assert!(waited.is_ok(), "{kind:?}: got {:?}, expected {expected:?}", counts(server, kind));
}

#[tokio::test]
async fn completed_commands_are_counted_once_per_stage() {
    let (server, address, device) = serve(|_| {}).await;
    let mut initiator = Initiator::ready(address, "iqn.i", 1, "").await;
    for n in 0..5 {
        initiator.write(n * 8, &[n as u8; 4096]).await;
    }
    // This transfer needs several PDUs in each direction.
    initiator.write(64, &vec![7; 600 * 512]).await;
    for _ in 0..3 {
        initiator.read(64, 600 * 512).await;
    }
    // Neither this read nor the failed write has an exchange with the leader.
    device.skip_leader();
    initiator.read(0, 4096).await;
    device.fail(DeviceError::NoSpace);
    assert_eq!(initiator.command(rw16(0x8a, 0, 8), &[1; 4096], 0).await.status, 2);
    initiator.command(cdb(&[0x35]), &[], 0).await;
    until_counted(&server, Kind::Write, [7, 6, 6, 6, 7]).await;
    until_counted(&server, Kind::Read, [4, 3, 3, 3, 4]).await;
    // Only SYNCHRONIZE CACHE counts. The initial TEST UNIT READY got a unit attention without being
    // executed.
    until_counted(&server, Kind::Other, [1, 0, 0, 0, 1]).await;
}

#[tokio::test]
async fn the_stages_of_commands_add_up_to_their_total() {
    let (server, address, _device) = serve(|_| {}).await;
    let mut initiator = Initiator::ready(address, "iqn.i", 1, "InitialR2T=No\n").await;
    let mut writes = Vec::new();
    for n in 0..40 {
        writes.push(initiator.start(rw16(0x8a, n * 8, 8), &[n as u8; 4096], 0, 4096).await);
    }
    for _ in writes {
        let pdu = initiator.recv().await.unwrap();
        assert_eq!(pdu.bhs[3], 0, "GOOD");
    }
    until_counted(&server, Kind::Write, [40; 5]).await;
    let [queue, send, replicate, answer, total] = stages(&server, Kind::Write);
    let parts = [&queue, &send, &replicate, &answer].map(|stage| stage.sum_ns);
    assert_eq!(parts.iter().sum::<u64>(), total.sum_ns);
    assert!(parts.iter().all(|part| *part <= total.sum_ns));
    for part in [&queue, &send, &replicate, &answer] {
        assert!(part.max_ns <= total.max_ns, "{part:?} {total:?}");
    }
    assert!(replicate.sum_ns > 0);
}

#[tokio::test]
async fn leader_delay_counts_as_replicate_and_aborted_commands_are_not_counted() {
    let (server, address, device) = serve(|_| {}).await;
    let mut initiator = Initiator::ready(address, "iqn.i", 1, "").await;
    device.hold();
    let itt = initiator.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(1).await;
    let held = Duration::from_millis(50);
    tokio::time::sleep(held).await;
    device.release();
    assert_eq!(initiator.finish(itt, &[]).await.status, 0);
    until_counted(&server, Kind::Write, [1; 5]).await;
    let [.., replicate, _, total] = stages(&server, Kind::Write);
    assert!(u128::from(replicate.sum_ns) >= held.as_nanos() && replicate.sum_ns <= total.sum_ns);

    device.hold();
    let itt = initiator.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(2).await;
    initiator.task_management(TaskFunction::AbortTask, itt).await;
    // The response to this read proves that the target has received the abort.
    initiator.read(8, 512).await;
    device.release();
    assert_eq!(initiator.task_response().await, 0);
    assert_eq!(counts(&server, Kind::Write), [1; 5]);
}

#[tokio::test]
async fn unknown_or_removed_target_has_no_latencies() {
    let (server, ..) = serve(|_| {}).await;
    assert!(server.latencies("iqn.2026-01.test:other").is_empty());
    server.remove_target(IQN);
    assert!(server.latencies(IQN).is_empty());
}
