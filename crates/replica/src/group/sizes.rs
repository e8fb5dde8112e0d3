//! Repairs the sizes of snapshots. In version 0.1.0, a replica that joined after an expansion gave earlier
//! snapshots the new size. The smallest size on any replica is therefore the right one.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::BlockCount;
use ballast_api::replica::copies_client::CopiesClient;
use ballast_api::replica::{HeldSnapshot, ListSnapshotsRequest};
use ballast_pool::Replica;

use crate::transport::directory::Directory;
use crate::transport::link::Link;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Compares this replica's snapshots with those of each member that responds.
pub(super) async fn repair(store: &Replica, directory: &Directory) {
    for link in directory.data_members() {
        let own = BTreeMap::from_iter(store.snapshots().into_iter().map(|info| (info.mark.index, info)));
        if own.is_empty() {
            return;
        }
        let Ok(Some(theirs)) = tokio::time::timeout(TIMEOUT, list(store, &link)).await else { continue };
        for other in theirs {
            let Some(own) = other.taken_by.and_then(|id| own.get(&id.index)) else { continue };
            if own.id.to_bytes() == other.snapshot
                && other.blocks < own.blocks.0
                && matches!(store.shrink_snapshot(own.id, BlockCount(other.blocks)).await, Ok(true))
            {
                tracing::info!(volume = %store.volume(), snapshot = %own.id, blocks = other.blocks, "corrected a snapshot's size");
            }
        }
    }
}

async fn list(store: &Replica, link: &Link) -> Option<Vec<HeldSnapshot>> {
    let mut request = ListSnapshotsRequest::default();
    request.volume = store.volume().to_bytes();
    let reply = CopiesClient::new(link.bulk_channel().await.ok()?).list_snapshots(request).await.ok()?;
    Some(reply.into_inner().snapshots)
}
