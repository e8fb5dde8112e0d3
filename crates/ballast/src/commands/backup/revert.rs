//! `ballast volume revert` and `ballast volume rewind`.
//!
//! ```text
//! withdraw from the targets -> take over and mark -> snapshot -> measure -> copy -> unmark -> serve again
//! after an error: take over again -> return to the snapshot -> unmark -> serve again
//! ```
//! A command that is killed at any step leaves the volume unserved, and the next one starts from the top.

use std::path::PathBuf;

use anyhow::{anyhow, bail, ensure};
use ballast_api::{SnapshotId, VolumeId};
use ballast_backup::{Addressing, BackupInfo, Repository};
use ballast_backup_volume::{Error, Revert};
use ballast_input::{text, time};
use ballast_local::datadir::DataDir;
use ballast_local::internal::finish_unchanged;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{self, RevertSource};
use ballast_local::report::SnapshotReport;
use ballast_overview::command::quote;
use ballast_planner::internal::revert::{Stage, Undo, undo};
use serde_json::json;

use super::local::LocalVolume;
use super::progress::Bar;
use crate::cli::repository::RepositoryArgs;
use crate::cli::revert::{RevertArgs, RevertedVolumeArgs, RewindArgs, now};
use crate::output::Format;

/// A revert has failed before it changed a block, and has ended.
#[derive(Debug, thiserror::Error)]
#[error("{cause}\nvolume {volume} is unchanged")]
struct Unchanged {
    cause: anyhow::Error,
    volume: VolumeName,
}

/// A revert has failed later than that, and has been rolled back.
#[derive(Debug, thiserror::Error)]
#[error("{cause}\nthe revert was undone; volume {volume} is unchanged")]
struct Undone {
    cause: anyhow::Error,
    volume: VolumeName,
}

enum Source {
    Snapshot { name: String, id: SnapshotId },
    Backup { repository: Box<Repository>, backup: Box<BackupInfo>, location: String, options: String },
}

impl Source {
    /// The arguments that select it.
    fn arguments(&self) -> String {
        match self {
            Self::Snapshot { name, .. } => option("snapshot", name),
            Self::Backup { backup, options, .. } => format!("{} {options}", option("backup", backup.name.as_str())),
        }
    }

    fn held(&self) -> RevertSource {
        match self {
            Self::Snapshot { name, .. } => RevertSource::Snapshot(name.clone()),
            Self::Backup { backup, location, .. } => {
                RevertSource::Backup { repository: location.clone(), name: backup.name.to_string() }
            }
        }
    }
}

