//! `ballast volume create`, `ballast volume grow`, `ballast volume set`, `ballast volume readmit` and `ballast volume delete`.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use anyhow::{anyhow, bail};
use ballast_api::Frontend;
use ballast_local::datadir::DataDir;
use ballast_local::protocol::{Request, Response, ask, create_volume, set_protocol, set_rewind};
use ballast_local::size::ByteSize;

use super::access::Access;
use crate::cli::revert::{VolumeSetArgs, WindowArgs};
use crate::cli::{VolumeCreateArgs, VolumeDeleteArgs, VolumeGrowArgs, VolumeReadmitArgs, confirm};
use crate::output::{Format, command, progress};

pub(super) const NOT_SERVED: &str = "the target is not responding; it will serve the volume when it recovers";

pub(super) async fn create(args: VolumeCreateArgs) -> anyhow::Result<()> {
    if let (Some(peers), Some(volumes)) = (&args.peers, &args.volumes) {
        return super::standalone::create(&args, peers, volumes).await;
    }
    let dir = DataDir::new(&args.dir.data_dir)?;
    let replicas = args.replicas.map(usize::try_from).transpose()?;
    let served =
        create_volume(&dir, args.name.clone(), args.size.0, replicas, args.protocol.unwrap_or_default()).await?;
    let WindowArgs { rewind_window, rewind_budget } = args.window;
    if let Some(seconds @ 1..) = rewind_window {
        set_rewind(&dir, args.name.clone(), rewind_window, rewind_budget).await.map_err(|error| {
            let budget = match rewind_budget {
                Some(bytes @ 1..) => format!(" --rewind-budget {bytes}B"),
                _ => String::new(),
            };
            let set = command(&dir, &format!("volume set {} --rewind-window {seconds}s{budget}", args.name));
            anyhow!("{error}\nthe volume exists, but has no rewind window; set it with `{set}`")
        })?;
    }
    let access = Access::of(&dir, &args.name).await?;
    access.announce(args.output, &format!("volume {} created, {}", args.name, args.size));
    if !served {
        args.output.message(NOT_SERVED);
    }
    args.output.result(&access.to_json(served))
}

pub(super) async fn set(args: VolumeSetArgs) -> anyhow::Result<()> {
    let WindowArgs { rewind_window, rewind_budget } = args.window;
    let dir = DataDir::new(&args.dir.data_dir)?;
    let changes_window = rewind_window.is_some() || rewind_budget.is_some();
    if changes_window
        && !args.yes
        && confirm::is_interactive()
        && let Some(question) = super::window::question(&dir, &args.name, args.window).await?
    {
        confirm::require(&question)?;
    }
    // First, so that a refusal discards no history.
    if let Some(protocol) = args.protocol {
        let served = set_protocol(&dir, args.name.clone(), protocol).await?;
        Access::of(&dir, &args.name).await?.announce(Format::Table, &format!("volume {} uses {protocol}", args.name));
        if !served {
            progress(NOT_SERVED);
        }
    }
    if !changes_window {
        return Ok(());
    }
    set_rewind(&dir, args.name.clone(), rewind_window, rewind_budget).await?;
    let history = command(&dir, &format!("volume history {}", args.name));
    progress(&match rewind_window {
        Some(0) => format!("volume {} keeps no history any more", args.name),
        _ => format!("rewind window of volume {} set; `{history}` shows its history", args.name),
    });
    Ok(())
}

pub(super) async fn grow(args: VolumeGrowArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.dir.data_dir)?;
    match ask(&dir, &Request::GrowVolume { name: args.name.clone(), bytes: args.size.0 }).await? {
        Response::Grown { served } => {
            progress(&format!("volume {} resized to {}", args.name, args.size));
            let is_nvme = Access::of(&dir, &args.name).await.is_ok_and(|access| access.protocol == Frontend::Nvme);
            let rescan = if is_nvme { "" } else { "run `iscsiadm --mode session --rescan`, then " };
            progress(&format!("on the initiator, {rescan}grow the file system (resize2fs, xfs_growfs)"));
            if !served {
                progress("the target is not responding; it will notify initiators when it recovers");
            }
            Ok(())
        }
        other => bail!("unexpected response from `ballast up` ({other:?}); use the same version for both"),
    }
}

pub(super) async fn readmit(args: VolumeReadmitArgs) -> anyhow::Result<()> {
    let host = ballast_input::text::trim(&args.host);
    ballast_local::internal::readmit(&DataDir::new(&args.dir.data_dir)?, args.name.clone(), host.to_owned()).await?;
    progress(&format!("{host} may use volume {} again", args.name));
    Ok(())
}

pub(super) async fn delete(args: VolumeDeleteArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.dir.data_dir)?;
    let report = super::read::report(&args.dir).await?;
    let volume = report.volumes.iter().find(|volume| volume.name == args.name.as_str());
    let sessions = volume.and_then(|volume| volume.sessions).unwrap_or(0);
    if !args.yes {
        let Some(volume) = volume else { bail!("there is no volume {}; see `ballast volume list`", args.name) };
        if !io::stdin().is_terminal() {
            bail!("deleting volume {} destroys all its data; add --yes to confirm without a terminal", args.name);
        }
        write!(
            io::stderr(),
            "Delete volume {} ({}, {sessions} initiators connected) and all its data? Type its name to confirm: ",
            args.name,
            ByteSize(volume.size_bytes)
        )?;
        let mut answer = String::new();
        io::stdin().lock().read_line(&mut answer)?;
        if answer.trim() != args.name.as_str() {
            bail!("not confirmed; nothing was deleted");
        }
    }
    match ask(&dir, &Request::DeleteVolume { name: args.name.clone() }).await? {
        Response::Deleted { complete } => {
            progress(&format!("volume {} deleted", args.name));
            if sessions > 0 {
                tracing::warn!("{sessions} session(s) were logged in to the volume; their I/O now fails");
            }
            if !complete {
                progress("some of its pools are not responding; their replicas will be deleted when they recover");
            }
            Ok(())
        }
        other => bail!("unexpected response from `ballast up` ({other:?}); use the same version for both"),
    }
}
