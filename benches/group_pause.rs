//! Measures how long a group snapshot of eight volumes delays their writes. See `benches/README.md`.

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use ballast_tests::bench::{Measured, prefill, random_io};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{self, Outcome, TestResult};

const VOLUMES: [&str; 8] = ["v0", "v1", "v2", "v3", "v4", "v5", "v6", "v7"];
const SPAN: u64 = 16 << 20;
const ROUNDS: usize = 15;
/// The load warms up for half a second, and then measures for one.
const COMMAND_AT: Duration = Duration::from_millis(900);

fn main() -> ExitCode {
    runner::main(&[("group_pause", group_pause)])
}

fn volume(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    process::run(&mut cluster.ballast(&[&["volume"], arguments].concat())?, WAIT_TIMEOUT).map(drop)
}

/// Runs a command while each volume has one random write of 4 KiB in flight.
fn measure(cluster: &Cluster, arguments: &[&str]) -> Result<Vec<Measured>> {
    thread::scope(|scope| {
        let urls = VOLUMES.map(|name| cluster.url(name));
        let loads = urls.map(|url| scope.spawn(move || random_io(&url, "randwrite", SPAN, 1, 1)));
        thread::sleep(COMMAND_AT);
        volume(cluster, arguments)?;
        loads.into_iter().map(|load| load.join().map_err(|_| anyhow!("a load has panicked"))?).collect()
    })
}

fn print(what: &str, values: impl Iterator<Item = f64>) {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    print!("\n  {what}: {:.2} ({:.2} to {:.2}) ", values[values.len() / 2], values[0], values[values.len() - 1]);
}

/// A volume's slowest write is an upper bound on its pause. The control shows what the machine adds.
fn group_pause() -> TestResult {
    let cluster = Cluster::start(Options::with_volumes(&VOLUMES.map(|name| (name, "16Mi"))))?;
    for name in VOLUMES {
        prefill(&cluster.url(name), SPAN)?;
    }
    let (mut group, mut control) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        control.push(measure(&cluster, &["list"])?);
        group.push(measure(&cluster, &[&["snapshot", "group", &format!("round-{round}")], &VOLUMES[..]].concat())?);
    }
    let ratio = |volume: &Measured| volume.max_us / volume.p50_us;
    for (what, rounds) in [("with a group snapshot", group), ("control, with `volume list`", control)] {
        print!("\n{what}; median (range)");
        print("median write latency, ms", rounds.iter().flatten().map(|volume| volume.p50_us / 1000.0));
        print("a volume's slowest write, ms", rounds.iter().flatten().map(|volume| volume.max_us / 1000.0));
        print("a volume's slowest write / its median", rounds.iter().flatten().map(ratio));
        print("the worst of the eight", rounds.iter().map(|round| round.iter().map(ratio).fold(0.0, f64::max)));
    }
    Ok(Outcome::Passed)
}
