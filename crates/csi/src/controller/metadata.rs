//! The CSI SnapshotMetadata service: the blocks that a snapshot holds, or in which it differs from an older one.
//!
//! Snapshots are the same on every replica, so each page is asked of the pool that leads the volume at that time.

use std::sync::Arc;

use ballast_api::k8s::records::is_set;
use ballast_api::snapshot::{Change, ChangesReply, ChangesRequest};
use ballast_api::{BLOCK_SIZE, SnapshotId};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use kube::ResourceExt as _;
use tonic::{Code, Request, Response, Status};

use super::cluster::{Cluster, retry};
use super::records::{LUKS, Snapshots, read_or_empty, split_snapshot_handle, volume_id};
use crate::content::LUKS_HEADER_BYTES;
use crate::proto::{
    BlockMetadata, BlockMetadataType, GetMetadataAllocatedRequest, GetMetadataAllocatedResponse,
    GetMetadataDeltaRequest, GetMetadataDeltaResponse, snapshot_metadata_server,
};

const BLOCK: u64 = BLOCK_SIZE as u64;
/// The most ranges in one message.
const MAX_RESULTS: usize = 4096;

type Ranges<T> = BoxStream<'static, Result<T, Status>>;

pub(super) struct MetadataService(pub(super) Arc<Cluster>);

/// The snapshots of one request.
struct Comparison {
    cluster: Arc<Cluster>,
    volume: String,
    snapshot: SnapshotId,
    base: Option<SnapshotId>,
    /// The bytes at the volume's start that a pod does not see.
    header: u64,
    /// The size of the snapshot as a pod sees it.
    capacity: u64,
}

fn split(handle: &str) -> Result<(&str, &str), Status> {
    match split_snapshot_handle(handle) {
        _ if handle.is_empty() => Err(Status::invalid_argument("a snapshot id is missing")),
        parts => parts.ok_or_else(|| missing(handle)),
    }
}

fn missing(snapshot: &str) -> Status {
    Status::not_found(format!("snapshot {} does not exist, or is not ready", ballast_input::quoted(snapshot)))
}

impl Comparison {
    async fn find(cluster: Arc<Cluster>, handle: &str, base_handle: Option<&str>) -> Result<Self, Status> {
        let ((source, name), base) = (split(handle)?, base_handle.map(split).transpose()?);
        let volume = cluster.find(source).await?.ok_or_else(|| missing(handle))?;
        if base.is_some_and(|(base_source, _)| base_source != source) {
            return Err(Status::invalid_argument("the snapshots are not of the same volume"));
        }
        let Snapshots(records) = read_or_empty(&volume)?;
        let ready = |name: &str| {
            records.get(name).and_then(|record| Some((record.id, record.taken()?))).ok_or_else(|| missing(name))
        };
        let ((snapshot, taken), base) = (ready(name)?, base.map(|(_, name)| ready(name)).transpose()?);
        let header = if is_set(&volume, LUKS) { LUKS_HEADER_BYTES } else { 0 };
        let capacity = taken.bytes.cast_unsigned().saturating_sub(header);
        Ok(Self { cluster, volume: volume.name_any(), snapshot, base: base.map(|(id, _)| id), header, capacity })
    }

    async fn page(&self, from: u64) -> Result<ChangesReply, Status> {
        let volume = self.cluster.find(&self.volume).await?.ok_or_else(|| missing(&self.volume))?;
        let Snapshots(records) = read_or_empty(&volume)?;
        let exists = |id: SnapshotId| records.values().any(|record| record.id == id && record.taken().is_some());
        if !self.base.into_iter().chain([self.snapshot]).all(exists) {
            return Err(Status::not_found("a snapshot was deleted during the call"));
        }
        let (snapshot, base) = (self.snapshot.to_bytes(), self.base.map(|id| id.to_bytes()).unwrap_or_default());
        let request = ChangesRequest { volume: volume_id(&volume)?.to_bytes(), snapshot, base, from };
        let page = self.cluster.data_plane.changes(&self.cluster.leader(&volume).await?, request).await;
        // The records have both snapshots, so this pool has ceased to lead.
        page.map_err(
            |status| if status.code() == Code::NotFound { Status::unavailable(status.message()) } else { status },
        )
    }

