//! `ballast.snapshot.v1.SnapshotReader`: the changes and blocks of snapshots, for backups.

use std::sync::Arc;

use ballast_api::snapshot::snapshot_reader_server;
use ballast_api::snapshot::{
    Change, ChangesReply, ChangesRequest, ListReply, ListRequest, ReadReply, ReadRequest, Snapshot,
};
use ballast_api::{Lba, VolumeId};
use ballast_pool::{PoolError, SnapshotReadError, SnapshotReader};
use ballast_rpc::tls::{Caller, Role};
use tonic::{Request, Response, Status};

use super::data::check_target;
use super::snapshots;
use crate::group::member::Member;
use crate::group::members::Members;
use crate::transport::repair::repair;

/// The largest request, in bytes. A read of 256 separate blocks needs less than 4 KiB.
pub(super) const MAX_REQUEST: usize = 16 << 10;

pub(super) struct SnapshotReaderService(pub(super) Arc<Members>);

impl SnapshotReaderService {
    /// The member that holds the volume's data, if the caller may read it.
    fn member(&self, caller: &Caller, volume: &[u8]) -> Result<Arc<Member>, Status> {
        check_target(caller, volume)?;
        self.find(volume)
    }

    fn find(&self, volume: &[u8]) -> Result<Arc<Member>, Status> {
        let volume = VolumeId::from_slice(volume).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let member = self.0.get(volume).ok_or_else(|| Status::not_found("no replica of this volume"))?;
        if member.config().replica.is_witness() {
            return Err(Status::not_found("this pool has only a witness of the volume"));
        }
        if member.store().is_rebuilding() {
            return Err(status(SnapshotReadError::Rebuilding));
        }
        Ok(member)
    }
}

fn reader(member: &Member, snapshot: &[u8]) -> Result<SnapshotReader, Status> {
    SnapshotReader::new(member.store(), member.view().stored_id(snapshots::id(snapshot)?)).map_err(status)
}

fn status(error: SnapshotReadError) -> Status {
    let message = error.to_string();
    let SnapshotReadError::Pool(error) = error else { return Status::unavailable(message) };
    match error {
        PoolError::UnknownSnapshot { .. } | PoolError::UnknownReplica { .. } => Status::not_found(message),
        PoolError::Invalid { .. } | PoolError::OutOfRange { .. } => Status::invalid_argument(message),
        PoolError::Corrupt { .. } | PoolError::BadMetadata { .. } => Status::data_loss(message),
        _ => Status::unavailable(message),
    }
}

#[tonic::async_trait]
impl snapshot_reader_server::SnapshotReader for SnapshotReaderService {
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListReply>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        // A snapshot has no size until the pool has applied it.
        let applied = snapshots::list(&member, usize::MAX).into_iter().filter(|snapshot| snapshot.blocks > 0);
        let snapshots = applied.map(|snapshot| Snapshot {
            id: snapshot.snapshot,
            name: snapshot.name,
            taken_ms: snapshot.taken_ms,
            blocks: snapshot.blocks,
            mapped_blocks: snapshot.mapped_blocks,
        });
        Ok(Response::new(ListReply { volume_name: member.config().name.clone(), snapshots: snapshots.collect() }))
    }

    async fn changes(&self, request: Request<ChangesRequest>) -> Result<Response<ChangesReply>, Status> {
        let (caller, volume) = (Caller::of(&request), &request.get_ref().volume);
        // The CSI controller reports changed blocks. Their addresses reveal no data.
        let member =
            if caller.require(Role::Control).is_ok() { self.find(volume) } else { self.member(&caller, volume) }?;
        let request = request.into_inner();
        let base = (!request.base.is_empty()).then(|| snapshots::id(&request.base)).transpose()?;
        let (reader, base) = (reader(&member, &request.snapshot)?, base.map(|id| member.view().stored_id(id)));
        let page = reader.changes(base, Lba(request.from)).await.map_err(status)?;
        let changes = page.ranges.iter().map(|range| Change {
            lba: range.blocks.start,
            blocks: range.blocks.end - range.blocks.start,
            hole: range.is_hole,
        });
        Ok(Response::new(ChangesReply { changes: changes.collect(), next: page.next }))
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadReply>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        let request = request.into_inner();
        let reader = reader(&member, &request.snapshot)?;
        let ranges: Vec<_> =
            request.ranges.iter().map(|range| range.lba..range.lba.saturating_add(range.blocks)).collect();
        // Repairing lets a read succeed when each replica has a different corrupt block in it.
        let mut repaired = None;
        loop {
            let error = match reader.read(&ranges).await {
                Ok(data) => return Ok(Response::new(ReadReply { crcs: data.crcs, payload: data.payload })),
                Err(error) => error,
            };
            let SnapshotReadError::Pool(PoolError::Corrupt { lba, expected, .. }) = error else {
                return Err(status(error));
            };
            let is_new = repaired.replace(lba) != Some(lba);
            if !is_new || !repair(member.store(), member.directory(), Lba(lba), expected).await.unwrap_or(false) {
                return Err(status(error));
            }
        }
    }
}
