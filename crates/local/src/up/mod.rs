//! Starts and stops a local cluster.
//!
//! With the data directory locked, the caller runs [`check_portals`], [`prepare_pools`],
//! [`Running::start`] and [`Running::bring_up`], and later [`Running::stop`]. A pool that does not
//! start does not stop the others: volumes run on the remaining majority.

mod disks;
mod nvme;
pub(crate) mod ownership;
pub(crate) mod pools;

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::Frontend;
pub use nvme::{NvmeError, NvmeOptions};
pub use pools::prepare_pools;

use crate::cluster::{self, Cluster, NewVolume, Node, Registry, VolumeError};
use crate::datadir::{DataDir, DataDirError, PoolDir};
use crate::names::{NameError, VolumeName};
use crate::protocol::Listener;
use crate::report::{ProcessKind, StatusReport};
use crate::size::ByteSize;
use crate::supervisor::{self, STOP_GRACE, Supervisor, TargetOptions};

/// How long startup waits for a child. It allows for the recovery of a long journal on a busy disk.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Startup stops waiting for a child after this many consecutive exits (about three seconds).
const MAX_START_FAILURES: u32 = 6;
/// After this long without a response, a progress line names the child that is awaited.
const ANNOUNCE_WAIT_AFTER: Duration = Duration::from_secs(3);
/// A target that was just killed may hold its port for a moment.
const PORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Size of the volume that the first start creates when no other is requested.
const DEMO_SIZE: ByteSize = ByteSize(1 << 30);

/// Settings of a local cluster.
#[derive(Clone, Debug)]
pub struct UpOptions {
    /// The `ballast` executable that pools and targets run.
    pub program: PathBuf,
    /// Arguments appended to the command line of every pool and target.
    pub child_args: Vec<OsString>,
    /// Number of pools. Existing pools are never removed.
    pub pools: Option<u32>,
    /// Size of each new pool.
    pub pool_size: Option<ByteSize>,
    /// Replica count of each new volume.
    pub replicas: Option<u32>,
    /// Volumes to create if they do not exist.
    pub volumes: Vec<(VolumeName, ByteSize)>,
    /// Volumes that are exported read-only.
    pub read_only: Vec<VolumeName>,
    /// Bytes of cache, divided evenly among the pools.
    pub cache: u64,
    /// Pool usage above which new writes are refused.
    pub read_only_percent: u8,
    /// Settings of the targets.
    pub target: TargetOptions,
    /// Receives each line of progress for the user.
    pub progress: fn(&str),
}

/// A local cluster failed to start.
#[derive(Debug, thiserror::Error)]
pub enum UpError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The registry cannot be opened.
    #[error(transparent)]
    Registry(#[from] cluster::RegistryError),
    /// A portal cannot be bound.
    #[error(
        "the target cannot listen on {portal}: {source}; choose another address with --portal, or use --standby or \
         `--reset standby` if it is the standby's"
    )]
    Portal {
        /// The portal's address.
        portal: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// A portal has port 0.
    #[error("--portal {0} needs a fixed port so that initiators can reconnect, for example 127.0.0.1:3260")]
    PortalPort(SocketAddr),
    /// A portal has a wildcard address, to which a standby cannot redirect initiators.
    #[error(
        "with --standby, --portal must be an address that initiators can be redirected to (for example \
         10.0.0.5:3260), not {0}"
    )]
    AnyAddress(SocketAddr),
    /// A pool cannot be created.
    #[error("cannot create pool-{number}: {detail}")]
    CreatePool {
        /// The N of `pool-N`.
        number: u32,
        /// The error output and exit status of `ballast pool create`.
        detail: String,
    },
    /// More replicas than pools.
    #[error("--replicas {replicas} needs {replicas} pools, but there are {pools}; add --pools {replicas}")]
    TooFewPools {
        /// The requested replica count.
        replicas: u32,
        /// The number of pools.
        pools: usize,
    },
    /// A target, or every pool, failed to start.
    #[error("{0}")]
    DoesNotStart(String),
    /// A volume cannot be created.
    #[error("volume {name}: {source}")]
    Volume {
        /// The volume's name.
        name: String,
        /// The underlying error.
        source: Box<VolumeError>,
    },
    /// A system call of the supervisor itself failed.
    #[error("cannot {action}: {source}; check limits and permissions")]
    Io {
        /// The operation, as a verb phrase.
        action: &'static str,
        /// The underlying error.
        source: io::Error,
    },
}

/// Checks that the portals are usable and free, so that a bad portal gives a clear error instead of
/// a target in a restart loop.
pub async fn check_portals(target: &TargetOptions) -> Result<(), UpError> {
    for portal in target.portals.iter().chain(&target.standby) {
        if target.standby.is_some() && portal.ip().is_unspecified() {
            return Err(UpError::AnyAddress(*portal));
        }
        if portal.port() == 0 {
            return Err(UpError::PortalPort(*portal));
        }
    }
    for portals in [target.portals.as_slice(), target.standby.as_slice()] {
        check_free(portals).await.map_err(|(portal, source)| UpError::Portal { portal, source })?;
    }
    Ok(())
}

