//! The sender of a full rebuild, which runs on the leader.

use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::snapshot_chunk::Part;
use ballast_api::replica::{HeldSnapshot, SnapshotBlocks, SnapshotChunk, SnapshotEnd, SnapshotHeader};
use ballast_api::{Lba, ReplicaId, SnapshotId, VolumeId};
use ballast_pool::{Exporter, LogOp, LogRecord, PoolError, Replica, SnapshotInfo};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::model::codec::{DecodeError, encode_state, log_id_of, log_id_to_wire, vote_to_wire};
use crate::model::types::{SnapshotMeta, Vote};
use crate::model::volume::VolumeState;
use crate::rebuild::rounds::Round;
use crate::rebuild::transfers::Transfer;
use crate::storage::raft_snapshot::{RebuildData, Snapshot};
use crate::transport::directory::Directory;
use crate::transport::link::{Link, LinkError};
use crate::transport::repair::repair;
use crate::transport::response;

/// Blocks in one message: 1 MiB, which makes the overhead of a message negligible.
const CHUNK_BLOCKS: u32 = 256;

/// Messages queued between the disk reader and the connection.
const QUEUE: usize = 4;

/// Why a full rebuild did not complete. openraft retries with backoff.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The receiver is unreachable.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The local volume could not be read.
    #[error("cannot read the volume for a rebuild: {0}")]
    Read(#[from] PoolError),
    /// The receiver ended the transfer.
    #[error("the receiving replica refused the full rebuild: {0}")]
    Refused(Box<tonic::Status>),
    /// The response does not parse.
    #[error(transparent)]
    Answer(#[from] DecodeError),
    /// The leader builds a newer Raft snapshot and retries.
    #[error("the Raft snapshot is outdated; the rebuild will be retried from a newer one")]
    Outdated,
    /// The round is complete, but the log after it was released, so another round follows.
    #[error("the log was released during the full rebuild; newer writes will be sent in another round")]
    GoesOn,
    /// Only local data can be sent.
    #[error("a received full rebuild cannot be sent before it is installed")]
    NotLocal,
}

/// Sends the whole volume to a peer. Returns the receiver's vote once it has installed it.
pub async fn send(
    link: &Link,
    directory: &Directory,
    volume: VolumeId,
    transfer: &Transfer,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, SendError> {
    let RebuildData::Local { replica, state } = snapshot.snapshot else { return Err(SendError::NotLocal) };
    let at = snapshot.meta.last_log_id;
    let last = transfer.take_round();
    let next = match &last {
        Some(last) => replica.begin_next_export(&last.export).await?,
        None => None,
    };
    let is_next = next.is_some();
    let export = match next {
        Some(next) => next,
        None => replica.begin_export().await?,
    };
    let held = replica.held_for_readers();
    // The previous round pins its blocks until this round has sent the changes to them.
    let held_before = last.as_ref().filter(|_| is_next).map_or(held, |last| last.held_before.min(held));
    transfer.begins_with(held_before);
    // The export shows the volume's current contents, and the receiver then replays the log from
    // `at`. Repeating a write is harmless, but a snapshot creation, deletion or rollback would act
    // on contents that are already newer.
    let now = replica.applied();
    let (from, to) = (at.map_or(0, |id| id.index + 1), now.map_or(0, |mark| mark.index + 1));
    let concerns_snapshots =
        |record: &LogRecord| matches!(record.op, LogOp::Snapshot(_) | LogOp::DropSnapshot(_) | LogOp::Rollback(_));
    let is_purged = replica.log_state().purged.is_some_and(|purged| purged.index >= from);
    if is_purged || replica.records_without_data(from..to).iter().any(concerns_snapshots) {
        last.into_iter().for_each(|last| transfer.put_round(last));
        replica.checkpoint().await?;
        return Err(SendError::Outdated);
    }
    let previous_round = last.filter(|_| is_next).map_or_else(Bytes::new, |last| last.id);
    tracing::info!(%volume, to = %link.endpoint(), at = at.map_or(0, |id| id.index), is_next, "sending full rebuild");
    let header = SnapshotHeader {
        volume: volume.to_bytes(),
        vote: Some(vote_to_wire(&vote)),
        last_log: at.as_ref().map(log_id_to_wire),
        state,
        // A receiver that does not support rounds must not mistake a later round for a whole volume.
        capacity: if is_next { 0 } else { replica.config().blocks.0 },
        to: transfer.to().0,
        births_base: export.history().base,
        snapshots: export.history().snapshots.iter().map(snapshot_to_wire).collect(),
        mapped: if is_next { held - held_before } else { blocks_of(&replica) },
        goes_on: previous_round,
    };
    let channel = link.bulk_channel().await?;
    let mut client = ReplicaClient::new(channel).max_encoding_message_size(ballast_rpc::MAX_MESSAGE);
    let (chunks, stream) = mpsc::channel(QUEUE);
    let read = read_volume(replica, export, directory, Progress::new(volume, transfer), header, chunks);
    let call = client.install_snapshot(ReceiverStream::new(stream));
    let (read, response) = tokio::join!(read, call);
    // A read error makes the receiver refuse the truncated stream, so it is the cause.
    let read = read?;
    let response = response.map_err(|status| SendError::Refused(Box::new(status)))?.into_inner();
    match read {
        // A receiver that does not support rounds has installed it, and sends a result.
        Some((export, keep)) if response.result.is_empty() => {
            transfer.put_round(Round::new(keep, export, held));
            Err(SendError::GoesOn)
        }
        _ => Ok(response::decode_snapshot(&response.result)?),
    }
}

/// Sends a witness the log position and the membership, without any blocks.
pub(crate) async fn send_to_witness(
    link: &Link,
    replica: &Replica,
    to: ReplicaId,
    vote: Vote,
    meta: &SnapshotMeta,
) -> Result<Vote, SendError> {
    let header = SnapshotHeader {
        volume: replica.volume().to_bytes(),
        to: to.0,
        vote: Some(vote_to_wire(&vote)),
        last_log: meta.last_log_id.as_ref().map(log_id_to_wire),
        state: encode_state(&VolumeState::default(), &meta.last_membership),
        capacity: replica.config().blocks.0,
        ..SnapshotHeader::default()
    };
    let chunks =
        [Part::Header(header), Part::End(SnapshotEnd::default())].map(|part| SnapshotChunk { part: Some(part) });
    let reply = ReplicaClient::new(link.bulk_channel().await?).install_snapshot(tokio_stream::iter(chunks)).await;
    Ok(response::decode_snapshot(&reply.map_err(|status| SendError::Refused(Box::new(status)))?.into_inner().result)?)
}

/// The blocks of a full rebuild: the map, including what a clone shares with its origin, and the
/// blocks that only snapshots hold.
fn blocks_of(replica: &Replica) -> u64 {
    let usage = replica.usage();
    usage.mapped + usage.snapshots
}

pub(crate) fn snapshot_to_wire(info: &SnapshotInfo) -> HeldSnapshot {
    HeldSnapshot {
        snapshot: info.id.to_bytes(),
        taken_by: Some(log_id_to_wire(&log_id_of(&info.mark))),
        birth: info.birth,
        blocks: info.blocks.0,
        mapped: info.mapped.0,
    }
}

/// Streams the export. If another round must follow, returns the export and the id under which the
/// receiver keeps this round.
async fn read_volume(
    replica: Replica,
    mut export: Exporter,
    directory: &Directory,
    mut progress: Progress<'_>,
    header: SnapshotHeader,
    chunks: mpsc::Sender<SnapshotChunk>,
) -> Result<Option<(Exporter, Bytes)>, SendError> {
    progress.begin(header.mapped);
    // A later round must overtake the writes.
    let rate = if header.goes_on.is_empty() { replica.pool().rebuild_rate() } else { 0 };
    if chunks.send(SnapshotChunk { part: Some(Part::Header(header)) }).await.is_err() {
        return Ok(None);
    }
    let mut sent = 0;
    loop {
        let mut repaired = None;
        let chunk = loop {
            match export.next(CHUNK_BLOCKS).await {
                Err(PoolError::Corrupt { lba, expected, .. }) if repaired != Some((lba, expected)) => {
                    repair(&replica, directory, Lba(lba), expected).await?;
                    repaired = Some((lba, expected));
                }
                next => break next?,
            }
        };
        let Some(chunk) = chunk else { break };
        sent += chunk.crcs.len() as u64;
        progress.step(sent);
        directory.throttle().wait(chunk.payload.len(), rate).await;
        let blocks = SnapshotBlocks {
            lba: chunk.lba.0,
            births: chunk.births,
            crcs: chunk.crcs,
            payload: chunk.payload,
            view: chunk.view,
            holes: chunk.holes,
        };
        if chunks.send(SnapshotChunk { part: Some(Part::Blocks(blocks)) }).await.is_err() {
            return Ok(None);
        }
    }
    let keep = if progress.transfer.try_finish() { Bytes::new() } else { SnapshotId::random().to_bytes() };
    let end = SnapshotEnd { blocks: sent, keep: keep.clone() };
    let is_sent = chunks.send(SnapshotChunk { part: Some(Part::End(end)) }).await.is_ok();
    // Dropping the export releases its blocks, unless another round needs them.
    Ok((is_sent && !keep.is_empty()).then_some((export, keep)))
}

/// Reports progress to the status, and logs it at every 10%.
struct Progress<'a> {
    volume: VolumeId,
    transfer: &'a Transfer,
    total: u64,
    tenth: u64,
}

impl<'a> Progress<'a> {
    fn new(volume: VolumeId, transfer: &'a Transfer) -> Self {
        Self { volume, transfer, total: 0, tenth: 0 }
    }

    fn begin(&mut self, total: u64) {
        self.total = total;
        self.transfer.note(0, total);
    }

    fn step(&mut self, sent: u64) {
        self.total = self.total.max(sent);
        self.transfer.note(sent, self.total);
        let tenth = (sent * 10).checked_div(self.total).unwrap_or(10);
        if tenth > self.tenth {
            self.tenth = tenth;
            tracing::info!(volume = %self.volume, sent, total = self.total, "full rebuild progress");
        }
    }
}
