//! Discovery, login and session termination over loopback TCP.

use std::sync::Arc;
use std::time::Duration;

use ballast_target::iscsi::pdu::*;
use ballast_target::{ServerConfig, ServerError, TargetAccess, TargetServer};
use ballast_test_support::Rng;

use crate::common::*;

#[tokio::test]
async fn discovery_reports_all_targets_at_the_connected_address() {
    let (server, address, _) = serve(|_| {}).await;
    for i in 0..300 {
        server
            .add_target(format!("iqn.2026-01.test:more{i:03}"), Arc::new(GatedDevice::new()), TargetAccess::default())
            .unwrap();
    }
    let mut me = Initiator::login(address, "iqn.i", 1, None, "").await.unwrap();
    let all = me.targets("All").await;
    assert_eq!(all.len(), 301);
    assert!(all.iter().all(|(_, a)| *a == format!("{address},1")));
    assert_eq!(me.targets(IQN).await, [(IQN.to_owned(), format!("{address},1"))]);
    me.logout().await;
}

#[tokio::test]
async fn discovery_reports_the_advertised_address() {
    let (_server, address, _) = serve(|c| c.advertised = Some("10.1.2.3:3260".parse().unwrap())).await;
    let mut me = Initiator::login(address, "iqn.i", 1, None, "").await.unwrap();
    assert_eq!(me.targets("All").await, [(IQN.to_owned(), "10.1.2.3:3260,1".to_owned())]);
}

#[tokio::test]
async fn server_enforces_target_names_session_limits_and_portals() {
    let (server, address, device) = serve(|c| c.max_sessions = 2).await;
    assert!(matches!(
        server.add_target(IQN.into(), device.clone(), TargetAccess::default()),
        Err(ServerError::Duplicate(_))
    ));
    for bad in ["", "disk", "iqn.2026-01.test:A", "iqn.2026-01.test:a b"] {
        assert!(
            matches!(
                server.add_target(bad.into(), device.clone(), TargetAccess::default()),
                Err(ServerError::BadName(_))
            ),
            "{bad}"
        );
    }
    let other = Initiator::login(address, "iqn.i", 1, Some("iqn.2026-01.test:none"), "").await;
    assert_eq!(other.err(), Some(Refused(0x0203)));
    let (one, _two) =
        (Initiator::ready(address, "iqn.i", 1, "").await, Initiator::ready(address, "iqn.i", 2, "").await);
    assert_eq!(Initiator::login(address, "iqn.i", 3, Some(IQN), "").await.err(), Some(Refused(0x0302)));
    one.logout().await;
    while server.sessions(IQN).len() > 1 {
        tokio::task::yield_now().await;
    }
    Initiator::ready(address, "iqn.i", 3, "").await;
    assert!(matches!(
        TargetServer::<GatedDevice>::bind(ServerConfig::new(vec![])).await.err(),
        Some(ServerError::NoPortals)
    ));
    let taken = TargetServer::<GatedDevice>::bind(ServerConfig::new(vec![address])).await;
    assert!(matches!(taken.err(), Some(ServerError::Bind { .. })));
}

#[tokio::test]
async fn sessions_are_listed() {
    let (server, address, _) = serve(|_| {}).await;
    assert!(server.sessions("iqn.none").is_empty());
    let _me = Initiator::ready(address, "iqn.i", 9, "HeaderDigest=CRC32C\n").await;
    let all = server.sessions(IQN);
    assert_eq!((all.len(), all[0].initiator.as_str(), all[0].isid), (1, "iqn.i", [0x80, 0, 0, 0, 0, 9]));
    assert!(
        all[0].tsih != 0 && all[0].digests.header && !all[0].digests.data && all[0].connected_from.ip().is_loopback()
    );
}

/// libiscsi uses a new ISID when it reconnects after an outage. Writes still in flight on its old
/// connection must not take effect.
#[tokio::test]
async fn abandoned_session_ends_before_its_initiator_logs_in_again() {
    let (server, address, _) = serve(|c| c.nop_interval = Duration::from_secs(6)).await;
    let _abandoned = Initiator::ready(address, "iqn.i", 1, "").await;
    let _other = Initiator::ready(address, "iqn.j", 1, "").await;
    tokio::time::sleep(Duration::from_millis(2100)).await;
    let _reconnected = Initiator::ready(address, "iqn.i", 2, "").await;
    let remaining = |server: &TargetServer<GatedDevice>| -> Vec<_> {
        server.sessions(IQN).into_iter().map(|session| (session.initiator, session.isid[5])).collect()
    };
    assert_eq!(remaining(&server), [("iqn.j".to_owned(), 1), ("iqn.i".to_owned(), 2)]);
    // A recently active session is not abandoned.
    let _second_path = Initiator::ready(address, "iqn.i", 3, "").await;
    assert_eq!(remaining(&server).len(), 3);
}

