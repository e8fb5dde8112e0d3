//! The program in the pod of a Job or a worker.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ballast_api::Epoch;
use ballast_backup::{
    BackupName, CreateRequest, Damage, Error, OnProgress, Phase, Progress, Repository, RestoreOptions, Settings,
};
use ballast_backup_volume::{Headroom, PoolSource, Selector, VolumeSink};
use ballast_input::text;
use ballast_standby::ShipOptions;

use super::object::Kind;
use super::revert::{self, Outcome, Source};
use super::{Action, Order, PROGRESS, Report, Task, check, standby};
use crate::services::{Bucket, listing};

/// How long one attempt waits for the end of an outage of the bucket.
const RETRY_FOR: Duration = Duration::from_secs(600);
/// An attempt ends after this long without any progress, whatever it is waiting for.
const STALL_TIMEOUT: Duration = Duration::from_secs(3600);
/// The limit of a whole Secret.
const MAX_SECRET: usize = 1 << 20;

/// A task that did not complete.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The cause, without credentials.
    pub message: String,
    /// Whether another attempt would fail in the same way.
    pub is_permanent: bool,
}

/// Carries out a task. `secret` is the directory in which the location's Secret is mounted.
pub async fn run(task: Task, secret: &Path) -> Result<(), Failure> {
    run_order(task.into(), secret).await.map(drop)
}

/// Like [`run`], for any order.
pub async fn run_order(order: Order, secret: &Path) -> Result<Report, Failure> {
    let transient = |message| Failure { message, is_permanent: false };
    let bucket = order.address.clone().map(|address| read_secret(secret).map(|secret| Bucket::new(address, secret)));
    let bucket =
        bucket.transpose().map_err(|error| transient(format!("cannot read the location's Secret: {error}")))?;
    let (bucket, verifies_first) = (bucket.as_ref(), matches!(order.action, Action::Revert { snapshot: None, .. }));
    let may_measure = matches!(order.action, Action::Revert { snapshot: Some(_), .. });
    let (reported, has_moved) = (AtomicU64::new(0), AtomicBool::new(true));
    let progress = |progress: Progress| {
        has_moved.store(true, Ordering::Relaxed);
        let percent = progress.done.saturating_mul(100).checked_div(progress.total).unwrap_or(0);
        let percent = match progress.phase {
            Phase::Verifying if may_measure => 0,
            _ if !verifies_first => percent,
            Phase::Verifying => percent / 2,
            _ => 50 + percent / 2,
        };
        if reported.fetch_max(percent, Ordering::Relaxed) < percent {
            _ = writeln!(io::stdout(), "{PROGRESS}{percent}%");
        }
    };
    let is_worker = Kind::of(&order.action) == Kind::Worker;
    let stalled = async {
        while has_moved.swap(false, Ordering::Relaxed) {
            tokio::time::sleep(STALL_TIMEOUT).await;
        }
    };
    tokio::select! {
        result = Box::pin(work(order, bucket, &progress)) => {
            result.map_err(|error| Failure { message: redact(bucket, &error), is_permanent: !error.is_transient() })
        }
        () = stalled, if !is_worker => Err(transient(String::from("no progress for an hour"))),
    }
}

fn redact(bucket: Option<&Bucket>, error: &impl ToString) -> String {
    bucket.map_or_else(|| error.to_string(), |bucket| bucket.redact(error))
}

fn read_secret(directory: &Path) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let read = |name: String| text::read_bytes(&directory.join(&name), MAX_SECRET).map(|value| (name, value));
    text::file_names(directory)?.into_iter().filter(|name| directory.join(name).is_file()).map(read).collect()
}

fn required(bucket: Option<&Bucket>) -> Result<&Bucket, Error> {
    bucket.ok_or_else(|| Error::Invalid(String::from("the task has no location")))
}

/// The location and the name of the order's backup.
fn stored(bucket: Option<&Bucket>, name: &str) -> Result<(Settings, BackupName), Error> {
    let mut settings = required(bucket)?.settings()?;
    settings.retry_for = Some(RETRY_FOR);
    Ok((settings, name.parse()?))
}

