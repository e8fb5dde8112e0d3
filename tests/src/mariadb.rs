//! A private MariaDB server, and a writer that tracks which rows were committed.
//!
//! The server listens only on a Unix socket in the test's directory. It uses the default durability settings, so an
//! acknowledged COMMIT has been flushed.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ballast_test_support::Rng;
use tempfile::TempDir;

use crate::process::{self, Signal, WAIT_TIMEOUT};
use crate::runner::leave_evidence;
use crate::{scratch, tools};

/// The reason to skip, if MariaDB or sysbench is not installed.
pub fn lacking() -> Option<String> {
    tools::missing(&["mariadbd", "mariadb-install-db", "mariadb", "sysbench"])
}

/// A running server. Killed when dropped.
pub struct Server {
    dir: TempDir,
    daemon: Child,
}

impl Server {
    /// Initialises a data directory, which must not exist yet.
    pub fn install(data: &Path) -> Result<()> {
        // A starting server deletes every temporary table in its tmpdir, including those of other servers.
        let tmpdir = scratch::directory()?;
        let mut command = process::bound("mariadb-install-db");
        command.args(["--no-defaults", "--user=root", "--auth-root-authentication-method=normal", "--skip-test-db"]);
        command.arg(format!("--datadir={}", data.display())).arg(format!("--tmpdir={}", tmpdir.path().display()));
        process::run(&mut command, 4 * WAIT_TIMEOUT).map(drop)
    }

    /// Starts a server and waits until it has recovered and accepts queries. `options` can relax its durability
    /// settings.
    pub fn start(data: &Path, options: &[&str]) -> Result<Self> {
        let dir = scratch::directory()?;
        let log = File::create(dir.path().join("log"))?;
        let mut command = process::bound(tools::find("mariadbd").context("mariadbd is not installed")?);
        command.args(["--no-defaults", "--user=root", "--skip-networking", "--innodb-buffer-pool-size=64M"]);
        command.args(options).arg("--datadir").arg(data).arg("--tmpdir").arg(dir.path());
        command.arg("--socket").arg(dir.path().join("socket")).arg("--pid-file").arg(dir.path().join("pid"));
        let daemon = command.stdout(log.try_clone()?).stderr(log).spawn().context("cannot start mariadbd")?;
        let server = Self { dir, daemon };
        let is_ready = || server.sql("SELECT 1").is_ok();
        if !process::wait_until(2 * WAIT_TIMEOUT, || !process::alive(server.daemon.id()) || is_ready()) || !is_ready() {
            bail!("mariadbd does not respond\n{}", server.log());
        }
        let flushes = server.sql("SELECT @@innodb_flush_log_at_trx_commit")?;
        ensure!(!options.is_empty() || flushes.trim() == "1", "this mariadbd does not flush each COMMIT by itself");
        Ok(server)
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("socket")
    }

    fn log(&self) -> String {
        process::tail(&self.dir.path().join("log"), 40)
    }

    fn client(&self) -> Command {
        let mut command = process::bound("mariadb");
        command.args(["--no-defaults", "--user=root", "--batch", "--skip-column-names", "--unbuffered", "--socket"]);
        command.arg(self.socket());
        command
    }

    /// Runs SQL statements and returns their results, one row per line.
    pub fn sql(&self, statements: &str) -> Result<String> {
        process::run(self.client().arg("--execute").arg(statements), 2 * WAIT_TIMEOUT)
    }

    /// The sysbench read/write OLTP workload. `step` is `prepare`, or `run`, which continues until it is killed.
    pub fn sysbench(&self, step: &str, tables: u32, rows: u32) -> Command {
        let mut command = process::bound("sysbench");
        command.args(["oltp_read_write", "--db-driver=mysql", "--mysql-user=root", "--mysql-db=sbtest"]);
        command.arg(format!("--mysql-socket={}", self.socket().display()));
        command.args([format!("--tables={tables}"), format!("--table-size={rows}")]);
        command.args(["--threads=4", "--time=0", step]);
        command
    }

    /// Shuts the server down cleanly.
    pub fn stop(mut self) -> Result<()> {
        process::signal(self.daemon.id(), Signal::TERM);
        process::wait_until(2 * WAIT_TIMEOUT, || !process::alive(self.daemon.id()));
        let ended = self.daemon.try_wait()?;
        ensure!(ended.is_some_and(|status| status.success()), "mariadbd did not stop well: {ended:?}\n{}", self.log());
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        leave_evidence(self.log());
        let _may_have_exited = self.daemon.kill();
        // A server that is blocked on a hung disk exits only once the disk is disconnected.
        process::wait_until(Duration::from_secs(10), || !matches!(self.daemon.try_wait(), Ok(None)));
    }
}

/// The expected contents of a table to which rows are committed one at a time.
pub struct Ledger {
    seed: u64,
    committed: Vec<u64>,
    next: u64,
}

