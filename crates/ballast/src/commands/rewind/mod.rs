//! `ballast volume history`, and the actions of `ballast volume rewind`. The rewind itself is a revert.

mod check;
mod clone;
mod find;
mod history;

use anyhow::{anyhow, bail};
use ballast_input::time;
use ballast_local::backups::{VolumeLock, try_lock_search};
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol;

pub(super) use self::history::history;
use super::{backup, small_runtime};
use crate::cli::revert::RewindArgs;
use crate::cli::rewind::VolumeRewindArgs;
use crate::output::{command, progress};

pub(super) fn run(args: VolumeRewindArgs) -> anyhow::Result<()> {
    if let Some(to) = args.to {
        return backup::runtime()?.block_on(backup::rewind(RewindArgs {
            volume: args.volume,
            to,
            output: args.output,
        }));
    }
    let volume = Volume { dir: DataDir::new(&args.volume.dir.data_dir)?, name: args.volume.name };
    match (args.open, args.find) {
        (Some(second), _) => small_runtime(clone::open(&volume, second, args.output)),
        (_, Some(check)) => small_runtime(find::run(&volume, &check, &args.search, args.output)),
        _ if args.release => small_runtime(release(&volume)),
        _ => small_runtime(freeze(&volume)),
    }
}

/// The volume whose history a command uses.
struct Volume {
    dir: DataDir,
    name: VolumeName,
}

impl Volume {
    /// A line with `purpose`, and one with the command to paste.
    fn suggest(&self, purpose: &str, verb: &str, flags: &str) -> String {
        format!("{purpose}:\n  {}", self.command(verb, flags))
    }

    fn command(&self, verb: &str, flags: &str) -> String {
        command(&self.dir, format!("volume {verb} {} {flags}", self.name).trim_end())
    }

    fn suggest_rewind(&self, second: u64) -> String {
        let flags = format!("--to {}", time::format(second));
        self.suggest("to rewind to that second, log out all initiators and run", "rewind", &flags)
    }

    fn suggest_release(&self) -> String {
        self.suggest("the history stays frozen, and takes more space, until you run", "rewind", "--release")
    }

    /// Excludes searches, and deletes the clone that a killed one has left.
    async fn lock_search(&self) -> anyhow::Result<VolumeLock> {
        // A wrong directory gets its usual error, and no lock file.
        protocol::detailed_status(&self.dir).await?;
        let lock = try_lock_search(&self.dir, &self.name)
            .map_err(|error| anyhow!("cannot lock volume {} in {}: {error}", self.name, self.dir.root().display()))?
            .ok_or_else(|| anyhow!("a search of volume {} is running; wait for it, or stop it", self.name))?;
        protocol::delete_search_clone(&self.dir, self.name.clone()).await?;
        Ok(lock)
    }
}

async fn freeze(volume: &Volume) -> anyhow::Result<()> {
    protocol::freeze_history(&volume.dir, volume.name.clone(), true).await?;
    progress(&format!("history of volume {} frozen", volume.name));
    progress(&volume.suggest("to see its writes and trims", "history", ""));
    progress(&volume.suggest_release());
    Ok(())
}

async fn release(volume: &Volume) -> anyhow::Result<()> {
    let _lock = volume.lock_search().await?;
    protocol::freeze_history(&volume.dir, volume.name.clone(), false).await?;
    progress(&format!("history of volume {} released; what exceeds its window or budget now expires", volume.name));
    Ok(())
}

fn check_order(from: Option<u64>, to: Option<u64>) -> anyhow::Result<()> {
    match from.zip(to) {
        Some((from, to)) if from > to => bail!("--from {} is after the end, {}", time::format(from), time::format(to)),
        _ => Ok(()),
    }
}
