//! Everything that can die is killed at random under a load that knows what every sector must hold.
//!
//! `KILL_SECONDS` (60) says for how long, `KILL_SEED` which order (`src/injection.rs`).

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::injection::{Campaign, ProcessFault};
use ballast_tests::load::{CheckedLoad, LoadOptions, Report, verify_again};
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{skip_if, tools};

const SPAN: u64 = 128 << 20;
const VOLUME: &str = "battered";

pub(crate) const TESTS: &[Test] = &[
    ("answered_writes_survive_kills", answered_writes_survive_kills),
    ("a_foreign_write_is_noticed", a_foreign_write_is_noticed),
];

/// Where the replicas stand, and whether what is wrong stays wrong (data is gone) or was only seen (a stale read).
fn diagnose(cluster: &Cluster, mut load: CheckedLoad) -> String {
    let volumes = cluster.status().map(|status| status.volumes);
    let faults = |report: &Report| report.lost + report.wrong + report.torn;
    let lasting = load.pause().and_then(|paused| Ok(faults(&load.verify_all()?) - faults(&paused)));
    format!("sectors still wrong when all is quiet: {lasting:?}; {volumes:#?}")
}

fn answered_writes_survive_kills() -> TestResult {
    skip_if!(tools::missing_for_own());
    let mut campaign = Campaign::from_environment("KILL", 60)?;
    println!("kill_test: {} (that, before tests/kill-test.sh, does the same again)", campaign.settings());
    let mut cluster = Cluster::start(Options::with_volumes(&[(VOLUME, "256Mi")]))?;
    let options = LoadOptions::new(cluster.url(VOLUME), campaign.seed(), SPAN, cluster.scratch());
    let mut load = CheckedLoad::start(&options)?;
    let mut pauses: BTreeMap<ProcessFault, Vec<f64>> = BTreeMap::new();
    while !campaign.is_over() {
        load.wait_progress(500, WAIT_TIMEOUT)?;
        load.mark()?;
        let what = campaign.choose();
        campaign.inject(&mut cluster, VOLUME, what)?;
        let report = load.wait_progress(200, WAIT_TIMEOUT).with_context(|| campaign.place(what))?;
        if let Err(fault) = report.expect_clean() {
            return Err(fault.context(diagnose(&cluster, load)).context(campaign.place(what)));
        }
        pauses.entry(what).or_default().push(report.gap_since_mark_ms);
        campaign.breathe();
    }
    load.pause()?;
    load.verify_all()?;
    let report = load.finish()?;
    println!("kill_test: {} commands, {} reissued, {} logins", report.ops, report.reissued, report.logins);
    for (what, of) in &pauses {
        let longest = of.iter().copied().fold(0.0, f64::max);
        let mean = of.iter().sum::<f64>() / of.len() as f64;
        println!("kill_test: {what:?} x {}: pause of the load mean {mean:.0} ms, longest {longest:.0} ms", of.len());
    }
    println!(
        "kill_test: errors {}, unanswered {}, lost {}, wrong {}, torn {}; longest command {:.0} ms",
        report.errors, report.stuck, report.lost, report.wrong, report.torn, report.longest_command_ms
    );
    report.expect_clean().with_context(|| campaign.settings())?;
    // The same once more by another process, after everything was down; then the pools by themselves.
    cluster.kill_everything()?;
    cluster.up()?;
    verify_again(&options)?
        .expect_clean()
        .with_context(|| format!("after the last restart, {}", campaign.settings()))?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

/// Shows that the load would tell if Ballast returned something else: another initiator writes one sector.
fn a_foreign_write_is_noticed() -> TestResult {
    skip_if!(tools::missing_for_own());
    let mut cluster = Cluster::start(Options::with_volumes(&[(VOLUME, "64Mi")]))?;
    let options = LoadOptions { depth: 8, ..LoadOptions::new(cluster.url(VOLUME), 1, 16 << 20, cluster.scratch()) };
    let mut load = CheckedLoad::start(&options)?;
    load.wait_progress(2000, WAIT_TIMEOUT)?;
    load.pause()?;
    load.finish()?.expect_clean()?;
    ballast_tests::bench::random_writes(&cluster.url(VOLUME), 16 << 20, 1, 1)?;
    let report = verify_again(&options)?;
    ensure!(!report.ok && report.wrong == 8, "4 KiB of foreign bytes should be 8 wrong sectors: {report:?}");
    cluster.stop()?;
    Ok(Outcome::Passed)
}
