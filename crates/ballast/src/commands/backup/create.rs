//! `ballast backup create`.

use std::io::Write as _;
use std::path::Path;

use anyhow::{anyhow, bail};
use ballast_backup::{BackupInfo, BackupName, CreateRequest, Created, Error, KnownBackup, Repository, Settings};
use ballast_backup_volume::{PoolSource, Selector};
use ballast_local::backups::{self, BackupRecord};
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::report::SnapshotReport;
use ballast_standby::Shipment;
use ballast_standby::internal::has_diverged;
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;

use super::list::printable;
use super::local::LocalVolume;
use super::plan::{Automatic, Known, checkpoint_prefix, default_name, stream};
use super::progress::Bar;
use super::status::was_shipped_to;
use crate::cli::backup::CreateArgs;
use crate::commands::continuous::{connect, locate};
use crate::output::{command, show};

/// The base may be a shipper's snapshot, and vanish during the upload. At most two of those precede the backup's own
/// snapshot, so the last attempt builds on the previous backup of this command.
const RETRIES_BESIDE_A_SHIPPER: u32 = 2;

/// `--output json`
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    backup: &'a BackupInfo,
    /// Kept from interrupted attempts.
    resumed_bytes: u64,
    /// The backup of the current data, if the one above was resumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    followed_by: Option<&'a BackupInfo>,
}

/// What the backups of one command share.
struct Session {
    settings: Settings,
    repository: Repository,
    volume: LocalVolume,
    automatic: Automatic,
    snapshots: Vec<SnapshotReport>,
    known: Vec<Known>,
}

pub(super) async fn run(args: CreateArgs) -> anyhow::Result<()> {
    let settings = args.repository.settings()?;
    let volume = LocalVolume::lock(DataDir::new(&args.read.dir.data_dir)?, args.volume.clone()).await?;
    let (id, _) = volume.locate()?;
    let snapshots = volume.snapshots().await?;
    let chosen = args.snapshot.as_deref().map(|name| find(&volume, &snapshots, name)).transpose()?;

    let last = last_backup(&volume.dir, &settings);
    let repository = match Repository::open(&settings).await {
        Err(Error::NoRepository(_)) => {
            let automatic = Automatic::new(&repository_tags(&settings, &args.repository.repository));
            let was_used = last.is_some()
                || snapshots.iter().any(|snapshot| automatic.includes(snapshot))
                || was_shipped_to(&volume.dir, &settings).await?;
            create_repository(&settings, was_used && !args.new_repository).await?
        }
        opened => opened?,
    };
    let all = repository.known_backups(&id.to_string()).await?;
    if let Some(last) = last
        && !args.new_repository
        && all.iter().all(|backup| backup.name.as_str() != last)
    {
        tracing::warn!(
            "the repository lacks backup {last}, the last that went to {}; check that the right file system is mounted",
            settings.location
        );
    }
    let tags = repository_tags(&settings, &args.repository.repository);
    refuse_outdated_copy(&volume.dir, &volume.name, (&repository, &tags[0])).await?;
    let automatic = Automatic::new(&tags);
    let mut session = Session { settings, repository, volume, automatic, snapshots, known: own(&all) };
    let wanted = args.name.as_ref().map(BackupName::as_str);

    let mut created = Vec::new();
    let Session { automatic, snapshots, known, .. } = &session;
    if let Some((backup, snapshot)) = automatic.resumable(snapshots, known, wanted, args.snapshot.as_deref()) {
        let taken = Timestamp::from_millisecond(snapshot.taken_ms.try_into()?)?;
        // Standard output may be JSON.
        _ = writeln!(std::io::stderr(), "resuming backup {}, of the volume as it was at {taken:.0}", backup.name);
        let (name, snapshot) = (backup.name.parse()?, snapshot.clone());
        created.push(session.back_up(name, snapshot, args.full).await?);
    }
    // A command that names neither a backup nor a snapshot asks for the volume as it is now.
    if created.is_empty() || (wanted.is_none() && chosen.is_none()) {
        let name = new_name(&args, &all, chosen.as_ref())?;
        let snapshot = match chosen {
            Some(snapshot) => snapshot,
            None => session.take_snapshot().await?,
        };
        created.push(session.back_up(name, snapshot, args.full && created.is_empty()).await?);
    }
    let checkpoints = checkpoint_prefix(args.volume.as_str());
    for stale in session.known.iter().filter(|known| !known.is_complete && !known.name.starts_with(&checkpoints)) {
        tracing::warn!("backup {0} is incomplete; resume it with --name {0}, or delete it", stale.name);
    }
    let followed_by = created.get(1).map(|current| &current.backup);
    let report = Report { backup: &created[0].backup, resumed_bytes: created[0].resumed_bytes, followed_by };
    show(&report, args.read.output, |_| created.iter().map(summary).collect())
}