    /// The part of a change that a pod sees. A hole counts too, because its data has changed to zeroes.
    fn visible(&self, change: &Change) -> Option<BlockMetadata> {
        let position = |lba: u64| lba.saturating_mul(BLOCK).saturating_sub(self.header).min(self.capacity);
        let (start, end) = (position(change.lba), position(change.lba.saturating_add(change.blocks)));
        (start < end)
            .then(|| BlockMetadata { byte_offset: start.cast_signed(), size_bytes: (end - start).cast_signed() })
    }

    /// The ranges from the block that holds `starting_offset` on. Each item has 1 to `max_results` of them.
    fn ranges(self, starting_offset: i64, max_results: i32) -> Result<Ranges<Vec<BlockMetadata>>, Status> {
        let start = u64::try_from(starting_offset).ok().filter(|start| *start <= self.capacity);
        let start =
            start.ok_or_else(|| Status::out_of_range("starting_offset is negative, or beyond the snapshot's size"))?;
        let limit = match usize::try_from(max_results) {
            Ok(0) => MAX_RESULTS,
            Ok(limit) => limit.min(MAX_RESULTS),
            Err(_) => return Err(Status::invalid_argument("max_results is negative")),
        };
        let first = (start < self.capacity).then_some((start + self.header) / BLOCK);
        let pages = stream::try_unfold((self, first), move |(comparison, from)| async move {
            let Some(from) = from else { return Ok::<_, Status>(None) };
            let page = retry(|| comparison.page(from)).await?;
            let ranges: Vec<_> = page.changes.iter().filter_map(|change| comparison.visible(change)).collect();
            let messages: Vec<_> = ranges.chunks(limit).map(|chunk| Ok(chunk.to_vec())).collect();
            Ok(Some((stream::iter(messages), (comparison, page.next))))
        });
        Ok(pages.try_flatten().boxed())
    }
}

#[tonic::async_trait]
impl snapshot_metadata_server::SnapshotMetadata for MetadataService {
    type GetMetadataAllocatedStream = Ranges<GetMetadataAllocatedResponse>;
    type GetMetadataDeltaStream = Ranges<GetMetadataDeltaResponse>;

    async fn get_metadata_allocated(
        &self,
        request: Request<GetMetadataAllocatedRequest>,
    ) -> Result<Response<Self::GetMetadataAllocatedStream>, Status> {
        let request = request.into_inner();
        let comparison = Comparison::find(self.0.clone(), &request.snapshot_id, None).await?;
        let volume_capacity_bytes = comparison.capacity.cast_signed();
        let message = move |block_metadata| GetMetadataAllocatedResponse {
            block_metadata_type: BlockMetadataType::VariableLength.into(),
            volume_capacity_bytes,
            block_metadata,
        };
        Ok(Response::new(comparison.ranges(request.starting_offset, request.max_results)?.map_ok(message).boxed()))
    }

    async fn get_metadata_delta(
        &self,
        request: Request<GetMetadataDeltaRequest>,
    ) -> Result<Response<Self::GetMetadataDeltaStream>, Status> {
        let request = request.into_inner();
        let comparison =
            Comparison::find(self.0.clone(), &request.target_snapshot_id, Some(&request.base_snapshot_id)).await?;
        let volume_capacity_bytes = comparison.capacity.cast_signed();
        let message = move |block_metadata| GetMetadataDeltaResponse {
            block_metadata_type: BlockMetadataType::VariableLength.into(),
            volume_capacity_bytes,
            block_metadata,
        };
        Ok(Response::new(comparison.ranges(request.starting_offset, request.max_results)?.map_ok(message).boxed()))
    }
}
