//! The control protocol between the CLI and a running `ballast up`: one JSON line per request and
//! one per response, over `DIR/run/ballast.sock`.
//!
//! ```text
//! {"version":1,"body":{"create_volume":{"name":"demo","bytes":1073741824,"replicas":3}}}
//! {"version":1,"body":{"created":{"served":true}}}
//! ```
//! The version changes when an old program would misinterpret a new one, and both ends report a
//! mismatch. The mode of `DIR/run` (0700) controls access.

pub(crate) mod hosts;
mod standby;
pub(crate) mod undo;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ballast_api::{Frontend, PoolId, VolumeId};
use ballast_rpc::accept::{Acceptor, Limits, Slot};
use ballast_rpc::internal::VERIFY_TIMEOUT;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

pub use self::standby::{begin_standby, clone_standby, placements, set_standby_stage};
pub use self::undo::{
    before_revert, begin_revert, begin_revert_to, clone_at, delete_search_clone, detailed_status, finish_revert,
    freeze_history, group_snapshot, roll_back_revert, set_rewind, snapshot_at, timeline,
};
use crate::cluster::{Cluster, NewVolume};
use crate::datadir::DataDir;
pub use crate::intents::RevertSource;
use crate::names::VolumeName;
use crate::report::{
    RepairProgress, SalvageReport, ScrubAction, ScrubReport, SnapshotReport, StatusReport, VerificationReport,
};

const VERSION: u32 = 1;
/// Name of the supervisor's own socket.
const SUPERVISOR: &str = "ballast";
/// Maximum length of a request, which holds only names and numbers.
const MAX_REQUEST_BYTES: u64 = 64 << 10;
/// Maximum length of a response, enough for thousands of volumes.
const MAX_RESPONSE_BYTES: u64 = 64 << 20;
/// A client that sends no request within this time is disconnected.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Covers the longest change: waiting for another change, one call to a pool, and one call to undo
/// it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);
/// A rollback may take hours. The supervisor responds earlier if it cannot be done.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(25 * 3600);

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    version: u32,
    body: T,
}

/// The envelope without its body. It is decoded first, so that the body of another version is never
/// interpreted.
#[derive(Deserialize)]
struct VersionOnly {
    version: u32,
}

/// A request from the CLI.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Report the status of all processes, pools and volumes.
    Status,
    /// Control or query the pools' scrubs.
    Scrub {
        /// The pool's name. `None` selects all pools.
        pool: Option<String>,
        /// The action to apply.
        action: ScrubAction,
    },
    /// Create a volume.
    CreateVolume {
        /// The volume's name.
        name: VolumeName,
        /// The size, which is rounded up to whole blocks.
        bytes: u64,
        /// The replica count. `None` selects the default.
        replicas: Option<usize>,
    },
    /// Grow a volume.
    GrowVolume {
        /// The volume's name.
        name: VolumeName,
        /// The new size, which is rounded up to whole blocks.
        bytes: u64,
    },
    /// Take a snapshot of a volume.
    TakeSnapshot {
        /// The volume.
        volume: VolumeName,
        /// The snapshot's name.
        name: String,
    },
    /// List the snapshots of a volume.
    ListSnapshots {
        /// The volume.
        volume: VolumeName,
    },
    /// Delete a snapshot.
    DeleteSnapshot {
        /// The volume.
        volume: VolumeName,
        /// The snapshot's name.
        name: String,
    },
    /// Revert a volume to a snapshot.
    Rollback {
        /// The volume.
        volume: VolumeName,
        /// The snapshot's name.
        name: String,
        /// Whether newer snapshots may be deleted.
        delete_newer: bool,
    },
    /// Create a volume from a snapshot.
    Clone {
        /// The volume that has the snapshot.
        volume: VolumeName,
        /// The snapshot's name.
        snapshot: String,
        /// The new volume.
        name: VolumeName,
    },
    /// Replace the replicas whose pools do not respond.
    RepairVolume {
        /// The volume.
        name: VolumeName,
    },
    /// Set the replica count.
    ScaleVolume {
        /// The volume.
        name: VolumeName,
        /// The new replica count.
        replicas: usize,
    },
    /// Start or cancel the drain of a pool.
    DrainPool {
        /// The pool's name.
        pool: String,
        /// False cancels the drain.
        draining: bool,
    },
    /// Make the next membership change of a volume.
    Advance {
        /// The volume.
        name: VolumeName,
    },
    /// Restart a volume from one pool; unless `confirmed`, only report the consequences.
    Salvage {
        /// The volume.
        name: VolumeName,
        /// The pool whose replica is kept.
        pool: String,
        /// False is a dry run.
        confirmed: bool,
    },
    /// Delete a volume.
    DeleteVolume {
        /// The volume's name.
        name: VolumeName,
    },
}