/// Checks the portals that one target has for one protocol. It starts if the machine has any of their addresses.
async fn check_free(portals: &[SocketAddr]) -> Result<(), (SocketAddr, io::Error)> {
    let mut absent = Vec::new();
    for portal in portals {
        match wait_until_free(*portal).await {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable && absent.len() + 1 < portals.len() => {
                absent.push(portal);
            }
            Err(error) => return Err((*portal, error)),
        }
    }
    absent.iter().for_each(|portal| tracing::warn!("portal {portal} works only once this machine has its address"));
    Ok(())
}

async fn wait_until_free(portal: SocketAddr) -> io::Result<()> {
    let deadline = tokio::time::Instant::now() + PORT_TIMEOUT;
    loop {
        match tokio::net::TcpListener::bind(portal).await {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn rotate_logs(dir: DataDir, names: Vec<String>) {
    loop {
        tokio::time::sleep(Duration::from_secs(10)).await;
        for error in names.iter().filter_map(|name| dir.rotate_log(name).err()) {
            tracing::warn!(%error, "log rotation failed");
        }
    }
}

/// A running local cluster. Its processes are killed if the runtime ends before [`Self::stop`].
pub struct Running {
    options: UpOptions,
    new_volumes: Frontend,
    dir: DataDir,
    supervisor: Supervisor,
    cluster: Arc<Cluster>,
    tasks: tokio::task::JoinSet<()>,
}

impl Running {
    /// Starts the processes and the control socket, without waiting for them.
    ///
    /// Call this on a thread that lives as long as the process: the kernel kills a child when the
    /// thread that started it ends.
    pub fn start(dir: &DataDir, pools: &[PoolDir], options: UpOptions) -> Result<Self, UpError> {
        Self::start_with(dir, pools, options, &|_| Vec::new())
    }

    /// Like [`Self::start`]. `extra_args` returns more arguments for the child with the given name.
    pub fn start_with(
        dir: &DataDir,
        pools: &[PoolDir],
        options: UpOptions,
        extra_args: &dyn Fn(&str) -> Vec<OsString>,
    ) -> Result<Self, UpError> {
        Self::start_with_nvme(dir, pools, options, &NvmeOptions::default(), extra_args)
    }

    /// Like [`Self::start_with`], with settings that have passed [`NvmeOptions::check`].
    pub fn start_with_nvme(
        dir: &DataDir,
        pools: &[PoolDir],
        options: UpOptions,
        nvme: &NvmeOptions,
        extra_args: &dyn Fn(&str) -> Vec<OsString>,
    ) -> Result<Self, UpError> {
        let (registry, note) = Registry::open(&dir.registry())?;
        if let Some(note) = note {
            (options.progress)(&note);
        }
        let listener =
            Listener::bind(dir).map_err(|source| UpError::Io { action: "listen on the control socket", source })?;
        let share = options.cache / pools.len().max(1) as u64;
        let spec = |pool| supervisor::pool_spec(options.program.clone(), dir, pool, share, options.read_only_percent);
        let mut specs: Vec<_> = pools.iter().map(spec).collect();
        specs.extend(supervisor::target_specs(&options.program, dir, &options.target));
        for spec in &mut specs {
            spec.args.extend_from_slice(&options.child_args);
            spec.args.extend(nvme.child_args(&spec.name));
            spec.args.extend(extra_args(&spec.name));
        }
        let supervisor = Supervisor::start(specs, dir);
        let nodes = supervisor.processes().iter().map(|process| {
            let name = &process.spec.name;
            let devices = pools.iter().find(|pool| pool.name == *name).map(|pool| pool.devices.clone());
            Node::new(
                dir,
                name,
                process.spec.kind,
                devices.unwrap_or_default(),
                process.status(),
                process.stop_request(),
            )
        });
        let cluster = Cluster::new(dir.clone(), options.target.portals[0], nodes.collect(), registry)
            .with_threshold(options.read_only_percent);
        let cluster = Arc::new(cluster.with_read_only(options.read_only.clone()).with_nvme_portals(nvme.all_portals()));
        let mut tasks = cluster::spawn_tasks(&cluster);
        tasks.spawn(listener.serve(Arc::clone(&cluster)));
        tasks.spawn(rotate_logs(dir.clone(), cluster.nodes().iter().map(|node| node.name.clone()).collect()));
        Ok(Self { options, new_volumes: nvme.new_volumes, dir: dir.clone(), supervisor, cluster, tasks })
    }

    /// Starts to move replicas and leaders in the background, so that the pools are used evenly.
    pub fn start_rebalancing(&mut self) {
        self.tasks.spawn(cluster::rebalance_loop(Arc::clone(&self.cluster)));
    }

    /// Waits for the children and creates missing volumes. `initialized` is true if an earlier run
    /// completed its first start.
    pub async fn bring_up(&self, initialized: bool) -> Result<(), UpError> {
        let pools = self.cluster.nodes().iter().filter(|node| node.kind == ProcessKind::Pool).count();
        self.progress(&format!("starting {pools} pools and the target"));
        let waits = self.cluster.nodes().iter().map(async |node| (node, self.wait_for(node).await));
        let mut pools = 0;
        let mut problems = Vec::new();
        for (node, ready) in futures_util::future::join_all(waits).await {
            match ready {
                Ok(()) if node.kind == ProcessKind::Pool => pools += 1,
                Ok(()) => {}
                Err(problem) if node.kind == ProcessKind::Target => return Err(UpError::DoesNotStart(problem)),
                Err(problem) => problems.push(problem),
            }
        }
        if pools == 0 {
            return Err(UpError::DoesNotStart(problems.join("\n")));
        }
        for problem in &problems {
            self.progress(&format!("WARNING: {problem}\n  continuing without it; restarts will be retried"));
        }
        self.create_volumes(initialized).await?;
        // Startup must continue on a full disk, because freeing space needs a running cluster.
        if !initialized && let Err(error) = self.dir.set_initialized() {
            self.progress(&format!(
                "WARNING: {error}; the next start recreates the default volume if no volume exists"
            ));
        }
        Ok(())
    }

    /// The current state of all processes, pools and volumes.
    pub async fn status(&self) -> StatusReport {
        self.cluster.status().await
    }

    fn progress(&self, line: &str) {
        (self.options.progress)(line);
    }

    async fn wait_for(&self, node: &Node) -> Result<(), String> {
        let mut configured = node.configured();
        let mut status = node.status.clone();
        let waiting = async {
            tokio::select! {
                done = configured.wait_for(|start| *start > 0) => done.is_ok(),
                _ = status.wait_for(|status| status.failures >= MAX_START_FAILURES) => false,
                () = tokio::time::sleep(READY_TIMEOUT) => false,
            }
        };
        tokio::pin!(waiting);
        let ready = match tokio::time::timeout(ANNOUNCE_WAIT_AFTER, &mut waiting).await {
            Ok(ready) => ready,
            Err(_) => {
                self.progress(&format!("waiting for {}", node.name));
                waiting.await
            }
        };
        if ready {
            return Ok(());
        }
        let log = self.dir.log_file(&node.name);
        let last_line = self.dir.last_log_line(&node.name).unwrap_or_else(|| "nothing".to_owned());
        let exit = node.status.borrow().last_exit.clone().unwrap_or_else(|| "not responding".to_owned());
        Err(format!("{} failed to start: {exit}; its log {} ends with: {last_line}", node.name, log.display()))
    }

    async fn create_volumes(&self, initialized: bool) -> Result<(), UpError> {
        let known = self.cluster.table();
        let mut wanted = self.options.volumes.clone();
        if wanted.is_empty() && !initialized && known.volumes.is_empty() {
            let name = "demo".parse().map_err(|error: NameError| UpError::DoesNotStart(error.to_string()))?;
            wanted.push((name, DEMO_SIZE));
        }
        for (name, size) in wanted {
            if let Some(existing) = known.by_name(&name) {
                let existing_bytes = existing.blocks.saturating_mul(ballast_api::BLOCK_SIZE as u64);
                if existing_bytes != size.0.next_multiple_of(ballast_api::BLOCK_SIZE as u64) {
                    self.progress(&format!(
                        "volume {} keeps its size of {}; --volume only creates missing volumes",
                        name,
                        ByteSize(existing_bytes)
                    ));
                }
                continue;
            }
            if let Some(pool) = self.cluster.unidentified_pool() {
                self.progress(&format!("WARNING: not creating volume {name}, because {pool} may hold it"));
                continue;
            }
            self.progress(&format!("creating volume {}, {}", name, size));
            let replicas = self.options.replicas.and_then(|replicas| usize::try_from(replicas).ok());
            let new = NewVolume { name: name.clone(), bytes: size.0, replicas };
            self.cluster
                .create_volume(new, self.new_volumes)
                .await
                .map_err(|source| UpError::Volume { name: name.to_string(), source: Box::new(source) })?;
        }
        Ok(())
    }

    /// Stops the targets, then the pools.
    pub async fn stop(mut self) {
        // Stop the tasks first, so that no command runs and no stopping process is treated as
        // crashed.
        self.tasks.shutdown().await;
        self.supervisor.stop(STOP_GRACE, crate::cluster::stamps::store_last_stamps(&self.cluster)).await;
        for name in self.cluster.nodes().iter().map(|node| node.name.as_str()) {
            let path: PathBuf = self.dir.socket(name);
            if let Err(error) = crate::protocol::remove_socket(&path) {
                tracing::debug!(%error, "cannot remove a socket");
            }
        }
    }
}

#[cfg(test)]
mod tests;