/// Fails for a copy of a shipped volume that lacks the newest uploads. A standby would go back to a backup of it.
async fn refuse_outdated_copy(
    dir: &DataDir,
    name: &VolumeName,
    (repository, tag): (&Repository, &str),
) -> anyhow::Result<()> {
    for volume in connect(dir, &locate(dir, std::slice::from_ref(name)).await?) {
        match has_diverged(repository, Shipment::new(volume, checkpoint_prefix(name.as_str())), &stream(tag)).await {
            Ok(false) => {}
            Ok(true) => bail!(
                "the repository has newer uploads of volume {name} than this machine has made, so the volume is a copy or \
                 was restored, and a standby would go back to this backup; use another repository, or run `{}` to \
                 replace those uploads",
                command(dir, &format!("backup unship {name}"))
            ),
            // A backup matters more than this check.
            Err(error) => tracing::warn!(%error, "cannot compare the volume with its continuous backup"),
        }
    }
    Ok(())
}

/// The name of the latest backup of any volume that went to this directory. The history does not tell the buckets
/// of different S3 servers apart.
pub(super) fn last_backup(dir: &DataDir, settings: &Settings) -> Option<String> {
    let directory = settings.location.path()?;
    let real = directory.canonicalize().ok();
    // Resolving the other addresses could block on a share that is down.
    let is_here = |path: &Path| path == directory || Some(path) == real.as_deref();
    let history = backups::history(dir).unwrap_or_default();
    history.into_iter().rfind(|backup| is_here(Path::new(&backup.repository))).map(|backup| backup.name)
}

/// An address that has had a repository is probably the mount point of a share that is not mounted.
pub(super) async fn create_repository(settings: &Settings, was_used: bool) -> anyhow::Result<Repository> {
    let location = &settings.location;
    if was_used {
        let advice = if location.is_directory() { "mount its file system" } else { "check the bucket" };
        bail!(
            "there is no repository at {location}, but earlier backups went there; {advice}, or add \
             --new-repository to start an empty one"
        );
    }
    let repository = Repository::open_or_init(settings).await?;
    let location = ballast_kubectl::text::escape(&location.to_string());
    let encryption =
        if repository.is_encrypted() { "encrypted" } else { "not encrypted, because no passphrase was given" };
    _ = writeln!(std::io::stderr(), "created a new repository at {location}; it is {encryption}");
    Ok(repository)
}

impl Session {
    async fn take_snapshot(&mut self) -> anyhow::Result<SnapshotReport> {
        // First, so that runs that keep failing leave one snapshot and not one each.
        self.prune().await;
        let name = self.automatic.name(Timestamp::now());
        self.volume.take_snapshot(&name).await?;
        self.snapshots = self.volume.snapshots().await?;
        find(&self.volume, &self.snapshots, &name)
    }

    async fn back_up(&mut self, name: BackupName, snapshot: SnapshotReport, full: bool) -> anyhow::Result<Created> {
        let (id, pools) = self.volume.locate()?;
        let source = PoolSource::open(id, Selector::Id(snapshot.id.parse()?), pools).await?;
        let source = source.with_volume_name(self.volume.name.to_string());
        let request = CreateRequest { full, ..CreateRequest::new(name) };
        let bar = Bar::new();
        let checkpoints = checkpoint_prefix(self.volume.name.as_str());
        let is_shipped = self.known.iter().any(|known| known.name.starts_with(&checkpoints));
        let mut retries = if is_shipped { RETRIES_BESIDE_A_SHIPPER } else { 0 };
        let created = loop {
            match self.repository.create(&request, &source, &|progress| bar.update(progress)).await {
                Err(Error::Volume(_)) if retries > 0 => retries -= 1,
                result => break result,
            }
        };
        drop(bar);
        let created = created?;

        if let Err(error) = backups::record(&self.volume.dir, record(&created.backup, &self.settings)) {
            tracing::warn!(%error, "the backup is complete, but cannot be added to the history in the data directory");
        }
        self.known.retain(|backup| backup.name != request.name.as_str());
        self.known.push(Known { name: request.name.to_string(), snapshot_id: snapshot.id, is_complete: true });
        self.prune().await;
        Ok(created)
    }