/// The supervisor's response to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The status of all processes, pools and volumes.
    Status(Box<StatusReport>),
    /// The scrubs of the pools.
    Scrubs(Vec<ScrubReport>),
    /// The volume was created.
    Created {
        /// Whether the target serves it already.
        served: bool,
    },
    /// The volume has its new size.
    Grown {
        /// Whether the target already serves the new size.
        served: bool,
    },
    /// The snapshot was taken, or the rollback has completed.
    SnapshotDone,
    /// The snapshot is deleted.
    SnapshotDeleted {
        /// The snapshot's clones, which keep their data.
        clones: Vec<VolumeName>,
    },
    /// The snapshots of a volume, oldest first.
    Snapshots(Vec<SnapshotReport>),
    /// The volume is deleted.
    Deleted {
        /// Whether all replicas are deleted. The rest are deleted when their pools come back.
        complete: bool,
    },
    /// The request is recorded; the replicas of these volumes will change.
    Changing(Vec<VolumeName>),
    /// The result of [`Request::Advance`].
    Progress(RepairProgress),
    /// The consequences of a salvage.
    Salvage(SalvageReport),
    /// The request failed.
    Failed {
        /// The reason, for the user.
        message: String,
    },
}

/// Further requests. They are separate from [`Request`], which programs may match exhaustively.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PrivateRequest {
    BeginRestore { name: VolumeName, bytes: u64, replicas: Option<usize>, backup: String },
    FinishRestore { volume: VolumeId },
    VerifyVolume { name: VolumeName },
    DiscardReplica { name: VolumeName, pool: String },
    CreateWithProtocol { name: VolumeName, bytes: u64, replicas: Option<usize>, protocol: Frontend },
    SetProtocol { name: VolumeName, protocol: Frontend },
    CloneWithReplicas { volume: VolumeName, snapshot: String, name: VolumeName, replicas: usize },
    RemovePool { pool: String },
    Readmit { name: VolumeName, host: String },
}

/// `Created` and `Failed` have the same encoding as in [`Response`], which an older `ballast up` sends.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PrivateResponse {
    Restoring(RestoringVolume),
    Restored { served: bool },
    Verified(VerificationReport),
    Discarded,
    Readmitted,
    Created { served: bool },
    ProtocolSet { served: bool },
    PoolRemoval(PoolRemoval),
    Failed { message: String },
}

/// The result of [`remove_pool`].
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PoolRemoval {
    /// The volumes that still use the pool. It was removed if there are none.
    pub blocked_by: Vec<String>,
}

/// An empty volume that is not served until [`finish_restore`].
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoringVolume {
    /// The volume's UUID.
    pub id: VolumeId,
    /// The id and name of each pool with a replica.
    pub pools: Vec<(PoolId, String)>,
}

/// A control request failed.
#[derive(Debug, thiserror::Error)]
pub enum ProtocolError {
    /// No supervisor listens in this data directory.
    #[error("ballast is not running in {}; start it with `ballast up --data-dir {}`", .0.display(), .0.display())]
    NotRunning(PathBuf),
    /// The socket failed.
    #[error("cannot communicate with `ballast up` in {}: {source}; it may be shutting down", path.display())]
    Io {
        /// The data directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The peer uses this other version of the protocol.
    #[error(
        "control protocol mismatch: received version {0}, expected {VERSION}; use the same ballast version \
         for `ballast up` and this command"
    )]
    Version(u32),
    /// A message is malformed.
    #[error("malformed control message ({0}); use the same ballast version for `ballast up` and this command")]
    Garbled(String),
    /// No response arrived within this time.
    #[error("`ballast up` did not respond within {} s; check its output and `ballast status`", .0.as_secs())]
    Timeout(Duration),
    /// The supervisor responded with this error message.
    #[error("{0}")]
    Failed(String),
}

