//! `ballast status`, `pool list`, `pool scrub`, `volume list`, `volume show` and `volume usage`.

use std::time::Duration;

use anyhow::bail;
use ballast_local::cluster::pool_report;
use ballast_local::datadir::DataDir;
use ballast_local::internal::standalone_status;
use ballast_local::protocol::{Request, Response, ask, detailed_status};
use ballast_local::report::{DetailedStatus, StatusReport};
use ballast_local::rpc::Rpc;

use crate::cli::{DataDirArg, PoolListArgs, ReadArgs, ScrubArgs, StatusArgs, VolumeReportArgs};
use crate::hints;
use crate::output::health::Health;
use crate::output::rewind::{Status, note_wrong_clocks};
use crate::output::{command, nvme, show, table};

/// Monitoring systems usually give a check a minute.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);

/// Requests the status from the running `ballast up`.
pub(super) async fn report(dir: &DataDirArg) -> anyhow::Result<StatusReport> {
    match ask(&DataDir::new(&dir.data_dir)?, &Request::Status).await? {
        Response::Status(report) => Ok(*report),
        other => bail!("unexpected response from `ballast up` ({other:?}); use the same version for both"),
    }
}

fn with_hint(text: String, status: &DetailedStatus) -> String {
    match nvme::hint(&status.report.volumes, &status.nvme_portals) {
        Some(hint) => format!("{text}\n{hint}\n"),
        None => text,
    }
}

async fn fetch(args: &StatusArgs) -> anyhow::Result<DetailedStatus> {
    match args.peers.as_ref().zip(args.target.as_ref()) {
        Some((peers, target)) => {
            Ok(standalone_status(&hints::required_peers(peers)?.into_iter().collect(), target).await)
        }
        None => Ok(detailed_status(&DataDir::new(&args.read.dir.data_dir)?).await?),
    }
}

pub(super) async fn status(args: StatusArgs) -> anyhow::Result<()> {
    let mut status = fetch(&args).await?;
    note_wrong_clocks(&mut status);
    show(&Status::of(&status), args.read.output, |_| with_hint(table::status(&status), &status))
}

/// `ballast status --check`
pub(super) async fn check(args: StatusArgs) -> anyhow::Result<()> {
    let (health, problems) = match tokio::time::timeout(CHECK_TIMEOUT, fetch(&args)).await {
        Ok(Ok(status)) => Health::of(&status),
        Ok(Err(error)) => (Health::Offline, vec![error.to_string()]),
        Err(_) => (Health::Offline, vec![format!("Ballast has not responded for {} s", CHECK_TIMEOUT.as_secs())]),
    };
    let line =
        if problems.is_empty() { format!("{health:?}\n") } else { format!("{health:?}: {}\n", problems.join("; ")) };
    show(&serde_json::json!({"health": health, "problems": problems}), args.read.output, |_| line)?;
    std::process::exit(health as i32)
}

pub(super) async fn pool_list(args: PoolListArgs) -> anyhow::Result<()> {
    let pools = match &args.at.endpoint {
        Some(endpoint) => {
            let status = Rpc::at(&endpoint.to_string(), endpoint).pool_status().await?;
            vec![pool_report(&status.name, &status)]
        }
        None => report(&args.read.dir).await?.pools,
    };
    show(&pools, args.read.output, |pools| table::pools(pools))
}

pub(super) async fn scrub(args: ScrubArgs) -> anyhow::Result<()> {
    if let Some(endpoint) = &args.at.endpoint {
        let name = endpoint.to_string();
        let scrubs = vec![ballast_local::cluster::scrub(&name, &Rpc::at(&name, endpoint), args.action.into()).await?];
        return show(&scrubs, args.read.output, |scrubs| table::scrubs(scrubs));
    }
    let request = Request::Scrub { pool: args.pool, action: args.action.into() };
    match ask(&DataDir::new(&args.read.dir.data_dir)?, &request).await? {
        Response::Scrubs(scrubs) => show(&scrubs, args.read.output, |scrubs| table::scrubs(scrubs)),
        other => bail!("unexpected response from `ballast up` ({other:?}); use the same version for both"),
    }
}

pub(super) async fn volume_list(args: ReadArgs) -> anyhow::Result<()> {
    let status = detailed_status(&DataDir::new(&args.dir.data_dir)?).await?;
    show(&Status::of(&status).volumes, args.output, |_| table::volumes(&status))
}

pub(super) async fn volume_show(args: VolumeReportArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.read.dir.data_dir)?;
    let mut status = detailed_status(&dir).await?;
    status.report.volumes.retain(|volume| volume.name == args.name.as_str());
    let Some(volume) = Status::of(&status).volumes.pop() else {
        bail!("there is no volume {}; see `{}`", args.name, command(&dir, "volume list"));
    };
    show(&volume, args.read.output, |_| {
        let state = table::volumes(&status);
        with_hint(format!("{state}\n{}", table::usage(&status.report.volumes)), &status)
    })
}

pub(super) async fn volume_usage(args: ReadArgs) -> anyhow::Result<()> {
    let status = detailed_status(&DataDir::new(&args.dir.data_dir)?).await?;
    show(&Status::of(&status).volumes, args.output, |_| table::usage(&status.report.volumes))
}
