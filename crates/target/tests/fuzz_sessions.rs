//! Faulty and hostile initiators over loopback TCP, next to a well-behaved initiator.
//!
//! The well-behaved initiator continuously writes, reads back and compares, and its session must
//! survive the test. The others use a separate target on the same server.
#![allow(unreachable_pub)]

mod beside;
mod common;

mod fuzz_sessions {
    mod crowd;
    mod greedy;
}

use ballast_target::BlockDevice;
use ballast_target::iscsi::pdu::*;
use ballast_test_support::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use beside::{Fixture, OTHER, beside};
use common::*;

/// Serializes a PDU without digests.
pub(crate) fn wire(bhs: Bhs, data: &[u8]) -> Vec<u8> {
    let mut out = bhs.to_vec();
    out[5..8].copy_from_slice(&(data.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(data);
    out.resize(out.len() + padding(data.len()), 0);
    out
}

/// A login request for the other target.
pub(crate) fn login_request(isid: u8, transit: bool, more: bool) -> LoginRequest {
    LoginRequest {
        transit,
        more,
        csg: 1,
        nsg: 3,
        version_max: 0,
        version_min: 0,
        isid: [0x80, 0, 0, 0, 0, isid],
        tsih: 0,
        itt: 0,
        cid: 0,
        cmd_sn: 1,
        exp_stat_sn: 0,
    }
}

pub(crate) fn names() -> Vec<u8> {
    format!("InitiatorName=iqn.bad\0TargetName={OTHER}\0").into_bytes()
}

/// Reads until the target has closed.
async fn read_until_closed(stream: &mut TcpStream) {
    let mut buf = vec![0; 65536];
    while stream.read(&mut buf).await.is_ok_and(|n| n > 0) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_before_login_does_not_affect_other_sessions() {
    beside(
        |_| {},
        async |fixture: &Fixture| {
            let mut random = Rng::new(1);
            for round in 0..400 {
                let mut stream = TcpStream::connect(fixture.address).await.unwrap();
                let len = random.index(if round % 10 == 0 { 20_000 } else { 400 });
                let mut bytes = random.bytes(len);
                if round % 2 == 0 && len > 48 {
                    // A valid Login Request opcode and lengths, with random other fields.
                    bytes[0] = 0x43;
                    bytes[4..8].copy_from_slice(&[0, 0, 0, random.next_u64() as u8]);
                }
                let _ = stream.write_all(&bytes).await;
                if round % 3 > 0 {
                    let _ = stream.shutdown().await;
                    read_until_closed(&mut stream).await;
                }
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_logins_are_disconnected() {
    let short = |c: &mut ballast_target::ServerConfig| c.login_timeout = std::time::Duration::from_secs(3);
    beside(short, async |fixture: &Fixture| {
        let mut all = Vec::new();
        for i in 0..60u8 {
            let mut stream = TcpStream::connect(fixture.address).await.unwrap();
            let style = i % 5;
            all.push(tokio::spawn(async move {
                let hello = wire(login_request(i, false, false).encode(), &names());
                let start: &[u8] = match style {
                    0 => &[],
                    1 => &hello[..1],
                    2 => &hello[..47],
                    3 => &hello[..60],
                    _ => &hello,
                };
                stream.write_all(start).await.unwrap();
                if style == 4 {
                    // Keep continuing a text that never ends.
                    let part = wire(login_request(i, false, true).encode(), b"X-endless=");
                    let mut buf = [0; 4096];
                    while stream.write_all(&part).await.is_ok() && stream.read(&mut buf).await.is_ok_and(|n| n > 0) {}
                }
                read_until_closed(&mut stream).await;
            }));
        }
        for task in all {
            task.await.unwrap();
        }
        assert!(fixture.server.sessions(OTHER).is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_truncated_at_any_byte_leaves_no_session() {
    beside(
        |_| {},
        async |fixture: &Fixture| {
            let whole = wire(login_request(1, true, false).encode(), &names());
            for cut in 0..=whole.len() {
                let mut stream = TcpStream::connect(fixture.address).await.unwrap();
                stream.write_all(&whole[..cut]).await.unwrap();
                if cut % 2 == 0 {
                    let _ = stream.shutdown().await;
                    read_until_closed(&mut stream).await;
                }
            }
            // No state is left behind, so the initiator port can log in again.
            Initiator::login(fixture.address, "iqn.bad", 1, Some(OTHER), "").await.unwrap().logout().await;
            fixture.wait_for_other_sessions_to_end().await;
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_truncated_at_any_byte_has_no_effect() {
    beside(
        |_| {},
        async |fixture: &Fixture| {
            let bytes = [0xee; 1024];
            let mut cut = 0;
            loop {
                // Reuse the initiator port, so that each login reinstates the previous session.
                let mut me =
                    Initiator::login(fixture.address, "iqn.bad", 1, Some(OTHER), "InitialR2T=Yes\nImmediateData=No\n")
                        .await
                        .unwrap();
                me.command(cdb(&[0]), &[], 0).await; // consumes the unit attention
                let request = ScsiRequest {
                    immediate: false,
                    last: true,
                    read: false,
                    write: true,
                    attribute: 1,
                    lun: 0,
                    itt: 77,
                    expected: 1024,
                    cmd_sn: me.cmd_sn,
                    exp_stat_sn: 0,
                    cdb: rw16(0x8a, 0, 2),
                };
                let command = request.encode();
                me.send_raw(&command[..cut.min(48)]).await;
                if cut >= 48 {
                    let r2t = ReadyToTransfer::decode(&me.recv().await.expect("an R2T").bhs);
                    assert_eq!((r2t.itt, r2t.offset, r2t.length), (77, 0, 1024));
                    let mut data = Vec::new();
                    for (i, half) in bytes.chunks(512).enumerate() {
                        let (last, data_sn, offset) = (i == 1, i as u32, 512 * i as u32);
                        let d = DataOut { last, lun: 0, itt: 77, ttt: r2t.ttt, exp_stat_sn: 0, data_sn, offset };
                        data.extend(wire(d.encode(), half));
                    }
                    if cut - 48 == data.len() {
                        break;
                    }
                    me.send_raw(&data[..cut - 48]).await;
                }
                cut += 1;
            }
            fixture.wait_for_other_sessions_to_end().await;
            let found = fixture.other.memory.read(0, 1024).await.unwrap();
            assert!(found.iter().all(|b| *b == 0), "a truncated write took effect");
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partial_pdu_followed_by_silence_ends_the_session() {
    let short = |c: &mut ballast_target::ServerConfig| c.nop_interval = std::time::Duration::from_secs(2);
    beside(short, async |fixture: &Fixture| {
        let mut open = Vec::new();
        for i in 0..32u8 {
            let mut me = Initiator::login(fixture.address, "iqn.bad", i, Some(OTHER), "").await.unwrap();
            let write = rw16(0x8a, 0, 8);
            let request = ScsiRequest { cdb: write, ..write_request(u32::from(i), 4096) };
            let whole = wire(request.encode(), &[i; 4096]);
            me.send_raw(&whole[..usize::from(i) * 130]).await;
            open.push(me);
        }
        fixture.wait_for_other_sessions_to_end().await;
    })
    .await;
}

/// A write request that announces no unsolicited Data-Out.
fn write_request(itt: u32, expected: u32) -> ScsiRequest {
    ScsiRequest {
        immediate: false,
        last: true,
        read: false,
        write: true,
        attribute: 1,
        lun: 0,
        itt,
        expected,
        cmd_sn: 1,
        exp_stat_sn: 0,
        cdb: [0; 16],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutated_requests_affect_only_their_own_session() {
    beside(
        |_| {},
        async |fixture: &Fixture| {
            let mut random = Rng::new(7);
            for round in 0..150u8 {
                let keys = if round % 2 == 0 { "HeaderDigest=CRC32C\nDataDigest=CRC32C\n" } else { "" };
                let mut me = Initiator::login(fixture.address, "iqn.bad", round % 8, Some(OTHER), keys).await.unwrap();
                for _ in 0..60 {
                    let mut bhs = write_request(random.below(1 << 24) as u32, random.below(70_000) as u32).encode();
                    bhs[0] = [0x01, 0x41, 0x05, 0x42, 0x44, 0x40, 0x02, 0x00][random.index(8)];
                    bhs[24..28].copy_from_slice(&me.cmd_sn.to_be_bytes());
                    me.cmd_sn += u32::from(bhs[0] & 0x40 == 0 && bhs[0] != 5);
                    bhs[32] = [0x28, 0x2a, 0x88, 0x8a, 0x93, 0x42, 0x9e, 0xa3][random.index(8)];
                    for _ in 0..random.index(4) {
                        bhs[1 + random.index(47)] = random.next_u64() as u8;
                    }
                    bhs[4] = 0;
                    let len = [0, 0, 16, 512, 4096, 65536][random.index(6)];
                    me.send(bhs, &vec![round; len]).await;
                }
                if round % 3 == 0 {
                    // Also check the responses. The logout ends the stream that is left to read.
                    let logout =
                        LogoutRequest { immediate: true, reason: 0, itt: 1, cid: 0, cmd_sn: 0, exp_stat_sn: 0 };
                    me.send(logout.encode(), &[]).await;
                    me.shutdown_write().await;
                    me.recv_until_closed().await;
                }
            }
            fixture.wait_for_other_sessions_to_end().await;
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_with_writes_in_flight_tears_no_write() {
    beside(
        |_| {},
        async |fixture: &Fixture| {
            fixture.other.hold();
            for i in 0..16u8 {
                // Use distinct names, because a returning initiator would wait for its earlier writes.
                let name = format!("iqn.bad{i}");
                let mut me = Initiator::ready_at(fixture.address, &name, i, OTHER, "ImmediateData=Yes\n").await;
                for n in 0..64 {
                    me.start(rw16(0x8a, n * 8, 8), &[i + 1; 4096], 0, 4096).await;
                }
                fixture.other.wait_for_writes((u64::from(i) + 1) * 64).await;
            }
            fixture.other.release();
            fixture.wait_for_other_sessions_to_end().await;
            let mut me = Initiator::ready_at(fixture.address, "iqn.bad", 1, OTHER, "").await;
            for n in 0..64 {
                let found = me.read(n * 8, 4096).await;
                assert!(found[0] > 0 && found.iter().all(|b| *b == found[0]), "torn write");
            }
            me.write(0, &[0xaa; 4096]).await;
            assert_eq!(me.read(0, 4096).await, [0xaa; 4096]);
        },
    )
    .await;
}