/// Sends a request to the supervisor that runs on `dir`. [`Response::Failed`] becomes an error.
pub async fn ask(dir: &DataDir, request: &Request) -> Result<Response, ProtocolError> {
    let limit = if matches!(request, Request::Rollback { .. }) { ROLLBACK_TIMEOUT } else { RESPONSE_TIMEOUT };
    match exchange(dir, request, limit).await? {
        Response::Failed { message } => Err(ProtocolError::Failed(message)),
        response => Ok(response),
    }
}

/// Creates a volume. Returns whether the target serves it already.
pub async fn create_volume(
    dir: &DataDir,
    name: VolumeName,
    bytes: u64,
    replicas: Option<usize>,
    protocol: Frontend,
) -> Result<bool, ProtocolError> {
    // An older `ballast up` knows only the first request. It would ignore a new field in it.
    let response: PrivateResponse = if protocol == Frontend::Iscsi {
        exchange(dir, &Request::CreateVolume { name, bytes, replicas }, RESPONSE_TIMEOUT).await?
    } else {
        exchange(dir, &PrivateRequest::CreateWithProtocol { name, bytes, replicas, protocol }, RESPONSE_TIMEOUT).await?
    };
    match response {
        PrivateResponse::Created { served } => Ok(served),
        other => Err(other.into_error()),
    }
}

/// Clones a snapshot, by default with its volume's replica count. Returns whether the target serves the clone already.
pub async fn clone_volume(
    dir: &DataDir,
    volume: VolumeName,
    snapshot: String,
    name: VolumeName,
    replicas: Option<usize>,
) -> Result<bool, ProtocolError> {
    let response: PrivateResponse = if let Some(replicas) = replicas {
        exchange(dir, &PrivateRequest::CloneWithReplicas { volume, snapshot, name, replicas }, RESPONSE_TIMEOUT).await?
    } else {
        exchange(dir, &Request::Clone { volume, snapshot, name }, RESPONSE_TIMEOUT).await?
    };
    match response {
        PrivateResponse::Created { served } => Ok(served),
        other => Err(other.into_error()),
    }
}

/// Stops a pool and deletes its files, if it is healthy and no volume uses it.
pub async fn remove_pool(dir: &DataDir, pool: String) -> Result<PoolRemoval, ProtocolError> {
    match exchange(dir, &PrivateRequest::RemovePool { pool }, RESPONSE_TIMEOUT).await? {
        PrivateResponse::PoolRemoval(removal) => Ok(removal),
        other => Err(other.into_error()),
    }
}

/// Changes the protocol of a volume without sessions. Returns whether the targets were updated already.
pub async fn set_protocol(dir: &DataDir, name: VolumeName, protocol: Frontend) -> Result<bool, ProtocolError> {
    match exchange(dir, &PrivateRequest::SetProtocol { name, protocol }, RESPONSE_TIMEOUT).await? {
        PrivateResponse::ProtocolSet { served } => Ok(served),
        other => Err(other.into_error()),
    }
}

/// Creates a volume for the restore of `backup`. It replaces an incomplete restore of the same name, so
/// the caller must hold [`crate::backups::try_lock`].
pub async fn begin_restore(
    dir: &DataDir,
    name: VolumeName,
    bytes: u64,
    replicas: Option<usize>,
    backup: String,
) -> Result<RestoringVolume, ProtocolError> {
    match exchange(dir, &PrivateRequest::BeginRestore { name, bytes, replicas, backup }, RESPONSE_TIMEOUT).await? {
        PrivateResponse::Restoring(volume) => Ok(volume),
        other => Err(other.into_error()),
    }
}

/// Like [`begin_restore`], for the copy of a raw image. The path is only displayed.
pub async fn begin_import(
    dir: &DataDir,
    name: VolumeName,
    bytes: u64,
    replicas: Option<usize>,
    image: &Path,
) -> Result<RestoringVolume, ProtocolError> {
    begin_restore(dir, name, bytes, replicas, format!("{}{}", crate::backups::IMAGE_PREFIX, image.display())).await
}

