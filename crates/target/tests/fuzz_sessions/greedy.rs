//! Initiators that try to exhaust the target's memory by sending requests and never reading the
//! responses.

use std::time::Duration;

use ballast_target::iscsi::pdu::*;
use ballast_target::{ServerConfig, TargetAccess};
use std::sync::Arc;
use tokio::time::timeout;

use crate::beside::{Fixture, OTHER, beside, resident};
use crate::common::*;
use crate::wire;

/// Memory bound per session: 64 MiB of queued responses, 64 MiB for running commands, the responses
/// to one socket read, and what the allocator retains.
const SESSION: u64 = 256 << 20;

fn short_nop_interval(c: &mut ServerConfig) {
    c.nop_interval = Duration::from_secs(2);
}

/// Sends `bytes` up to `times` times, stopping early if the target stops reading.
async fn push(me: &mut Initiator, bytes: &[u8], times: usize) {
    for _ in 0..times {
        if timeout(Duration::from_millis(500), me.send_raw(bytes)).await.is_err() {
            return;
        }
    }
}

fn assert_grew_less(before: u64, bound: u64, what: &str) {
    let grown = resident().saturating_sub(before);
    println!("{what}: {} MiB more", grown >> 20);
    assert!(grown < bound, "{what}: {grown} bytes more, the bound is {bound}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_read_responses_are_bounded_and_end_the_session() {
    beside(short_nop_interval, async |fixture: &Fixture| {
        let before = resident();
        let mut open = Vec::new();
        for i in 0..3 {
            let mut me = Initiator::ready_at(fixture.address, "iqn.bad", i, OTHER, "").await;
            for _ in 0..120 {
                me.start(rw16(0x88, 0, 32_768), &[], 16 << 20, 0).await; // 2 GiB in all
            }
            open.push(me);
        }
        fixture.wait_for_progress().await;
        assert_grew_less(before, 3 * SESSION, "unread read responses");
        fixture.wait_for_other_sessions_to_end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_ping_responses_pin_no_read_buffers() {
    beside(
        |_| {},
        async |fixture: &Fixture| {
            let mut me = Initiator::ready_at(fixture.address, "iqn.bad", 1, OTHER, "").await;
            // Enough to fill the socket buffers, but not to make the target stop reading. Later
            // responses queue behind these reads.
            for _ in 0..3 {
                me.start(rw16(0x88, 0, 32_768), &[], 16 << 20, 0).await;
            }
            let nop =
                |itt| NopOut { immediate: true, lun: 0, itt, ttt: RESERVED_TAG, cmd_sn: 5, exp_stat_sn: 0 }.encode();
            // A one-byte ping, followed by enough NOPs without a response to start a new read
            // buffer. All are small, because a PDU that does not fit in the rest of a buffer gets
            // its own.
            let mut bytes = wire(nop(1), &[1]);
            bytes.extend(wire(nop(RESERVED_TAG), &[0; 4000]).repeat(60));
            push(&mut me, &bytes, 20).await;
            let before = resident();
            push(&mut me, &bytes, 1000).await; // 240 MB
            fixture.wait_for_progress().await;
            assert_grew_less(before, 64 << 20, "unread ping responses");
            drop(me);
            fixture.wait_for_other_sessions_to_end().await;
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_of_immediate_requests_are_bounded() {
    beside(short_nop_interval, async |fixture: &Fixture| {
        let before = resident();
        let mut open = Vec::new();
        for i in 0..3 {
            let mut me = Initiator::ready_at(fixture.address, "iqn.bad", i, OTHER, "").await;
            let mut bytes = Vec::new();
            for n in 0..1000u32 {
                let (immediate, lun, cmd_sn, exp_stat_sn) = (true, 0, 2, 0);
                bytes.extend(match n % 3 {
                    0 => wire(NopOut { immediate, lun, itt: n, ttt: RESERVED_TAG, cmd_sn, exp_stat_sn }.encode(), &[]),
                    1 => {
                        let (function, ref_cmd_sn) = (TaskFunction::AbortTask, 0);
                        let (itt, referenced) = (n, n ^ 1);
                        let abort =
                            TaskRequest { immediate, function, lun, itt, referenced, cmd_sn, exp_stat_sn, ref_cmd_sn };
                        wire(abort.encode(), &[])
                    }
                    _ => {
                        let (last, read, write, attribute, expected) = (true, true, false, 1, 36);
                        let cdb = cdb(&[0x12, 0, 0, 0, 36]);
                        let inquiry = ScsiRequest {
                            immediate,
                            last,
                            read,
                            write,
                            attribute,
                            lun,
                            itt: n,
                            expected,
                            cmd_sn,
                            exp_stat_sn,
                            cdb,
                        };
                        wire(inquiry.encode(), &[])
                    }
                });
            }
            push(&mut me, &bytes, 3000).await; // 144 MB of requests, and more of responses
            open.push(me);
        }
        fixture.wait_for_progress().await;
        assert_grew_less(before, 3 * SESSION, "floods of immediate requests");
        fixture.wait_for_other_sessions_to_end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_text_requests_and_unread_responses_are_bounded() {
    beside(short_nop_interval, async |fixture: &Fixture| {
        for i in 0..300 {
            let device = Arc::new(GatedDevice::new());
            fixture.server.add_target(format!("iqn.2026-01.test:more{i:03}"), device, TargetAccess::default()).unwrap();
        }
        let before = resident();
        let text = |last, more| {
            let (itt, ttt) = (5, RESERVED_TAG);
            TextRequest { immediate: true, last, more, lun: 0, itt, ttt, cmd_sn: 1, exp_stat_sn: 0 }.encode()
        };
        // An endless request is rejected, and the session continues.
        let mut me = Initiator::login(fixture.address, "iqn.bad", 1, None, "").await.unwrap();
        let mut ttt = RESERVED_TAG;
        loop {
            let mut request = text(false, true);
            request[20..24].copy_from_slice(&ttt.to_be_bytes());
            me.send(request, &[b'x'; 60_000]).await;
            let pdu = me.recv().await.expect("a response");
            me.check_stat_sn(NopIn::decode(&pdu.bhs).numbers.stat);
            if opcode_of(&pdu.bhs) == opcode::REJECT {
                break;
            }
            ttt = TextResponse::decode(&pdu.bhs).ttt;
        }
        assert_eq!(me.targets("All").await.len(), 302);
        me.logout().await;
        // Requests with long responses that are never read.
        let mut open = Vec::new();
        for i in 0..2 {
            let mut me = Initiator::login(fixture.address, "iqn.bad", i, None, "").await.unwrap();
            let bytes = wire(text(true, false), b"SendTargets=All\0").repeat(100);
            push(&mut me, &bytes, 1000).await;
            open.push(me);
        }
        fixture.wait_for_progress().await;
        assert_grew_less(before, 2 * SESSION, "unread SendTargets responses");
    })
    .await;
}

/// The test shares its only thread with the target, so it can act during the burst only if the session yields.
#[tokio::test]
async fn a_burst_of_text_requests_lets_other_tasks_run() {
    const BURST: usize = 100;
    let (server, address, _) = serve(|_| {}).await;
    let mut me = Initiator::login(address, "iqn.bad", 1, None, "").await.unwrap();
    let (itt, ttt) = (5, RESERVED_TAG);
    let request = TextRequest { immediate: true, last: true, more: false, lun: 0, itt, ttt, cmd_sn: 1, exp_stat_sn: 0 };
    me.send_raw(&wire(request.encode(), b"SendTargets=All\0").repeat(BURST)).await;

    let mut response = me.recv().await.expect("the first response");
    server.add_target(OTHER.into(), Arc::new(GatedDevice::new()), TargetAccess::default()).unwrap();
    for _ in 1..BURST {
        response = me.recv().await.expect("a response to each request");
    }
    assert!(String::from_utf8_lossy(&response.data).contains(OTHER), "the whole burst was handled in one turn");
}
