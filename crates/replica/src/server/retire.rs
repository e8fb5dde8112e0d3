//! Deletes a former member of a volume that still exists.

use ballast_api::{PoolId, ReplicaId, VolumeId, protocol};
use ballast_pool::PoolError;
use tonic::Status;

use super::fork;
use crate::group::member::MemberConfig;
use crate::group::members::{Members, Only};
use crate::group::removal::{Removal, Unproven};
use crate::group::reversion;
use crate::model::codec::log_id_of;

const MAX_KEEPERS: usize = 16;

/// Deletes replica `expected`, or any replica of the volume, once one of `keepers` has passed an audit.
pub(super) async fn retire(
    members: &Members,
    volume: VolumeId,
    expected: Option<ReplicaId>,
    keepers: Vec<(ReplicaId, PoolId)>,
) -> Result<(), Status> {
    if keepers.len() > MAX_KEEPERS {
        return Err(Status::invalid_argument(format!("at most {MAX_KEEPERS} keepers are allowed")));
    }
    let store = match members.pool().replica(volume) {
        Ok(store) => store,
        Err(PoolError::UnknownReplica { .. }) => return Ok(()),
        Err(error) => return Err(Status::unavailable(error.to_string())),
    };
    let held = postcard::from_bytes::<MemberConfig>(&store.config().user).ok().map(|config| config.replica);
    if expected.zip(held).is_some_and(|(expected, held)| expected != held) {
        return Ok(());
    }
    let id = held.or(expected).unwrap_or(ReplicaId(0));
    let is_blank = store.applied().is_none() && store.allocated_blocks() == 0 && !store.began_as_clone();
    let (member, directory) = (members.get(volume), members.directory());
    // The keepers' upgrade waits for this replica's replacement, which may need this pool.
    let is_old =
        |pool| directory.link(pool).is_ok_and(|link| link.protocol().is_some_and(|version| version < protocol::AUDIT));
    let has_failed = !store.is_forked() && (member.is_none() || store.corrupt_map().is_some());
    let blocks_upgrade = has_failed && keepers.len() > 1 && keepers.iter().all(|(_, pool)| is_old(*pool));
    if !is_blank && !blocks_upgrade && !id.is_witness() {
        if member.as_ref().is_some_and(|member| !reversion::has_probed_voters(member)) {
            return Err(Status::aborted(fork::NOT_PROBED));
        }
        let is_suspected = member.as_deref().is_some_and(reversion::is_majority_reverted);
        let entry = member.as_deref().and_then(fork::protected).or(store.applied().as_ref().map(log_id_of));
        let leaving = vec![(id, members.pool().id())];
        let proof =
            Removal { store: &store, member: None, directory, is_suspected, entry, leaving, keepers }.prove().await;
        if matches!(proof, Err(Unproven::Forked)) && !store.is_forked() {
            tracing::error!(%volume, "this former replica may hold acknowledged writes that the volume lacks, and is kept");
            // A failure has faulted the pool.
            _ = store.mark_forked().await;
        }
        proof?;
    }
    members
        .delete(volume, Only { replica: Some(id), unused: false })
        .await
        .map_err(|error| Status::internal(error.to_string()))
}
