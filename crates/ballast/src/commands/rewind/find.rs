//! `ballast volume rewind --find`
//!
//! The history stays frozen however the search ends: the user has yet to rewind, or to search again.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use ballast_api::rewind::Timeline;
use ballast_input::time;
use ballast_local::protocol;
use ballast_local::report::ClonePurpose;
use ballast_overview::rewind::{Bisection, Outcome, Step, Verdict};
use serde::Serialize;

use super::check::Check;
use super::clone::ServedClone;
use super::{Volume, check_order};
use crate::cli::rewind::SearchArgs;
use crate::commands::StopSignals;
use crate::output::{Format, show};

/// How long to wait for the next second to enter the history. It never does while recording is paused.
const NEXT_SECOND_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(200);

/// The JSON of a search.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    outcome: Outcome,
    checks: Vec<Checked>,
    rewind_command: Option<String>,
    release_command: String,
}

#[derive(Serialize)]
struct Checked {
    time_s: u64,
    verdict: Verdict,
}

struct Search<'a> {
    volume: &'a Volume,
    script: &'a str,
    args: &'a SearchArgs,
    signals: StopSignals,
}

fn remark(line: &str) {
    _ = writeln!(std::io::stderr(), "{line}");
}

pub(super) async fn run(volume: &Volume, script: &str, args: &SearchArgs, output: Format) -> anyhow::Result<()> {
    ensure!(!script.trim().is_empty(), "--find needs a command");
    check_order(args.from, args.until)?;
    let _lock = volume.lock_search().await?;
    let mut search = Search { volume, script, args, signals: StopSignals::new()? };
    protocol::freeze_history(&volume.dir, volume.name.clone(), true).await?;
    let result = search.bisect().await;
    if let Err(error) = protocol::delete_search_clone(&volume.dir, volume.name.clone()).await {
        tracing::warn!(%error, "the last clone may remain; the next --find or --release deletes it");
    }
    let report = result.map_err(|error| anyhow!("{error}\n{}", volume.suggest_release()))?;
    show(&report, output, |report| text(volume, report.outcome))?;
    ensure!(report.outcome.found().is_some(), "the search found no second to rewind to");
    Ok(())
}

fn text(volume: &Volume, outcome: Outcome) -> String {
    let mut parts = vec![outcome.to_string()];
    if let Some(second) = outcome.found() {
        let flags = format!("--open {}", time::format(second));
        parts.push(volume.suggest("to open the last good second as a clone", "rewind", &flags));
        parts.push(volume.suggest_rewind(second));
    }
    parts.push(volume.suggest_release());
    parts.join("\n") + "\n"
}

impl Search<'_> {
    async fn bisect(&mut self) -> anyhow::Result<Report> {
        let (volume, timeline) = (self.volume, self.timeline().await?);
        let mut bisection = Bisection::new(&timeline.available, Some(&timeline.seconds));
        remark(&format!("history of volume {} frozen; checks expected: {}", volume.name, bisection.expected_checks()));
        let mut checks = Vec::new();
        let outcome = loop {
            let time_s = match bisection.step() {
                Step::Check(second) => second,
                Step::Done(outcome) => break outcome,
            };
            let verdict = self.check(time_s).await?;
            remark(&format!("{} {verdict}", time::format(time_s)));
            bisection.record(verdict);
            checks.push(Checked { time_s, verdict });
        };
        let rewind_command = outcome.found().map(|to| volume.command("rewind", &format!("--to {}", time::format(to))));
        Ok(Report { outcome, checks, rewind_command, release_command: volume.command("rewind", "--release") })
    }

    /// The seconds to search. Only the next second shows an accident that happened in this one.
    async fn timeline(&self) -> anyhow::Result<Timeline> {
        let fetch = || protocol::timeline(&self.volume.dir, self.volume.name.clone());
        let mut timeline = fetch().await?;
        let (newest, began) = (self.args.until.unwrap_or(timeline.now_s + 1), Instant::now());
        while timeline.available.last().is_none_or(|(_, last)| *last < newest) && began.elapsed() < NEXT_SECOND_TIMEOUT
        {
            tokio::time::sleep(POLL).await;
            timeline = fetch().await?;
        }
        Ok(timeline.between(self.args.from, self.args.until))
    }

    async fn check(&mut self, second: u64) -> anyhow::Result<Verdict> {
        let dir = &self.volume.dir;
        let stopped = |signal| anyhow!("stopped by {signal}");
        // No signal interrupts this, because the clone could then appear after the cleanup.
        let name = protocol::clone_at(dir, self.volume.name.clone(), second, ClonePurpose::Search).await?;
        let clone = tokio::select! {
            signal = self.signals.next() => return Err(stopped(signal)),
            clone = ServedClone::wait(dir, name) => clone?,
        };
        let mut check = Check::start(self.script, dir, &clone, second)?;
        let verdict = tokio::select! {
            signal = self.signals.next() => Err(stopped(signal)),
            verdict = check.verdict(Duration::from_secs(self.args.check_timeout)) => verdict,
        };
        check.stop().await;
        let verdict = verdict?;
        if verdict == Verdict::Bad {
            ensure_usable(self.volume, &clone).await?;
        }
        Ok(verdict)
    }
}

/// A check also fails if its clone does. Calling that second bad would suggest a rewind that loses good data.
async fn ensure_usable(volume: &Volume, clone: &ServedClone) -> anyhow::Result<()> {
    let status = protocol::detailed_status(&volume.dir).await?.report;
    let report = status.volumes.iter().find(|one| one.name == clone.name.as_str() && one.target_state == "online");
    let report = report.ok_or_else(|| anyhow!("the clone went offline during its check; see `ballast status`"))?;
    let mut pools = status.pools.iter().filter(|pool| report.replicas.iter().any(|replica| replica.pool == pool.name));
    if let Some(full) = pools.find(|pool| pool.read_only == Some(true)) {
        // Not an error, because a check that only reads still works.
        tracing::warn!("{} is full, so a check that writes to its clone fails even for a good second", full.name);
    }
    Ok(())
}
