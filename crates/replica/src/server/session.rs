//! One target's stream to one volume. Responses are sent as they become ready.
//!
//! One task on the volume's shard owns the stream. Writes are proposed in arrival order, so a target's
//! overlapping writes keep their order in the log. They then complete concurrently.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_request::Op;
use ballast_api::replica::volume_response::Result as Reply;
use ballast_api::replica::{self as wire, ReadData, Receipt, VolumeRequest, VolumeResponse};
use ballast_api::{BLOCK_SIZE, BlockCount, Epoch, Lba};
use ballast_pool::{Admission, PoolError};
use ballast_rpc::busy_poll::{self, Next};
use ballast_shard::FutureSet;
use futures_util::{Stream, StreamExt};

use super::admission::admit;
use super::failure::{failure, not_leader};
use super::open::{Session, open};
use super::proposal::{Proposal, propose};
use crate::group::member::Member;
use crate::group::members::Members;
use crate::group::recovery::needs_salvage;
use crate::model::codec::log_id_to_wire;
use crate::model::types::LogId;
use crate::model::volume::{Command, MAX_TARGET_STATE};
use crate::transport::outgoing::Outgoing;

/// The most requests of one stream in flight. Further requests wait in the stream, which applies
/// backpressure to the target.
const IN_FLIGHT: usize = 256;

/// The most blocks in one read or write.
pub(super) const MAX_BLOCKS: u64 = 256;

/// The most blocks in one extent query, which reads a few hundred KiB of the map.
const MAX_EXTENT_BLOCKS: u32 = 16_384;

/// A target that accepts no response for this long has hung, and must not keep a standby waiting.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for a stream to open a volume, and hands it to that volume's shard.
pub(super) async fn serve<S>(members: Arc<Members>, mut requests: S, out: Arc<Outgoing<VolumeResponse>>)
where
    S: Stream<Item = Result<VolumeRequest, tonic::Status>> + Unpin + Send + 'static,
{
    if let Some(session) = open(&members, &mut requests, &out).await {
        session.member.shard().clone().spawn(run(session, requests, out));
    }
}

async fn run<S>(session: Session, mut requests: S, out: Arc<Outgoing<VolumeResponse>>)
where
    S: Stream<Item = Result<VolumeRequest, tonic::Status>> + Unpin,
{
    let Session { member, owner, wants_receipts } = session;
    let mut owner = Some(owner);
    let mut pending = FutureSet::default();
    let mut is_receiving = true;
    let mut last_receipt = None;
    loop {
        tokio::select! {
            Some(response) = pending.next() => {
                let mut response: VolumeResponse = response;
                if wants_receipts && matches!(response.result, Some(Reply::Done(_))) {
                    add_receipt(&member, &mut response, &mut last_receipt);
                }
                busy_poll::message(if pending.is_empty() { Next::Request } else { Next::Answer });
                if !send(&out, response).await {
                    break;
                }
            }
            request = requests.next(), if is_receiving && pending.len() < IN_FLIGHT => match request {
                Some(Ok(_)) if member.has_final_loss() && needs_salvage(&member) => break,
                Some(Ok(request)) => {
                    let accepted = accept(&member, request).await;
                    pending.push(respond(&member, accepted));
                }
                Some(Err(_)) | None => {
                    is_receiving = false;
                    // The target has left, even if its requests never complete.
                    drop(owner.take());
                }
            },
            else => break,
        }
    }
    // The target is gone, but proposed writes may still reach the log, and keep their reserved
    // space until then.
    drop((owner, requests, out));
    while pending.next().await.is_some() {}
}

/// Turns an acknowledgement into a receipt, unless the `last` one covers it.
fn add_receipt(member: &Member, response: &mut VolumeResponse, last: &mut Option<LogId>) {
    if let Some(committed) = member.early_acks().last_committed()
        && last.replace(committed) != Some(committed)
    {
        response.result = Some(Reply::Opened(Receipt::acknowledgement(log_id_to_wire(&committed))));
    }
}

