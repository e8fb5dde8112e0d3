//! A thousand simultaneous connections that never log in. `fuzz_crowd` tests a thousand sessions.

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::beside::{Fixture, MANY_CONNECTIONS, OTHER, beside, raise_file_limit};
use crate::common::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_stalled_logins_do_not_affect_other_sessions() {
    if let Err(why) = raise_file_limit() {
        println!("SKIPPED: {why}");
        return;
    }
    let limits = |c: &mut ballast_target::ServerConfig| {
        (c.max_connections, c.login_timeout) = (MANY_CONNECTIONS + 1, std::time::Duration::from_secs(3));
    };
    beside(limits, async |fixture: &Fixture| {
        let mut all = Vec::new();
        for _ in 0..MANY_CONNECTIONS {
            all.push(TcpStream::connect(fixture.address).await.unwrap());
        }
        fixture.wait_for_progress().await;
        for mut stream in all {
            assert!(!stream.read(&mut [0; 8]).await.is_ok_and(|n| n > 0));
        }
        // Their connection slots are free again.
        Initiator::login(fixture.address, "iqn.late", 1, Some(OTHER), "").await.unwrap().logout().await;
    })
    .await;
}
