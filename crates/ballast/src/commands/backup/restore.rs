//! `ballast backup restore`.

use std::path::Path;

use anyhow::{anyhow, bail};
use ballast_api::{Frontend, VolumeId};
use ballast_backup::volume::Sink;
use ballast_backup::{BackupInfo, Repository, RestoreOptions, RestoreReport};
use ballast_backup_volume::{Error, FileSink, VolumeSink};
use ballast_local::datadir::DataDir;
use ballast_local::protocol::{begin_restore, finish_restore, set_protocol};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::local::LocalVolume;
use super::progress::Bar;
use crate::cli::backup::RestoreArgs;
use crate::commands::StopSignals;
use crate::commands::access::Access;
use crate::output::Format;

struct Restore {
    repository: Repository,
    backup: BackupInfo,
    options: RestoreOptions,
    output: Format,
}

pub(super) async fn run(args: RestoreArgs) -> anyhow::Result<()> {
    let repository = Repository::open(&args.repository.settings()?).await?;
    let backup = repository.describe(&args.backup).await?;
    let mut restore = Restore { repository, backup, options: RestoreOptions::default(), output: args.output };
    restore.options.skip_damaged = args.skip_damaged;
    restore.options.any_content = args.to_file.is_some();
    match (args.volume, args.to_file) {
        (_, Some(path)) => restore.to_file(&path).await,
        (Some(name), None) => {
            restore.backup.check_is_volume()?;
            let volume = LocalVolume::lock(DataDir::new(&args.dir.data_dir)?, name).await?;
            restore.to_volume(&volume, args.replicas.map(usize::from), args.protocol).await
        }
        (None, None) => bail!("name a new volume, or use --to-file"),
    }
}

impl Restore {
    async fn to_file(&self, path: &Path) -> anyhow::Result<()> {
        let mut signals = StopSignals::new()?;
        let sink = FileSink::resume(path, &self.backup.snapshot)?;
        let result = tokio::select! {
            report = self.fill(&sink) => report,
            signal = signals.next() => Err(anyhow!("the restore was stopped by {signal}")),
        };
        let report = result.map_err(|error| match sink.abandon() {
            Some(partial) => anyhow!("{error}\nrun the command again to resume, or remove {}", partial.display()),
            None => error,
        })?;
        self.output.message(&format!(
            "backup {} restored to {}, {}",
            self.backup.name,
            path.display(),
            amounts(&report)
        ));
        self.print_result(json!({"file": path.to_string_lossy()}), &report)
    }

    async fn to_volume(
        &self,
        volume: &LocalVolume,
        replicas: Option<usize>,
        protocol: Option<Frontend>,
    ) -> anyhow::Result<()> {
        let name = &volume.name;
        let incomplete = |error: &dyn std::fmt::Display| {
            anyhow!(
                "{error}\nvolume {name} is incomplete and is not served; run the command again to resume, or remove \
                 the volume with `{}`",
                volume.command(&format!("volume delete {name}"))
            )
        };
        let (id, sink) = self.open_volume(volume, replicas).await?;
        let sink = sink.map_err(|error| incomplete(&error))?;
        if let Some(protocol) = protocol {
            set_protocol(&volume.dir, name.clone(), protocol).await.map_err(|error| incomplete(&error))?;
        }
        let report = self.fill(&sink).await.map_err(|error| incomplete(&error))?;
        drop(sink);
        let served = finish_restore(&volume.dir, id).await? && volume.wait_until_served().await;
        let event = format!("backup {} restored to volume {name}, {}", self.backup.name, amounts(&report));
        let access = Access::of(&volume.dir, name).await?;
        access.announce(self.output, &event);
        if !served {
            self.output
                .message(&format!("the target does not serve the volume yet; see `{}`", volume.command("status")));
        }
        self.print_result(access.to_json(served), &report)
    }

    /// `result` has the fields of the destination.
    fn print_result(&self, mut result: Value, report: &RestoreReport) -> anyhow::Result<()> {
        let ranges = report.damaged_ranges.iter();
        let damaged = ranges.map(|range| json!({"offset": range.start, "bytes": range.end - range.start}));
        result["backup"] = self.backup.name.as_str().into();
        result["size_bytes"] = self.backup.snapshot.size.into();
        result["written_bytes"] = report.written_bytes.into();
        result["resumed_bytes"] = report.resumed_bytes.into();
        result["damaged_ranges"] = damaged.collect();
        self.output.result(&result)
    }

    /// Continues an incomplete restore of this backup, or else starts with a new volume.
    async fn open_volume(
        &self,
        volume: &LocalVolume,
        replicas: Option<usize>,
    ) -> anyhow::Result<(VolumeId, Result<VolumeSink, Error>)> {
        let (name, snapshot) = (self.backup.name.to_string(), &self.backup.snapshot);
        if let Some((id, pools)) = volume.incomplete_restore(&name, snapshot.size, replicas) {
            match VolumeSink::resume(id, snapshot, pools).await {
                // The earlier attempt stopped between its last write and the release of the volume.
                Err(Error::NotEmpty) => {}
                sink => return Ok((id, sink)),
            }
        }
        let new = begin_restore(&volume.dir, volume.name.clone(), snapshot.size, replicas, name).await?;
        let pools = volume.and_other_pools(new.pools.iter().map(|(id, pool)| (*id, volume.endpoint(pool))));
        Ok((new.id, VolumeSink::resume(new.id, snapshot, pools).await))
    }

    /// Lists what was skipped.
    async fn fill(&self, sink: &impl Sink) -> anyhow::Result<RestoreReport> {
        let bar = Bar::new();
        let result = self.repository.restore_with(&self.backup, sink, &self.options, &|at| bar.update(at)).await;
        drop(bar);
        let report = result.map_err(|error| match error.is_damage() && !self.options.skip_damaged {
            true => anyhow!("{error}. To restore what is readable, add --skip-damaged"),
            false => error.into(),
        })?;
        for damage in &report.damage {
            self.output.message(&format!("damaged object {damage}"));
        }
        for range in &report.damaged_ranges {
            let (bytes, offset) = (range.end - range.start, range.start);
            let line = format!("damaged range, restored as zeroes or older data: {bytes} bytes at offset {offset}");
            self.output.message(&line);
        }
        Ok(report)
    }
}

fn amounts(report: &RestoreReport) -> String {
    let damaged: u64 = report.damaged_ranges.iter().map(|range| range.end - range.start).sum();
    let mut text = format!("{} of data", HumanBytes(report.written_bytes + report.resumed_bytes));
    if report.resumed_bytes > 0 {
        text += &format!(" ({} resumed)", HumanBytes(report.resumed_bytes));
    }
    if damaged > 0 {
        text += &format!(", {} DAMAGED", HumanBytes(damaged));
    }
    text
}