/// Returns `false` if the target is gone.
async fn send(out: &Outgoing<VolumeResponse>, response: VolumeResponse) -> bool {
    #[cfg(feature = "sim")]
    if ballast_rpc::sim::blocks_for_ever() {
        return out.send(response).await.is_ok();
    }
    matches!(tokio::time::timeout(SEND_TIMEOUT, out.send(response)).await, Ok(Ok(())))
}

/// A request whose order among the writes is fixed. A query carries its request id.
enum Accepted {
    Read(u64, wire::Read),
    Extents(u64, wire::Extents),
    Command(Proposal),
}

async fn accept(member: &Arc<Member>, request: VolumeRequest) -> Accepted {
    busy_poll::message(Next::Answer);
    let id = request.id;
    let checked = match request.op {
        Some(Op::Read(read)) => return Accepted::Read(id, read),
        Some(Op::Extents(query)) => return Accepted::Extents(id, query),
        Some(Op::Write(write)) => check_write(member, write).await.map(|(command, space)| (command, Some(space))),
        Some(Op::Unmap(unmap)) => check_range(member, unmap.lba, unmap.blocks).map(|()| {
            (Command::Unmap { epoch: Epoch(unmap.epoch), lba: Lba(unmap.lba), count: BlockCount(unmap.blocks) }, None)
        }),
        Some(Op::SaveState(save)) if save.state.len() > MAX_TARGET_STATE => {
            let message = format!("the target state has {} bytes; the limit is {MAX_TARGET_STATE}", save.state.len());
            Err((Code::Internal, message))
        }
        Some(Op::SaveState(save)) => Ok((Command::SaveState { epoch: Epoch(save.epoch), state: save.state }, None)),
        Some(Op::Open(_)) => Err((Code::Internal, "the volume is already open on this stream".to_owned())),
        None => Err((Code::Internal, "the request has no operation".to_owned())),
    };
    Accepted::Command(match checked {
        Ok((command, admission)) => propose(member, id, command, admission).await,
        Err((code, message)) => Proposal::Refused(failure(id, code, message)),
    })
}

async fn respond(member: &Member, accepted: Accepted) -> VolumeResponse {
    match accepted {
        Accepted::Read(id, request) => read(member, id, request).await,
        Accepted::Extents(id, query) => extents(member, id, query).await,
        Accepted::Command(proposal) => proposal.response().await,
    }
}

fn pool_failure(id: u64, error: &PoolError) -> VolumeResponse {
    let code = match error {
        PoolError::NoSpace { .. } => Code::NoSpace,
        PoolError::Corrupt { .. } => Code::Corrupt,
        PoolError::OutOfRange { .. } => Code::OutOfRange,
        _ => Code::Unavailable,
    };
    failure(id, code, error)
}

fn check_range(member: &Member, lba: u64, blocks: u64) -> Result<(), (Code, String)> {
    let capacity = member.blocks().0;
    match lba.checked_add(blocks) {
        Some(end) if blocks > 0 && end <= capacity => Ok(()),
        _ => Err((Code::OutOfRange, format!("invalid range {lba}+{blocks} for a volume of {capacity} blocks"))),
    }
}

async fn check_write(member: &Member, write: wire::Write) -> Result<(Command, Admission), (Code, String)> {
    let blocks = write.crcs.len() as u64;
    check_range(member, write.lba, blocks)?;
    if blocks > MAX_BLOCKS || write.payload.len() != write.crcs.len() * BLOCK_SIZE {
        let bytes = write.payload.len();
        return Err((
            Code::Internal,
            format!("invalid write: {blocks} checksums for {bytes} bytes; the limit is {MAX_BLOCKS} blocks"),
        ));
    }
    for (n, (data, expected)) in write.payload.as_chunks::<BLOCK_SIZE>().0.iter().zip(&write.crcs).enumerate() {
        let got = crc32fast::hash(data);
        if got != *expected {
            let lba = write.lba + n as u64;
            return Err((Code::BadChecksum, format!("block {lba}: crc32 {got:#010x}, expected {expected:#010x}")));
        }
    }
    let admission = admit(member, Lba(write.lba), blocks).await?;
    let (epoch, lba) = (Epoch(write.epoch), Lba(write.lba));
    Ok((Command::Write { epoch, lba, crcs: write.crcs.into(), payload: write.payload }, admission))
}