/// An option for a command line that the user may paste.
fn option(name: &str, value: &str) -> String {
    format!("--{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, quote(value))
}

/// The options that open the same repository from any working directory.
fn repository_options(args: &RepositoryArgs, location: &str) -> String {
    let absolute = |path: &Option<PathBuf>| Some(std::path::absolute(path.as_ref()?).ok()?.display().to_string());
    let options = [
        ("repository", Some(location.to_owned())),
        ("endpoint", args.endpoint.clone()),
        ("region", args.region.clone()),
        ("addressing", (args.addressing == Addressing::VirtualHost).then(|| "virtual-host".to_owned())),
        ("ca-file", absolute(&args.ca_file)),
        ("passphrase-file", absolute(&args.passphrase_file)),
    ];
    let options = options.into_iter().filter_map(|(name, value)| Some(option(name, &value?)));
    Vec::from_iter(options.chain(args.cloud_role.then(|| String::from("--cloud-role")))).join(" ")
}

/// `PREFIX-20260301-140509`, with a number appended if that name is taken.
fn free_name(prefix: &str, seconds: u64, snapshots: &[SnapshotReport]) -> String {
    let stem = format!("{prefix}-{}", time::format(seconds).replace(['-', ':', 'Z'], "").replace('T', "-"));
    let mut names = std::iter::once(stem.clone()).chain((2u32..).map(|number| format!("{stem}-{number}")));
    names.find(|name| snapshots.iter().all(|snapshot| snapshot.name != *name)).unwrap_or_default()
}

pub(crate) async fn revert(args: RevertArgs) -> anyhow::Result<()> {
    if let Some(to) = args.to {
        return Box::pin(rewind(RewindArgs { volume: args.volume, to, output: args.output })).await;
    }
    let volume = Reverted::lock(&args.volume, args.output).await?;
    let (source, description) = match (args.snapshot, args.backup) {
        (Some(name), _) => (volume.snapshot(name.clone()).await?, format!("snapshot {name}")),
        (None, Some(name)) => {
            ensure!(!text::trim(&args.repository.repository).is_empty(), "--backup needs --repository");
            let settings = args.repository.settings()?;
            let repository = Box::new(Repository::open(&settings).await?);
            let backup = Box::new(repository.describe(&name).await?);
            backup.check_is_volume()?;
            let (actual, needed) = (volume.local.report()?.size_bytes, backup.snapshot.size);
            let grow = volume.command("grow", &needed.to_string());
            ensure!(actual >= needed, "{}; expand it with `{grow}`", Error::TooSmall { actual, needed });
            let location = settings.location.to_string();
            let options = repository_options(&args.repository, &location);
            (Source::Backup { repository, backup, location, options }, format!("backup {name}"))
        }
        (None, None) => {
            volume.undo().await?;
            args.output.message(&format!("the revert of volume {} is cancelled", volume.local.name));
            return Ok(());
        }
    };
    let before = volume.withdraw(&source).await?;
    volume.run(&source, &before, &format!("reverted to {description}")).await
}

pub(crate) async fn rewind(args: RewindArgs) -> anyhow::Result<()> {
    let volume = Reverted::lock(&args.volume, args.output).await?;
    let name = free_name("rewind", args.to, &volume.local.snapshots().await?);
    protocol::snapshot_at(&volume.local.dir, volume.local.name.clone(), name.clone(), args.to).await?;
    let source = volume.snapshot(name.clone()).await?;
    let result = match volume.withdraw(&source).await {
        Ok(before) => match volume.run(&source, &before, &format!("rewound to {}", time::format(args.to))).await {
            Ok(()) => Ok(()),
            // A full pool deletes the history, so the snapshot may be the only copy of that second.
            Err(error) if error.is::<Undone>() => {
                let again = volume.command("revert", &source.arguments());
                bail!("{error}\nthat second is kept as snapshot {name}; to try again, run `{again}`")
            }
            Err(error) => match error.downcast_ref::<Unchanged>().map(|unchanged| unchanged.cause.downcast_ref()) {
                Some(Some(Error::DoesNotFit { .. })) => {
                    Err(anyhow!("{error}\n{}", volume.space_advice(&name, args.to)))
                }
                Some(_) => Err(error),
                // The snapshot is needed to finish.
                None => return Err(error),
            },
        },
        Err(error) => Err(error),
    };
    volume.discard(&name).await;
    result
}

/// The volume that a command reverts.
struct Reverted {
    local: LocalVolume,
    id: VolumeId,
    keep: bool,
    output: Format,
}

impl Reverted {
    async fn lock(args: &RevertedVolumeArgs, output: Format) -> anyhow::Result<Self> {
        let local = LocalVolume::lock(DataDir::new(&args.dir.data_dir)?, args.name.clone()).await?;
        Ok(Self { id: local.report()?.id.parse()?, local, keep: !args.no_keep, output })
    }

    /// `ballast volume VERB` for this volume.
    fn command(&self, verb: &str, arguments: &str) -> String {
        self.local.command(format!("volume {verb} {} {arguments}", self.local.name).trim_end())
    }

    /// How to rewind in a pool that is full of the volume's own history.
    fn space_advice(&self, snapshot: &str, second: u64) -> String {
        let keep = self.command("snapshot create", &format!("{snapshot} --at {}", time::format(second)));
        // One line, so that the history is deleted only once the second is safe.
        format!(
            "keep that second, which needs no space:\n  {keep}\nor, if this volume's history fills the pool and you are \
             sure of the second, keep it and delete all other seconds:\n  {keep} && {} && {}\nonce the pool has free \
             space, run:\n  {}",
            self.command("rewind", "--release"),
            self.command("set", "--rewind-window off"),
            self.command("revert", &option("snapshot", snapshot)),
        )
    }

    async fn find(&self, name: &str) -> anyhow::Result<Option<SnapshotId>> {
        let snapshots = self.local.snapshots().await?;
        Ok(snapshots.iter().find(|snapshot| snapshot.name == name).map(|snapshot| snapshot.id.parse()).transpose()?)
    }

    async fn snapshot(&self, name: String) -> anyhow::Result<Source> {
        let volume = &self.local.name;
        match self.find(&name).await? {
            Some(id) => Ok(Source::Snapshot { name, id }),
            None => bail!("volume {volume} has no snapshot {name}; see `{}`", self.command("snapshot list", "")),
        }
    }

    /// Stops the targets from serving the volume. Returns the name for the snapshot of its earlier state.
    async fn withdraw(&self, source: &Source) -> anyhow::Result<String> {
        let before = free_name("before-revert", now(), &self.local.snapshots().await?);
        let (dir, name) = (&self.local.dir, self.local.name.clone());
        Ok(protocol::begin_revert_to(dir, name, before, source.arguments(), source.held()).await?)
    }

    /// The volume's lock excludes late runs, so every command may have a token of its own.
    async fn take_over(&self) -> anyhow::Result<Revert> {
        let pools = self.local.pools(self.local.report()?);
        Ok(Revert::begin(self.id, pools, *SnapshotId::random().as_bytes()).await?)
    }

    async fn run(&self, source: &Source, before: &str, outcome: &str) -> anyhow::Result<()> {
        let name = &self.local.name;
        let unfinished = |error: anyhow::Error| {
            anyhow!(
                "{error}\nvolume {name} is not served until you finish with `{}`, or give up with `{}`",
                self.command("revert", &source.arguments()),
                self.command("revert", "--cancel"),
            )
        };
        let earlier = self.find(before).await.map_err(unfinished)?;
        let mut revert = self.take_over().await.map_err(unfinished)?;
        let is_fresh = earlier.is_none() && !revert.has_changed();
        if let Err(error) = self.copy(&mut revert, source, before, earlier).await {
            let stage = if is_fresh && !revert.has_changed() { Stage::Prepared } else { Stage::Copying };
            if let Stage::Undoing(_) = stage.after_failure(error.to_string()) {
                drop(revert);
                return Err(match self.undo().await {
                    Ok(()) => Undone { cause: error, volume: name.clone() }.into(),
                    Err(second) => unfinished(anyhow!("{error}\ncannot undo the revert: {second}")),
                });
            }
            if revert.finish().await.is_err() {
                return Err(unfinished(error));
            }
            let is_sent = finish_unchanged(&self.local.dir, self.id).await.map_err(|error| unfinished(error.into()))?;
            self.wait_until_served(is_sent).await;
            self.discard(before).await;
            return Err(Unchanged { cause: error, volume: name.clone() }.into());
        }
        revert.finish().await.map_err(|error| unfinished(error.into()))?;
        let is_source = matches!(source, Source::Snapshot { name, .. } if name == before);
        self.serve().await.map_err(unfinished)?;
        if !self.keep && !is_source {
            self.discard(before).await;
        }
        self.output.message(&format!("volume {name} {outcome}"));
        let is_kept = self.keep && !is_source && (is_fresh || earlier.is_some());
        if is_kept {
            self.output.message(&format!("its earlier state is kept as snapshot {before}; to undo, run:"));
            self.output.message(&format!("  {}", self.command("revert", &option("snapshot", before))));
        }
        self.output.result(&json!({"name": name.as_str(), "kept_snapshot": is_kept.then_some(before)}))
    }

    /// `earlier` is the snapshot `before`, if an earlier command has taken it.
    async fn copy(
        &self,
        revert: &mut Revert,
        source: &Source,
        before: &str,
        earlier: Option<SnapshotId>,
    ) -> anyhow::Result<()> {
        let current = match earlier {
            _ if revert.has_changed() => earlier,
            // That command may have completed its copy, so the volume need not equal the snapshot.
            Some(_) => None,
            None => {
                self.local.take_snapshot(before).await?;
                self.find(before).await?
            }
        };
        revert.set_headroom(Some(self.local.headroom(self.id).await?));
        let bar = Bar::new();
        let update = |step| bar.update(step);
        Ok(match source {
            Source::Snapshot { id, .. } => revert.to_snapshot(*id, current, &update).await,
            Source::Backup { repository, backup, .. } => revert.to_backup(repository, backup, &update).await,
        }?)
    }

    /// Returns to the state before the unfinished revert. The takeover fences its writes that are still in flight.
    async fn undo(&self) -> anyhow::Result<()> {
        let (dir, name) = (&self.local.dir, &self.local.name);
        let before = protocol::before_revert(dir, name.clone()).await?;
        let mut revert = self.take_over().await?;
        let snapshots = self.local.snapshots().await?;
        let mut newer = snapshots.iter().skip_while(|snapshot| snapshot.name != before);
        // A complete copy leaves no mark, so the snapshot alone is a reason to return to it.
        match (newer.next(), undo(newer.map(|snapshot| snapshot.name.as_str()))) {
            (None, _) if !revert.has_changed() => {}
            (Some(base), Undo::CopyBack) => revert.to_snapshot(base.id.parse()?, None, &|_| ()).await?,
            _ => protocol::roll_back_revert(dir, name.clone()).await?,
        }
        revert.abandon().await?;
        self.serve().await?;
        self.discard(&before).await;
        Ok(())
    }

    async fn serve(&self) -> anyhow::Result<()> {
        self.wait_until_served(protocol::finish_revert(&self.local.dir, self.id).await?).await;
        Ok(())
    }

    /// `is_sent` tells whether the targets have received the volume.
    async fn wait_until_served(&self, is_sent: bool) {
        if !(is_sent && self.local.wait_until_served().await) {
            self.output
                .message(&format!("the target does not serve the volume yet; see `{}`", self.local.command("status")));
        }
    }

    /// Deletes a snapshot that is no longer needed, if it exists.
    async fn discard(&self, snapshot: &str) {
        if !matches!(self.find(snapshot).await, Ok(None))
            && let Err(error) = self.local.delete_snapshot(snapshot).await
        {
            tracing::warn!("cannot delete snapshot {snapshot}, which is no longer needed: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_name_has_the_time_and_is_free() {
        let mut snapshots = Vec::new();
        for expected in ["rewind-20260301-140509", "rewind-20260301-140509-2", "rewind-20260301-140509-3"] {
            let name = free_name("rewind", 1_772_373_909, &snapshots);
            assert_eq!(name, expected);
            let id = String::new();
            snapshots.push(SnapshotReport {
                name,
                id,
                taken_ms: 0,
                size_bytes: 0,
                mapped_bytes: 0,
                unique_bytes: None,
            });
        }
    }

    #[test]
    fn suggested_arguments_are_safe_to_paste() {
        assert_eq!(option("snapshot", "-1"), "--snapshot=-1");
        assert_eq!(option("snapshot", "it's $HOME"), r"--snapshot 'it'\''s $HOME'");
    }
}
