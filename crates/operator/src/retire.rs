//! Deletes a former member of a volume that still exists, if the planner's [`retirement`] allows that.

use ballast_api::VolumeId;
use ballast_api::control::VolumeRef;
use ballast_planner::internal::removal::{Kept, retirement};
use tonic::Code;

use crate::context::Context;
use crate::processes::{CallError, CallResult};

/// Fails while the audit runs, and for as long as the replica may vote or hold data that the others lack.
pub(crate) async fn retire(endpoint: &str, volume: VolumeId, replica: VolumeRef, context: &Context) -> CallResult<()> {
    let observed = context.observations.replicas(volume);
    let request = retirement(replica.clone(), observed.iter().map(|(_, status)| status)).map_err(|kept| {
        // These are the codes of an audit that runs, and of one that has failed. Both hold back the pool's deletion.
        let code = if kept == Kept::SinceSalvage { Code::DataLoss } else { Code::Aborted };
        CallError::Refused { endpoint: endpoint.to_owned(), code, message: kept.to_string() }
    })?;
    match context.processes.retire_replica(endpoint, request).await {
        // Waiting for the pool's upgrade could deadlock, because the upgrade waits for repairs.
        Err(error) if error.is(Code::Unimplemented) => context.processes.delete_replica(endpoint, replica).await,
        result => result,
    }
}
