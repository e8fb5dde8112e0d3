//! A server with two targets. A well-behaved initiator runs I/O on the first while a test stresses
//! the second.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ballast_target::{ServerConfig, TargetAccess, TargetServer};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::common::{GatedDevice, IQN, Initiator, serve};

/// The target that bad initiators use.
pub const OTHER: &str = "iqn.2026-01.test:other";

/// Timeout for a whole scenario.
const LIMIT: Duration = Duration::from_secs(180);

/// Runs the tests one at a time, because some measure the memory of the process.
static SERIAL: Mutex<()> = Mutex::const_new(());

pub struct Fixture {
    pub server: TargetServer<GatedDevice>,
    pub address: SocketAddr,
    pub other: Arc<GatedDevice>,
    rounds: watch::Receiver<u64>,
}

impl Fixture {
    /// Waits until the well-behaved initiator has completed three more rounds.
    pub async fn wait_for_progress(&self) {
        let mut rounds = self.rounds.clone();
        let start = *rounds.borrow();
        rounds.wait_for(|n| *n >= start + 3).await.expect("the good initiator is still running");
    }

    /// Waits until the other target has no session left.
    pub async fn wait_for_other_sessions_to_end(&self) {
        while !self.server.sessions(OTHER).is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Number of simultaneous connections in the load tests.
pub const MANY_CONNECTIONS: usize = 1000;
/// Both ends of every connection are in this process.
const FILES: u64 = 2 * MANY_CONNECTIONS as u64 + 200;

/// Raises the open file limit to `FILES`, or returns the reason why it cannot.
pub fn raise_file_limit() -> Result<(), String> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|n| n >= FILES) {
        return Ok(());
    }
    if limit.maximum.is_some_and(|n| n < FILES) {
        return Err(format!("at most {:?} open files are allowed here, {FILES} are needed", limit.maximum));
    }
    limit.current = Some(FILES);
    setrlimit(Resource::Nofile, limit).map_err(|e| format!("the limit of open files cannot be raised: {e}"))
}

/// Resident memory of the process in bytes.
pub fn resident() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("statm of this process");
    let pages: u64 = statm.split(' ').nth(1).and_then(|n| n.parse().ok()).expect("resident pages");
    pages * 4096
}

/// Writes, reads back and compares until `stop` is set, then logs out.
async fn work(mut me: Initiator, mut stop: watch::Receiver<bool>, rounds: watch::Sender<u64>) {
    let mut n = 0u64;
    while !*stop.borrow_and_update() {
        n += 1;
        let len = [512, 4096, 9216, 131_072, 300_032][n as usize % 5];
        let lba = n * 37 % 60_000;
        let bytes: Vec<u8> = (0..len as u64).map(|i| (i * 7 + i / 512 + n) as u8).collect();
        me.write(lba, &bytes).await;
        assert!(me.read(lba, len).await == bytes, "round {n}: read differs from write");
        rounds.send_replace(n);
        tokio::task::yield_now().await;
    }
    me.logout().await;
}

/// Runs `scenario` next to a well-behaved initiator, which must be unaffected.
pub async fn beside(config: impl FnOnce(&mut ServerConfig), scenario: impl AsyncFnOnce(&Fixture)) {
    let _serial = SERIAL.lock().await;
    let (server, address, _) = serve(config).await;
    let other = Arc::new(GatedDevice::new());
    server.add_target(OTHER.into(), other.clone(), TargetAccess::default()).expect("a second target");
    let keys = "HeaderDigest=CRC32C\nDataDigest=CRC32C\nInitialR2T=No\nImmediateData=Yes\n";
    let mut good = Initiator::ready(address, "iqn.good", 1, keys).await;
    good.auto_reply_pings = true;
    let before = server.sessions(IQN);
    let (stop, stopping) = watch::channel(false);
    let (done, rounds) = watch::channel(0);
    let mut working = tokio::spawn(work(good, stopping, done));
    let fixture = Fixture { server, address, other, rounds };
    let all = async {
        fixture.wait_for_progress().await;
        scenario(&fixture).await;
        fixture.wait_for_progress().await;
        assert_eq!(fixture.server.sessions(IQN), before, "the good initiator's session was replaced");
        stop.send_replace(true);
    };
    tokio::select! {
        biased;
        ended = &mut working => panic!("the good initiator ended early: {ended:?}"),
        done = timeout(LIMIT, all) => done.expect("the scenario finishes in time"),
    }
    timeout(LIMIT, working).await.expect("the good initiator stops in time").expect("the good initiator's last round");
    fixture.server.shutdown().await;
}