    /// A failure costs only space, and the next backup tries again.
    async fn prune(&mut self) {
        let obsolete = self.automatic.obsolete(&self.snapshots, &self.known);
        for name in obsolete.into_iter().map(|snapshot| snapshot.name.clone()).collect::<Vec<_>>() {
            match self.volume.delete_snapshot(&name).await {
                Ok(()) => self.snapshots.retain(|snapshot| snapshot.name != name),
                Err(error) => {
                    tracing::warn!(snapshot = name, %error, "cannot delete a snapshot that backups no longer need")
                }
            }
        }
    }
}

pub(super) fn find(volume: &LocalVolume, snapshots: &[SnapshotReport], name: &str) -> anyhow::Result<SnapshotReport> {
    let (found, volume) = (snapshots.iter().find(|snapshot| snapshot.name == name), &volume.name);
    found.cloned().ok_or_else(|| {
        anyhow!("volume {volume} has no snapshot {}; see `ballast volume snapshot list {volume}`", printable(name))
    })
}

/// The repository's tag, and then those that earlier releases gave other spellings of its address.
pub(super) fn repository_tags(settings: &Settings, written: &str) -> Vec<String> {
    let location = settings.location.to_string();
    // Two services may have buckets of the same name, so the endpoint counts too.
    let endpoint = settings.endpoint.as_deref().unwrap_or_default().trim_end_matches('/');
    let real = settings.location.path().and_then(|path| path.canonicalize().ok());
    let real = real.map_or_else(|| location.clone(), |path| path.display().to_string());
    let written = std::path::absolute(written).unwrap_or_default().display().to_string();
    let others = [format!("{location}/"), location, written].map(|location| format!("{location} {endpoint}"));
    let own = format!("{real} {}", endpoint.trim().trim_end_matches('/').to_lowercase());
    std::iter::once(own).chain(others).map(|address| backups::repository_tag(&address)).collect()
}

fn own(all: &[KnownBackup]) -> Vec<Known> {
    let known = |backup: &KnownBackup| {
        let snapshot_id = backup.snapshot_id.clone()?;
        Some(Known { name: backup.name.to_string(), snapshot_id, is_complete: backup.is_complete })
    };
    all.iter().filter_map(known).collect()
}

/// Refuses a name that is taken before a snapshot is made for it.
fn new_name(args: &CreateArgs, all: &[KnownBackup], chosen: Option<&SnapshotReport>) -> anyhow::Result<BackupName> {
    let Some(name) = &args.name else {
        let is_taken = |name: &str| all.iter().any(|backup| backup.name.as_str() == name);
        return Ok(default_name(args.volume.as_str(), Timestamp::now(), is_taken).parse()?);
    };
    let is_chosen = |backup: &KnownBackup| chosen.is_some_and(|chosen| backup.snapshot_id.as_ref() == Some(&chosen.id));
    match all.iter().find(|backup| backup.name == *name) {
        Some(backup) if backup.is_complete && !is_chosen(backup) => {
            bail!("backup {name} already exists; choose another name, or delete it with `ballast backup delete {name}`")
        }
        Some(backup) if backup.snapshot_id.is_none() => {
            bail!("another volume has an incomplete backup named {name}; choose another name")
        }
        _ => Ok(name.clone()),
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

#[cfg(test)]
mod tests {
    use ballast_backup::Location;

    use super::*;

    #[test]
    fn every_spelling_of_a_directory_has_one_tag() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap().display().to_string();
        std::fs::create_dir(format!("{root}/repo")).unwrap();
        std::os::unix::fs::symlink("repo", format!("{root}/link")).unwrap();
        for spelling in ["repo", "repo/", "/repo/.", "repo/../repo", "link"] {
            let written = format!("{root}/{spelling}");
            let tags = repository_tags(&Settings::new(Location::parse(&written).unwrap()), &written);
            assert_eq!(tags[0], backups::repository_tag(&format!("{root}/repo ")), "{spelling}");
        }
        let tags = repository_tags(&Settings::new(Location::parse("/srv/repo").unwrap()), "/srv/repo");
        assert!(tags.contains(&backups::repository_tag("/srv/repo/ ")), "an earlier release's snapshot is orphaned");
    }
}
