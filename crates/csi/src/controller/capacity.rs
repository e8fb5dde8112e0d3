//! Volume sizes, expansion and free space.

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::class::csi::Parameters;
use ballast_api::k8s::{CStorPool, labels};
use kube::ResourceExt as _;
use tonic::Status;

use super::cluster::{Cluster, no_volume, retry, waiting};
use super::records::{bytes, is_live};
use super::share;
use crate::capability::{Capability, missing, required};
use crate::proto::{CapacityRange, ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, GetCapacityRequest};

const GIB: i64 = 1 << 30;
const BLOCK: i64 = 4096;
const MAX_BYTES: i64 = 1 << 50;

/// The size for a request: whole GiB where its limit allows that, and not less than `minimum`.
pub(super) fn size_for(range: CapacityRange, minimum: i64) -> Result<i64, Status> {
    let CapacityRange { required_bytes, limit_bytes } = range;
    if required_bytes < 0 || limit_bytes < 0 {
        return Err(Status::invalid_argument("capacity_range must not be negative"));
    }
    let needed = required_bytes.max(minimum).max(1);
    let limit = if limit_bytes == 0 { MAX_BYTES } else { limit_bytes.min(MAX_BYTES) / BLOCK * BLOCK };
    if needed > limit {
        return Err(Status::out_of_range(format!(
            "capacity_range: the volume needs {needed} bytes, but the limit is {limit}"
        )));
    }
    Ok(((needed + GIB - 1) / GIB * GIB).min(limit))
}

pub(super) fn quantity(bytes: i64) -> String {
    ballast_api::size::gibibyte_quantity(bytes.unsigned_abs())
}

pub(super) async fn expand(
    cluster: &Cluster,
    request: ControllerExpandVolumeRequest,
) -> Result<ControllerExpandVolumeResponse, Status> {
    let name = required("volume_id", &request.volume_id)?;
    let size = size_for(request.capacity_range.ok_or_else(|| missing("capacity_range"))?, 0)?;
    let raise = cluster.update(name, |volume| {
        if !is_live(volume) {
            return Err(no_volume(name));
        }
        if bytes(&volume.spec.capacity) < size {
            volume.spec.capacity = quantity(size);
        }
        Ok(())
    });
    raise.await?;
    let (capacity_bytes, node_expansion_required) = retry(|| async {
        let volume = cluster.live(name).await?;
        let actual = volume.status.as_ref().map_or(0, |status| bytes(&status.capacity));
        if actual < size {
            return Err(waiting(&volume, "is still expanding"));
        }
        share::check_expanded(&volume, size)?;
        // Raw block volumes need the node too, because its kernel must rescan the disk.
        // No node has a standby, and the first one to stage it expands its file system.
        Ok((actual, !share::is_served(&volume)? && !volume.annotations().contains_key(RESTORING)))
    })
    .await?;
    Ok(ControllerExpandVolumeResponse { capacity_bytes, node_expansion_required })
}

/// How much data one new volume could hold: the least free space among the pools that it would need.
pub(super) async fn available(cluster: &Cluster, request: GetCapacityRequest) -> Result<i64, Status> {
    // external-provisioner sends a capability without an access mode, which means "any".
    let mut stated =
        request.volume_capabilities.iter().filter(|one| one.access_mode.is_some_and(|mode| mode.mode != 0));
    if request.parameters.is_empty() || stated.any(|one| Capability::parse(Some(one)).is_err()) {
        return Ok(0);
    }
    let parameters = Parameters::parse(&request.parameters)?;
    let pools = cluster.pools_of(&parameters.pool_claim).await?;
    let mut free = futures_util::future::join_all(pools.into_iter().map(|pool| writable_bytes(cluster, pool))).await;
    free.sort_unstable();
    Ok(free.into_iter().nth_back(parameters.replicas as usize - 1).flatten().unwrap_or(0))
}

/// Bytes until the pool refuses writes; `None` if it takes no new replicas.
async fn writable_bytes(cluster: &Cluster, pool: CStorPool) -> Option<i64> {
    let flagged = |key: &str| pool.annotations().get(key).is_some_and(|value| value == "true");
    if pool.metadata.deletion_timestamp.is_some() || flagged(labels::CORDON) || flagged(labels::DRAIN) {
        return None;
    }
    let percent = pool.spec.pool_spec.ro_threshold_limit.filter(|percent| (1..=100).contains(percent)).unwrap_or(85);
    let status =
        cluster.data_plane.pool_status(&pool.status?.endpoint?).await.ok().filter(|status| !status.read_only)?;
    let threshold = status.capacity_bytes / 100 * u64::from(percent.unsigned_abs());
    i64::try_from(threshold.saturating_sub(status.allocated_bytes).min(status.free_bytes)).ok()
}
