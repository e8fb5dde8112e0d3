//! The sender of a delta rebuild, which runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::replica::rebuild_client::RebuildClient;
use ballast_api::replica::{AuditResult, BeginPassRequest, PositionRequest, SnapshotHeader, WritePieceRequest};
use ballast_api::{BLOCK_SIZE, Lba, PoolId, ReplicaId, SnapshotId, protocol};
use ballast_pool::rebuild::{Offer, Pass, Piece, RebuildError, Request, Segment, Source};
use ballast_pool::{PoolError, Replica, is_lost_block};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::wire::{IN_PLACE, NEXT_VIEW, NOT_IN_PLACE, decode_shortfall, encode_offer, encode_origin, encode_piece};
use crate::model::codec::{log_id_of, log_id_to_wire, vote_from_wire, vote_to_wire};
use crate::model::types::{LogId, Vote};
use crate::rebuild::transfers::Transfer;
use crate::transport::audit;
use crate::transport::directory::Directory;
use crate::transport::link::Link;
use crate::transport::repair::{Secured, repair, secure};

/// How long the receiver may take for one call, which includes its checkpoints.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);
/// For this long, passes over snapshots follow each other without a new offer.
const OFFER_LIFETIME: Duration = Duration::from_secs(1);
const PARALLEL_REPAIRS: usize = 16;

async fn within_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded(format!("the receiver did not respond within {CALL_TIMEOUT:?}"));
    tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(late)?
}

/// Why a rebuild stopped. openraft retries, and the receiver keeps its progress.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Source(#[from] RebuildError),
    #[error(transparent)]
    Scan(#[from] PoolError),
    #[error("{}", .0.message())]
    Receiver(#[from] Status),
    #[error(
        "it is not emptied for a rebuild, because it may hold the only good copy of the block at offset {}; \
         fix the read errors, or overwrite that block and delete the snapshots that have it",
        .lba.0 * BLOCK_SIZE as u64
    )]
    LastCopy { lba: Lba, crc: u32 },
    #[error("it would have to be emptied, and it has the only other copy")]
    SecondCopy,
}

impl Error {
    /// Whether this is a normal event that the status need not show.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Source(error) => matches!(error, RebuildError::Changed),
            Self::Receiver(status) => status.code() == Code::Aborted,
            Self::Scan(_) | Self::LastCopy { .. } | Self::SecondCopy => false,
        }
    }
}

/// One attempt to bring a replica up to at least `needed`.
pub(crate) struct Rebuild<'a> {
    pub replica: &'a Replica,
    pub directory: &'a Directory,
    pub link: &'a Arc<Link>,
    pub channel: Channel,
    pub transfer: &'a Transfer,
    pub vote: Vote,
    pub needed: Option<LogId>,
    /// The address and CRC of a block that stopped an earlier attempt with [`Error::LastCopy`].
    pub obstacle: Option<(Lba, u32)>,
    /// The voters with data, apart from the sender and the receiver.
    pub others: Vec<(ReplicaId, PoolId)>,
    /// The receiver's pool.
    pub pool: PoolId,
    /// Whether to fail with [`Error::SecondCopy`] instead of emptying a consistent receiver that no third copy covers.
    pub spares_second_copy: bool,
    /// Bytes per second; 0 is no limit.
    pub rate: u64,
    /// Called with the number of blocks in each delivered piece.
    pub delivered: &'a (dyn Fn(u64) + Sync),
}

