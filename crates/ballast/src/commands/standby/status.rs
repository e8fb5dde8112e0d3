//! `ballast standby status`.

use anyhow::ensure;
use ballast_backup::Traffic;
use ballast_kubectl::text::Table;
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::standby::{Placement, Stage};
use ballast_standby::{Problem, Status, now_ms, rfc3339};
use futures_util::future::try_join_all;
use serde::Serialize;

use super::group::{all, find, is_followed};
use crate::cli::standby::StatusArgs;
use crate::commands::continuous::{connect, names};
use crate::output::show;

/// One group in the JSON output.
#[derive(Serialize)]
struct Report {
    volumes: Vec<VolumeName>,
    instant: Option<String>,
    instant_ms: Option<u64>,
    lag_seconds: Option<u64>,
    earliest: Option<String>,
    rewound_ms: Option<u64>,
    following: bool,
    problem: Option<Problem>,
    is_final: bool,
    traffic: Traffic,
    #[serde(skip)]
    is_promoting: bool,
}

pub(super) async fn run(args: StatusArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.report.read.dir.data_dir)?;
    let mut groups = match &args.name {
        Some(name) => vec![find(&dir, name).await?],
        None => all(&dir).await?,
    };
    groups.retain(|group| group.iter().any(|volume| volume.is_restoring));
    if let Some(name) = &args.name {
        ensure!(!groups.is_empty(), "volume {name} has been promoted, and is not a standby any more");
    }
    let reports = try_join_all(groups.iter().map(|group| report(&dir, group))).await?;
    show(&reports, args.report.format(), |reports| table(reports))
}

async fn report(dir: &DataDir, group: &[Placement]) -> anyhow::Result<Report> {
    let status = ballast_standby::status(&connect(dir, group)).await.unwrap_or_else(|error| {
        let mut unknown = Status::default();
        unknown.problem = Some(Problem::from(&error));
        unknown
    });
    Ok(Report {
        volumes: names(group),
        instant: status.newest_ms.map(rfc3339),
        instant_ms: status.newest_ms,
        lag_seconds: status.newest_ms.map(|instant_ms| now_ms().saturating_sub(instant_ms) / 1000),
        earliest: status.earliest_ms.map(rfc3339),
        rewound_ms: status.rewound_ms,
        following: is_followed(dir, group)?,
        problem: status.problem,
        is_final: status.is_final,
        traffic: status.traffic,
        is_promoting: Stage::of(group).has_ended(),
    })
}

fn table(reports: &[Report]) -> String {
    let mut table = Table::new(&["VOLUMES", "FOLLOWING", "INSTANT", "LAG"], &[3]);
    for report in reports {
        let lag = report.lag_seconds.map(|seconds| format!("{seconds} s"));
        table.row([
            report.volumes[0].as_str(),
            if report.following { "yes" } else { "no" },
            report.instant.as_deref().unwrap_or("-"),
            lag.as_deref().unwrap_or("-"),
        ]);
        for other in &report.volumes[1..] {
            table.row([other.as_str(), "", "", ""]);
        }
        let notes = [
            report.earliest.as_ref().map(|earliest| format!("the history starts at {earliest}")),
            report.rewound_ms.map(|instant_ms| format!("rewound to {}", rfc3339(instant_ms))),
            report
                .is_final
                .then(|| String::from("this is the final state of the source, which stopped while no host used it")),
            report.problem.as_ref().map(|problem| problem.message.clone()),
            report.is_promoting.then(|| String::from("the promotion is unfinished; if it has stopped, run it again")),
        ];
        for note in notes.iter().flatten() {
            table.note(note);
        }
    }
    table.to_string()
}
