//! The leader's side of a delta rebuild.

use ballast_api::replica::rebuild_client::RebuildClient;
use ballast_api::replica::{BeginPassRequest, SnapshotHeader, WritePieceRequest};
use ballast_api::{Lba, SnapshotId};
use ballast_pool::rebuild::{Pass, Piece, RebuildError, Request, Segment, Source};
use ballast_pool::{PoolError, Replica};
use bytes::Bytes;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::wire::{encode_offer, encode_piece};
use crate::model::codec::{log_id_to_wire, vote_from_wire, vote_to_wire};
use crate::model::types::{LogId, Vote};
use crate::rebuild::transfers::Transfer;
use crate::transport::directory::Directory;
use crate::transport::repair::repair;

/// Why a rebuild stopped. openraft retries, and the receiver keeps what it has.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Source(#[from] RebuildError),
    #[error("{}", .0.message())]
    Receiver(#[from] Status),
}

impl Error {
    /// Whether this is a normal event that the status need not show.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Source(error) => matches!(error, RebuildError::Changed),
            Self::Receiver(status) => status.code() == Code::Aborted,
        }
    }
}

/// One attempt to bring a replica up to at least `needed`.
pub(crate) struct Rebuild<'a> {
    pub replica: &'a Replica,
    pub directory: &'a Directory,
    pub channel: Channel,
    pub transfer: &'a Transfer,
    pub vote: Vote,
    pub needed: Option<LogId>,
    /// Bytes per second; 0 is no limit.
    pub rate: u64,
}

impl Rebuild<'_> {
    /// Returns the receiver's vote.
    pub(crate) async fn run(self) -> Result<Vote, Error> {
        let mut client = RebuildClient::new(self.channel.clone());
        let (volume, to) = (self.replica.volume().to_bytes(), self.transfer.to().0);
        let mut sent = 0;
        loop {
            let (source, id) = (Source::new(self.replica)?, SnapshotId::random().to_bytes());
            let reply = client.begin_pass(self.offer(&source, id.clone())).await?.into_inner();
            if let Ok(vote) = vote_from_wire(reply.done) {
                return Ok(vote);
            }
            // Later passes are not counted yet; they bring at least the blocks that are missing.
            let is_last = reply.view as usize == source.offer().history.snapshots.len();
            let missing = if is_last { 0 } else { source.offer().blocks.saturating_sub(reply.blocks) };
            let segments =
                reply.segments.iter().map(|segment| Segment { end: segment.end, index: segment.index }).collect();
            let mut pass = source.pass(Request { view: reply.view as usize, segments }).await?;
            let total = sent + pass.count().await?.max(missing);
            let mut next = self.read(&mut pass).await?;
            while let Some(piece) = next {
                self.transfer.note(sent, total.max(sent + piece.blocks.len() as u64));
                sent += piece.blocks.len() as u64;
                self.directory.throttle().wait(piece.payload.len(), self.rate).await;
                let request = WritePieceRequest { volume: volume.clone(), to, pass: id.clone(), ..encode_piece(piece) };
                let (reply, read) = tokio::join!(client.write_piece(request), self.read(&mut pass));
                if let Ok(vote) = vote_from_wire(reply?.into_inner().done) {
                    tracing::info!(volume = %self.replica.volume(), replica = to, blocks = sent, "rebuild sent");
                    return Ok(vote);
                }
                next = read?;
            }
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

    /// The next piece. Damaged blocks are repaired from other replicas first.
    async fn read(&self, pass: &mut Pass) -> Result<Option<Piece>, RebuildError> {
        let mut repaired = None;
        loop {
            match pass.next().await {
                Err(RebuildError::Pool(PoolError::Corrupt { lba, expected, .. }))
                    if repaired != Some((lba, expected)) =>
                {
                    repair(self.replica, self.directory, Lba(lba), expected).await?;
                    repaired = Some((lba, expected));
                }
                #[cfg(feature = "sim")]
                Ok(Some(piece)) if crate::model::planted::Bug::MissedTrim.is_planted() => {
                    return Ok(Some(Piece { holes: Vec::new(), ..piece }));
                }
                next => return next,
            }
        }
    }
}
