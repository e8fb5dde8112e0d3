//! A real Prometheus scrapes the pools and the target of `ballast up --metrics`.

mod prometheus;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{skip_if, tools};

use self::prometheus::{Prometheus, get};

const TARGET_PORT: u16 = 19_500;
const FIRST_POOL_PORT: u16 = 19_510;

pub(crate) const TESTS: &[Test] = &[
    ("prometheus_sees_io_a_lost_pool_and_a_rebuild", prometheus_sees_io_a_lost_pool_and_a_rebuild),
    ("a_port_in_use_does_not_stop_io", a_port_in_use_does_not_stop_io),
];

/// A child that gets SIGTERM when it is dropped.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        process::signal(self.0.id(), Signal::TERM);
        _ = self.0.wait();
    }
}

fn no_qemu() -> Option<String> {
    tools::qemu_img().is_none().then(|| "no qemu-io that knows iSCSI (scripts/install-tools.sh)".to_owned())
}

/// Rebuilds are slow enough to outlast the test.
fn cluster() -> Result<Cluster> {
    let volumes = Options::with_volumes(&[("v", "64Mi")]);
    Cluster::stopped(Options { pool_size: "384Mi", rebuild_rate: Some("64Ki"), ..volumes })
}

fn address(cluster: &Cluster, port: u16) -> SocketAddr {
    SocketAddr::new(cluster.portal().ip(), port)
}

fn up(cluster: &mut Cluster) -> Result<Background> {
    let log = File::create(cluster.scratch().join("up.log"))?;
    let mut command = cluster.up_command()?;
    command.arg(format!("--metrics={}", address(cluster, TARGET_PORT))).stdout(log.try_clone()?).stderr(log);
    let running = Background(command.spawn()?);
    cluster.wait_whole(WAIT_TIMEOUT)?;
    Ok(running)
}

fn io(cluster: &Cluster, volume: &str, command: &str) -> Result<()> {
    let mut qemu = tools::qemu("qemu-io").context("no qemu-io")?;
    process::run(qemu.args(["-f", "raw", "-c", command, &cluster.url(volume)]), WAIT_TIMEOUT).map(drop)
}

fn prometheus_sees_io_a_lost_pool_and_a_rebuild() -> TestResult {
    skip_if!(no_qemu().or_else(|| tools::missing(&["prometheus"])));
    let mut cluster = cluster()?;
    let ports =
        [("target", TARGET_PORT), ("0", FIRST_POOL_PORT), ("1", FIRST_POOL_PORT + 1), ("2", FIRST_POOL_PORT + 2)];
    let prometheus = Prometheus::start(cluster.scratch(), &ports.map(|(job, port)| (job, address(&cluster, port))))?;
    let _running = up(&mut cluster)?;
    io(&cluster, "v", "write 0 4M")?;
    io(&cluster, "v", "read 0 1M")?;
    process::run(&mut cluster.ballast(&["pool", "scrub", "start"])?, WAIT_TIMEOUT)?;

    prometheus.expect("sum(up)", 4)?;
    prometheus.expect("ballast_volume_written_bytes_total{volume='v'} >= bool 4 * 2^20", 1)?;
    prometheus.expect("ballast_volume_read_bytes_total{volume='v'} >= bool 2^20", 1)?;
    prometheus.expect("ballast_volume_used_bytes{volume='v'}", 4 << 20)?;
    prometheus.expect("openebs_size_of_volume * 1024", 64)?;
    prometheus.expect("count(ballast_pool_allocated_bytes >= 4 * 2^20 < ballast_pool_capacity_bytes)", 3)?;
    prometheus.expect("count(ballast_pool_info{pool='pool-1', job='1'})", 1)?;
    prometheus.expect("count(ballast_scrub_last_unrepaired_blocks == 0)", 3)?;
    prometheus.expect("ballast_volume_tolerated_losses", 1)?;

    a_lost_pool_shows(&mut cluster, &prometheus)?;
    a_rebuild_shows(&mut cluster, &prometheus)?;
    Ok(Outcome::Passed)
}

