//! Asks another pool for an audit of its replica. `group/audit.rs` performs it.

use std::time::Duration;

use ballast_api::replica::copies_client::CopiesClient;
use ballast_api::replica::{AuditReply, AuditRequest, LeavingReplica};
use ballast_api::{PoolId, ReplicaId, VolumeId};

use super::directory::Directory;
use crate::model::codec::log_id_to_wire;
use crate::model::types::LogId;

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks whether `keeper` has `entry`, and every block that the `leaving` replicas have.
pub(crate) fn request(
    volume: VolumeId,
    keeper: ReplicaId,
    leaving: &[(ReplicaId, PoolId)],
    entry: Option<LogId>,
) -> AuditRequest {
    let mut request = AuditRequest::default();
    request.volume = volume.to_bytes();
    request.to = keeper.0;
    request.applied = entry.as_ref().map(log_id_to_wire);
    for (id, pool) in leaving {
        let mut replica = LeavingReplica::default();
        replica.replica = id.0;
        replica.pool = pool.to_bytes();
        request.leaving.push(replica);
    }
    request
}

/// Starts or polls the audit. `None` if the pool does not respond in time, or is too old.
pub(crate) async fn call(directory: &Directory, pool: PoolId, request: AuditRequest) -> Option<AuditReply> {
    let call = async {
        let channel = directory.link(pool).ok()?.call_channel().await.ok()?;
        Some(CopiesClient::new(channel).audit(request).await.ok()?.into_inner())
    };
    tokio::time::timeout(CALL_TIMEOUT, call).await.ok()?
}