/// Serves a volume whose restore is complete. Returns whether the targets were updated already.
pub async fn finish_restore(dir: &DataDir, volume: VolumeId) -> Result<bool, ProtocolError> {
    match exchange(dir, &PrivateRequest::FinishRestore { volume }, RESPONSE_TIMEOUT).await? {
        PrivateResponse::Restored { served } => Ok(served),
        other => Err(other.into_error()),
    }
}

/// Compares the block maps of a volume's replicas.
pub async fn verify_volume(dir: &DataDir, name: VolumeName) -> Result<VerificationReport, ProtocolError> {
    match exchange(dir, &PrivateRequest::VerifyVolume { name }, VERIFY_TIMEOUT + RESPONSE_TIMEOUT).await? {
        PrivateResponse::Verified(report) => Ok(report),
        other => Err(other.into_error()),
    }
}

/// Deletes a forked, failed or former replica, even if it holds data that the others lack.
pub async fn discard_replica(dir: &DataDir, name: VolumeName, pool: String) -> Result<(), ProtocolError> {
    match exchange(dir, &PrivateRequest::DiscardReplica { name, pool }, RESPONSE_TIMEOUT).await? {
        PrivateResponse::Discarded => Ok(()),
        other => Err(other.into_error()),
    }
}

impl PrivateResponse {
    fn failed(error: impl std::error::Error) -> Self {
        Self::Failed { message: error.to_string() }
    }

    fn into_error(self) -> ProtocolError {
        match self {
            Self::Failed { message } => ProtocolError::Failed(message),
            _ => ProtocolError::Garbled("the response does not match the request".to_owned()),
        }
    }
}

async fn exchange<T: DeserializeOwned>(
    dir: &DataDir,
    request: &impl Serialize,
    limit: Duration,
) -> Result<T, ProtocolError> {
    let io = |source| ProtocolError::Io { path: dir.root().to_owned(), source };
    let round_trip = async {
        let stream = UnixStream::connect(dir.socket(SUPERVISOR)).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                ProtocolError::NotRunning(dir.root().to_owned())
            }
            _ => io(error),
        })?;
        let (reader, mut writer) = stream.into_split();
        writer.write_all(&encode(request)?).await.map_err(io)?;
        let mut line = Vec::new();
        BufReader::new(reader.take(MAX_RESPONSE_BYTES)).read_until(b'\n', &mut line).await.map_err(io)?;
        if line.is_empty() {
            return Err(io(io::Error::other("it gave no response, so the request may or may not have taken effect")));
        }
        decode(&line)
    };
    tokio::time::timeout(limit, round_trip).await.map_err(|_| ProtocolError::Timeout(limit))?
}

/// The maximum number of concurrent connections.
const MAX_CLIENTS: usize = 1024;

/// The supervisor's listening socket, which is removed on drop.
pub(crate) struct Listener {
    acceptor: Acceptor<UnixListener>,
    path: PathBuf,
}

impl Listener {
    /// Listens in `dir`. The caller holds the directory's lock, so an existing socket is stale.
    pub(crate) fn bind(dir: &DataDir) -> io::Result<Self> {
        let path = dir.socket(SUPERVISOR);
        remove_socket(&path)?;
        let limits = Limits::auxiliary("control", MAX_CLIENTS, REQUEST_TIMEOUT);
        Ok(Self { acceptor: Acceptor::new(UnixListener::bind(&path)?, limits), path })
    }

