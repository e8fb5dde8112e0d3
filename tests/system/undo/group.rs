//! A writer alternates numbered writes between two volumes, so at any instant their numbers differ by one.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use ballast_test_support::Rng;
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::{runner, tools};

use super::rig::{Session, refuses, snapshot_names, snapshots, volume};

const VOLUMES: [&str; 2] = ["even", "odd"];
const DEFAULT_GROUPS: u64 = 9;
/// A process is killed during every third group snapshot.
const KILL_EVERY: u64 = 3;

#[derive(Default)]
struct Writer {
    acknowledged: AtomicU64,
    stop: AtomicBool,
}

impl Writer {
    fn run(&self, urls: &[String], scratch: &Path) -> Result<()> {
        let mut sessions = urls.iter().map(|url| Session::open(url)).collect::<Result<Vec<_>>>()?;
        let file = scratch.join("number");
        for number in (0..).take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            fs::write(&file, format!("{number:016}"))?;
            sessions[number as usize % 2].run(&format!("write -s {} 0 4096", file.display()))?;
            self.acknowledged.store(number, Ordering::Relaxed);
        }
        Ok(())
    }

    fn wait_for_progress(&self) -> Result<()> {
        let wanted = self.acknowledged.load(Ordering::Relaxed) + 4;
        let has_progressed = process::wait_until(WAIT_TIMEOUT, || self.acknowledged.load(Ordering::Relaxed) >= wanted);
        ensure!(has_progressed, "the writer is stuck");
        Ok(())
    }
}

/// The number that each volume has in its snapshot `name`.
fn numbers(cluster: &Cluster, name: &str) -> Result<Vec<u64>> {
    let read = |source: &str| {
        volume(cluster, &format!("clone {source} {name} copy"))?;
        let mut command = tools::qemu("qemu-io").context("no qemu-io")?;
        command.args(["--format=raw", "-c", "read -v 0 16", &cluster.url("copy")]);
        // Logins fail until the clone has a leader.
        let mut dump = String::new();
        process::wait_until(WAIT_TIMEOUT, || process::run(&mut command, WAIT_TIMEOUT).map(|text| dump = text).is_ok());
        volume(cluster, "delete --yes copy")?;
        let text = dump.lines().next().and_then(|line| line.split_whitespace().last());
        text.and_then(|text| text.parse().ok()).with_context(|| format!("no number in {name} of {source}: {dump}"))
    };
    VOLUMES.into_iter().map(read).collect()
}

fn has_gap(numbers: &[u64]) -> bool {
    numbers[0].abs_diff(numbers[1]) != 1
}

/// Takes group snapshots, and kills the target, a leader or any pool at a random point of some.
fn take_groups(cluster: &mut Cluster, writer: &Writer, count: u64) -> Result<()> {
    let (mut rng, mut usual) = (Rng::new(count), Duration::ZERO);
    for round in 0..count {
        writer.wait_for_progress()?;
        let victim = if round % KILL_EVERY == 1 {
            let status = cluster.wait_whole(WAIT_TIMEOUT)?;
            let name = match round / KILL_EVERY % 3 {
                0 => status.volume(VOLUMES[rng.index(2)]).and_then(|it| it.leader()).context("no leader")?.to_owned(),
                1 => "target".to_owned(),
                _ => rng.pick(&status.pool_names()).clone(),
            };
            status.pid(&name)
        } else {
            None
        };
        let (began, delay) = (Instant::now(), usual * rng.below(100) as u32 / 100);
        thread::scope(|scope| {
            if let Some(pid) = victim {
                scope.spawn(move || {
                    thread::sleep(delay);
                    process::signal(pid, Signal::KILL);
                });
            }
            volume(cluster, &format!("snapshot group group-{round} even odd"))
        })?;
        usual = if round == 0 { began.elapsed() } else { usual.min(began.elapsed()) };
    }
    Ok(())
}

/// Kills `ballast up` while it has a group's snapshots on record, and expects all of them or none.
fn kill_the_coordinator(cluster: &mut Cluster) -> Result<()> {
    let record = cluster.data_dir().join("groups/pending.json");
    let earlier = fs::read(&record).ok();
    let mut command = cluster.ballast(&["volume", "snapshot", "group", "torn", "even", "odd"])?;
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let began = Instant::now();
    while fs::read(&record).ok() == earlier && child.try_wait()?.is_none() && began.elapsed() < WAIT_TIMEOUT {
        thread::yield_now();
    }
    cluster.kill_everything()?;
    child.wait()?;
    cluster.up()?;
    let has = |name| Ok::<_, anyhow::Error>(snapshot_names(cluster, name)?.contains(&"torn".to_owned()));
    ensure!(has("even")? == has("odd")?, "a part of a group is listed");
    if !has("even")? {
        volume(cluster, "snapshot group torn even odd")?;
    }
    refuses(cluster, "snapshot group torn even odd", "already exists")
}

pub(crate) fn no_gap() -> Result<()> {
    let count = std::env::var("BALLAST_GROUPS").map_or(Ok(DEFAULT_GROUPS), |count| count.parse())?;
    runner::allow(Duration::from_secs(10 * count));
    let mut cluster = Cluster::start(Options::with_volumes(&VOLUMES.map(|name| (name, "1Mi"))))?;
    refuses(&cluster, "snapshot group twice even even", "different volumes")?;
    refuses(&cluster, "snapshot group unknown even third", "there is no volume third")?;
    let (writer, urls, scratch) =
        (Writer::default(), VOLUMES.map(|name| cluster.url(name)), cluster.scratch().to_owned());
    thread::scope(|scope| {
        let writing = scope.spawn(|| writer.run(&urls, &scratch));
        let result =
            separate_snapshots_have_a_gap(&cluster, &writer).and_then(|()| take_groups(&mut cluster, &writer, count));
        writer.stop.store(true, Ordering::Relaxed);
        writing.join().map_err(|_| anyhow!("the writer has panicked"))?.and(result)
    })?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    kill_the_coordinator(&mut cluster)?;

    let [even, odd] = VOLUMES.map(|name| snapshots(&cluster, name));
    let groups = |list: Vec<serde_json::Value>| {
        let members = list.into_iter().filter(|it| it["name"].as_str().is_some_and(|name| name.starts_with("group-")));
        members.map(|it| (it["name"].clone(), it["taken_ms"].clone())).collect::<Vec<_>>()
    };
    let (even, odd) = (groups(even?), groups(odd?));
    ensure!(even == odd && even.len() as u64 == count, "{even:?}\n{odd:?}");
    let mut last = 0;
    for round in 0..count {
        let numbers = numbers(&cluster, &format!("group-{round}"))?;
        ensure!(!has_gap(&numbers) && numbers[0] > last, "group {round} has the writes {numbers:?}, after {last}");
        last = numbers[0];
    }
    print!("({count} groups in {last} writes) ");
    Ok(())
}

fn separate_snapshots_have_a_gap(cluster: &Cluster, writer: &Writer) -> Result<()> {
    for round in 0..50 {
        writer.wait_for_progress()?;
        for name in VOLUMES {
            volume(cluster, &format!("snapshot create {name} separate-{round}"))?;
        }
        if has_gap(&numbers(cluster, &format!("separate-{round}"))?) {
            return Ok(());
        }
    }
    Err(anyhow!("the check finds no gap in separate snapshots either"))
}
