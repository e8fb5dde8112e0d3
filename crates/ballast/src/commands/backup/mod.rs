//! `ballast backup`, and the volume commands that also copy data: `import`, `export`, `revert` and `rewind`.

mod create;
mod delete;
mod export;
mod import;
mod list;
mod local;
mod plan;
mod progress;
mod repair;
mod restore;
mod revert;
mod ship;
mod status;
mod verify;

use anyhow::{anyhow, ensure};
use ballast_backup::{BackupName, Error, Repository, Settings};
use ballast_local::backups;
use ballast_local::datadir::DataDir;
use ballast_local::protocol::RevertSource;

pub(super) use self::revert::{revert, rewind};
use crate::cli::backup::{BackupArgs, BackupCommand, LocalDeleteArgs};
use crate::cli::{DataDirArg, VolumeExportArgs, VolumeImportArgs};
use crate::output::command;

/// Transfers and checksums run on these. More would only add to the memory use.
const WORKER_THREADS: usize = 2;

pub(super) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build()
}

pub(super) fn run(args: BackupArgs) -> anyhow::Result<()> {
    match *args.command {
        BackupCommand::Create(args) => runtime()?.block_on(create::run(args)),
        BackupCommand::List(args) => runtime()?.block_on(list::run(args)),
        BackupCommand::Verify(args) => runtime()?.block_on(verify::run(args)),
        BackupCommand::Restore(args) => runtime()?.block_on(restore::run(args)),
        BackupCommand::Repair(args) => run_within(args.dir.clone(), repair::run(args)),
        BackupCommand::Delete(args) => runtime()?.block_on(delete_and_forget(args)),
        BackupCommand::Ship(args) => run_within(args.dir.clone(), ship::ship(args)),
        BackupCommand::Status(args) => run_within(args.dir.clone(), status::run(args)),
        BackupCommand::Unship(args) => run_within(args.dir.clone(), ship::unship(args)),
    }
}

/// Runs a command that may abandon a transfer, and completes the commands that its error suggests.
pub(super) fn run_within(dir: DataDirArg, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = runtime()?;
    let result = super::within(dir, || runtime.block_on(work));
    // A read of a share that is down may never return.
    runtime.shutdown_background();
    result
}

pub(super) fn export(args: VolumeExportArgs) -> anyhow::Result<()> {
    run_on_pipe(export::run(args))
}

pub(super) fn import(args: VolumeImportArgs) -> anyhow::Result<()> {
    run_on_pipe(import::run(args))
}

fn run_on_pipe(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = runtime()?;
    let result = runtime.block_on(work);
    // After a signal, a thread may still be waiting for the other end of the pipe.
    runtime.shutdown_background();
    result
}

/// Also removes the backups from the data directory's history, if there is one.
async fn delete_and_forget(args: LocalDeleteArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.dir.data_dir)?;
    let (settings, mut names) = (args.delete.repository.settings()?, args.delete.names.clone());
    let (location, history) = (settings.location.to_string(), backups::history(&dir).unwrap_or_default());
    let held = RevertSource::held(&dir)
        .map_err(|error| anyhow!("cannot check {} for unfinished reverts: {error}", dir.root().display()))?;
    for name in &names {
        ensure!(
            !held.contains(&RevertSource::Backup { repository: location.clone(), name: name.to_string() }),
            "a revert to backup {name} is unfinished; `{}` shows how to finish or cancel it",
            command(&dir, "volume list")
        );
    }
    names.retain(|name| history.iter().any(|known| known.name == name.as_str()));
    let result = delete::run(args.delete).await;
    for name in names {
        if (result.is_ok() || is_gone(&settings, &name).await)
            && let Err(error) = backups::forget(&dir, &location, name.as_str())
        {
            tracing::warn!(%error, "cannot update the backup history in the data directory");
        }
    }
    result
}

async fn is_gone(settings: &Settings, name: &BackupName) -> bool {
    let Ok(repository) = Repository::open(settings).await else { return false };
    matches!(repository.describe(name).await, Err(Error::NotFound(_)))
}
