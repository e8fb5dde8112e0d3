//! ext4 and xfs side by side on two volumes, under fio with a checksum in every block, while targets and pools are killed.
//!
//! `SOAK_SECONDS` (60) says for how long, `SOAK_SEED` which order (`src/injection.rs`); `tests/soak.sh` is the long form. The way from
//! the file systems to the target is `src/mounted.rs`; the first test shows on a foreign target that it withstands a kill.

use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::disk::Disk;
use ballast_tests::injection::Campaign;
use ballast_tests::mounted::{self, Kind, Mounted};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::tgt::Tgt;
use ballast_tests::{skip_if, tools};
use serde::Deserialize;

const VOLUMES: [(&str, Kind); 2] = [("journal", Kind::Ext4), ("extents", Kind::Xfs)];

pub(crate) const TESTS: &[Test] = &[
    ("the_way_withstands_a_killed_foreign_target", the_way_withstands_a_killed_foreign_target),
    ("files_survive_kills", files_survive_kills),
];

/// What one or more runs of fio came to.
#[derive(Default)]
struct Load {
    passes: u64,
    longest: Duration,
}

#[derive(Deserialize)]
struct FioOutput {
    jobs: Vec<FioJob>,
}

#[derive(Deserialize)]
struct FioJob {
    read: FioDirection,
    write: FioDirection,
    sync: FioDirection,
}

#[derive(Deserialize)]
struct FioDirection {
    lat_ns: FioLatency,
}

#[derive(Deserialize)]
struct FioLatency {
    max: u64,
}

/// Writes files with a checksum in every block and reads them back, or with `--verify_only` only reads what the same pass has
/// written. Returns the longest time that one read, write or fsync took.
fn fio(mounted: &Mounted, pass: u64, options: &[&str]) -> Result<Duration> {
    let mut command = process::bound("fio");
    command.args(["--name=files", "--thread", "--rw=randwrite", "--bsrange=4k-64k", "--size=24m", "--nrfiles=6"]);
    command.args(["--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0", "--output-format=json"]);
    // In turn past the page cache, many at a time, and through it.
    let way: &[&str] =
        if pass % 2 == 1 { &["--ioengine=libaio", "--iodepth=8", "--direct=1"] } else { &["--ioengine=psync"] };
    command.arg(format!("--randseed={pass}")).arg("--directory").arg(directory(mounted, pass)).args(way).args(options);
    let text =
        mounted.bounded(|| process::run(&mut command, 3 * WAIT_TIMEOUT)).with_context(|| format!("pass {pass}"))?;
    let json = text.find('{').map_or("", |start| &text[start..]);
    let output: FioOutput = serde_json::from_str(json).with_context(|| format!("fio printed no such JSON:\n{text}"))?;
    let all = output.jobs.iter().flat_map(|job| [&job.read, &job.write, &job.sync]);
    Ok(Duration::from_nanos(all.map(|direction| direction.lat_ns.max).max().context("fio ran no job")?))
}

fn directory(mounted: &Mounted, pass: u64) -> std::path::PathBuf {
    mounted.path().join(format!("pass-{pass}"))
}

/// Pass after pass until told to stop. Each has a directory of its own, so that files and space come and go too, and the space is
/// given back to the volume: an UNMAP that is repeated too late would take what was written there since.
fn exercise(mounted: &Mounted, stop: &AtomicBool) -> Result<Load> {
    let mut load = Load::default();
    while !stop.load(Ordering::Relaxed) {
        let pass = load.passes + 1;
        std::fs::create_dir(directory(mounted, pass))?;
        load.longest = load.longest.max(fio(mounted, pass, &["--fsync=64", "--end_fsync=1"])?);
        if load.passes > 0 {
            std::fs::remove_dir_all(directory(mounted, load.passes))?;
            mounted.trim()?;
        }
        load.passes = pass;
    }
    Ok(load)
}