    /// Serves each connection in its own task, until the future is dropped.
    pub(crate) async fn serve(mut self, cluster: Arc<Cluster>) {
        let mut clients = tokio::task::JoinSet::new();
        loop {
            tokio::select! {
                (stream, slot) = self.acceptor.accept() => {
                    clients.spawn(serve_connection(stream, slot, Arc::clone(&cluster)));
                }
                Some(_) = clients.join_next() => {}
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Err(error) = remove_socket(&self.path) {
            tracing::debug!(%error, "cannot remove the control socket");
        }
    }
}

/// Removes a stale socket. Succeeds if it does not exist.
pub(crate) fn remove_socket(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

async fn serve_connection(stream: UnixStream, mut slot: Slot, cluster: Arc<Cluster>) {
    let (reader, mut writer) = stream.into_split();
    let mut line = Vec::new();
    let mut reader = BufReader::new(reader.take(MAX_REQUEST_BYTES));
    let read = slot.guard(reader.read_until(b'\n', &mut line)).await;
    if !matches!(read, Ok(Ok(n)) if n > 0) {
        return;
    }
    slot.set_trusted();
    // A change continues if the client disconnects, because this task reads nothing more.
    let response = match (decode(&line), decode(&line), decode(&line), decode(&line)) {
        (Ok(request), ..) => encode(&handle(request, &cluster).await),
        (_, Ok(request), ..) => encode(&handle_private(request, &cluster).await),
        (.., Ok(request), _) => encode(&standby::handle(request, &cluster).await),
        (.., Ok(request)) => encode(&undo::handle(request, &cluster).await),
        (Err(error), ..) => encode(&Response::Failed { message: error.to_string() }),
    };
    let sent = match response {
        Ok(line) => writer.write_all(&line).await,
        Err(error) => Err(io::Error::other(error)),
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "client disconnected before the response");
    }
}

async fn handle(request: Request, cluster: &Cluster) -> Response {
    let failed = |error: crate::cluster::VolumeError| Response::Failed { message: error.to_string() };
    match request {
        Request::Status => Response::Status(Box::new(cluster.status().await)),
        Request::Scrub { pool, action } => match cluster.scrub(pool.as_deref(), action).await {
            Some(scrubs) => Response::Scrubs(scrubs),
            None => Response::Failed { message: String::from("no such pool; see `ballast pool list`") },
        },
        Request::CreateVolume { name, bytes, replicas } => {
            let created = cluster.create_volume(NewVolume { name, bytes, replicas }, Frontend::Iscsi).await;
            created.map_or_else(failed, |served| Response::Created { served })
        }
        Request::GrowVolume { name, bytes } => {
            cluster.grow_volume(&name, bytes).await.map_or_else(failed, |served| Response::Grown { served })
        }
        Request::TakeSnapshot { volume, name } => {
            cluster.take_snapshot(&volume, name).await.map_or_else(failed, |()| Response::SnapshotDone)
        }
        Request::ListSnapshots { volume } => {
            cluster.list_snapshots(&volume).await.map_or_else(failed, Response::Snapshots)
        }
        Request::DeleteSnapshot { volume, name } => cluster
            .delete_snapshot(&volume, &name)
            .await
            .map_or_else(failed, |clones| Response::SnapshotDeleted { clones }),
        Request::Rollback { volume, name, delete_newer } => {
            let done = cluster.rollback(&volume, &name, delete_newer).await;
            done.map_or_else(failed, |()| Response::SnapshotDone)
        }
        Request::Clone { volume, snapshot, name } => {
            let created = cluster.clone_volume(&volume, &snapshot, name, None).await;
            created.map_or_else(failed, |served| Response::Created { served })
        }
        Request::RepairVolume { name } => {
            cluster.repair_volume(&name).await.map_or_else(failed, |()| Response::Changing(vec![name]))
        }
        Request::ScaleVolume { name, replicas } => {
            cluster.scale_volume(&name, replicas).await.map_or_else(failed, |()| Response::Changing(vec![name]))
        }
        Request::DrainPool { pool, draining } => {
            cluster.drain_pool(&pool, draining).await.map_or_else(failed, Response::Changing)
        }
        Request::Advance { name } => cluster.advance(&name).await.map_or_else(failed, Response::Progress),
        Request::Salvage { name, pool, confirmed } => {
            cluster.salvage(&name, &pool, confirmed).await.map_or_else(failed, Response::Salvage)
        }
        Request::DeleteVolume { name } => {
            cluster.delete_volume(&name).await.map_or_else(failed, |complete| Response::Deleted { complete })
        }
    }
}

async fn handle_private(request: PrivateRequest, cluster: &Cluster) -> PrivateResponse {
    let result = match request {
        PrivateRequest::BeginRestore { name, bytes, replicas, backup } => {
            let begun = cluster.begin_restore(NewVolume { name, bytes, replicas }, backup).await;
            begun.map(|(id, pools)| PrivateResponse::Restoring(RestoringVolume { id, pools }))
        }
        PrivateRequest::VerifyVolume { name } => {
            cluster.verify_volume(&name).await.map(PrivateResponse::Verified).map_err(Into::into)
        }
        PrivateRequest::DiscardReplica { name, pool } => Ok(match cluster.discard_replica(&name, &pool).await {
            Ok(()) => PrivateResponse::Discarded,
            Err(error) => PrivateResponse::Failed { message: error.to_string() },
        }),
        PrivateRequest::CreateWithProtocol { name, bytes, replicas, protocol } => {
            if let Err(error) = cluster.require_portal(protocol) {
                return PrivateResponse::failed(error);
            }
            let created = cluster.create_volume(NewVolume { name, bytes, replicas }, protocol).await;
            created.map(|served| PrivateResponse::Created { served }).map_err(Into::into)
        }
        PrivateRequest::SetProtocol { name, protocol } => {
            let set = cluster.set_frontend(&name, protocol).await;
            Ok(set.map_or_else(PrivateResponse::failed, |served| PrivateResponse::ProtocolSet { served }))
        }
        PrivateRequest::CloneWithReplicas { volume, snapshot, name, replicas } => {
            let created = cluster.clone_volume(&volume, &snapshot, name, Some(replicas)).await;
            created.map(|served| PrivateResponse::Created { served }).map_err(Into::into)
        }
        PrivateRequest::RemovePool { pool } => Ok(match cluster.remove_pool(&pool).await {
            Ok(blocked_by) => PrivateResponse::PoolRemoval(PoolRemoval { blocked_by }),
            Err(error) => PrivateResponse::failed(error),
        }),
        PrivateRequest::Readmit { name, host } => Ok(cluster
            .readmit(&name, host)
            .await
            .map_or_else(PrivateResponse::failed, |()| PrivateResponse::Readmitted)),
        PrivateRequest::FinishRestore { volume } => {
            cluster.finish_restore(volume).await.map(|served| PrivateResponse::Restored { served })
        }
    };
    result.unwrap_or_else(PrivateResponse::failed)
}

fn encode<T: Serialize>(body: &T) -> Result<Vec<u8>, ProtocolError> {
    let envelope = Envelope { version: VERSION, body };
    let mut line = serde_json::to_vec(&envelope).map_err(|error| ProtocolError::Garbled(error.to_string()))?;
    line.push(b'\n');
    Ok(line)
}

fn decode<T: DeserializeOwned>(line: &[u8]) -> Result<T, ProtocolError> {
    let garbled = |error: serde_json::Error| ProtocolError::Garbled(error.to_string());
    let VersionOnly { version } = serde_json::from_slice(line).map_err(garbled)?;
    if version != VERSION {
        return Err(ProtocolError::Version(version));
    }
    let envelope: Envelope<T> = serde_json::from_slice(line).map_err(garbled)?;
    Ok(envelope.body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_round_trips_as_one_json_line() {
        let request = Request::CreateVolume { name: "demo".parse().unwrap(), bytes: 5, replicas: None };
        let line = encode(&request).unwrap();
        assert_eq!(line.last(), Some(&b'\n'));
        let text = r#"{"version":1,"body":{"create_volume":{"name":"demo","bytes":5,"replicas":null}}}"#;
        assert_eq!(String::from_utf8(line.clone()).unwrap().trim_end(), text);
        assert!(matches!(decode::<Request>(&line), Ok(Request::CreateVolume { bytes: 5, .. })));
    }

    #[test]
    fn a_version_mismatch_is_distinguished_from_a_malformed_message() {
        let newer = br#"{"version":2,"body":{"something_new":{}}}"#;
        assert!(matches!(decode::<Request>(newer), Err(ProtocolError::Version(2))));
        for line in ["", "GET / HTTP/1.1\r\n", "{}", r#"{"version":1,"body":{"create_volume":{"name":"No!"}}}"#] {
            assert!(matches!(decode::<Request>(line.as_bytes()), Err(ProtocolError::Garbled(_))), "{line}");
        }
    }

    #[tokio::test]
    async fn a_request_without_a_supervisor_reports_not_running() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        assert!(matches!(ask(&dir, &Request::Status).await, Err(ProtocolError::NotRunning(_))));
        // Leave a stale socket, as a killed supervisor does.
        dir.create().unwrap();
        drop(UnixListener::bind(dir.socket(SUPERVISOR)).unwrap());
        let error = ask(&dir, &Request::Status).await.unwrap_err();
        assert!(error.to_string().contains("ballast up --data-dir"), "{error}");
    }
}
