//! The receiver of a delta rebuild.

use ballast_api::replica::{BeginPassReply, BeginPassRequest, RebuildSegment, WritePieceReply, WritePieceRequest};
use ballast_pool::rebuild::{RebuildError, Receiver};
use ballast_pool::{PoolError, Replica, SpaceLimit};
use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::sync::Mutex;
use tonic::Status;

use super::wire::{IN_PLACE, NEXT_VIEW, NOT_IN_PLACE, decode_offer, decode_origin, decode_piece, encode_shortfall};
use crate::model::codec::{decode_full_state, log_id_from_wire, log_id_of, vote_from_wire, vote_to_wire};
use crate::model::term_ends::TermEnds;
use crate::model::types::{LogId, SnapshotMeta, Vote};
use crate::rebuild::transfers::Shortfall;
use crate::storage::Raft;
use crate::storage::raft_snapshot::{RebuildData, Snapshot};

/// The pass that a member is receiving.
#[derive(Default)]
pub(crate) struct Incoming(Mutex<Option<Pass>>);

struct Pass {
    id: Bytes,
    receiver: Receiver,
    vote: Vote,
    /// The Raft snapshot to install at the end, if this is the last pass.
    result: Option<Snapshot>,
}

fn malformed() -> Status {
    Status::invalid_argument("malformed rebuild request")
}

fn stopped(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

fn refused(error: RebuildError) -> Status {
    match error {
        RebuildError::Changed => Status::aborted(error.to_string()),
        RebuildError::NotInPlace => Status::new(NOT_IN_PLACE, error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

/// The last unapplied entry of `store` that is certainly committed.
fn last_proven(store: &Replica, term_ends: &TermEnds) -> Option<LogId> {
    let unapplied = store.applied().map_or(0, |mark| mark.index + 1)..=store.log_state().last?.index;
    unapplied
        .rev()
        .filter_map(|index| store.log_mark(index))
        .map(|mark| log_id_of(&mark))
        .find(|id| term_ends.covers(id))
}

/// Tells the sender what this receiver supports.
pub(crate) fn with_features(mut response: tonic::Response<BeginPassReply>) -> tonic::Response<BeginPassReply> {
    response.metadata_mut().insert(NEXT_VIEW, 1.into());
    response
}

impl Incoming {
    pub(crate) async fn begin(
        &self,
        raft: &Raft,
        store: &Replica,
        request: tonic::Request<BeginPassRequest>,
    ) -> Result<BeginPassReply, Status> {
        let (in_place, origin) = (request.metadata().contains_key(IN_PLACE), decode_origin(request.metadata()));
        let request = request.into_inner();
        let (offer, header) = decode_offer(&request).zip(request.source).ok_or_else(malformed)?;
        let vote = vote_from_wire(header.vote).map_err(|_| malformed())?;
        let (volume, last_membership, mut term_ends) = decode_full_state(&header.state).map_err(|_| malformed())?;
        term_ends.push(log_id_of(&offer.applied));
        let mut current = self.0.lock().await;

        // Raft validates the sender's vote, and checks whether the log makes a rebuild unnecessary.
        let probe = AppendEntriesRequest {
            vote,
            prev_log_id: request.needed.map(log_id_from_wire),
            entries: Vec::new(),
            leader_commit: None,
        };
        let done = |vote| BeginPassReply { done: Some(vote_to_wire(&vote)), ..BeginPassReply::default() };
        match raft.append_entries(probe).await.map_err(stopped)? {
            Err(AppendError::Conflict { .. }) => {}
            Err(AppendError::HigherVote(higher)) => return Ok(done(higher)),
            Ok(_) => return Ok(done(vote)),
        }
        if !store.is_rebuilding() {
            // The rebuild discards the log, which may hold the last good copy of a block.
            let proven = last_proven(store, &term_ends);
            if proven.is_some() {
                let commit =
                    AppendEntriesRequest { vote, prev_log_id: proven, entries: Vec::new(), leader_commit: proven };
                // If Raft rejects this, the check below fails.
                _ = raft.append_entries(commit).await.map_err(stopped)?;
            }
            let committed = store.committed().map(|mark| mark.index).min(store.log_state().durable);
            if store.applied().map(|mark| mark.index) < committed.max(proven.map(|id| id.index)) {
                return Err(Status::aborted("the replica is still applying its log"));
            }
        }

        let meta = SnapshotMeta { last_log_id: Some(log_id_of(&offer.applied)), last_membership };
        let begun = Receiver::begin_beside(store, offer, origin, in_place).await;
        let (receiver, wanted) = begun.map_err(|error| match error {
            RebuildError::Pool(PoolError::NoSpace { .. }) if volume.policy().is_some_and(|policy| policy.is_frozen) => {
                Status::failed_precondition(
                    "the pool has no space for the volume with its frozen history; release that, or add space",
                )
            }
            RebuildError::Pool(PoolError::NoSpace { needed, free, limit: SpaceLimit::Blocks }) => {
                let wanted = needed.saturating_sub(store.pool().spare_blocks().0.min(free));
                encode_shortfall(refused(error), Shortfall { least: needed.saturating_sub(free), wanted })
            }
            _ => refused(error),
        })?;
        tracing::info!(volume = %store.volume(), ?wanted, "rebuild pass started");
        let snapshot = RebuildData::Local { replica: store.clone(), state: header.state };
        let result = (wanted.view == header.snapshots.len()).then_some(Snapshot { meta, snapshot });
        *current = Some(Pass { id: request.pass, receiver, vote, result });
        let segments = wanted.segments.iter().map(|segment| RebuildSegment { end: segment.end, index: segment.index });
        let usage = store.usage();
        Ok(BeginPassReply {
            done: None,
            view: wanted.view as u32,
            segments: segments.collect(),
            blocks: usage.mapped + usage.snapshots,
        })
    }

    pub(crate) async fn write(
        &self,
        raft: &Raft,
        request: tonic::Request<WritePieceRequest>,
    ) -> Result<WritePieceReply, Status> {
        let next_view = request.metadata().get(NEXT_VIEW).map(|view| view.to_str().ok()?.parse().ok());
        let request = request.into_inner();
        let mut current = self.0.lock().await;
        let pass =
            current.as_mut().filter(|pass| pass.id == request.pass).ok_or_else(|| refused(RebuildError::Changed))?;
        if let Some(view) = next_view {
            pass.receiver.advance(view.ok_or_else(malformed)?).map_err(refused)?;
        }
        let is_last = request.end == u64::MAX;
        pass.receiver.write(decode_piece(request).ok_or_else(malformed)?).await.map_err(refused)?;
        let Some(result) = pass.result.take_if(|_| is_last) else { return Ok(WritePieceReply::default()) };
        let response = raft.install_full_snapshot(pass.vote, result).await.map_err(stopped)?;
        Ok(WritePieceReply { done: Some(vote_to_wire(&response.vote)) })
    }
}
