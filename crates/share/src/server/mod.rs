//! The main process of a server pod. It runs nfs-ganesha behind the gate, and exits if either
//! nfs-ganesha or the volume fails. NFS clients wait for the next server.

mod admissions;
mod first_use;
mod ganesha;
mod gate;
mod identity;
mod journal;
mod recovery;
mod watchdog;

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::volume_id;
use ballast_api::k8s::records::{Record as _, RecordError};
use futures_util::{Stream, StreamExt as _};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, ResourceExt as _};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use self::gate::Gate;
use self::watchdog::Watchdog;
use crate::records::Clients;
use crate::{LOGIN_PORT, NFS_PORT};

/// The exit code after [`Error::Volume`]. Only a new pod mounts the volume again.
pub const EXIT_VOLUME_FAILED: u8 = 3;
/// How long a server waits for its predecessor on the same node, and for the API server.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Settings of a server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The name of the CStorVolume.
    pub volume: String,
    /// Its id or its uid, which identifies the server and its file system to clients.
    pub uid: VolumeId,
    /// Where the volume is mounted.
    pub export: PathBuf,
    /// An empty directory for nfs-ganesha's configuration.
    pub scratch: PathBuf,
}

impl Options {
    /// With the directories of a server pod.
    pub fn new(volume: String, uid: VolumeId) -> Self {
        Self { volume, uid, export: EXPORT_DIRECTORY.into(), scratch: SCRATCH_DIRECTORY.into() }
    }
}

/// Where a server pod mounts the volume.
pub const EXPORT_DIRECTORY: &str = "/export";
/// Where a server pod has an empty, writable directory. nfs-ganesha tests for lock support there.
pub const SCRATCH_DIRECTORY: &str = "/tmp";

/// Why a server stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file system returns errors, or has become read-only.
    #[error("the volume has failed: {0}")]
    Volume(io::Error),
    /// nfs-ganesha has exited.
    #[error("nfs-ganesha ended ({0})")]
    Exited(ExitStatus),
    /// A wait reached its limit.
    #[error("timed out waiting for {0}")]
    Timeout(&'static str),
    /// Another system call failed.
    #[error("cannot {0}: {1}")]
    Io(&'static str, io::Error),
    /// The list of clients cannot be decoded.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Serves until it fails. Dropping the future kills nfs-ganesha, which needs no clean shutdown.
pub async fn run(volumes: Api<CStorVolume>, options: Options) -> Result<Infallible, Error> {
    let root = File::open(&options.export).map_err(Error::Volume)?;
    timeout(START_TIMEOUT, lock(&root)).await.map_err(|_| Error::Timeout("the previous server to exit"))??;
    let mut updates = Box::pin(watch_clients(volumes, &options));
    let first = timeout(START_TIMEOUT, updates.next()).await.ok().flatten();
    let clients = first.ok_or(Error::Timeout("the Kubernetes API server"))??;

    first_use::prepare(&options.export).map_err(Error::Volume)?;
    let state = recovery::prepare(&options, &clients).map_err(Error::Volume)?;
    let watchdog = Watchdog::open(&options.export, &state).map_err(Error::Volume)?;
    let device_cache = identity::pin(&options).map_err(|error| Error::Io("register the volume's device", error))?;
    let mut ganesha = ganesha::start(&options, &state, &device_cache).await?;

    let (logins, connections) = (listen(LOGIN_PORT).await?, listen(NFS_PORT).await?);
    info!(clients = clients.nodes().count(), "serving");
    let gate = Gate::new(clients, ganesha::ADDRESS, watchdog.probes());
    let follow = async {
        while let Some(update) = updates.next().await {
            match update {
                Ok(clients) => gate.set_clients(clients),
                Err(error) => warn!(%error, "keeping the current clients"),
            }
        }
        std::future::pending::<Infallible>().await
    };
    let probes = watchdog.probes();
    tokio::select! {
        biased;
        error = watchdog.run() => Err(Error::Volume(error)),
        error = ganesha::supervise(&mut ganesha, probes) => Err(error),
        never = follow => match never {},
        never = gate.serve(logins, connections) => match never {},
    }
}

/// Two pods on one node share the volume's mount. On different nodes, fencing keeps them apart.
async fn lock(root: &File) -> Result<(), Error> {
    loop {
        match root.try_lock() {
            Ok(()) => return Ok(()),
            Err(std::fs::TryLockError::WouldBlock) => sleep(Duration::from_millis(100)).await,
            Err(std::fs::TryLockError::Error(error)) => return Err(Error::Volume(error)),
        }
    }
}

/// The volume's clients, now and after each change. While the API server is down, nothing changes.
fn watch_clients(volumes: Api<CStorVolume>, options: &Options) -> impl Stream<Item = Result<Clients, RecordError>> {
    let own = watcher::Config::default().fields(&format!("metadata.name={}", options.volume));
    let (id, uid) = (options.uid, options.uid.to_string());
    watcher(volumes, own).default_backoff().applied_objects().filter_map(move |change| {
        let volume = change.inspect_err(|error| warn!(%error, "cannot watch the volume")).ok();
        let volume = volume.filter(|volume| volume.uid().as_ref() == Some(&uid) || volume_id(volume) == Some(id));
        std::future::ready(volume.map(|volume| Clients::read(&volume).map(Option::unwrap_or_default)))
    })
}

async fn listen(port: u16) -> Result<TcpListener, Error> {
    let listener = match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await,
        dual_stack => dual_stack,
    };
    listener.map_err(|error| Error::Io("listen", error))
}
