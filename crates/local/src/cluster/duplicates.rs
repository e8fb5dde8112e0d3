//! Refuses a pool whose disks are a copy of another pool's.
//!
//! Two processes with one pool id would vote and acknowledge as the same replicas. The pool that is
//! in the registry keeps the id. The copy receives no peer table, and holds no replica for any
//! volume.

use ballast_api::PoolId;
use ballast_api::control::PoolStatus;

use super::{Cluster, ClusterError, Node};
use crate::datadir::devices_in;

/// Whether a pool has lost writes, as an old copy of a disk has.
pub(super) fn is_outdated(pool: &PoolStatus) -> bool {
    pool.replicas.iter().any(|replica| replica.recovering)
}

/// The message for the user about the refused pool `name`. The registry's pool may be the copy.
pub(super) fn refusal(name: &str, original: &str, is_original_outdated: bool) -> String {
    let (reason, copy) =
        if is_original_outdated { (", which has lost writes and is the older one", original) } else { ("", name) };
    format!(
        "refused as a duplicate of {original}{reason}; stop ballast, and move pools/{copy} out of the data directory"
    )
}

impl Cluster {
    /// The name of another local pool that has `id`. Fails while that pool is still starting.
    pub(super) async fn find_original(
        &self,
        node: &Node,
        id: PoolId,
        own: &PoolStatus,
    ) -> Result<Option<String>, ClusterError> {
        let known = self.table.borrow().pools.get(&id).map(|pool| pool.name.clone());
        let Some(other) = self.pools().find(|other| Some(&other.name) == known.as_ref() && other.name != node.name)
        else {
            return Ok(None);
        };
        let has_id = match other.rpc.pool_status().await {
            // If the id differs, the directories were renamed.
            Ok(status) => status.pool[..] == id.as_bytes()[..],
            // The pool has moved here, unless this is an old copy of it and the real disk is not mounted.
            Err(_) if !devices_in(&self.dir.pool(&other.name)).is_ok_and(|it| it.iter().any(|it| it.exists())) => {
                is_outdated(own)
            }
            Err(_) if other.status.borrow().last_exit.is_some() => true,
            Err(error) => return Err(error.into()),
        };
        Ok(has_id.then(|| other.name.clone()))
    }

    /// Removes any pool with the copy's name from the registry. The caller holds the change lock.
    pub(super) async fn refuse(&self, copy: &Node, original: &str) -> Result<(), ClusterError> {
        tracing::error!("{} is refused as a duplicate of {original}; `ballast status` says which to keep", copy.name);
        self.table.send_modify(|table| table.pools.retain(|_, pool| pool.name != copy.name));
        Ok(self.registry.save_pools(&self.table()).await?)
    }
}