#[tokio::test]
async fn reinstatement_waits_for_the_old_sessions_writes() {
    let (server, address, device) = serve(|_| {}).await;
    let mut old = Initiator::ready(address, "iqn.i", 1, "").await;
    device.hold();
    old.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(1).await;
    let login = tokio::spawn(async move { Initiator::login(address, "iqn.i", 1, Some(IQN), "").await });
    assert!(old.recv_until_closed().await.is_empty()); // closed without a response to the write
    assert!(!login.is_finished());
    device.release();
    let mut new = login.await.unwrap().unwrap();
    assert_eq!(server.sessions(IQN).len(), 1);
    assert_eq!(new.command(cdb(&[0]), &[], 0).await.code(), 0x2907); // I_T NEXUS LOSS OCCURRED
    assert_eq!(new.read(0, 4096).await, [1; 4096]); // the old write completed before any new command
    new.write(0, &[2; 4096]).await;
    assert_eq!(new.read(0, 4096).await, [2; 4096]);
}

/// The login gets a response under either limit: when the drain timeout expires, or before the
/// login timeout does.
#[tokio::test]
async fn reinstatement_is_refused_while_the_device_hangs() {
    let limits: [fn(&mut ServerConfig); 2] =
        [|c| c.drain_timeout = Duration::from_millis(50), |c| c.login_timeout = Duration::from_secs(3)];
    for limit in limits {
        let (_server, address, device) = serve(limit).await;
        let mut old = Initiator::ready(address, "iqn.i", 1, "").await;
        device.hold();
        old.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
        device.wait_for_writes(1).await;
        let refused = Initiator::login(address, "iqn.i", 1, Some(IQN), "").await;
        assert_eq!(refused.err(), Some(Refused(0x0301)));
        device.release();
        Initiator::login(address, "iqn.i", 1, Some(IQN), "").await.unwrap();
    }
}

/// A host that cannot read a volume may assume that it is blank, and format it as soon as it responds.
#[tokio::test]
async fn login_is_refused_until_the_volume_is_ready() {
    let (_server, address, device) = serve(|c| c.login_timeout = Duration::from_secs(3)).await;
    device.set_not_ready(true);
    assert_eq!(Initiator::login(address, "iqn.i", 1, Some(IQN), "").await.err(), Some(Refused(0x0301)));
    device.set_not_ready(false);
    Initiator::login(address, "iqn.i", 1, Some(IQN), "").await.unwrap();
}

#[tokio::test]
async fn other_initiator_ports_have_their_own_sessions() {
    let (server, address, _) = serve(|_| {}).await;
    let mut a = Initiator::ready(address, "iqn.a", 1, "").await;
    let mut b = Initiator::ready(address, "iqn.b", 1, "").await;
    let mut c = Initiator::ready(address, "iqn.a", 2, "").await;
    a.write(1, &[3; 512]).await;
    assert_eq!((b.read(1, 512).await, c.read(1, 512).await), (vec![3; 512], vec![3; 512]));
    assert_eq!(server.sessions(IQN).len(), 3);
}

#[tokio::test]
async fn a_reset_covers_all_sessions_and_waits_for_their_writes() {
    let (_server, address, device) = serve(|_| {}).await;
    let mut a = Initiator::ready(address, "iqn.a", 1, "").await;
    let mut b = Initiator::ready(address, "iqn.b", 1, "").await;
    device.hold();
    let write = b.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(1).await;
    a.task_management(TaskFunction::LogicalUnitReset, 0).await;
    // This unit attention shows that the reset has started. The reset's own response is deferred.
    assert_eq!(a.command(cdb(&[0]), &[], 0).await.code(), 0x2903);
    device.release();
    assert_eq!(a.task_response().await, 0);
    // Without a response, this initiator would time out and reset the others in turn.
    assert_eq!(b.finish(write, &[1; 4096]).await.status, 0);
    assert_eq!(b.command(cdb(&[0]), &[], 0).await.code(), 0x2903);
    assert_eq!(a.read(0, 4096).await, [1; 4096]);
}