async fn work(order: Order, bucket: Option<&Bucket>, progress: OnProgress<'_>) -> Result<Report, Error> {
    let of_volume = |error: ballast_backup_volume::Error| Error::Volume(error.into());
    let of_revert = |error: ballast_backup_volume::Error| {
        if error.is_transient() { of_volume(error) } else { Error::Invalid(error.to_string()) }
    };
    match order.action {
        Action::Ship { members, stream, interval_seconds, history_seconds, switchover } => {
            let mut options = ShipOptions::new(stream);
            options.interval = interval_seconds.map_or(options.interval, Duration::from_secs);
            options.history = history_seconds.map(Duration::from_secs);
            let Err(error) = standby::ship(required(bucket)?, members, &options, switchover.is_some()).await;
            Err(error)
        }
        Action::Follow { members, seeds, until_ms } => {
            let Err(error) = standby::follow(required(bucket)?, members, &seeds, until_ms).await;
            Err(error)
        }
        Action::Promote { volumes, until_ms } => {
            let Err(error) = standby::promote(&volumes, until_ms).await;
            Err(error)
        }
        Action::Undo { volume, base, step } => {
            revert::undo(volume.id, volume.endpoints()?, base, step, progress).await.map_err(of_revert)?;
            Ok(Report::default())
        }
        Action::Revert { volume, base, snapshot, epoch, headroom } => {
            let headroom = headroom.map(|(pool, bytes)| Headroom::new(pool, bytes));
            let source = match snapshot {
                Some(snapshot) => Source::Snapshot(snapshot),
                None => stored(bucket, &order.name).map(|(settings, name)| Source::Backup(settings.into(), name))?,
            };
            match revert::run(volume.id, volume.endpoints()?, base, Epoch(epoch), source, headroom, progress).await {
                Ok(Outcome::Reverted) => Ok(Report::default()),
                Ok(Outcome::Cancelled(error)) => Ok(Report::cancelled(&redact(bucket, &error))),
                Err(error) => Err(of_revert(error)),
            }
        }
        Action::Backup { volume, snapshot, labels, full } => {
            let (settings, name) = stored(bucket, &order.name)?;
            let repository = Repository::open_or_init(&settings).await?;
            let pools = volume.endpoints()?.into_iter().map(|(_, endpoint)| endpoint).collect();
            let source = PoolSource::open(volume.id, Selector::Id(snapshot), pools).await.map_err(of_volume)?;
            let backup = repository.create(&CreateRequest { name, labels, full }, &source, progress).await?.backup;
            let incremental = backup.base_snapshot_id.is_some();
            tracing::info!(name = order.name, incremental, uploaded_bytes = backup.uploaded_bytes, "backup completed");
            Ok(Report::default())
        }
        Action::Restore { volume, skip_damaged } => {
            let (settings, name) = stored(bucket, &order.name)?;
            let repository = Repository::open(&settings).await?;
            let backup = repository.describe(&name).await?;
            let sink = VolumeSink::resume(volume.id, &backup.snapshot, volume.endpoints()?).await.map_err(of_volume)?;
            let mut options = RestoreOptions::default();
            options.skip_damaged = skip_damaged;
            let report = repository.restore_with(&backup, &sink, &options, progress).await?;
            let (written_bytes, resumed_bytes) = (report.written_bytes, report.resumed_bytes);
            tracing::info!(name = order.name, written_bytes, resumed_bytes, "restore completed");
            Ok(Report::new(&report.damage, &report.damaged_ranges))
        }
        Action::List { prefix } => {
            listing::print(&required(bucket)?.settings()?, prefix.as_deref()).await?;
            Ok(Report::default())
        }
        Action::Verify => {
            let (settings, name) = stored(bucket, &order.name)?;
            let verify = async { check::verify(&Repository::open(&settings).await?, &name, progress).await };
            let damage = match verify.await {
                Ok(damage) => damage,
                // The VolumeBackup says that it is stored.
                Err(
                    error @ (Error::NotFound(_)
                    | Error::NoRepository(_)
                    | Error::Missing { .. }
                    | Error::Corrupt { .. }),
                ) => {
                    vec![Damage { object: order.name, reason: redact(bucket, &error) }]
                }
                Err(error) => return Err(error),
            };
            damage.iter().for_each(|damage: &Damage| tracing::warn!(%damage, "the backup is damaged"));
            Ok(Report::new(&damage, &[]))
        }
        Action::Purge | Action::Expire { .. } => {
            let (settings, name) = stored(bucket, &order.name)?;
            let repository = match Repository::open(&settings).await {
                // The first backup failed before it wrote anything.
                Err(Error::NoRepository(_)) => return Ok(Report::default()),
                repository => repository?,
            };
            if let Action::Expire { successors } = &order.action {
                check::superseded(&repository, &name, successors).await?;
            }
            let deleted = repository.delete(&name, progress).await?;
            if let Some(reason) = deleted.deferred {
                tracing::warn!(reason = redact(bucket, &reason), "a later deletion will reclaim the space");
            }
            tracing::info!(name = order.name, freed_bytes = deleted.freed_bytes, "backup deleted");
            Ok(Report::default())
        }
    }
}