async fn read(member: &Member, id: u64, read: wire::Read) -> VolumeResponse {
    if u64::from(read.blocks) > MAX_BLOCKS {
        return failure(id, Code::OutOfRange, format!("cannot read {} blocks; the limit is {MAX_BLOCKS}", read.blocks));
    }
    if let Err((code, message)) = check_range(member, read.lba, u64::from(read.blocks)) {
        return failure(id, code, message);
    }
    let rollbacks = member.view().rollbacks();
    let (first, count) = (Lba(read.lba), BlockCount(u64::from(read.blocks)));
    let data = match member.with_leaf_repair([first, Lba(first.0 + count.0 - 1)], || member.read(first, count)).await {
        Ok(data) => data,
        Err(error) => return Box::pin(read_failure(member, id, &error)).await,
    };
    if let Err(refused) = still_current(member, id, read.epoch, rollbacks).await {
        return refused;
    }
    VolumeResponse { id, result: Some(Reply::Data(ReadData { crcs: data.crcs, payload: data.payload })) }
}

async fn extents(member: &Member, id: u64, query: wire::Extents) -> VolumeResponse {
    if let Err((code, message)) = check_range(member, query.lba, u64::from(query.blocks)) {
        return failure(id, code, message);
    }
    let count = BlockCount(u64::from(query.blocks.min(MAX_EXTENT_BLOCKS)));
    let rollbacks = member.view().rollbacks();
    let found = async {
        member.await_writes(Lba(query.lba), count).await?;
        member.store().extents(Lba(query.lba), count).await
    };
    let found = match found.await {
        Ok(found) => found,
        Err(error) => return Box::pin(read_failure(member, id, &error)).await,
    };
    if let Err(refused) = still_current(member, id, query.epoch, rollbacks).await {
        return refused;
    }
    let runs = wire::ExtentRuns { mapped_first: found.mapped_first, runs: found.runs };
    VolumeResponse { id, result: Some(Reply::Extents(runs)) }
}

/// Converts a read error. If the map is corrupt, this leader steps down and the target moves to its
/// successor. If no other member can lead, the read fails permanently, because endless retries
/// would block all other I/O.
async fn read_failure(member: &Member, id: u64, error: &PoolError) -> VolumeResponse {
    let is_lost_here = matches!(error, PoolError::Corrupt { .. }) && member.store().has_lost_leaves();
    if is_lost_here || matches!(error, PoolError::BadMetadata { .. }) {
        if member.withdraw_because(&error.to_string()).await {
            return failure(id, Code::Unavailable, "the block map has just been repaired");
        }
        if member.confirm_leadership().await && !member.has_withdrawn() {
            return failure(id, Code::Corrupt, error);
        }
    }
    pool_failure(id, error)
}

/// Whether data that was just read may be returned. It is checked after the read, so that a pause
/// of this process cannot make an old value look current. The epoch is checked last, because a new
/// leader knows the newest one only after applying the entries of earlier terms. `rollbacks` is the
/// count from before the read.
async fn still_current(member: &Member, id: u64, epoch: u64, rollbacks: u64) -> Result<(), VolumeResponse> {
    if rollbacks % 2 == 1 || member.view().rollbacks() != rollbacks {
        return Err(failure(id, Code::Unavailable, "the volume is being rolled back to a snapshot".to_owned()));
    }
    if !member.confirm_leadership().await {
        return Err(not_leader(id, member));
    }
    let newest = member.view().epoch();
    if newest != Epoch(epoch) {
        return Err(failure(id, Code::Fenced, format!("a newer target owns the volume, epoch {newest}")));
    }
    Ok(())
}