impl Ledger {
    /// Creates the table.
    pub fn create(server: &Server, seed: u64) -> Result<Self> {
        // `number` has no unique key, so that a duplicate row would be visible.
        let columns = "id BIGINT AUTO_INCREMENT PRIMARY KEY, number BIGINT NOT NULL, note VARCHAR(200) NOT NULL";
        server.sql(&format!("CREATE DATABASE ledger; CREATE TABLE ledger.entries ({columns}) ENGINE=InnoDB"))?;
        Ok(Self { seed, committed: Vec::new(), next: 1 })
    }

    /// The number of rows committed, as of the last comparison.
    pub fn len(&self) -> usize {
        self.committed.len()
    }

    /// Whether no committed rows have been recorded.
    pub fn is_empty(&self) -> bool {
        self.committed.is_empty()
    }

    /// Starts a writer that commits further rows.
    pub fn write(&self, server: &Server) -> Result<Writer> {
        let mut client = server.client().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let (mut statements, responses) = (client.stdin.take().context("no stdin")?, client.stdout.take());
        let mut responses = BufReader::new(responses.context("no stdout")?).lines();
        let (seed, first) = (self.seed, self.next);
        let longest = Arc::new(AtomicU64::new(0));
        let acknowledged = Arc::new(AtomicU64::new(first - 1));
        let (progress, pause) = (acknowledged.clone(), longest.clone());
        let thread = std::thread::spawn(move || {
            let mut last = Instant::now();
            for number in first.. {
                // The client exits on the first error, so it returns the number only after a successful COMMIT.
                let insert =
                    format!("INSERT INTO ledger.entries (number, note) VALUES ({number}, '{}')", note(seed, number));
                let sent = writeln!(statements, "START TRANSACTION; {insert}; COMMIT; SELECT {number};");
                if sent.is_err() || responses.next().and_then(Result::ok) != Some(number.to_string()) {
                    return;
                }
                progress.store(number, Ordering::SeqCst);
                pause.fetch_max(last.elapsed().as_millis() as u64, Ordering::Relaxed);
                last = Instant::now();
            }
        });
        Ok(Writer { client, thread: Some(thread), first, acknowledged, longest })
    }

    /// Stops the writer and compares the table with the acknowledged commits. The row that was in flight may be either
    /// complete or absent.
    pub fn compare(&mut self, server: &Server, writer: Writer) -> Result<()> {
        let (first, acknowledged) = writer.end();
        self.committed.extend(first..=acknowledged);
        let in_flight = acknowledged + 1;
        self.next = in_flight + 1;

        let mut found = Vec::new();
        for row in server.sql("SELECT number, note FROM ledger.entries ORDER BY id")?.lines() {
            let (number, text) = row.split_once('\t').with_context(|| format!("an odd row: {row:?}"))?;
            let number = number.parse()?;
            ensure!(text == note(self.seed, number), "row {number} holds {text:?}");
            found.push(number);
        }
        if found.last() == Some(&in_flight) {
            self.committed.push(in_flight);
        }
        if found != self.committed {
            let differs = found.iter().zip(&self.committed).position(|(one, other)| one != other);
            let from = differs.unwrap_or_else(|| found.len().min(self.committed.len())).saturating_sub(2);
            let part = |rows: &[u64]| rows.iter().skip(from).take(8).copied().collect::<Vec<_>>();
            bail!(
                "the table holds {} rows, {} were committed; from place {from} on it has {:?} instead of {:?}",
                found.len(),
                self.committed.len(),
                part(&found),
                part(&self.committed)
            );
        }
        Ok(())
    }
}

/// The text of a row: 16 to 128 hexadecimal digits derived from the seed and row number.
fn note(seed: u64, number: u64) -> String {
    let mut random = Rng::new(seed ^ number.rotate_left(32));
    (0..=random.below(8)).map(|_| format!("{:016x}", random.next_u64())).collect()
}

/// Commits rows one by one until its server ends.
pub struct Writer {
    client: Child,
    thread: Option<JoinHandle<()>>,
    first: u64,
    acknowledged: Arc<AtomicU64>,
    longest: Arc<AtomicU64>,
}

impl Writer {
    /// The longest time between two acknowledged commits.
    pub fn longest_pause(&self) -> Duration {
        Duration::from_millis(self.longest.load(Ordering::Relaxed))
    }

    /// Waits until `more` further rows have been committed.
    pub fn wait_progress(&self, more: u64, limit: Duration) -> Result<()> {
        let from = self.acknowledged.load(Ordering::SeqCst);
        let has_progressed = || self.acknowledged.load(Ordering::SeqCst) >= from + more;
        ensure!(
            process::wait_until(limit, has_progressed),
            "the database has stalled: fewer than {more} commits in {limit:?}"
        );
        Ok(())
    }

    /// Stops the writer, and returns the first and last acknowledged row numbers.
    fn end(mut self) -> (u64, u64) {
        self.halt();
        (self.first, self.acknowledged.load(Ordering::SeqCst))
    }

    fn halt(&mut self) {
        let _may_have_exited = self.client.kill();
        let _reaped = self.client.wait();
        if let Some(thread) = self.thread.take() {
            let _ended = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.halt();
    }
}
