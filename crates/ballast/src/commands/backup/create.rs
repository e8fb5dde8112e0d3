//! `ballast backup create`.

use std::io::Write as _;

use anyhow::{anyhow, bail};
use ballast_backup::volume::SnapshotInfo;
use ballast_backup::{BackupInfo, BackupName, CreateRequest, Created, Listing, Repository, Settings};
use ballast_backup_volume::{PoolSource, Selector};
use ballast_local::backups::{self, BackupRecord};
use ballast_local::datadir::DataDir;
use ballast_local::report::SnapshotReport;
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;

use super::list::printable;
use super::local::LocalVolume;
use super::plan::{Automatic, Known, default_name};
use super::progress::Bar;
use crate::cli::backup::CreateArgs;
use crate::output::show;

/// `--output json`
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    backup: &'a BackupInfo,
    /// Kept from interrupted attempts.
    resumed_bytes: u64,
}

pub(super) async fn run(args: CreateArgs) -> anyhow::Result<()> {
    let settings = args.repository.settings()?;
    let volume = LocalVolume::lock(DataDir::new(&args.read.dir.data_dir)?, args.volume.clone()).await?;
    let (id, pools) = volume.locate()?;
    let mut snapshots = volume.snapshots().await?;
    let chosen = args.snapshot.as_deref().map(|name| find(&volume, &snapshots, name)).transpose()?;

    let repository = Repository::open_or_init(&settings).await?;
    let listing = repository.list().await?;
    let mut known = backups_of(&listing, &id.to_string());
    let automatic = Automatic::new(&repository_tag(&settings));
    let wanted = args.name.as_ref().map(BackupName::as_str);

    let (name, snapshot) = match automatic.resumable(&snapshots, &known, wanted, args.snapshot.as_deref()) {
        Some((backup, snapshot)) => {
            let taken = Timestamp::from_millisecond(snapshot.taken_ms.try_into()?)?;
            // Standard output may be JSON.
            _ = writeln!(std::io::stderr(), "resuming backup {}, of the volume as it was at {taken:.0}", backup.name);
            (backup.name.parse()?, snapshot.clone())
        }
        None => {
            let name = new_name(&args, &id.to_string(), &listing, chosen.as_ref())?;
            let snapshot = match chosen {
                Some(snapshot) => snapshot,
                None => {
                    // First, so that runs that keep failing leave one snapshot and not one each.
                    prune(&volume, automatic.obsolete(&snapshots, &known)).await;
                    let name = automatic.name(Timestamp::now());
                    volume.take_snapshot(&name).await?;
                    snapshots = volume.snapshots().await?;
                    find(&volume, &snapshots, &name)?
                }
            };
            (name, snapshot)
        }
    };

    let source = PoolSource::open(id, Selector::Id(snapshot.id.parse()?), pools).await?;
    let source = source.with_volume_name(volume.name.to_string());
    let mut request = CreateRequest::new(name);
    request.full = args.full;
    let bar = Bar::new();
    let created = repository.create(&request, &source, &|progress| bar.update(progress)).await;
    drop(bar);
    let created = created?;

    if let Err(error) = backups::record(&volume.dir, record(&created.backup, &settings)) {
        tracing::warn!(%error, "the backup is complete, but cannot be added to the history in the data directory");
    }
    known.retain(|backup| backup.name != request.name.as_str());
    known.push(Known { name: request.name.to_string(), snapshot_id: snapshot.id, is_complete: true });
    prune(&volume, automatic.obsolete(&snapshots, &known)).await;
    let report = Report { backup: &created.backup, resumed_bytes: created.resumed_bytes };
    show(&report, args.read.output, |_| summary(&created))
}

fn find(volume: &LocalVolume, snapshots: &[SnapshotReport], name: &str) -> anyhow::Result<SnapshotReport> {
    let (found, volume) = (snapshots.iter().find(|snapshot| snapshot.name == name), &volume.name);
    found.cloned().ok_or_else(|| {
        anyhow!("volume {volume} has no snapshot {}; see `ballast volume snapshot list {volume}`", printable(name))
    })
}