fn a_lost_pool_shows(cluster: &mut Cluster, prometheus: &Prometheus) -> Result<()> {
    let status = cluster.wait_whole(WAIT_TIMEOUT)?;
    let follower = status.volumes[0].replicas.iter().find(|replica| replica.role == "follower");
    let pool = &follower.context("no follower")?.pool;
    let (home, away) = (cluster.data_dir().join("pools").join(pool), cluster.scratch().join(pool));
    fs::rename(&home, &away)?;
    cluster.kill(pool)?;
    io(cluster, "v", "write 8M 1M")?;
    prometheus.expect("sum(ballast_replica_state{state='unreachable'})", 1)?;
    prometheus.expect("count(ballast_replica_lag_entries > 0)", 1)?;
    prometheus.expect("ballast_volume_tolerated_losses", 0)?;
    prometheus.expect("count(ballast_pool_info)", 2)?;
    fs::rename(&away, &home)?;
    prometheus.expect("sum(ballast_replica_state{state='current'})", 3)?;
    prometheus.expect("sum(up)", 4)
}

fn a_rebuild_shows(cluster: &mut Cluster, prometheus: &Prometheus) -> Result<()> {
    process::run(&mut cluster.ballast(&["volume", "create", "w", "64Mi", "--replicas", "1"])?, WAIT_TIMEOUT)?;
    // Overwrite it until the log is purged. Otherwise the new replica would replay the log instead.
    (0..6).try_for_each(|_| io(cluster, "w", "write 0 16M"))?;
    prometheus.expect("ballast_volume_used_bytes{volume='w'}", 16 << 20)?;
    let fresh = "ballast_pool_payload_bytes_total >= 96 * 2^20";
    prometheus.expect(
        &format!("count(ballast_replica_allocated_bytes{{volume='w'}} < 64 * 2^20 and on (pool) {fresh})"),
        1,
    )?;
    let mut scale = cluster.ballast(&["volume", "scale", "w", "--replicas", "2"])?;
    let _scaling = Background(scale.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    prometheus.expect("ballast_rebuild_size_bytes{volume='w'} > ballast_rebuild_sent_bytes", 16 << 20)?;
    prometheus.expect("sum(ballast_replica_state{volume='w', state='rebuilding'})", 1)
}

fn a_port_in_use_does_not_stop_io() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = cluster()?;
    let (target, pool) = (address(&cluster, TARGET_PORT), address(&cluster, FIRST_POOL_PORT));
    let taken = [TcpListener::bind(target)?, TcpListener::bind(pool)?];
    let _running = up(&mut cluster)?;
    io(&cluster, "v", "write 0 1M")?;
    drop(taken);
    for (address, name) in [(target, "ballast_volume_state"), (pool, "ballast_pool_info")] {
        let serves = || get(address, "/metrics").is_ok_and(|text| text.contains(name));
        ensure!(process::wait_until(WAIT_TIMEOUT, serves), "{address} does not serve {name} although the port is free");
    }
    let version = process::run(process::bound(tools::ballast()?).arg("--version"), WAIT_TIMEOUT)?;
    let commit = version.split_once("commit ").and_then(|(_, rest)| rest.split_once(',')).context("no commit")?.0;
    let series = format!(
        r#"ballast_build_info{{component="target",version="{}",commit="{commit}",pool_format=""#,
        env!("CARGO_PKG_VERSION")
    );
    ensure!(get(target, "/metrics")?.contains(&series), "the target lacks {series}");
    the_manual_lists_the_targets_series(&get(target, "/metrics")?)?;
    Ok(Outcome::Passed)
}

/// The unit tests of `crates/metrics` do the same for the other processes.
fn the_manual_lists_the_targets_series(text: &str) -> Result<()> {
    let exported: BTreeSet<_> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let mut sections = include_str!("../../../docs/reference/metrics.md").split("\n### ");
    let section = sections.find(|section| section.starts_with("Target series")).context("no such section")?;
    let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split('|').next());
    let listed: BTreeSet<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    ensure!(listed == exported, "only in one of them: {:?}", listed.symmetric_difference(&exported));
    Ok(())
}
