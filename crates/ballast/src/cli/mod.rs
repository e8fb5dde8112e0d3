//! Command-line definitions. Doc comments on commands and arguments are the `--help` text.

pub(crate) mod backup;
#[cfg(feature = "kubernetes")]
pub(crate) mod backup_job;
mod common;
pub(crate) mod completions;
pub(crate) mod confirm;
pub(crate) mod dashboard;
#[cfg(feature = "kubernetes")]
pub(crate) mod export;
mod help;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod metrics;
#[cfg(feature = "kubernetes")]
pub(crate) mod mover;
mod path;
mod pool;
pub(crate) mod repository;
pub(crate) mod revert;
pub(crate) mod rewind;
pub(crate) mod saved;
pub(crate) mod standby;
mod target;
mod typed;
mod up;
mod usage;
pub(crate) mod values;
mod volume;
#[cfg(not(feature = "kubernetes"))]
mod without_kubernetes;

use std::path::PathBuf;

use clap::{Parser, Subcommand};

pub(crate) use self::common::*;
#[cfg(feature = "kubernetes")]
pub(crate) use self::kubernetes::*;
pub(crate) use self::metrics::MetricsArg;
pub(crate) use self::pool::*;
pub(crate) use self::target::*;
pub(crate) use self::up::*;
pub(crate) use self::volume::*;
#[cfg(not(feature = "kubernetes"))]
pub(crate) use self::without_kubernetes::KubernetesCommand;
use crate::logging::LogFormat;

/// The complete command tree, for parsing and for completion.
pub(crate) fn command<T: Parser>() -> clap::Command {
    let command = T::command();
    let root = path::root(&command);
    let command = path::visit(command, &root, confirm::install);
    typed::install(path::visit(command, &root, help::install))
}

/// Parses the process's arguments, or exits with the help or an error. Fails if the user declines to discard data.
pub(crate) fn parse_and_confirm<T: Parser>() -> anyhow::Result<T> {
    let mut command = command::<T>();
    let root = path::root(&command);
    let matches = command
        .try_get_matches_from_mut(std::env::args_os())
        .unwrap_or_else(|error| usage::exit(&error, self::command::<T>));
    let parsed = T::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command).exit());
    let (path, args) = path::selected(root, &matches);
    confirm::ask(&path, args)?;
    Ok(parsed)
}

/// Replicated block storage. Each volume is a Raft log, and each block is written once.
#[derive(Debug, Parser)]
#[command(name = "ballast", version = crate::version::text(), propagate_version = true)]
pub(crate) struct Cli {
    /// Log filter for standard error: error, warn, info, or a filter such as 'warn,ballast=info' [env:
    /// RUST_LOG]
    #[arg(long, global = true, value_name = "FILTER")]
    pub(crate) log_level: Option<String>,
    /// Log format
    #[arg(long, global = true, value_enum, default_value = "text")]
    pub(crate) log_format: LogFormat,
    /// Use mutual TLS on TCP connections, with ca.crt, tls.crt and tls.key from this directory
    /// (reloaded on change)
    #[arg(long, global = true, env = "BALLAST_TLS_DIR", value_name = "DIR")]
    pub(crate) tls_dir: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a local cluster in the foreground; data and options are kept between runs
    Up(Box<UpArgs>),
    /// Show the status of the local cluster's processes, pools and volumes
    Status(StatusArgs),
    /// Manage storage pools on disks, partitions or sparse files
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Manage volumes and snapshots
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Back up volumes to S3 or a directory, and restore them
    Backup(backup::BackupArgs),
    /// Follow another site's backups, and take over from it
    #[command(subcommand)]
    Standby(standby::StandbyCommand),
    /// Serve a read-only web dashboard for the local cluster
    Dashboard(dashboard::DashboardArgs),
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
    /// Write the man pages
    Man(completions::ManArgs),
    /// Run the iSCSI and NVMe/TCP target
    #[command(subcommand)]
    Target(TargetCommand),
    #[command(flatten)]
    Kubernetes(KubernetesCommand),
}

#[cfg(test)]
mod tests {
    use ballast_local::size::ByteSize;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command::<Cli>().debug_assert();
    }

    #[test]
    #[cfg(feature = "kubernetes")]
    fn local_commands_and_the_plugin_accept_the_same_words() {
        for line in [
            "ballast volume revert db --to @1000",
            "ballast volume stats --at unix:target.sock",
            "ballast standby list",
            "ballast kubectl show volume db",
            "ballast kubectl history db --until @1000",
            "ballast kubectl import db --cancel",
        ] {
            Cli::try_parse_from(line.split(' ')).expect(line);
        }
    }

    #[test]
    fn keywords_ignore_letter_case() {
        let matches = command::<Cli>().get_matches_from(["ballast", "status", "-o", "JSON"]);
        let Command::Status(args) = <Cli as clap::FromArgMatches>::from_arg_matches(&matches).unwrap().command else {
            panic!()
        };
        assert_eq!(args.read.output, crate::output::Format::Json);
    }

    #[test]
    fn the_operators_pool_and_target_command_lines_parse() {
        let line = "ballast pool serve --name a --device /dev/sdb --device a.img,size=1Gi --create --listen [::]:7000 \
                    --peers /etc/ballast/peers.json";
        let Command::Pool(PoolCommand::Serve(args)) = Cli::parse_from(line.split_whitespace()).command else {
            panic!()
        };
        assert!(args.create && args.devices[1].config().size == Some(1 << 30));
        let line = "ballast target serve --portal [::]:3260 --control 0.0.0.0:7777 --volumes v.json";
        let Command::Target(TargetCommand::Serve(args)) = Cli::parse_from(line.split_whitespace()).command else {
            panic!()
        };
        assert_eq!(args.volumes, Some("v.json".into()));
    }

    #[test]
    fn volume_and_device_arguments_are_parsed_and_validated() {
        let volume: VolumeArg = "demo=1Gi".parse().unwrap();
        assert_eq!((volume.name.as_str(), volume.size.0), ("demo", 1 << 30));
        for text in ["demo", "=1Gi", "demo=", "De=1Gi", "demo=0"] {
            assert!(text.parse::<VolumeArg>().is_err(), "{text}");
        }
        let device: DeviceArg = "/dev/sdb".parse().unwrap();
        assert_eq!(device, DeviceArg { path: "/dev/sdb".into(), size: None });
        let device: DeviceArg = "a,b.img,size=1Mi".parse().unwrap();
        assert_eq!(device, DeviceArg { path: "a,b.img".into(), size: Some(ByteSize(1 << 20)) });
        assert!(",size=1Mi".parse::<DeviceArg>().is_err());
        assert!("x,size=".parse::<DeviceArg>().is_err());
    }
}