/// Exercises all file systems while `meanwhile` runs. Whatever fails, everybody comes to an end: nothing waits for a cut disk.
fn exercise_while(all: &[Mounted], meanwhile: impl FnOnce() -> Result<()>) -> Result<Vec<Load>> {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let threads: Vec<_> = all.iter().map(|mounted| scope.spawn(|| exercise(mounted, &stop))).collect();
        let injected = meanwhile();
        stop.store(true, Ordering::Relaxed);
        if injected.is_err() {
            all.iter().for_each(Mounted::cut);
        }
        let loads: Vec<Result<Load>> = threads
            .into_iter()
            .zip(all)
            .map(|(thread, mounted)| {
                let load = thread.join().map_err(|_panic| anyhow!("panicked")).flatten();
                load.with_context(|| mounted.kind().name())
            })
            .collect();
        // A file system that failed says more than the fault that waited for it.
        match (injected, loads.into_iter().collect()) {
            (Err(fault), Ok::<Vec<Load>, _>(_)) => Err(fault),
            (Err(fault), Err(load)) => Err(load.context(format!("{fault:#}"))),
            (Ok(()), loads) => loads,
        }
    })
}

/// The file system by itself, then its files, each over a session of its own.
fn check_again(url: &str, kind: Kind, load: &Load) -> Result<()> {
    let disk = Disk::attach(url)?;
    disk.check(kind)?;
    let mounted = disk.mount(kind)?;
    fio(&mounted, load.passes, &["--verify_only"]).context("verification after the remount")?;
    mounted.expect_writable()?;
    mounted.close()
}

/// Would the verification tell? Puts zeroes where fio has written.
fn expect_damage_to_be_noticed(url: &str, kind: Kind, load: &Load) -> Result<()> {
    let mounted = Mounted::again(url, kind)?;
    let file = std::fs::read_dir(directory(&mounted, load.passes))?.next().context("fio has left no file")??.path();
    let file = std::fs::File::options().write(true).open(file)?;
    file.write_all_at(&[0; 4096], 1 << 20)?;
    file.sync_all()?;
    drop(file);
    ensure!(fio(&mounted, load.passes, &["--verify_only"]).is_err(), "fio does not see 4 KiB of zeroes");
    mounted.close()
}

/// So that a failure of the next test is Ballast's and not the initiator's.
fn the_way_withstands_a_killed_foreign_target() -> TestResult {
    skip_if!(mounted::lacking().or_else(|| tools::missing(&["tgtd", "tgtadm"])));
    let mut tgt = Tgt::start(512 << 20, None, None)?;
    let url = tgt.url();
    let all = [Mounted::format(&url, Kind::Ext4)?];
    let loads = exercise_while(&all, || {
        for _ in 0..2 {
            all[0].wait_progress(200, WAIT_TIMEOUT)?;
            tgt.kill()?;
            thread::sleep(Duration::from_secs(1));
            tgt.up()?;
        }
        all[0].wait_progress(200, WAIT_TIMEOUT)
    })?;
    let [mounted] = all;
    mounted.close()?;
    check_again(&url, Kind::Ext4, &loads[0])?;
    expect_damage_to_be_noticed(&url, Kind::Ext4, &loads[0])?;
    Ok(Outcome::Passed)
}

fn files_survive_kills() -> TestResult {
    skip_if!(mounted::lacking());
    let mut campaign = Campaign::from_environment("SOAK", 60)?;
    println!("file_systems: {} (that, before tests/soak.sh, does the same again)", campaign.settings());
    let mut cluster = Cluster::start(Options::with_volumes(&VOLUMES.map(|(name, _)| (name, "512Mi"))))?;
    let urls = VOLUMES.map(|(name, _)| cluster.url(name));
    let all = [Mounted::format(&urls[0], VOLUMES[0].1)?, Mounted::format(&urls[1], VOLUMES[1].1)?];
    let mut faults = 0;
    let loads = exercise_while(&all, || {
        while !campaign.is_over() {
            let what = campaign.choose();
            let (volume, _) = VOLUMES[faults % VOLUMES.len()];
            campaign.inject(&mut cluster, volume, what)?;
            for mounted in &all {
                mounted.wait_progress(100, WAIT_TIMEOUT).with_context(|| campaign.place(what))?;
            }
            campaign.breathe();
            faults += 1;
        }
        Ok(())
    })
    .with_context(|| campaign.settings())?;
    for ((mounted, load), url) in all.into_iter().zip(&loads).zip(&urls) {
        let kind = mounted.kind();
        ensure!(load.passes > 0, "{}: not one pass", kind.name());
        println!(
            "file_systems: {}: {} passes under {faults} faults, longest pause {} ms",
            kind.name(),
            load.passes,
            load.longest.as_millis()
        );
        let checked =
            mounted.expect_writable().and_then(|()| mounted.close()).and_then(|()| check_again(url, kind, load));
        checked.with_context(|| format!("{}, {}", kind.name(), campaign.settings()))?;
    }
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}
