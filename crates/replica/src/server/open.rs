//! Opening a volume, and queries for its owner.
//!
//! ```text
//! target                                   leader
//!   Open{take_over, heard_epoch: 0}  -->   the newest is 7: SUPERSEDED{7}
//!   Open{take_over, heard_epoch: 7}  -->   still 7: through the log; Opened{8}
//! ```
//! A request that the network delivers late carries an old `heard_epoch`, so it cannot take the
//! volume over. The check is local to the leader and is not in the log. Two concurrent requests may
//! both pass, and the later one in the log wins, as it would without the check.

use std::sync::Arc;

use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_request::Op;
use ballast_api::replica::volume_response::Result as Reply;
use ballast_api::replica::{Failure, Open, OwnerReply, Receipt, VolumeRequest, VolumeResponse};
use ballast_api::{Epoch, TargetId, VolumeId};
use futures_util::{Stream, StreamExt};

use super::failure::{failure, not_leader, redirect_to_leader};
use super::proposal::propose;
use super::status::NEEDS_SALVAGE;
use crate::group::member::Member;
use crate::group::members::Members;
use crate::group::owner::OwnerStream;
use crate::group::recovery::needs_salvage;
use crate::model::codec::log_id_from_wire;
use crate::model::volume::Command;
use crate::transport::outgoing::Outgoing;

/// A stream that has opened its volume.
pub(super) struct Session {
    pub(super) member: Arc<Member>,
    pub(super) owner: OwnerStream,
    pub(super) wants_receipts: bool,
}

/// Handles the requests of a new stream until one opens the volume; `None` if the target
/// disconnects first.
pub(super) async fn open<S>(members: &Members, requests: &mut S, out: &Outgoing<VolumeResponse>) -> Option<Session>
where
    S: Stream<Item = Result<VolumeRequest, tonic::Status>> + Unpin,
{
    let mut receipt = None;
    loop {
        let request = requests.next().await?.ok()?;
        if let Some(presented) = Receipt::from_request(&request) {
            receipt = Some(presented);
            continue;
        }
        let handled = tokio::select! {
            handled = handle(members, request, receipt) => handled,
            // Without a majority there is no response.
            () = out.closed() => return None,
        };
        let (response, opened) = handled;
        out.send(response).await.ok()?;
        if opened.is_some() {
            return opened;
        }
    }
}

async fn handle(
    members: &Members,
    request: VolumeRequest,
    receipt: Option<Receipt>,
) -> (VolumeResponse, Option<Session>) {
    let id = request.id;
    let Some(Op::Open(open)) = request.op else {
        return (failure(id, Code::Internal, "the first request of a stream must open the volume"), None);
    };
    let member = match find(members, &open.volume) {
        Ok(member) => member,
        Err(refused) => return (VolumeResponse { id, result: Some(Reply::Failure(refused)) }, None),
    };
    let target = match TargetId::from_slice(&open.target) {
        Ok(target) => target,
        Err(error) => return (failure(id, Code::Internal, error), None),
    };
    if let Some(entry) = receipt.and_then(|receipt| receipt.committed) {
        member.acknowledged().raise(log_id_from_wire(entry));
    }
    member.doubt().note_target();
    if !needs_salvage(&member) && member.acknowledged().missing_from(member.store()).is_some() {
        // A follower or a deposed leader may lack the entry without harm.
        if !member.confirm_leadership().await {
            return (not_leader(id, &member), None);
        }
        // It may have caught up and been elected meanwhile.
        if let Some(entry) = member.acknowledged().missing_from(member.store()) {
            tracing::error!(volume = %member.volume(), %entry, "this leader lacks an acknowledged write, and serves no I/O");
            member.acknowledged().refuse(member.leader_id());
        }
    }
    if needs_salvage(&member) {
        return (failure(id, Code::Unavailable, NEEDS_SALVAGE), None);
    }
    if let Some(refused) = superseded(&member, target, &open).await {
        return (VolumeResponse { id, result: Some(Reply::Failure(refused)) }, None);
    }
    let response =
        propose(&member, id, Command::Open { target, take_over: open.take_over }, None).await.response().await;
    let owner = match &response.result {
        Some(Reply::Opened(opened)) => Some(member.owner().opened(Epoch(opened.epoch), open.portal)),
        _ => None,
    };
    (response, owner.map(|owner| Session { member, owner, wants_receipts: receipt.is_some() }))
}

fn find(members: &Members, volume: &[u8]) -> Result<Arc<Member>, Failure> {
    let refused = |code: Code, message: String| Failure { code: code.into(), message, ..Failure::default() };
    let volume = VolumeId::from_slice(volume).map_err(|error| refused(Code::Internal, error.to_string()))?;
    let none = || refused(Code::UnknownVolume, format!("no replica of volume {volume} in this pool"));
    members.get(volume).ok_or_else(none)
}

/// Refuses a takeover whose sender has not seen the newest epoch.
async fn superseded(member: &Member, target: TargetId, open: &Open) -> Option<Failure> {
    let known_epoch = open.heard_epoch.filter(|_| open.take_over)?;
    let epoch = match current_owner(member).await {
        // The target's own earlier request may have succeeded, and its response been lost.
        Ok(owner) if owner.epoch > known_epoch && member.view().owner() != Some(target) => owner.epoch,
        Ok(_) => return None,
        Err(not_leader) => return Some(not_leader),
    };
    let message = format!("another target has taken over the volume, epoch {epoch}");
    Some(Failure { code: Code::Superseded.into(), message, epoch, ..Failure::default() })
}

/// The volume's owner. The newest epoch is certain only on a leader that has applied all entries of
/// earlier terms.
async fn current_owner(member: &Member) -> Result<OwnerReply, Failure> {
    if !member.confirm_leadership().await {
        return Err(redirect_to_leader(member));
    }
    Ok(member.owner().report(member.view().epoch()))
}

/// Responds to a query for the target that serves a volume.
pub(super) async fn owner(members: &Members, volume: &[u8]) -> OwnerReply {
    let reply = match find(members, volume) {
        Ok(member) => current_owner(&member).await,
        Err(unknown) => Err(unknown),
    };
    reply.unwrap_or_else(|failure| OwnerReply { failure: Some(failure), ..OwnerReply::default() })
}
