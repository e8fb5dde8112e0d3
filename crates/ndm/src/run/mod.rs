//! The event loop.
//!
//! It scans after uevents (debounced), after a wipe, and at the `--rescan` interval. Objects are watched rather than
//! polled, and written only when they differ from the desired state, so an idle node sends no requests.

mod cache;
mod cluster;
mod manager;

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use kube::runtime::{WatchStreamExt as _, watcher};
use tokio::time::{Instant, MissedTickBehavior, sleep_until};

use crate::config::Config;
use crate::error::NdmError;
use crate::options::Options;
use crate::scanner::Scanner;
use crate::smart::Smart;
use crate::sparse;
use crate::uevent::{Debounce, Socket};

use cluster::Cluster;
use manager::Manager;

/// The delay between the last uevent and the scan, which gives udev time to create its links.
const QUIET_PERIOD: Duration = Duration::from_millis(700);
/// The longest that a stream of uevents can postpone a scan.
const MAX_SCAN_DELAY: Duration = Duration::from_secs(5);
/// The time allowed for marking devices `Unknown` at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until `shutdown` resolves, then marks this node's devices `Unknown`.
///
/// The future is boxed so that it is compiled once, here, rather than in each calling crate.
pub fn run(
    client: kube::Client,
    options: Options,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), NdmError>> {
    Box::pin(manage(client, options, shutdown))
}

async fn manage(client: kube::Client, options: Options, mut shutdown: BoxFuture<'static, ()>) -> Result<(), NdmError> {
    let config = Config::load(options.config.as_deref())?;
    let smart = (options.smart && config.smart).then(|| Smart::new("smartctl"));
    let name = options.node_name();
    let cluster = Cluster::new(client, &options.namespace);
    let node = tokio::select! {
        node = cluster.this_node(&name) => node,
        () = &mut shutdown => return Ok(()),
    };
    let sparse_dir = sparse_dir(&options).await?;
    let scanner = Scanner::new(name, options.roots(), config, sparse_dir, smart);
    let mut devices = std::pin::pin!(watcher(cluster.devices.clone(), watcher::Config::default()).default_backoff());
    let mut disks = std::pin::pin!(watcher(cluster.disks.clone(), watcher::Config::default()).default_backoff());
    let mut uevents = open_socket();
    let mut debounce = Debounce::new(QUIET_PERIOD, MAX_SCAN_DELAY);
    let mut rescan = tokio::time::interval(Duration::from_secs(options.rescan));
    rescan.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut manager = Manager::new(cluster, node, scanner);
    loop {
        let wake = manager.retry_at();
        let wipe = manager.wipe_retry_at();
        let due = debounce.due().map(Instant::from_std);
        let mut should_scan = false;
        tokio::select! {
            () = &mut shutdown => break,
            Some(event) = devices.next() => manager.device_event(event),
            Some(event) = disks.next() => manager.disk_event(event),
            heard = next(&mut uevents) => match heard {
                Ok(heard) => {
                    tracing::debug!(?heard, "a block device changed");
                    debounce.note(Instant::now().into_std());
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot receive uevents any more; relying on periodic scans");
                    uevents = None;
                }
            },
            () = wait_until(due) => should_scan = true,
            () = wait_until(wake) => {}
            () = wait_until(wipe) => {
                manager.retry_wipes();
                should_scan = true;
            }
            _ = rescan.tick() => {
                manager.retry_wipes();
                should_scan = true;
            }
        }
        if should_scan {
            debounce.clear();
        }
        let step = tokio::select! {
            step = manager.step(should_scan) => step,
            () = &mut shutdown => break,
        };
        if step.needs_rescan {
            debounce.note(Instant::now().into_std());
        }
    }
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, manager.mark_devices_unknown()).await.is_err() {
        tracing::warn!("stopped before this node's devices could be marked as unknown");
    }
    Ok(())
}

/// Creates the sparse files and returns their directory, or `None` if it is not configured or not usable.
async fn sparse_dir(options: &Options) -> Result<Option<std::path::PathBuf>, NdmError> {
    let Some(dir) = options.sparse_dir.clone().filter(|dir| !dir.as_os_str().is_empty()) else { return Ok(None) };
    let (size, count, task_dir) = (options.sparse_size, options.sparse_count, dir.clone());
    match tokio::task::spawn_blocking(move || sparse::prepare(&task_dir, size, count)).await? {
        Ok(()) => Ok(Some(dir)),
        Err(error) => {
            tracing::error!(%error, "cannot create sparse files");
            Ok(None)
        }
    }
}

fn open_socket() -> Option<Socket> {
    match Socket::open() {
        Ok(socket) => Some(socket),
        Err(error) => {
            tracing::warn!(%error, "cannot listen for uevents; relying on periodic scans");
            None
        }
    }
}

async fn next(socket: &mut Option<Socket>) -> std::io::Result<crate::uevent::Heard> {
    match socket {
        Some(socket) => socket.next().await,
        None => std::future::pending().await,
    }
}

async fn wait_until(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}