impl Rebuild<'_> {
    /// Returns the receiver's vote.
    pub(crate) async fn run(self) -> Result<Vote, Error> {
        self.send_passes().await.inspect(|_| self.transfer.end_passes())
    }

    async fn send_passes(&self) -> Result<Vote, Error> {
        let mut client = RebuildClient::new(self.channel.clone());
        let (volume, to) = (self.replica.volume().to_bytes(), self.transfer.to().0);
        // An older receiver empties itself without asking.
        if self.is_receiver_old() {
            let position = within_timeout(client.position(PositionRequest { volume: volume.clone(), to })).await?;
            if self.may_start_empty(position.get_ref().checkpointed) {
                self.repair_all().await?;
            }
        }
        let (mut sent, mut may_empty, mut is_first) = (0, false, true);
        loop {
            // The offer counts blocks until they are collected, and would overstate a shortfall.
            let is_collecting = self.replica.gc_progress().is_some() || self.replica.gc_awaits_purge();
            let (source, id) = (Source::new(self.replica)?, SnapshotId::random().to_bytes());
            let mut request = tonic::Request::new(self.offer(&source, id.clone()));
            source.shared_origin().into_iter().for_each(|origin| encode_origin(request.metadata_mut(), origin));
            // A check of the leader's blocks covers only the pass that follows it.
            let in_place = !std::mem::take(&mut may_empty);
            if in_place {
                request.metadata_mut().insert(IN_PLACE, MetadataValue::from_static("1"));
            }
            let (can_advance, reply) = match within_timeout(client.begin_pass(request)).await {
                Err(status) if in_place && status.code() == NOT_IN_PLACE => {
                    drop(source);
                    let position = PositionRequest { volume: volume.clone(), to };
                    if !within_timeout(client.position(position)).await?.get_ref().rebuilding
                        && !self.has_third_copy().await
                    {
                        if self.spares_second_copy {
                            return Err(Error::SecondCopy);
                        }
                        let volume = self.replica.volume();
                        tracing::warn!(%volume, replica = to, "the second copy cannot be kept during its rebuild, and is emptied");
                    }
                    self.repair_all().await?;
                    may_empty = true;
                    continue;
                }
                Err(status) => {
                    match decode_shortfall(&status) {
                        Some(_) if is_collecting => self.replica.request_checkpoint(),
                        Some(shortfall) => self.transfer.note_shortfall(shortfall),
                        None => {}
                    }
                    return Err(status.into());
                }
                Ok(reply) => (reply.metadata().contains_key(NEXT_VIEW), reply.into_inner()),
            };
            if let Ok(vote) = vote_from_wire(reply.done) {
                return Ok(vote);
            }
            let (snapshots, mut view, offered_at) =
                (source.offer().history.snapshots.len(), reply.view as usize, Instant::now());
            self.transfer.begin_pass(snapshots.saturating_sub(view));
            // Later passes are not counted yet; they bring at least the blocks that are missing.
            let is_last = view == snapshots;
            let missing = if is_last { 0 } else { source.offer().blocks.saturating_sub(reply.blocks) };
            let segments =
                reply.segments.iter().map(|segment| Segment { end: segment.end, index: segment.index }).collect();
            let wanted = Request { view, segments };
            let mut pass = if is_first { source.pass(wanted).await? } else { source.next_pass(wanted).await? };
            is_first = false;
            pass.carry_lost_blocks();
            let total = sent + pass.count().await?.max(missing);
            let mut next = self.read(&mut pass).await?;
            while let Some(piece) = next {
                self.transfer.note(sent, total.max(sent + piece.blocks.len() as u64));
                let blocks = piece.blocks.len() as u64;
                sent += blocks;
                self.directory.throttle().wait(piece.payload.len(), self.rate).await;
                let is_new_view = piece.range.start == 0 && view > reply.view as usize;
                let advances = piece.range.end == u64::MAX
                    && can_advance
                    && view + 1 < snapshots
                    && offered_at.elapsed() < OFFER_LIFETIME;
                let mut request = tonic::Request::new(WritePieceRequest {
                    volume: volume.clone(),
                    to,
                    pass: id.clone(),
                    ..encode_piece(piece)
                });
                if is_new_view {
                    request.metadata_mut().insert(NEXT_VIEW, view.into());
                }
                let read = async {
                    let mut pass = if advances { pass.advance().await? } else { pass };
                    self.read(&mut pass).await.map(|piece| (pass, piece))
                };
                let (reply, read) = tokio::join!(within_timeout(client.write_piece(request)), read);
                if let Ok(vote) = vote_from_wire(reply?.into_inner().done) {
                    tracing::info!(volume = %self.replica.volume(), replica = to, blocks = sent, "rebuild sent");
                    return Ok(vote);
                }
                (self.delivered)(blocks);
                (pass, next) = read?;
                if advances {
                    view += 1;
                    self.transfer.begin_pass(snapshots - view);
                }
            }
        }
    }

    /// Whether another replica has passed an audit that covers the receiver's blocks.
    async fn has_third_copy(&self) -> bool {
        let leaving = [(self.transfer.to(), self.pool)];
        let entry = self.replica.log_state().purged.as_ref().map(log_id_of);
        for &(keeper, pool) in self.others.iter().filter(|(_, pool)| !self.directory.is_silent(*pool)) {
            let request = audit::request(self.replica.volume(), keeper, &leaving, entry);
            // Each call waits for the audit for a while, and an audit ends by itself.
            loop {
                match audit::call(self.directory, pool, request.clone()).await.map(|reply| reply.result()) {
                    Some(AuditResult::Complete) => return true,
                    Some(AuditResult::Running) => {}
                    _ => break,
                }
            }
        }
        false
    }

    fn is_receiver_old(&self) -> bool {
        self.link.protocol().is_some_and(|version| version < protocol::AUDIT)
    }

    /// Whether a receiver that has applied up to `applied` may have to start empty. It may hold the only
    /// good copy of a block that has rotted elsewhere.
    fn may_start_empty(&self, applied: u64) -> bool {
        let starts_empty = |offer: &Offer| {
            offer.rolled_back > applied || (offer.exact_after > applied && !offer.bookmarks.contains(&applied))
        };
        applied > 0 && Source::new(self.replica).is_ok_and(|source| starts_empty(source.offer()))
    }

    /// Reads every block of the volume and its snapshots, and repairs the damaged ones.
    async fn repair_all(&self) -> Result<(), Error> {
        // While the same block stands in the way, reading everything again would gain nothing.
        if let Some((lba, crc)) = self.obstacle {
            self.secure(lba, crc).await?;
        }
        let mut scan = self.replica.scan_blocks().await?;
        while let Some(step) = scan.step().await? {
            let repairs = stream::iter(step.suspects).map(|(lba, crc)| self.secure(lba, crc));
            repairs.buffered(PARALLEL_REPAIRS).try_collect::<()>().await?;
        }
        Ok(self.replica.flush_repairs().await?)
    }

    /// Repairs a block. It may stay damaged only if the receiver certainly lacks it, or is too old to tell.
    async fn secure(&self, lba: Lba, crc: u32) -> Result<(), Error> {
        if self.is_receiver_old() {
            repair(self.replica, self.directory, lba, crc).await?;
            return Ok(());
        }
        match secure(self.replica, self.directory, std::slice::from_ref(self.link), lba, crc).await? {
            Secured::Readable | Secured::Lost => Ok(()),
            Secured::Missing => Err(Error::LastCopy { lba, crc }),
        }
    }

    fn offer(&self, source: &Source, pass: Bytes) -> BeginPassRequest {
        let header = SnapshotHeader {
            volume: self.replica.volume().to_bytes(),
            to: self.transfer.to().0,
            vote: Some(vote_to_wire(&self.vote)),
            state: source.state().clone(),
            ..SnapshotHeader::default()
        };
        BeginPassRequest {
            pass,
            needed: self.needed.as_ref().map(log_id_to_wire),
            ..encode_offer(source.offer(), header)
        }
    }

    /// The next piece. Damaged blocks are repaired from other replicas first, or else sent as lost.
    async fn read(&self, pass: &mut Pass) -> Result<Option<Piece>, RebuildError> {
        let Some(piece) = pass.next().await? else { return Ok(None) };
        #[cfg(feature = "sim")]
        if crate::model::planted::Bug::MissedTrim.is_planted() {
            return Ok(Some(Piece { holes: Vec::new(), ..piece }));
        }
        let blocks = piece.blocks.iter().zip(piece.payload.chunks(BLOCK_SIZE));
        let damaged = blocks.filter(|(block, data)| is_lost_block(data, block.crc));
        let repairs: Vec<_> =
            damaged.map(|(block, _)| repair(self.replica, self.directory, Lba(block.lba), block.crc)).collect();
        let repaired: Vec<bool> = stream::iter(repairs).buffer_unordered(PARALLEL_REPAIRS).try_collect().await?;
        if !repaired.contains(&true) {
            return Ok(Some(piece));
        }
        pass.rewind(&piece);
        pass.next().await
    }
}
