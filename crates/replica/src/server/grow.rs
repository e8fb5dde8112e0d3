//! Volume expansion. It is committed like a write, so every replica and every later target sees it
//! at the same log index.

use std::time::Duration;

use ballast_api::BlockCount;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::timeout;
use tonic::Status;

use super::change::not_leader;
use crate::group::member::Member;
use crate::model::volume::Command;

/// The time allowed for the commit, after which the caller gets an error.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Grows the volume to `blocks`. Refuses a smaller size.
pub(super) async fn grow(member: &Member, blocks: BlockCount) -> Result<(), Status> {
    // Only the leader has the current size; followers may lag.
    let leads = member.raft().metrics().borrow_watched().state.is_leader();
    if !leads || !member.confirm_leadership().await {
        return Err(not_leader(member, member.leader_pool()));
    }
    let now = member.blocks();
    if blocks < now {
        let text = format!("cannot shrink the volume from {now} to {blocks} blocks");
        return Err(Status::invalid_argument(text));
    }
    if blocks == now {
        return Ok(());
    }
    tracing::info!(volume = %member.volume(), %now, %blocks, "growing the volume");
    match timeout(TIMEOUT, member.raft().client_write(Command::Grow { blocks })).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
            Err(not_leader(member, forward.leader_node.map(|node| node.pool)))
        }
        Ok(Err(error)) => Err(Status::unavailable(error.to_string())),
        Err(_) => Err(Status::aborted(format!("the expansion was not committed within {TIMEOUT:?}; retry"))),
    }
}