#[tokio::test]
async fn clear_task_set_leaves_no_attention() {
    let (_server, address, _) = serve(|_| {}).await;
    let mut a = Initiator::ready(address, "iqn.a", 1, "").await;
    let mut b = Initiator::ready(address, "iqn.b", 1, "").await;
    a.task_management(TaskFunction::ClearTaskSet, 0).await;
    assert_eq!(a.task_response().await, 0);
    assert_eq!(a.command(cdb(&[0]), &[], 0).await.status, 0);
    assert_eq!(b.command(cdb(&[0]), &[], 0).await.status, 0);
}

#[tokio::test]
async fn a_cold_reset_ends_all_sessions() {
    let (server, address, _) = serve(|_| {}).await;
    let mut a = Initiator::ready(address, "iqn.a", 1, "").await;
    let mut b = Initiator::ready(address, "iqn.b", 1, "").await;
    a.task_management(TaskFunction::TargetColdReset, 0).await;
    assert_eq!(a.task_response().await, 0);
    assert!(a.recv_until_closed().await.is_empty());
    let last = b.recv_until_closed().await;
    assert_eq!(last.iter().map(|p| AsyncMessage::decode(&p.bhs).event).collect::<Vec<_>>(), [3]);
    while !server.sessions(IQN).is_empty() {
        tokio::task::yield_now().await;
    }
    Initiator::ready(address, "iqn.a", 1, "").await;
}

#[tokio::test]
async fn abort_is_acknowledged_after_the_write_completes() {
    let (_server, address, device) = serve(|_| {}).await;
    let mut me = Initiator::ready(address, "iqn.i", 1, "").await;
    device.hold();
    let itt = me.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(1).await;
    me.task_management(TaskFunction::AbortTask, itt).await;
    // A read completes while the abort is still waiting.
    assert_eq!(me.read(8, 512).await, [0; 512]);
    device.release();
    assert_eq!(me.task_response().await, 0);
    assert_eq!(me.read(0, 4096).await, [1; 4096]);
}

#[tokio::test]
async fn removing_a_target_ends_its_sessions() {
    let (server, address, _) = serve(|_| {}).await;
    let mut me = Initiator::ready(address, "iqn.i", 1, "").await;
    server.remove_target(IQN);
    let last = me.recv_until_closed().await;
    assert_eq!(last.iter().map(|p| (opcode_of(&p.bhs), p.bhs[36])).collect::<Vec<_>>(), [(opcode::ASYNC_MESSAGE, 3)]);
    assert_eq!(Initiator::login(address, "iqn.i", 1, Some(IQN), "").await.err(), Some(Refused(0x0203)));
    server.add_target(IQN.into(), Arc::new(GatedDevice::new()), TargetAccess::default()).unwrap();
    Initiator::ready(address, "iqn.i", 1, "").await;
}

