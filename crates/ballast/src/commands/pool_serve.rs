//! `ballast pool serve`: one pool, its replicas, and their gRPC services.

use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::{Duration, Instant};

use ballast_api::internal::StoredStamp;
use ballast_local::datadir::{DataDirError, devices_in};
use ballast_pool::internal::Opener;
use ballast_pool::{DeviceConfig, OpenOptions, Pool, PoolConfig, PoolError, ScrubState, SideState, Stamp, label_of};
use ballast_replica::members::Members;
use ballast_replica::{ServeOptions, serve_with};
use ballast_rpc::{Endpoint, Subnet};

use super::StopSignals;
use crate::cli::{DeviceArg, PoolServeArgs};
use crate::{hints, memory};

pub(super) async fn run(args: PoolServeArgs) -> anyhow::Result<()> {
    // Install the handlers first, so that a signal during recovery also causes a graceful shutdown.
    let mut signals = StopSignals::new()?;
    let listen = super::listen::endpoint(args.listen.parse()?);
    let storage = match (args.storage_network, args.storage_port) {
        (Some(subnet), Some(port)) => Some((subnet, port)),
        (Some(subnet), None) => Some((subnet, storage_port(&listen, subnet)?)),
        (None, _) => None,
    };
    let export = super::exporter::pool(args.metrics, &args.name);
    let cache = args.cache.unwrap_or_else(memory::default_cache);
    let options = OpenOptions {
        name: args.name.clone(),
        cache,
        map_memory: args.map_memory.0,
        read_only_percent: args.read_only_percent,
        scrub_every: Duration::from_secs(u64::from(args.scrub_every) * 24 * 3600),
        scrub_rate: args.scrub_rate,
        lost_sides: args.lost_sides,
        ..OpenOptions::default()
    };
    let devices = devices(&args.devices)?;
    let config = PoolConfig { name: args.name.clone(), devices, sides: args.sides, ..PoolConfig::default() };
    // Recovery reads the journal with blocking I/O.
    let (leaving, wanted) = (args.leaving.clone(), config.clone());
    let pool = tokio::task::spawn_blocking(move || open(&config, args.create, &args.leaving, &options)).await??;
    let was_restored = was_restored(&pool, &args.name, args.stamps.as_deref()).await?;
    let started = Box::new(move |members: Weak<Members>| {
        if let (Some((subnet, port)), Some(members)) = (storage, members.upgrade()) {
            members.directory().use_storage_network(subnet, move || subnet.local_address(port));
        }
        members.upgrade().filter(|_| was_restored).into_iter().for_each(|members| members.note_reversion());
        export(members);
    });
    if !args.tuning.page_cache {
        match pool.read_directly() {
            Ok(task) => drop(tokio::spawn(task)),
            Err(error) => {
                tracing::info!(%error, "asynchronous reads are not available; using threads and the page cache")
            }
        }
    }
    pool.set_rebuild_rate(args.tuning.rebuild_rate.0);
    pool.set_defrag_rate(args.tuning.defrag_rate);
    pool.set_keep_free_percent(args.keep_free_percent);
    pool.set_log_memory(args.log_memory.map_or_else(memory::default_log_memory, |size| size.0));
    if args.create && !leaving.is_empty() {
        tokio::spawn(replace(pool.clone(), wanted, leaving));
    }
    let peers = hints::peers(args.peers.as_deref());
    let shutdown = Box::pin(async move {
        let signal = signals.next().await;
        tracing::info!(signal, "stopping");
    });
    serve_with(ServeOptions { pool, name: args.name, listen, peers, shutdown }, started).await?;
    Ok(())
}

/// Compares the pool with the stamps that its control plane has stored in `directory`. This comes before any replica votes,
/// so it works while no other pool and no target can tell the pool what it has lost.
async fn was_restored(pool: &Pool, name: &str, directory: Option<&Path>) -> Result<bool, PoolError> {
    const MAX_BYTES: u64 = 256;
    let Some(directory) = directory else { return Ok(false) };
    let read = |file: PathBuf| {
        let mut text = String::new();
        std::fs::File::open(file).ok()?.take(MAX_BYTES).read_to_string(&mut text).ok()?;
        StoredStamp::parse(&text).filter(|stored| stored.pool == pool.id())
    };
    // The first start under a new name, which may be that of an old copy, finds the stamp under an earlier one.
    let under_any_name = || {
        let files = std::fs::read_dir(directory).ok()?.flatten();
        files.filter_map(|file| read(file.path())).max_by_key(|stored| stored.batch)
    };
    let Some(stored) = read(directory.join(name)).or_else(under_any_name) else { return Ok(false) };
    let was_restored = pool.check_stored_stamp(Stamp::new(stored.opening, stored.batch)).await?;
    if was_restored {
        tracing::error!("this pool has lost writes that it had acknowledged: its disks were reverted to an older copy");
    }
    Ok(was_restored)
}

