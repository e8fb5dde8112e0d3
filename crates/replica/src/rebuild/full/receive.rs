//! The receiver of a full rebuild.
//!
//! Blocks are written to the pool as they arrive, beside the volume's old contents. The old
//! contents are replaced atomically at the end.

use ballast_api::replica::snapshot_chunk::Part;
use ballast_api::replica::{HeldSnapshot, SnapshotBlocks, SnapshotChunk, SnapshotHeader};
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId};
use ballast_pool::{ExportChunk, History, Installer, LogMark, PoolError, Replica, SnapshotInfo};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};

use crate::model::codec::{DecodeError, decode_state, log_id_from_wire, mark_of, vote_from_wire};
use crate::model::types::{SnapshotMeta, Vote};
use crate::rebuild::rounds::PartialRebuild;
use crate::storage::raft_snapshot::{RebuildData, Snapshot};

/// Why a full rebuild was refused. The old contents are untouched.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The stream broke, or the sender aborted it.
    #[error("the full rebuild stream ended early: {0}")]
    Stream(String),
    /// The parts are out of order, or their lengths are inconsistent.
    #[error("malformed full rebuild: {0}")]
    Malformed(&'static str),
    /// A block does not match its checksum.
    #[error(
        "block {lba} of the full rebuild is corrupt (crc32 {got:#010x}, expected {expected:#010x}); it will be resent"
    )]
    Damaged {
        /// The block's address.
        lba: u64,
        /// The checksum that was sent.
        expected: u32,
        /// The checksum of the received data.
        got: u32,
    },
    /// The round continues a rebuild that the receiver no longer has.
    #[error("the previous round of this full rebuild was discarded; the rebuild will restart")]
    Gone,
    /// A field does not parse.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The pool returned an error.
    #[error(transparent)]
    Pool(#[from] PoolError),
}

/// Writes the blocks of a full rebuild to the pool, and returns the Raft snapshot for openraft to
/// install. `None` means that the blocks are kept and another round follows.
pub async fn receive<S>(
    replica: &Replica,
    header: SnapshotHeader,
    mut chunks: S,
    partial: &PartialRebuild,
) -> Result<Option<(Vote, Snapshot)>, ReceiveError>
where
    S: Stream<Item = Result<SnapshotChunk, tonic::Status>> + Unpin,
{
    let vote = vote_from_wire(header.vote)?;
    let at = log_id_from_wire(header.last_log.ok_or(ReceiveError::Malformed("no log id"))?);
    let (_, membership) = decode_state(&header.state)?;
    let mut installer = begin(replica, &header, mark_of(&at), partial)?;
    let mut received = 0;
    loop {
        let chunk = match chunks.next().await {
            Some(Ok(chunk)) => chunk,
            Some(Err(status)) => return Err(ReceiveError::Stream(status.message().to_owned())),
            None => return Err(ReceiveError::Stream("missing end marker".to_owned())),
        };
        match chunk.part {
            Some(Part::Blocks(blocks)) => {
                if blocks.crcs.len() != blocks.births.len() || blocks.payload.len() != blocks.crcs.len() * BLOCK_SIZE {
                    return Err(ReceiveError::Malformed("inconsistent lengths in a chunk"));
                }
                verify_checksums(blocks.lba, &blocks.crcs, &blocks.payload)?;
                received += blocks.crcs.len() as u64;
                let SnapshotBlocks { lba, births, crcs, payload, view, holes } = blocks;
                installer.write(ExportChunk { view, lba: Lba(lba), holes, births, crcs, payload }).await?;
            }
            Some(Part::End(end)) if end.blocks != received => {
                return Err(ReceiveError::Malformed("blocks are missing"));
            }
            Some(Part::End(end)) if !end.keep.is_empty() => {
                tracing::info!(
                    blocks = received,
                    at = at.index,
                    "full rebuild round received; newer writes follow in another round"
                );
                partial.keep(end.keep, installer);
                return Ok(None);
            }
            Some(Part::End(_)) => break,
            Some(Part::Header(_)) | None => return Err(ReceiveError::Malformed("parts out of order")),
        }
    }
    tracing::info!(blocks = received, at = at.index, "full rebuild received");
    let meta = SnapshotMeta { last_log_id: Some(at), last_membership: membership };
    Ok(Some((vote, Snapshot { meta, snapshot: RebuildData::Received { installer, state: header.state } })))
}

/// Starts an install, or resumes the one from the previous round.
fn begin(
    replica: &Replica,
    header: &SnapshotHeader,
    at: LogMark,
    partial: &PartialRebuild,
) -> Result<Installer, ReceiveError> {
    let snapshots = header.snapshots.iter().map(snapshot_from_wire).collect::<Result<_, _>>()?;
    let history = History { base: header.births_base, snapshots };
    if !header.goes_on.is_empty() {
        let mut installer = partial.take(&header.goes_on).ok_or(ReceiveError::Gone)?;
        // Free space is checked during the writes, because many blocks replace earlier ones.
        installer.go_on(at, header.state.clone(), &history)?;
        return Ok(installer);
    }
    // The sender has applied any `Grow` entry, so its capacity is committed.
    replica.grow(BlockCount(header.capacity));
    if header.capacity != replica.config().blocks.0 {
        return Err(ReceiveError::Malformed("the volume size does not match"));
    }
    // The old contents stay until the new ones are complete. Running out of space midway would
    // starve the pool's other volumes, on every attempt.
    drop(replica.pool().admit(header.mapped)?);
    Ok(replica.begin_install(at, header.state.clone(), &history)?)
}

pub(crate) fn snapshot_from_wire(snapshot: &HeldSnapshot) -> Result<SnapshotInfo, ReceiveError> {
    let taken_by = snapshot.taken_by.ok_or(ReceiveError::Malformed("a snapshot has no log entry"))?;
    Ok(SnapshotInfo {
        id: SnapshotId::from_slice(&snapshot.snapshot)
            .map_err(|_| ReceiveError::Malformed("a snapshot has no valid id"))?,
        mark: mark_of(&log_id_from_wire(taken_by)),
        birth: snapshot.birth,
        blocks: BlockCount(snapshot.blocks),
        mapped: BlockCount(snapshot.mapped),
    })
}

fn verify_checksums(lba: u64, crcs: &[u32], payload: &Bytes) -> Result<(), ReceiveError> {
    for (n, (block, expected)) in payload.as_chunks::<BLOCK_SIZE>().0.iter().zip(crcs).enumerate() {
        let got = crc32fast::hash(block);
        if got != *expected {
            return Err(ReceiveError::Damaged { lba: lba + n as u64, expected: *expected, got });
        }
    }
    Ok(())
}
