//! A MariaDB whose files lie on a volume: under load targets and pools are killed, then the machine it runs on loses its power.
//! After its recovery every row is there whose COMMIT was answered, once, and no other.
//!
//! `SOAK_SECONDS` (60) says for how long, `SOAK_SEED` which order (`src/injection.rs`); `tests/soak.sh` is the long form. The loss of
//! power is honest ([`Mounted::cut`]): the initiator dies first, so what only caches knew is gone. The first test shows that.

use std::fs::{self, File};
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::disk::Disk;
use ballast_tests::injection::Campaign;
use ballast_tests::mariadb::{self, Ledger, Server};
use ballast_tests::mounted::{self, Kind, Mounted};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::tgt::Tgt;
use ballast_tests::{skip_if, tools};

const VOLUME: &str = "database";
const TABLES: u32 = 2;
const ROWS: u32 = 2000;

pub(crate) const TESTS: &[Test] = &[
    ("rows_that_were_not_flushed_are_missed", rows_that_were_not_flushed_are_missed),
    ("answered_rows_survive_kills_and_power_loss", answered_rows_survive_kills_and_power_loss),
    ("the_check_for_a_rewind_tells_a_dropped_table", the_check_for_a_rewind_tells_a_dropped_table),
];

/// A server that leaves its log to the page cache would lose nothing by `kill -9`, but by a loss of power; and the comparison
/// tells. On a foreign target, so that it says something of the test only.
fn rows_that_were_not_flushed_are_missed() -> TestResult {
    skip_if!(mounted::lacking().or_else(mariadb::lacking).or_else(|| tools::missing(&["tgtd", "tgtadm"])));
    let careless =
        ["--innodb-flush-log-at-trx-commit=2", "--innodb-flush-log-at-timeout=2700", "--innodb-log-file-buffering=ON"];
    let tgt = Tgt::start(512 << 20, None, None)?;
    let mounted = Mounted::format(&tgt.url(), Kind::Ext4)?;
    let data = mounted.path().join("data");
    Server::install(&data)?;
    let server = Server::start(&data, &careless)?;
    let mut ledger = Ledger::create(&server, 1)?;
    let writer = ledger.write(&server)?;
    writer.wait_progress(500, WAIT_TIMEOUT)?;
    mounted.cut();
    drop(server);
    drop(mounted);
    let mounted = Mounted::again(&tgt.url(), Kind::Ext4)?;
    let server = Server::start(&mounted.path().join("data"), &[])?;
    let Err(missed) = ledger.compare(&server, writer) else {
        bail!("{} rows that were never flushed have survived: something has written them back", ledger.len())
    };
    println!("database: without flushes {missed:#}");
    server.stop()?;
    mounted.close()?;
    Ok(Outcome::Passed)
}

/// Every table is in order, and no transaction of sysbench was done by half: each deletes a row and inserts another.
fn check_tables(server: &Server) -> Result<()> {
    let tables = (1..=TABLES).map(|number| format!("sbtest.sbtest{number}"));
    for table in tables.clone().chain(["ledger.entries".to_owned()]) {
        let verdict = server.sql(&format!("CHECK TABLE {table} EXTENDED"))?;
        ensure!(verdict.lines().all(|line| line.ends_with("\tstatus\tOK")), "{table} is damaged: {verdict}");
    }
    for table in tables {
        let count = server.sql(&format!("SELECT COUNT(*) FROM {table}"))?;
        ensure!(count.trim() == ROWS.to_string(), "{table} holds {} rows instead of {ROWS}", count.trim());
    }
    Ok(())
}

/// It ends when its threads have no connection after 30 s, so no fault is injected before they do.
fn sysbench(server: &Server, cluster: &Cluster) -> Result<Child> {
    let path = cluster.scratch().join("sysbench.log");
    let log = File::create(&path)?;
    let run = server.sysbench("run", TABLES, ROWS).stdout(log.try_clone()?).stderr(log).spawn();
    let mut run = run.context("cannot start sysbench")?;
    let started = || fs::read_to_string(&path).is_ok_and(|said| said.contains("Threads started!"));
    if !process::wait_until(WAIT_TIMEOUT, started) {
        _ = run.kill();
        _ = run.wait();
        bail!("sysbench does not start\n{}", process::tail(&path, 20));
    }
    Ok(run)
}

