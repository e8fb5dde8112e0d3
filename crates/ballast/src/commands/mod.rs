//! One module per command.

mod access;
mod address;
mod backup;
mod completions;
mod continuous;
mod dashboard;
mod exporter;
mod interruption;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(not(feature = "kubernetes"))]
#[path = "without_kubernetes.rs"]
mod kubernetes;
mod listen;
mod pool_create;
mod pool_export;
mod pool_grow;
mod pool_inspect;
mod pool_serve;
mod read;
mod repair;
mod rewind;
mod salvage;
mod signals;
mod snapshot;
mod standalone;
mod standby;
mod stats;
mod systemd;
mod target_serve;
mod up;
mod verify;
mod volume;
mod window;

use std::ffi::OsString;
use std::future::Future;
use std::time::Duration;

use ballast_local::datadir::DataDir;

use self::signals::StopSignals;
use crate::cli::{Cli, Command, DataDirArg, PoolCommand, RuntimeArgs, TargetCommand, VolumeCommand};
use crate::logging::{self, LogFormat};

pub(crate) fn run(cli: Cli) -> anyhow::Result<()> {
    let default = match &cli.command {
        // openraft would log every step of every volume's elections.
        Command::Up(_) | Command::Pool(PoolCommand::Serve(_)) | Command::Target(TargetCommand::Serve(_)) => {
            "info,openraft=error"
        }
        Command::Kubernetes(command) => kubernetes::log_filter(command),
        // These print each problem once. The log would repeat it with every retry.
        Command::Backup(_) | Command::Standby(_) => "warn,ballast_standby=error",
        _ => "warn",
    };
    logging::start(cli.log_level.as_deref(), cli.log_format, default)?;
    tracing::info!("Ballast {}", crate::version::text());
    crate::environment::check()?;
    ballast_rpc::accept::raise_descriptor_limit();
    let ignores_tls_dir = matches!(&cli.command, Command::Kubernetes(command) if kubernetes::ignores_tls_dir(command));
    if !ignores_tls_dir && let Some(directory) = &cli.tls_dir {
        ballast_rpc::tls::watch_directory(directory)?;
    }
    interruption::consequence(&cli.command).map(signals::exit_with).transpose()?;
    let children = child_args(&cli);
    match cli.command {
        Command::Up(args) => small_runtime(up::run(*args, children)),
        Command::Status(args) if args.check => small_runtime(read::check(args)),
        Command::Status(args) => small_runtime(read::status(args)),
        Command::Pool(PoolCommand::List(args)) => small_runtime(read::pool_list(args)),
        Command::Pool(PoolCommand::Scrub(args)) => small_runtime(read::scrub(args)),
        Command::Pool(PoolCommand::Grow(args)) => small_runtime(pool_grow::run(args)),
        Command::Pool(PoolCommand::Drain(args)) => small_runtime(repair::drain(args)),
        Command::Pool(PoolCommand::Remove(args)) => within(args.dir.clone(), || small_runtime(repair::remove(args))),
        Command::Pool(PoolCommand::Export(args)) => small_runtime(pool_export::run(args)),
        Command::Pool(PoolCommand::Create(args)) => pool_create::run(&args),
        Command::Pool(PoolCommand::Inspect(args)) => pool_inspect::run(&args),
        Command::Pool(PoolCommand::Serve(args)) => big_runtime(args.runtime, pool_serve::run(*args)),
        Command::Volume(VolumeCommand::Create(args)) => small_runtime(volume::create(args)),
        Command::Volume(VolumeCommand::Import(args)) => backup::import(args),
        Command::Volume(VolumeCommand::Export(args)) => backup::export(args),
        Command::Volume(VolumeCommand::List(args)) => small_runtime(read::volume_list(args)),
        Command::Volume(VolumeCommand::Show(args)) => small_runtime(read::volume_show(args)),
        Command::Volume(VolumeCommand::Usage(args)) => small_runtime(read::volume_usage(args)),
        Command::Volume(VolumeCommand::Grow(args)) => small_runtime(volume::grow(args)),
        Command::Volume(VolumeCommand::Set(args)) => within(args.dir.clone(), || small_runtime(volume::set(args))),
        Command::Volume(VolumeCommand::Revert(args)) => {
            within(args.volume.dir.clone(), || backup::runtime()?.block_on(backup::revert(*args)))
        }
        Command::Volume(VolumeCommand::Rewind(args)) => within(args.volume.dir.clone(), || rewind::run(args)),
        Command::Volume(VolumeCommand::History(args)) => {
            within(args.read.dir.clone(), || small_runtime(rewind::history(args)))
        }
        Command::Volume(VolumeCommand::Repair(args)) => small_runtime(repair::repair(args)),
        Command::Volume(VolumeCommand::Scale(args)) => small_runtime(repair::scale(args)),
        Command::Volume(VolumeCommand::Verify(args)) => small_runtime(verify::run(args)),
        Command::Volume(VolumeCommand::DiscardReplica(args)) => small_runtime(salvage::discard(args)),
        Command::Volume(VolumeCommand::Readmit(args)) => {
            within(args.dir.clone(), || small_runtime(volume::readmit(args)))
        }
        Command::Volume(VolumeCommand::Salvage(args)) => small_runtime(salvage::run(args)),
        Command::Volume(VolumeCommand::Snapshot(command)) => small_runtime(snapshot::run(command)),
        Command::Volume(VolumeCommand::Clone(args)) => small_runtime(snapshot::clone(args)),
        Command::Volume(VolumeCommand::Stats(args)) => small_runtime(stats::run(args)),
        Command::Volume(VolumeCommand::Delete(args)) => small_runtime(volume::delete(args)),
        Command::Target(TargetCommand::Serve(args)) => big_runtime(args.runtime, target_serve::run(args)),
        Command::Backup(args) => backup::run(args),
        Command::Standby(command) => standby::run(command),
        Command::Dashboard(args) => dashboard::run(args),
        Command::Completions(args) => completions::run(args),
        Command::Man(args) => completions::write_man_pages(&args),
        Command::Kubernetes(command) => kubernetes::run(command),
    }
}

/// Runs a command, and adds its data directory to the commands that its error suggests.
fn within(dir: DataDirArg, command: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let dir = DataDir::new(&dir.data_dir)?;
    command().map_err(|error| crate::output::complete_error(&dir, error))
}

/// The logging and busy-poll options to pass on to child processes. They inherit the environment anyway.
fn child_args(cli: &Cli) -> Vec<OsString> {
    let level = cli.log_level.iter().flat_map(|level| ["--log-level".into(), level.into()]);
    let format = match cli.log_format {
        LogFormat::Text => None,
        LogFormat::Json => Some(["--log-format".into(), "json".into()]),
    };
    let busy_poll = match &cli.command {
        Command::Up(up) => Some(["--busy-poll".into(), up.busy_poll.microseconds.to_string().into()]),
        _ => None,
    };
    level.chain(format.into_iter().flatten()).chain(busy_poll.into_iter().flatten()).collect()
}

/// Runs a command or the supervisor on the main thread. The kernel sends the parent-death signal when the thread that
/// spawned a child exits, so the supervisor must never spawn one from a short-lived thread.
fn small_runtime(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Runs a data path process: a pool or a target.
fn big_runtime(args: RuntimeArgs, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let threads = args.worker_threads.max(1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    runtime.block_on(async {
        ballast_rpc::busy_poll::start(Duration::from_micros(args.busy_poll.microseconds));
        work.await
    })
}
