//! A thousand simultaneous sessions next to a well-behaved initiator.
//!
//! This is a separate binary, because the memory per session can be measured only in a process that
//! has not already allocated and freed memory.
#![allow(unreachable_pub)]

mod common;

// Each binary uses only part of this module.
#[allow(dead_code)]
mod beside;

use ballast_target::iscsi::pdu::NopOut;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use beside::{Fixture, MANY_CONNECTIONS, OTHER, beside, raise_file_limit, resident};
use common::*;

/// Most memory for an idle session and its initiator: the touched part of their read buffers, plus
/// tasks and tables.
const IDLE: u64 = 128 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_idle_sessions_are_served_with_little_memory() {
    if let Err(why) = raise_file_limit() {
        println!("SKIPPED: {why}");
        return;
    }
    let limits = |c: &mut ballast_target::ServerConfig| {
        (c.max_connections, c.max_sessions) = (MANY_CONNECTIONS + 1, MANY_CONNECTIONS);
        // These initiators do not respond to pings, and a login may queue behind a thousand others.
        (c.nop_interval, c.login_timeout) = (std::time::Duration::from_secs(600), std::time::Duration::from_secs(60));
    };
    beside(limits, async |fixture: &Fixture| {
        let before = resident();
        let mut all = Vec::new();
        for hundred in 0..MANY_CONNECTIONS / 100 {
            let logins: Vec<_> = (0..100)
                .map(|i| {
                    let (name, address) = (format!("iqn.crowd{hundred}"), fixture.address);
                    tokio::spawn(async move { Initiator::login(address, &name, i, Some(OTHER), "").await })
                })
                .collect();
            for login in logins {
                all.push(login.await.unwrap().expect("login within the session limit"));
            }
        }
        assert_eq!(fixture.server.sessions(OTHER).len(), MANY_CONNECTIONS);
        fixture.wait_for_progress().await;
        let each = resident().saturating_sub(before) / MANY_CONNECTIONS as u64;
        println!("an idle session and its initiator: {each} bytes");
        assert!(each < IDLE, "{each} bytes for an idle session and its initiator");
        // The next connection exceeds the limit.
        let mut late = TcpStream::connect(fixture.address).await.unwrap();
        assert!(late.read(&mut [0; 8]).await.is_ok_and(|n| n == 0), "a connection beyond the limit");
        // Every session still responds.
        for (i, me) in all.iter_mut().enumerate() {
            let nop = NopOut { immediate: true, lun: 0, itt: 9, ttt: u32::MAX, cmd_sn: 1, exp_stat_sn: 0 };
            me.send(nop.encode(), &[i as u8]).await;
        }
        for (i, me) in all.iter_mut().enumerate() {
            assert_eq!(me.recv().await.expect("a ping response").data[..], [i as u8]);
        }
        for me in all {
            me.logout().await;
        }
        fixture.wait_for_other_sessions_to_end().await;
    })
    .await;
}