/// One socket serves both networks, and the address on the storage network may change.
fn storage_port(listen: &Endpoint, subnet: Subnet) -> anyhow::Result<u16> {
    match listen.to_string().parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => Ok(address.port()),
        _ => anyhow::bail!("--storage-network {subnet} needs --listen [::]:PORT or 0.0.0.0:PORT, not {listen}"),
    }
}

/// The interval between attempts to replace mirror legs.
const REPLACE_INTERVAL: Duration = Duration::from_secs(60);

/// How often the scrub before a replacement is looked at.
const SCRUB_INTERVAL: Duration = Duration::from_millis(500);

/// A healthy leg is released when its replacement begins, so it first repairs what is corrupt on the other legs. That ends
/// early if the scrub is cancelled, or if no leaving leg is Online any more. If damage remains, the administrator decides.
async fn scrub_while_leaving(pool: &Pool, leaving: &[PathBuf]) {
    let has_online_leg = || {
        let mut legs = pool.stats().devices.into_iter().flat_map(|device| device.sides);
        legs.any(|leg| leg.state == SideState::Online && leaving.iter().any(|path| Path::new(&leg.name) == path))
    };
    if !has_online_leg() {
        return;
    }
    tracing::info!(
        "scrubbing the pool before a healthy mirror leg is replaced; cancel the scrub to replace it at once"
    );
    let mut must_pause = false;
    loop {
        let (handle, before) = (pool.clone(), pool.scrub_status().last);
        // A scrub that is in progress may have passed a block long ago. A pool that refuses this is closed or faulted, and
        // then refuses the replacement too.
        let restart = move || {
            handle.cancel_scrub()?;
            handle.start_scrub()?;
            if must_pause { handle.pause_scrub() } else { Ok(false) }
        };
        _ = tokio::task::spawn_blocking(restart).await;
        while pool.scrub_status().state != ScrubState::Idle && has_online_leg() {
            tokio::time::sleep(SCRUB_INTERVAL).await;
        }
        let result = pool.scrub_status().last.filter(|last| Some(*last) != before && has_online_leg());
        let Some(unrepaired) = result.map(|result| result.unrepaired).filter(|blocks| *blocks > 0) else { return };
        tracing::error!(
            unrepaired,
            "the old mirror leg stays, because it may have the only good copy of a damaged block; a new scrub is paused: \
             resume it to check again, or cancel it to replace the leg regardless"
        );
        must_pause = true;
    }
}

/// Retries until all `leaving` devices are replaced, or the pool is closed or fenced.
async fn replace(pool: Pool, config: PoolConfig, leaving: Vec<PathBuf>) {
    scrub_while_leaving(&pool, &leaving).await;
    loop {
        let (handle, config, leaving) = (pool.clone(), config.clone(), leaving.clone());
        match tokio::task::spawn_blocking(move || handle.replace_leaving(&config, &leaving)).await {
            Ok(Ok(true)) => return,
            Ok(Ok(false)) => {}
            Ok(Err(PoolError::Closed | PoolError::Fenced { .. })) | Err(_) => return,
            Ok(Err(error)) => tracing::warn!(%error, "cannot replace devices; it will be retried"),
        }
        tokio::time::sleep(REPLACE_INTERVAL).await;
    }
}

/// Expands each directory to its device files. An unlabelled file beside labelled ones is skipped: it was left by an
/// interrupted `pool grow` and is not part of the pool.
fn devices(given: &[DeviceArg]) -> Result<Vec<DeviceConfig>, DataDirError> {
    let mut all = Vec::new();
    for device in given {
        if !device.path.is_dir() {
            all.push(device.config());
            continue;
        }
        let (own, blank): (Vec<PathBuf>, Vec<PathBuf>) =
            devices_in(&device.path)?.into_iter().partition(|path| !matches!(label_of(path), Ok(None)));
        let found = if own.is_empty() { blank } else { own };
        all.extend(found.into_iter().map(|path| DeviceConfig { path, size: None }));
    }
    Ok(all)
}

/// A killed predecessor holds its lock until the kernel has finished its last I/O.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

fn open(config: &PoolConfig, create: bool, leaving: &[PathBuf], options: &OpenOptions) -> Result<Pool, PoolError> {
    let paths: Vec<_> = config.devices.iter().map(|device| device.path.clone()).collect();
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        let opened = match create {
            true => Opener::WITH_PEERS.open_replacing(config, leaving, options.clone()),
            false => Opener::WITH_PEERS.open(&paths, options.clone()),
        };
        match opened {
            Err(PoolError::Locked { .. }) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(50)),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_network_needs_a_listener_on_all_addresses() {
        let port = |listen: &str| storage_port(&listen.parse().unwrap(), "10.0.0.0/8".parse().unwrap()).ok();
        assert_eq!(["[::]:7", "0.0.0.0:8", "10.0.0.1:7", "unix:/a"].map(port), [Some(7), Some(8), None, None]);
    }
}
