//! Deletes a former member of a volume that still exists, through the planner's [`gate`].

use ballast_api::VolumeId;
use ballast_api::control::VolumeRef;
use ballast_planner::gate;
use ballast_planner::view::Group;
use tonic::Code;

use crate::context::Context;
use crate::processes::{CallError, CallResult};

/// Fails while the audit runs, and for as long as the replica may vote or hold data that the others lack.
pub(crate) async fn retire(endpoint: &str, volume: VolumeId, replica: VolumeRef, context: &Context) -> CallResult<()> {
    let observed = context.observations.replicas(volume);
    let statuses = observed.iter().map(|(_, status)| status);
    if gate::may_vote(replica.replica, statuses.clone()) {
        // The code of a running audit, which also holds back the deletion of the pool.
        let message = String::from("a replica is kept until its group has removed it");
        return Err(CallError::Refused { endpoint: endpoint.to_owned(), code: Code::Aborted, message });
    }
    let leader = statuses.filter(|status| status.is_leader()).max_by_key(|status| status.term);
    let group = leader.map(|leader| Group::led_by(leader, String::new()));
    let request = gate::retirement(VolumeRef { unused: false, ..replica.clone() }, group.as_ref());
    match context.processes.retire_replica(endpoint, request).await {
        // Waiting for the pool's upgrade could deadlock, because the upgrade waits for repairs.
        Err(error) if error.is(Code::Unimplemented) => context.processes.delete_replica(endpoint, replica).await,
        result => result,
    }
}
