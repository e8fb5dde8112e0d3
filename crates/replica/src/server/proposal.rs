//! Proposes a target's command to the Raft core, and converts the outcome to a response.

use std::sync::Arc;

use ballast_api::BLOCK_SIZE;
use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_response::Result as Reply;
use ballast_api::replica::{Done, Opened, VolumeResponse};
use ballast_pool::Admission;
use futures_util::future::BoxFuture;
use openraft::errors::ClientWriteError;

use super::failure::{failure, not_leader};
use crate::group::member::Member;
use crate::group::rewind::{NotLeading, before_write};
use crate::model::volume::{Command, Outcome};

/// The response to a request in flight.
pub(super) type Pending = BoxFuture<'static, VolumeResponse>;

pub(super) fn ready(response: VolumeResponse) -> Pending {
    Box::pin(std::future::ready(response))
}

/// Returns when the Raft core has queued `command`, which fixes its order among the proposals.
/// `admission` is held until the Raft core reports the outcome.
pub(super) async fn propose(member: &Arc<Member>, id: u64, command: Command, admission: Option<Admission>) -> Pending {
    member.wake().await;
    let mut leader = None;
    if matches!(command, Command::Write { .. } | Command::Unmap { .. }) {
        member.write_pause().admit_write().await;
        let blocks = if let Command::Write { crcs, .. } = &command { crcs.len() as u64 } else { 0 };
        leader = match before_write(member, blocks).await {
            Ok(leader) => leader,
            Err(NotLeading) => return ready(not_leader(id, member)),
        };
    }
    let (written, early) = match &command {
        Command::Write { lba, crcs, payload, .. } => {
            (Some((*lba, payload.clone())), Some(member.early_acks().register(crcs)))
        }
        _ => (None, None),
    };
    let blocks = written.as_ref().map_or(0, |(_, payload)| (payload.len() / BLOCK_SIZE) as u64);
    let result = match member.enqueue(command, leader).await {
        Ok(result) => result,
        Err(fatal) => return ready(failure(id, Code::Unavailable, fatal)),
    };
    let (pacing, member) = (member.clone(), member.clone());
    let mut applied: Pending = Box::pin(async move {
        let result = result.await;
        drop(admission);
        match result {
            Ok(Ok(response)) => match response.data {
                Outcome::Done => {
                    if let Some((lba, payload)) = written {
                        member.store().remember(lba, response.log_id.index, &payload);
                    }
                    VolumeResponse { id, result: Some(Reply::Done(Done {})) }
                }
                Outcome::Saved | Outcome::Grown { .. } | Outcome::Snapshots | Outcome::Nothing => {
                    VolumeResponse { id, result: Some(Reply::Done(Done {})) }
                }
                Outcome::Opened { epoch, state } => {
                    let opened = Opened { epoch: epoch.0, blocks: member.blocks().0, state };
                    VolumeResponse { id, result: Some(Reply::Opened(opened)) }
                }
                Outcome::Fenced { epoch } => {
                    failure(id, Code::Fenced, format!("a newer target owns the volume, epoch {epoch}"))
                }
            },
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => not_leader(id, &member),
            Ok(Err(other)) => failure(id, Code::Unavailable, other),
            Err(_) => failure(id, Code::Unavailable, "the replica has stopped"),
        }
    });
    let Some(early) = early else { return applied };
    Box::pin(async move {
        let response = tokio::select! {
            biased;
            response = &mut applied => response,
            Ok(()) = early => {
                tokio::spawn(applied);
                VolumeResponse { id, result: Some(Reply::Done(Done {})) }
            }
        };
        if matches!(response.result, Some(Reply::Done(_))) {
            pacing.pacer().pace(blocks).await;
        }
        response
    })
}
