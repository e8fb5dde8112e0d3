//! `kubectl ballast`

use std::io::{self, Write as _};
use std::time::Duration;

use ballast_dashboard::Dashboard;
use ballast_kubectl::text::escape;
use ballast_kubectl::{Command, Output, Session};
use tokio::sync::{mpsc, oneshot, watch};

use crate::cli::confirm;
use crate::cli::kubectl::{KubectlArgs, KubectlCommand};
use crate::commands::StopSignals;
use crate::output::{Format, progress, try_print};

/// Each refresh of the dashboard makes about 15 list requests.
const REFRESH: Duration = Duration::from_secs(2);
const QUEUED_TIMELINES: usize = 4;

pub(super) fn run(args: KubectlArgs) -> anyhow::Result<()> {
    // Errors quote names and the API server's messages.
    crate::commands::small_runtime(Box::pin(execute(args))).map_err(|error| anyhow::anyhow!(escape(&error.to_string())))
}

async fn execute(args: KubectlArgs) -> anyhow::Result<()> {
    let format = if args.options.output == ballast_kubectl::Format::Json { Format::Json } else { Format::Table };
    let progress = |line: &str| format.message(line);
    match args.command {
        KubectlCommand::Read(command) => read(&Session::connect(&args.options).await?, &command).await,
        KubectlCommand::Change(change) => show(change.run(&args.options, &progress).await?, "").map(drop),
        KubectlCommand::Import(import) => show(import.run(&args.options, &progress).await?, "").map(drop),
        KubectlCommand::Export(own) => {
            show(own.export.run(&args.options, own.repository.settings()?, &progress).await?, "").map(drop)
        }
        KubectlCommand::Restore(own) => {
            show(own.restore.run(&args.options, own.repository.settings()?, &progress).await?, "").map(drop)
        }
        KubectlCommand::RestoreNamespace(restore) => show(restore.run(&args.options, &progress).await?, "").map(drop),
        KubectlCommand::Standby(standby) => {
            let agrees = |question: &str| confirm::agrees(question).unwrap_or(false);
            show(standby.run(&args.options, &progress, &agrees).await?, "").map(drop)
        }
        KubectlCommand::Undelete(undelete) => show(undelete.run(&args.options).await?, "").map(drop),
        KubectlCommand::Adopt(adopt) => show(adopt.run(&args.options, &progress).await?, "").map(drop),
        KubectlCommand::Salvage(salvage) => {
            let agrees = |question: &str| confirm::is_interactive() && confirm::agrees(question).unwrap_or(false);
            show(salvage.run(&args.options, &progress, &agrees).await?, "").map(drop)
        }
        KubectlCommand::SelfTest(test) => {
            let mut signals = StopSignals::new()?;
            show(test.run(&args.options, &progress, async || _ = signals.next().await).await?, "").map(drop)
        }
        KubectlCommand::Dashboard(address) => {
            serve(&Session::connect(&args.options).await?, Dashboard::bind(address.listen)?).await
        }
    }
}

async fn serve(session: &Session, dashboard: Dashboard) -> anyhow::Result<()> {
    let collector = session.collector();
    let (windows, servers) = (collector.clone(), collector.clone());
    // Timelines are read one at a time, and to the end: an abandoned request would leave its VolumeHistory.
    let (requests, mut queue) = mpsc::channel(QUEUED_TIMELINES);
    let (users, last_users) = watch::channel(None);
    let dashboard = dashboard
        .with_users(move || last_users.borrow().clone())
        .with_flags(session.flags().clone())
        .with_rewind_windows(move |volume| windows.rewind_window(volume))
        .with_nfs_servers(move |volume| Some(servers.nfs_server(volume)?.to_string()))
        .with_rewind_timelines(move |volume: String| {
            let (reply, response) = oneshot::channel();
            _ = requests.try_send((volume, reply));
            async { response.await.unwrap_or_else(|_| Err(String::from("too many requests; try again"))) }
        });
    let timelines = async {
        while let Some((volume, reply)) = queue.recv().await {
            _ = reply.send(session.rewind_timeline(&volume).await.map_err(|error| error.to_string()));
        }
    };
    progress(&format!("Dashboard: {}", dashboard.url()));
    let overview = async || {
        let (mut overview, listed) = tokio::join!(collector.overview(), collector.users(None));
        users.send_replace(listed.map_err(|gap| overview.gaps.push(gap)).ok());
        overview
    };
    let sampling = dashboard.sampling();
    let server = dashboard.serve(REFRESH, overview, async || collector.io_of(|name| sampling.includes(name)).await);
    tokio::select! {
        served = server => Ok(served?),
        () = timelines => Ok(()),
    }
}

async fn read(session: &Session, command: &Command) -> anyhow::Result<()> {
    let watch = matches!(command, Command::Top { watch: true, .. });
    loop {
        let closed = show(session.run(command).await?, if watch { "\n" } else { "" })?;
        if closed || !watch {
            return Ok(());
        }
    }
}

/// Returns whether the reader has gone away.
fn show(output: Output, end: &str) -> anyhow::Result<bool> {
    let printed = try_print(&format!("{}{end}", output.text));
    let closed = printed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe);
    if !closed {
        printed?;
    }
    _ = io::stderr().write_all(output.remarks.as_bytes());
    if let Some(failure) = output.failure {
        anyhow::bail!(failure);
    }
    Ok(closed)
}