#[tokio::test]
async fn shutdown_requests_logout_and_lets_writes_finish() {
    let (server, address, device) = serve(|c| c.logout_grace = Duration::from_secs(30)).await;
    let mut initiator = Initiator::ready(address, "iqn.i", 1, "").await;
    device.hold();
    let itt = initiator.start(rw16(0x8a, 0, 8), &[1; 4096], 0, 4096).await;
    device.wait_for_writes(1).await;
    let down = tokio::spawn(async move { server.shutdown().await });
    let pdu = initiator.recv().await.unwrap();
    let message = AsyncMessage::decode(&pdu.bhs);
    assert_eq!((opcode_of(&pdu.bhs), message.event, message.parameter3), (opcode::ASYNC_MESSAGE, 1, 30));
    initiator.check_stat_sn(message.numbers.stat);
    device.release();
    assert_eq!(initiator.finish(itt, &[]).await.status, 0);
    initiator.logout().await;
    down.await.unwrap();
    assert!(tokio::net::TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn the_server_runs_and_stops_without_its_future_being_polled() {
    let config = ServerConfig::new(vec!["127.0.0.1:0".parse().unwrap()]);
    let (server, run) = TargetServer::bind(config).await.unwrap();
    server.add_target(IQN.into(), Arc::new(GatedDevice::new()), TargetAccess::default()).unwrap();
    let address = server.local_addrs()[0];
    Initiator::ready(address, "iqn.i", 1, "").await.logout().await;
    let discovery = Initiator::login(address, "iqn.i", 1, None, "").await.unwrap();
    server.shutdown().await;
    assert!(run.await.is_ok());
    drop(discovery);
}

#[tokio::test]
async fn initiator_that_never_reads_is_disconnected() {
    let (server, address, _) = serve(|c| c.nop_interval = Duration::from_millis(300)).await;
    let mut stuck = Initiator::ready(address, "iqn.i", 1, "").await;
    for _ in 0..100 {
        stuck.start(rw16(0x88, 0, 4096), &[], 2 << 20, 0).await; // 200 MiB that are never read
    }
    while !server.sessions(IQN).is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Keeps a session busy until it has responded to a liveness probe. From then on, the target
/// requires a response to every probe.
async fn pass_first_probe(initiator: &mut Initiator) {
    let start = tokio::time::Instant::now();
    while start.elapsed() < Duration::from_millis(2100) {
        initiator.write(0, &[9; 512]).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    initiator.write(0, &[9; 512]).await;
}

/// A write that waited for memory on a silent path may since have been retried on another path, and
/// its blocks overwritten.
#[tokio::test]
async fn queued_write_starts_only_after_its_initiator_responds_to_a_probe() {
    let settings = |c: &mut ServerConfig| (c.nop_interval, c.max_memory) = (Duration::from_secs(6), 1);
    let (_server, address, _) = serve(settings).await;
    let mut silent = Initiator::ready(address, "iqn.i", 1, "").await;
    let mut other = Initiator::ready(address, "iqn.i", 2, "").await;
    other.auto_reply_pings = true;
    pass_first_probe(&mut silent).await;
    let read = silent.start(rw16(0x88, 0, 32_768), &[], 16 << 20, 0).await;
    let write = silent.start(rw16(0x8a, 0, 1), &[1; 512], 0, 512).await;
    // The silence starts when the target has read both commands, and the large read can delay that.
    for _ in 0..2 {
        assert_eq!(other.read(0, 512).await, [9; 512]);
    }
    tokio::time::sleep(Duration::from_millis(2400)).await;
    other.write(0, &[2; 512]).await;
    // A PDU that was sent before the probe does not prove liveness.
    let cmd_sn = silent.cmd_sn;
    let nop = |itt, ttt| NopOut { immediate: true, lun: 0, itt, ttt, cmd_sn, exp_stat_sn: 0 }.encode();
    silent.send(nop(99, RESERVED_TAG), &[]).await;
    // Memory becomes available once the response to the first command has been read.
    let (mut done, mut probe) = (false, None);
    while !done || probe.is_none() {
        let pdu = silent.recv().await.unwrap();
        let itt = itt_of(&pdu.bhs);
        assert_ne!(itt, write, "the write started before the probe response");
        match itt {
            RESERVED_TAG => probe = Some(NopIn::decode(&pdu.bhs).ttt),
            _ => done |= itt == read && DataIn::decode(&pdu.bhs).status.is_some(),
        }
    }
    for _ in 0..20 {
        assert_eq!(other.read(0, 512).await, [2; 512]);
    }
    silent.send(nop(RESERVED_TAG, probe.unwrap()), &[]).await;
    // On a busy machine, the delay may cause a second probe.
    silent.auto_reply_pings = true;
    while itt_of(&silent.recv().await.unwrap().bhs) != write {}
    assert_eq!(other.read(0, 512).await, [1; 512]);
}

/// The command may have been in transit during the silence, while its initiator reconnected over
/// another path.
#[tokio::test]
async fn command_after_a_silence_starts_only_after_a_probe_response() {
    let (_server, address, device) = serve(|c| c.nop_interval = Duration::from_secs(6)).await;
    let mut late = Initiator::ready(address, "iqn.i", 1, "").await;
    pass_first_probe(&mut late).await;
    tokio::time::sleep(Duration::from_millis(2100)).await;
    device.hold();
    let write = late.start(rw16(0x8a, 0, 1), &[1; 512], 0, 512).await;
    let probe = NopIn::decode(&late.recv().await.unwrap().bhs);
    assert_eq!(probe.itt, RESERVED_TAG);
    let nop =
        NopOut { immediate: true, lun: 0, itt: RESERVED_TAG, ttt: probe.ttt, cmd_sn: late.cmd_sn, exp_stat_sn: 0 };
    late.send(nop.encode(), &[]).await;
    device.wait_for_writes(1).await;
    device.release();
    assert_eq!(late.finish(write, &[]).await.status, 0);
    // An active session is not probed again.
    late.write(0, &[2; 512]).await;
}

/// Sends a write, and checks that the target asks for a sign of life instead of executing it.
async fn expect_write_to_wait(late: &mut Initiator, other: &mut Initiator) {
    other.write(0, &[3; 512]).await;
    late.start(rw16(0x8a, 0, 1), &[2; 512], 0, 512).await;
    assert_eq!(itt_of(&late.recv().await.unwrap().bhs), RESERVED_TAG);
    for _ in 0..20 {
        assert_eq!(other.read(0, 512).await, [3; 512]);
    }
}

#[tokio::test]
async fn a_reconnect_without_a_silence_holds_back_the_old_connection() {
    let (_server, address, _) = serve(|c| c.nop_interval = Duration::from_secs(6)).await;
    let mut late = Initiator::ready(address, "iqn.i", 1, "").await;
    pass_first_probe(&mut late).await;
    let mut other = Initiator::ready(address, "iqn.i", 2, "").await;
    expect_write_to_wait(&mut late, &mut other).await;
}

#[tokio::test]
async fn a_path_that_fails_before_its_first_probe_is_held_back_too() {
    let (_server, address, _) = serve(|c| c.nop_interval = Duration::from_secs(6)).await;
    let mut other = Initiator::ready(address, "iqn.i", 2, "").await;
    let mut late = Initiator::ready(address, "iqn.i", 1, "").await;
    pass_first_probe(&mut other).await;
    expect_write_to_wait(&mut late, &mut other).await;
}

#[tokio::test]
async fn shutdown_does_not_wait_for_initiators_that_ignore_the_logout_request() {
    let (server, address, _) = serve(|c| c.logout_grace = Duration::from_millis(20)).await;
    let mut initiator = Initiator::ready(address, "iqn.i", 1, "").await;
    server.shutdown().await;
    assert_eq!(initiator.recv_until_closed().await.len(), 1); // the logout request, then the connection closes
}

#[tokio::test]
async fn silent_initiators_are_pinged_then_dropped() {
    let (_server, address, _) = serve(|c| c.nop_interval = Duration::from_millis(500)).await;
    let mut me = Initiator::ready(address, "iqn.i", 1, "").await;
    let pdu = me.recv().await.unwrap();
    let ping = NopIn::decode(&pdu.bhs);
    assert_eq!((opcode_of(&pdu.bhs), ping.itt), (opcode::NOP_IN, RESERVED_TAG));
    let response =
        NopOut { immediate: true, lun: ping.lun, itt: RESERVED_TAG, ttt: ping.ttt, cmd_sn: me.cmd_sn, exp_stat_sn: 0 };
    me.send(response.encode(), &[]).await;
    let again = NopIn::decode(&me.recv().await.unwrap().bhs); // the response leads to another ping
    assert_ne!(again.ttt, ping.ttt);
    assert!(me.recv_until_closed().await.is_empty()); // no response, so the connection closes
}

#[tokio::test]
async fn stalled_login_times_out() {
    let (_server, address, _) = serve(|c| c.login_timeout = Duration::from_millis(30)).await;
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut buf = [0; 8];
    assert_eq!(tokio::io::AsyncReadExt::read(&mut stream, &mut buf).await.unwrap(), 0);
}

#[tokio::test]
async fn garbage_input_does_not_affect_other_sessions() {
    let (_server, address, _) = serve(|_| {}).await;
    let mut good = Initiator::ready(address, "iqn.good", 1, "").await;
    let mut random = Rng::new(12345);
    for round in 0..60u8 {
        let mut bytes = random.bytes(600);
        if round % 3 == 0 {
            bytes[0] = 0x43; // a Login Request with random fields
            bytes[4..8].copy_from_slice(&[0, 0, 0, round]);
        }
        if round % 2 == 0 {
            let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, &bytes).await;
        } else {
            let mut bad = Initiator::ready(address, "iqn.bad", round, "").await;
            bytes[0] &= 0x47;
            bytes[4..7].fill(0);
            bad.send_raw(&bytes).await;
        }
        good.write(u64::from(round), &[round; 512]).await;
        assert_eq!(good.read(u64::from(round), 512).await, [round; 512]);
    }
}

#[tokio::test]
async fn idle_sockets_neither_block_a_login_nor_end_a_session() {
    let (_server, address, _) = serve(|c| (c.max_connections, c.login_timeout) = (8, Duration::from_secs(3600))).await;
    let mut early = Initiator::ready(address, "iqn.early", 1, "").await;
    let mut idle = Vec::new();
    for _ in 0..24 {
        idle.push(tokio::net::TcpStream::connect(address).await.unwrap());
    }
    Initiator::ready(address, "iqn.late", 2, "").await.write(0, &[7; 512]).await;
    assert_eq!(early.read(0, 512).await, [7; 512]);
}
