//! The receiving side of a snapshot: blocks go into the pool as they arrive, beside the volume's old contents; the
//! old ones are replaced in one step at the end, or not at all.

use ballast_api::replica::snapshot_chunk::Part;
use ballast_api::replica::{HeldSnapshot, SnapshotBlocks, SnapshotChunk, SnapshotHeader};
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId};
use ballast_pool::{ExportChunk, History, Installer, LogMark, PoolError, Replica, SnapshotInfo};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};

use super::{Kept, VolumeImage};
use crate::raft::codec::{DecodeError, decode_state, log_id_from_wire, mark_of, vote_from_wire};
use crate::raft::types::{Snapshot, SnapshotMeta, Vote};

/// Why a snapshot was not taken. The old contents are untouched.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The stream broke or the sender gave up.
    #[error("the snapshot stream ended early: {0}")]
    Stream(String),
    /// Parts out of order, or lengths that do not fit.
    #[error("malformed snapshot: {0}")]
    Malformed(&'static str),
    /// A block does not match its checksum.
    #[error(
        "block {lba} of the snapshot is damaged (crc32 {got:#010x}, expected {expected:#010x}); it will be sent again"
    )]
    Damaged {
        /// Which block.
        lba: u64,
        /// Its checksum as sent.
        expected: u32,
        /// As computed here.
        got: u32,
    },
    /// Another round of an image that was not kept.
    #[error("the image that this belongs to has gone; it begins anew")]
    Gone,
    /// A field does not parse.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The pool did not take it.
    #[error(transparent)]
    Pool(#[from] PoolError),
}

/// Writes the blocks of a snapshot into the pool. The result is handed to openraft, which installs it; `None`: it is kept, and another round follows.
pub async fn receive<S>(
    replica: &Replica,
    header: SnapshotHeader,
    mut chunks: S,
    kept: &Kept,
) -> Result<Option<(Vote, Snapshot)>, ReceiveError>
where
    S: Stream<Item = Result<SnapshotChunk, tonic::Status>> + Unpin,
{
    let vote = vote_from_wire(header.vote)?;
    let at = log_id_from_wire(header.last_log.ok_or(ReceiveError::Malformed("no log id"))?);
    let (_, membership) = decode_state(&header.state)?;
    let mut installer = begin(replica, &header, mark_of(&at), kept)?;
    let mut received = 0;
    loop {
        let chunk = match chunks.next().await {
            Some(Ok(chunk)) => chunk,
            Some(Err(status)) => return Err(ReceiveError::Stream(status.message().to_owned())),
            None => return Err(ReceiveError::Stream("no end mark".to_owned())),
        };
        match chunk.part {
            Some(Part::Blocks(blocks)) => {
                if blocks.crcs.len() != blocks.births.len() || blocks.payload.len() != blocks.crcs.len() * BLOCK_SIZE {
                    return Err(ReceiveError::Malformed("lengths of a chunk do not fit together"));
                }
                check(blocks.lba, &blocks.crcs, &blocks.payload)?;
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
                    "snapshot received; what was written meanwhile follows"
                );
                kept.keep(end.keep, installer);
                return Ok(None);
            }
            Some(Part::End(_)) => break,
            Some(Part::Header(_)) | None => return Err(ReceiveError::Malformed("parts out of order")),
        }
    }
    tracing::info!(blocks = received, at = at.index, "snapshot received");
    let meta = SnapshotMeta { last_log_id: Some(at), last_membership: membership };
    Ok(Some((vote, Snapshot { meta, snapshot: VolumeImage::Received { installer, state: header.state } })))
}

/// A new image, or the one that was kept.
fn begin(replica: &Replica, header: &SnapshotHeader, at: LogMark, kept: &Kept) -> Result<Installer, ReceiveError> {
    let snapshots = header.snapshots.iter().map(held_snapshot).collect::<Result<_, _>>()?;
    let history = History { base: header.births_base, snapshots };
    if !header.goes_on.is_empty() {
        let mut installer = kept.take(&header.goes_on).ok_or(ReceiveError::Gone)?;
        // Whether there is room shows as it is written: much of it takes the place of what came before.
        installer.go_on(at, header.state.clone(), &history)?;
        return Ok(installer);
    }
    // The sender has applied a growth, so it was agreed on.
    replica.grow(BlockCount(header.capacity));
    if header.capacity != replica.config().blocks.0 {
        return Err(ReceiveError::Malformed("it is of a volume of another size"));
    }
    // The old contents stay until the new ones are complete. To find out in the middle that there is no room would have taken it from all
    // other volumes of this pool meanwhile, and again with each try.
    drop(replica.pool().admit(header.mapped)?);
    Ok(replica.begin_install(at, header.state.clone(), &history)?)
}

pub(crate) fn held_snapshot(snapshot: &HeldSnapshot) -> Result<SnapshotInfo, ReceiveError> {
    let taken_by = snapshot.taken_by.ok_or(ReceiveError::Malformed("a snapshot without its entry"))?;
    Ok(SnapshotInfo {
        id: SnapshotId::from_slice(&snapshot.snapshot)
            .map_err(|_| ReceiveError::Malformed("a snapshot without an id"))?,
        mark: mark_of(&log_id_from_wire(taken_by)),
        birth: snapshot.birth,
        blocks: BlockCount(snapshot.blocks),
        mapped: BlockCount(snapshot.mapped),
    })
}

fn check(lba: u64, crcs: &[u32], payload: &Bytes) -> Result<(), ReceiveError> {
    for (n, (block, expected)) in payload.chunks_exact(BLOCK_SIZE).zip(crcs).enumerate() {
        let got = crc32fast::hash(block);
        if got != *expected {
            return Err(ReceiveError::Damaged { lba: lba + n as u64, expected: *expected, got });
        }
    }
    Ok(())
}