/// Two services may have buckets of the same name, so the endpoint counts too.
fn repository_tag(settings: &Settings) -> String {
    let location = settings.location.to_string();
    let endpoint = settings.endpoint.as_deref().filter(|_| location.starts_with("s3:")).unwrap_or_default();
    backups::repository_tag(&format!("{location} {}", endpoint.trim_end_matches('/')))
}

fn backups_of(listing: &Listing, volume_id: &str) -> Vec<Known> {
    let complete = listing.backups.iter().map(|backup| (&backup.name, &backup.snapshot, true));
    let incomplete = listing.incomplete.iter().map(|backup| (&backup.name, &backup.snapshot, false));
    let known = |(name, snapshot, is_complete): (&BackupName, &SnapshotInfo, bool)| Known {
        name: name.to_string(),
        snapshot_id: snapshot.snapshot_id.clone(),
        is_complete,
    };
    complete.chain(incomplete).filter(|(_, snapshot, _)| snapshot.volume_id == volume_id).map(known).collect()
}

/// Refuses a name that is taken before a snapshot is made for it.
fn new_name(
    args: &CreateArgs,
    volume_id: &str,
    listing: &Listing,
    chosen: Option<&SnapshotReport>,
) -> anyhow::Result<BackupName> {
    let Some(name) = &args.name else {
        let names = listing.backups.iter().map(|backup| &backup.name);
        let names = names.chain(listing.incomplete.iter().map(|backup| &backup.name));
        let is_taken = |name: &str| names.clone().any(|taken| taken.as_str() == name);
        return Ok(default_name(args.volume.as_str(), Timestamp::now(), is_taken).parse()?);
    };
    let existing = listing.backups.iter().find(|backup| backup.name == *name);
    if existing.is_some_and(|backup| chosen.is_none_or(|snapshot| snapshot.id != backup.snapshot.snapshot_id)) {
        bail!("backup {name} already exists; choose another name, or delete it with `ballast backup delete {name}`");
    }
    if listing.incomplete.iter().any(|backup| backup.name == *name && backup.snapshot.volume_id != volume_id) {
        bail!("another volume has an incomplete backup named {name}; choose another name");
    }
    Ok(name.clone())
}

/// A failure costs only space, and the next backup tries again.
async fn prune(volume: &LocalVolume, obsolete: Vec<&SnapshotReport>) {
    for snapshot in obsolete {
        if let Err(error) = volume.delete_snapshot(&snapshot.name).await {
            tracing::warn!(snapshot = snapshot.name, %error, "cannot delete a snapshot that backups no longer need");
        }
    }
}

fn record(backup: &BackupInfo, settings: &Settings) -> BackupRecord {
    let mut record = BackupRecord::default();
    record.name = backup.name.to_string();
    record.volume.clone_from(&backup.snapshot.volume_name);
    record.volume_id.clone_from(&backup.snapshot.volume_id);
    record.repository = settings.location.to_string();
    record.snapshot.clone_from(&backup.snapshot.snapshot_name);
    record.taken_ms = backup.snapshot.taken_ms;
    record.completed_ms = backup.created_ms;
    record.size_bytes = backup.snapshot.size;
    record.data_bytes = backup.data_bytes;
    record.uploaded_bytes = backup.uploaded_bytes;
    record.incremental = backup.base_snapshot_id.is_some();
    record
}

fn summary(created: &Created) -> String {
    let backup = &created.backup;
    if created.existed {
        return format!("backup {} of this snapshot is already complete\n", backup.name);
    }
    let kind = if backup.base_snapshot_id.is_some() { "incremental" } else { "full" };
    let (read, uploaded) = (HumanBytes(backup.data_bytes), HumanBytes(backup.uploaded_bytes));
    format!("backup {} created ({kind}): {read} of data, {uploaded} uploaded\n", backup.name)
}
