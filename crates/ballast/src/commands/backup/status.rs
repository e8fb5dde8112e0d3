//! `ballast backup status`: the last reports of the shippers.

use std::path::Path;

use ballast_api::VolumeId;
use ballast_backup::Settings;
use ballast_kubectl::text::Table;
use ballast_local::backups;
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::placements;
use ballast_local::size::ByteSize;
use ballast_standby::{Report, now_ms, rfc3339};
use serde::{Deserialize, Serialize};

use super::list::printable;
use crate::cli::ReadArgs;
use crate::commands::continuous::share;
use crate::output::show;

/// All shippers of a volume share this lock, and `unship` needs it alone.
pub(super) const SHIPPING: &str = "ship";

/// What a shipper stores for each of its volumes.
#[derive(Serialize, Deserialize)]
struct Stored {
    repository: String,
    #[serde(flatten)]
    report: Report,
}

#[derive(Serialize)]
struct Upload {
    running: bool,
    lag_seconds: Option<u64>,
    #[serde(flatten)]
    stored: Stored,
}

#[derive(Serialize)]
struct Shipped {
    volume: VolumeName,
    uploads: Vec<Upload>,
}

/// The lock of a volume's shipper to one repository.
pub(super) fn shipping_to(repository_tag: &str) -> String {
    format!("{SHIPPING}-{repository_tag}")
}

fn read(path: &Path) -> Option<Stored> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// A shipper that has yet to upload anything keeps the instant of its predecessor.
pub(super) fn record(
    dir: &DataDir,
    volume: VolumeId,
    (tag, repository): (&str, &str),
    report: &Report,
) -> anyhow::Result<()> {
    let mut stored = Stored { repository: repository.to_owned(), report: report.clone() };
    if report.instant_ms.is_none() {
        let earlier = backups::shipped(dir, volume)?.into_iter().find(|(other, _)| other == tag);
        stored.report.instant_ms = earlier.and_then(|(_, path)| read(&path)?.report.instant_ms);
    }
    Ok(backups::set_shipped(dir, volume, tag, &serde_json::to_vec(&stored)?)?)
}

/// Whether any volume has been shipped to this directory. The reports do not tell the buckets of different S3 servers apart.
pub(super) async fn was_shipped_to(dir: &DataDir, settings: &Settings) -> anyhow::Result<bool> {
    let Some(directory) = settings.location.path() else { return Ok(false) };
    let real = directory.canonicalize().ok();
    let is_here = |path: &Path| path == directory || Some(path) == real.as_deref();
    for volume in placements(dir, None).await? {
        let mut reports = backups::shipped(dir, volume.id)?.into_iter().filter_map(|(_, path)| read(&path));
        if reports.any(|stored| is_here(Path::new(&stored.repository))) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) async fn run(args: ReadArgs) -> anyhow::Result<()> {
    let (dir, mut all) = (DataDir::new(&args.dir.data_dir)?, Vec::new());
    for volume in placements(&dir, None).await? {
        let mut uploads = Vec::new();
        for (tag, path) in backups::shipped(&dir, volume.id)? {
            let Some(stored) = read(&path) else { continue };
            let lag_seconds = stored.report.instant_ms.map(|instant_ms| now_ms().saturating_sub(instant_ms) / 1000);
            uploads.push(Upload {
                running: share(&dir, &volume.name, &shipping_to(&tag))?.is_none(),
                lag_seconds,
                stored,
            });
        }
        uploads.sort_by(|one, other| one.stored.repository.cmp(&other.stored.repository));
        all.push(Shipped { volume: volume.name, uploads });
    }
    show(&all, args.output, |all| table(all))
}

fn table(all: &[Shipped]) -> String {
    let mut table = Table::new(&["VOLUME", "SHIPPING", "INSTANT", "LAG", "SNAPSHOTS"], &[3, 4]);
    for Shipped { volume, uploads } in all {
        if uploads.is_empty() {
            table.row([volume.as_str(), "no", "-", "-", "-"]);
        }
        for Upload { running, lag_seconds, stored: Stored { repository, report } } in uploads {
            table.row([
                volume.to_string(),
                String::from(if *running { "yes" } else { "stopped" }),
                report.instant_ms.map_or_else(|| String::from("-"), rfc3339),
                lag_seconds.map_or_else(|| String::from("-"), |seconds| format!("{seconds} s")),
                if *running { ByteSize(report.snapshot_bytes).to_string() } else { String::from("-") },
            ]);
            table.note(&format!("to {}", printable(repository)));
            report.problem.iter().for_each(|problem| table.note(&printable(&problem.message)));
        }
    }
    table.to_string()
}
