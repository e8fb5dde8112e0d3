//! `ballast volume snapshot ...` and `ballast volume clone`.

use std::time::{Duration, Instant};

use anyhow::bail;
use ballast_input::time;
use ballast_kubectl::text::escape;
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{Request, Response, ask, clone_volume, group_snapshot, snapshot_at};
use serde_json::json;

use super::access::Access;
use super::volume::NOT_SERVED;
use crate::cli::{DataDirArg, SnapshotCommand, SnapshotCreateArgs, VolumeCloneArgs};
use crate::output::{Format, complete_error, progress, show, table};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(command: SnapshotCommand) -> anyhow::Result<()> {
    match command {
        SnapshotCommand::Create(args) => create(args).await?,
        SnapshotCommand::Group(args) => {
            group_snapshot(&DataDir::new(&args.dir.data_dir)?, args.volumes.clone(), args.name.clone()).await?;
            announce(&args.name, "volumes", &args.volumes, None, args.output)?;
        }
        SnapshotCommand::Delete(args) => {
            let request = Request::DeleteSnapshot { volume: args.volume.clone(), name: args.name.clone() };
            let clones = match ask(&DataDir::new(&args.dir.data_dir)?, &request).await? {
                Response::SnapshotDeleted { clones } => clones,
                other => return unexpected(&other),
            };
            let clones: Vec<&str> = clones.iter().map(VolumeName::as_str).collect();
            let space_note = match clones.is_empty() {
                true => String::from("its space is reclaimed in the background"),
                false => format!("its space is reclaimed when its clones are deleted ({})", clones.join(", ")),
            };
            report(&format!("snapshot {} of volume {} deleted; {space_note}", args.name, args.volume));
        }
        SnapshotCommand::Rollback(args) => {
            let (volume, name) = (args.snapshot.volume.clone(), args.snapshot.name.clone());
            let request = Request::Rollback { volume, name, delete_newer: args.delete_newer };
            let rollback = send(&args.snapshot.dir, &request);
            tokio::select! {
                result = rollback => result?,
                () = report_rollback_progress(&args.snapshot.volume) => {}
            }
            report(&format!("volume {} rolled back to snapshot {}", args.snapshot.volume, args.snapshot.name));
        }
        SnapshotCommand::List(args) => {
            let dir = DataDir::new(&args.read.dir.data_dir)?;
            match ask(&dir, &Request::ListSnapshots { volume: args.volume }).await? {
                Response::Snapshots(snapshots) => {
                    return show(&snapshots, args.read.output, |snapshots| table::snapshots(snapshots));
                }
                other => unexpected(&other)?,
            }
        }
    }
    Ok(())
}

async fn create(args: SnapshotCreateArgs) -> anyhow::Result<()> {
    let (dir, name) = (DataDir::new(&args.dir.data_dir)?, args.name.clone());
    match (args.volumes.0.as_slice(), args.at) {
        ([volume], None) => send(&args.dir, &Request::TakeSnapshot { volume: volume.clone(), name }).await?,
        ([volume], Some(at)) => {
            snapshot_at(&dir, volume.clone(), name, at).await.map_err(|error| complete_error(&dir, error.into()))?;
        }
        (volumes, None) => {
            group_snapshot(&dir, volumes.to_vec(), name).await?;
        }
        (_, Some(_)) => bail!("--at takes one volume; run the command for each"),
    }
    let noun = if args.volumes.0.len() == 1 { "volume" } else { "volumes" };
    announce(&args.name, noun, &args.volumes.0, args.at, args.output)
}

fn announce(name: &str, noun: &str, volumes: &[VolumeName], at: Option<u64>, output: Format) -> anyhow::Result<()> {
    let volumes: Vec<&str> = volumes.iter().map(VolumeName::as_str).collect();
    let shows = at.map(|at| format!("; it shows {}", time::format(at))).unwrap_or_default();
    output.message(&format!("snapshot {} of {noun} {} created{shows}", escape(name), volumes.join(", ")));
    output.result(&json!({"name": name, "volumes": volumes, "at_s": at}))
}

pub(super) async fn clone(args: VolumeCloneArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.dir.data_dir)?;
    let (volume, snapshot, name) = (args.volume.clone(), args.snapshot.clone(), args.name.clone());
    let served = clone_volume(&dir, volume, snapshot, name, args.replicas.map(usize::from)).await?;
    let access = Access::of(&dir, &args.name).await?;
    let source = format!("volume {}, snapshot {}", args.volume, escape(&args.snapshot));
    access.announce(args.output, &format!("volume {} cloned from {source}", args.name));
    if !served {
        args.output.message(NOT_SERVED);
    }
    args.output.result(&access.to_json(served))
}

/// Prints exactly one line, even if a snapshot's name contains a line break.
fn report(line: &str) {
    progress(&escape(line));
}

/// Prints a progress line periodically. Never returns.
async fn report_rollback_progress(volume: &VolumeName) {
    let began = Instant::now();
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let seconds = began.elapsed().as_secs();
        report(&format!("rolling back volume {volume} ({seconds} s elapsed); logins are refused until it finishes"));
    }
}

async fn send(dir: &DataDirArg, request: &Request) -> anyhow::Result<()> {
    match ask(&DataDir::new(&dir.data_dir)?, request).await? {
        Response::SnapshotDone => Ok(()),
        other => unexpected(&other),
    }
}

fn unexpected(response: &Response) -> anyhow::Result<()> {
    bail!("unexpected response from `ballast up` ({response:?}); use the same version for both")
}