/// A round: load and faults, then the loss of power. Returns the longest time from one answered COMMIT to the next.
fn round(
    campaign: &mut Campaign,
    cluster: &mut Cluster,
    mounted: Mounted,
    server: Server,
    ledger: &mut Ledger,
) -> Result<(Mounted, Server, Duration)> {
    let writer = ledger.write(&server)?;
    let mut load = sysbench(&server, cluster)?;
    for _ in 0..=campaign.random.below(3) {
        writer.wait_progress(20, WAIT_TIMEOUT)?;
        let what = campaign.choose();
        campaign.inject(cluster, VOLUME, what)?;
        writer.wait_progress(20, WAIT_TIMEOUT).with_context(|| campaign.place(what))?;
        campaign.breathe();
    }
    if !matches!(load.try_wait(), Ok(None)) {
        bail!("sysbench has ended by itself\n{}", process::tail(&cluster.scratch().join("sysbench.log"), 20));
    }
    // The target may die at that moment too, or with it all that there is.
    let also = campaign.random.below(3);
    let killed = if also == 1 { Some(cluster.kill("target")?) } else { None };
    mounted.cut();
    drop(server);
    load.kill()?;
    load.wait()?;
    if also == 2 {
        cluster.kill_everything()?;
        cluster.up()?;
    }
    if let Some(pid) = killed {
        cluster.wait_replaced("target", pid)?;
    }
    let kind = mounted.kind();
    drop(mounted);

    let pause = writer.longest_pause();
    let mounted = Mounted::again(&cluster.url(VOLUME), kind)?;
    let server = Server::start(&mounted.path().join("data"), &[])?;
    ledger.compare(&server, writer)?;
    check_tables(&server)?;
    Ok((mounted, server, pause))
}

fn answered_rows_survive_kills_and_power_loss() -> TestResult {
    skip_if!(mounted::lacking().or_else(mariadb::lacking));
    let mut campaign = Campaign::from_environment("SOAK", 60)?;
    let kind = if campaign.random.below(2) == 0 { Kind::Ext4 } else { Kind::Xfs };
    println!("database: on {}, {} (that, before tests/soak.sh, does the same again)", kind.name(), campaign.settings());
    let mut cluster = Cluster::start(Options::with_volumes(&[(VOLUME, "1Gi")]))?;
    let mut mounted = Mounted::format(&cluster.url(VOLUME), kind)?;
    let data = mounted.path().join("data");
    Server::install(&data)?;
    let mut server = Server::start(&data, &[])?;
    let mut ledger = Ledger::create(&server, campaign.seed())?;
    server.sql("CREATE DATABASE sbtest")?;
    process::run(&mut server.sysbench("prepare", TABLES, ROWS), 2 * WAIT_TIMEOUT)?;
    let (mut rounds, mut longest) = (0, Duration::ZERO);
    while !campaign.is_over() {
        rounds += 1;
        let after = round(&mut campaign, &mut cluster, mounted, server, &mut ledger);
        let pause;
        (mounted, server, pause) = after.with_context(|| format!("round {rounds}, {}", campaign.settings()))?;
        longest = longest.max(pause);
    }
    println!(
        "database: {rounds} losses of power, all {} answered rows are there; longest pause between two {} ms",
        ledger.len(),
        longest.as_millis()
    );
    server.stop()?;
    mounted.close()?;
    Disk::attach(&cluster.url(VOLUME))?.check(kind)?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

fn the_check_for_a_rewind_tells_a_dropped_table() -> TestResult {
    skip_if!(mariadb::lacking().or_else(|| tools::missing(&["qemu-img", "mkfs.ext4", "debugfs"])));
    let scratch = ballast_tests::scratch::directory()?;
    let (root, image) = (scratch.path().join("root"), scratch.path().join("image"));
    fs::create_dir(&root)?;
    Server::install(&root.join("mysql"))?;
    for (statements, verdict) in
        [("CREATE DATABASE shop; CREATE TABLE shop.orders SELECT 1", 0), ("DROP TABLE shop.orders", 1)]
    {
        let server = Server::start(&root.join("mysql"), &[])?;
        server.sql(statements)?;
        server.stop()?;
        let mut mkfs = process::bound(tools::find("mkfs.ext4").context("no mkfs.ext4")?);
        process::run(mkfs.args(["-q", "-F", "-d"]).args([&root, &image]).arg("400M"), WAIT_TIMEOUT)?;
        let mut check = process::bound(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/check-database.sh"));
        check.args(["mysql", "mysql", "shop", "SELECT count(*) > 0 FROM orders"]).env("BALLAST_REWIND_URL", &image);
        let output = process::run_any(&mut check, 4 * WAIT_TIMEOUT)?;
        ensure!(output.status.code() == Some(verdict), "after {statements}: {output:?}");
    }
    Ok(Outcome::Passed)
}
