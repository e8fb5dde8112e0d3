//! Pools are killed while they defragment a volume that is in use.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Child;

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{skip_if, tools};

use crate::support::{io, no_qemu};

const METRICS_PORT: u16 = 19_600;
const FIRST_POOL_PORT: u16 = METRICS_PORT + 10;
const BLOCK: usize = 4096;
/// The checked load uses the first 8 MiB. The rest is fragmented once.
const LOAD_MIB: u64 = 8;
const VOLUME_MIB: u64 = 48;
const FILL: u8 = 255;

struct Supervisor(Child);

impl Drop for Supervisor {
    fn drop(&mut self) {
        process::signal(self.0.id(), Signal::TERM);
        _ = self.0.wait();
    }
}

fn fragmented_blocks() -> std::ops::Range<usize> {
    (LOAD_MIB << 20) as usize / BLOCK..(VOLUME_MIB << 20) as usize / BLOCK
}

fn contents(block: usize) -> u8 {
    if block.is_multiple_of(4) { (block % 251) as u8 } else { FILL }
}

fn fragment(url: &str) -> Result<()> {
    io(url, &format!("write -P {FILL}"), LOAD_MIB..VOLUME_MIB)?;
    let mut qemu = tools::qemu("qemu-io").context("no qemu-io")?;
    qemu.args(["-f", "raw", "-t", "unsafe"]);
    for block in fragmented_blocks().step_by(4) {
        qemu.args(["-c", &format!("aio_write -q -P {} {} 4k", contents(block), block * BLOCK)]);
    }
    process::run(qemu.args(["-c", "aio_flush", url]), WAIT_TIMEOUT).map(drop)
}

fn scan(cluster: &Cluster) -> Result<()> {
    let copy = cluster.scratch().join("copy");
    let mut qemu = tools::qemu_img().context("no qemu-img")?;
    process::run(qemu.args(["convert", "-f", "raw", "-O", "raw", &cluster.url("v")]).arg(&copy), WAIT_TIMEOUT)?;
    let data = fs::read(copy)?;
    let wrong = fragmented_blocks().find(|block| data[block * BLOCK..][..BLOCK] != [contents(*block); BLOCK]);
    ensure!(wrong.is_none(), "block {wrong:?} is wrong");
    Ok(())
}

fn metric(cluster: &Cluster, pool: &str, name: &str) -> Result<f64> {
    let number: u16 = pool.trim_start_matches("pool-").parse()?;
    let (mut socket, mut text) =
        (TcpStream::connect(SocketAddr::new(cluster.portal().ip(), FIRST_POOL_PORT + number))?, String::new());
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    socket.read_to_string(&mut text)?;
    let value = text.lines().find(|line| line.starts_with(name)).and_then(|line| line.rsplit(' ').next());
    Ok(value.with_context(|| format!("no {name}"))?.parse()?)
}

pub(crate) fn kills_during_defragmentation_lose_nothing() -> TestResult {
    skip_if!(no_qemu().or_else(tools::missing_for_own));
    let volumes = Options::with_volumes(&[("v", &format!("{VOLUME_MIB}Mi"))]);
    let mut cluster = Cluster::stopped(Options { pool_size: "384Mi", ..volumes })?;
    let (mut up, log) = (cluster.up_command()?, File::create(cluster.scratch().join("up.log"))?);
    up.arg(format!("--metrics={}", SocketAddr::new(cluster.portal().ip(), METRICS_PORT)));
    let supervisor = Supervisor(up.env("BALLAST_DEFRAG_RATE", "4Mi").stdout(log.try_clone()?).stderr(log).spawn()?);
    cluster.wait_whole(WAIT_TIMEOUT)?;
    fragment(&cluster.url("v"))?;
    let options = LoadOptions { depth: 4, ..LoadOptions::new(cluster.url("v"), 1, LOAD_MIB << 20, cluster.scratch()) };
    let mut load = CheckedLoad::start(&options)?;
    for _ in 0..3 {
        let mut leader = String::new();
        let is_moving = process::wait_until(2 * WAIT_TIMEOUT, || {
            let is_scanned = scan(&cluster).is_ok();
            leader = cluster
                .status()
                .ok()
                .and_then(|status| status.volumes.first()?.leader().map(str::to_owned))
                .unwrap_or_default();
            let value = |name| metric(&cluster, &leader, name).unwrap_or(0.0);
            is_scanned
                && value("ballast_pool_defrag_moved_bytes_total") > 2e6
                && value("ballast_pool_defrag_backlog_bytes") > 0.0
        });
        scan(&cluster)?;
        ensure!(is_moving, "{leader} moves nothing");
        let pid = cluster.kill(&leader)?;
        cluster.wait_replaced(&leader, pid)?;
    }
    load.pause()?;
    load.verify_all()?.expect_clean()?;
    load.finish()?.expect_clean()?;
    scan(&cluster)?;
    drop(supervisor);
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}
