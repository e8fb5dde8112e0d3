//! Read repair: replaces a corrupt block with a good copy from another replica.
//!
//! ```text
//! checksum mismatch or device read error
//!   -> ReadVersion on all other members at once, until one has an intact copy of that version
//!   -> the pool overwrites the corrupt block -> the read is retried
//! ```
//! A [`BlockVersion`] identifies the right copy, because versions can share a CRC. The block may be
//! one that only a snapshot or the log still holds.
//!
//! Repair covers reads by initiators, data sent to lagging followers, and blocks that a scrub finds
//! on leaders and followers. One bad block must stop neither a rebuild nor its source.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::replica::integrity_client::IntegrityClient;
use ballast_api::replica::rebuild_client::RebuildClient;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::{CopyRequest, PositionRequest, VersionRequest};
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, protocol};
use ballast_pool::{BlockData, BlockVersion, PoolError, Replica};
use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tonic::Code;
use tonic::transport::Channel;

use super::directory::Directory;
use super::link::Link;
use crate::model::settings::COMMIT_DELAY;

/// How long a member may take to return a block. This matters only if no other member has the
/// block.
const FETCH_TIMEOUT: Duration = Duration::from_secs(8);
/// The pauses before further attempts after a read error, which may pass. Their sum is below a target's
/// timeout for a silent leader.
const READ_RETRIES_MS: [u64; 3] = [100, 400, 1500];
/// Once this many blocks have failed all attempts, further blocks are not delayed by them.
const MAX_RETRIED: usize = 16;
/// The most repairs for one read: several times the blocks of the largest.
const MAX_REPAIRS: usize = 2048;
const PARALLEL_FETCHES: usize = 32;

/// A replica's response to the request for a block.
enum Fetched {
    Copy(Bytes),
    /// It certainly has no intact copy.
    Absent,
    /// It is unreachable or has a read error, or its version cannot tell.
    Unknown,
}

/// Runs `read`, and retries it after each repaired block. Fails if a block cannot be repaired.
pub(crate) async fn with_repair<T, F>(
    store: &Replica,
    directory: &Directory,
    mut read: impl FnMut() -> F,
) -> Result<T, PoolError>
where
    F: Future<Output = Result<T, PoolError>>,
{
    let mut last = None;
    for _ in 0..MAX_REPAIRS {
        match read().await {
            Err(PoolError::Corrupt { lba, expected, .. }) if last != Some((lba, expected)) => {
                // A version that stays damaged may be an obsolete one, which this read does not need.
                Box::pin(repair(store, directory, Lba(lba), expected)).await?;
                last = Some((lba, expected));
            }
            result => return result,
        }
    }
    read().await
}

/// Reads blocks, repairing the damaged ones. Fails if a block is damaged on every replica.
pub(crate) async fn read_blocks(
    store: &Replica,
    directory: &Directory,
    lba: Lba,
    count: BlockCount,
) -> Result<BlockData, PoolError> {
    // Always read the whole range, so that a concurrent write is seen entirely or not at all.
    let read = || with_repair(store, directory, || store.read(lba, count));
    match read().await {
        Err(PoolError::Io { .. }) => {
            // A device error does not identify the unreadable block.
            for lba in (lba.0..lba.0 + count.0).map(Lba) {
                if store.read(lba, BlockCount(1)).await.is_err() {
                    Box::pin(repair(store, directory, lba, store.checksum(lba).await?)).await?;
                }
            }
            read().await
        }
        result => result,
    }
}

/// Repairs the damaged versions of a block that should have this CRC. Returns `false` if one remains,
/// which is then added to the replica's known damage.
pub(crate) async fn repair(store: &Replica, directory: &Directory, lba: Lba, crc: u32) -> Result<bool, PoolError> {
    let (volume, mut others) = (store.volume(), directory.data_members());
    // The other members may not have stored or applied a recent write yet.
    let mut pauses = vec![Duration::ZERO, 2 * COMMIT_DELAY];
    if store.has_read_error(lba, crc).await? {
        directory.prober().note_read_error();
        let known = store.known_damage();
        if known.len() < MAX_RETRIED && !known.contains(&(lba, crc)) {
            pauses.extend(READ_RETRIES_MS.map(Duration::from_millis));
        }
    }
    for pause in pauses {
        tokio::time::sleep(pause).await;
        let mut is_repaired = true;
        for version in store.damaged_versions(lba, crc).await? {
            let Some((payload, from)) = fetch_from_any(store, &mut others, &version).await else {
                is_repaired = false;
                continue;
            };
            if store.repair_version(version, payload).await? {
                tracing::warn!(%volume, lba = lba.0, from, "corrupt block repaired from another replica");
            }
        }
        if is_repaired {
            return Ok(true);
        }
    }
    let known = store.known_damage();
    if known.len() < Replica::MAX_KNOWN_DAMAGE && !known.contains(&(lba, crc)) {
        tracing::error!(%volume, lba = lba.0, "cannot repair a corrupt block: no reachable replica has a good copy");
        store.note_damage(lba, crc);
    }
    report_to_origin(store, lba, crc).await;
    Ok(false)
}

/// A clone shares blocks with its origin, whose replicas may be on other pools than the clone's. The origin's
/// member repairs its known damage in place, which repairs the clone too.
async fn report_to_origin(store: &Replica, lba: Lba, crc: u32) {
    let Some(origin) = store.origin().and_then(|(volume, _)| store.pool().replica(volume).ok()) else { return };
    // The block may be the clone's own, or lie beyond the origin's end.
    let is_damaged = origin.damaged_versions(lba, crc).await.is_ok_and(|versions| !versions.is_empty());
    if is_damaged && !origin.known_damage().contains(&(lba, crc)) {
        origin.note_damage(lba, crc);
    }
}

/// The state of a block after [`secure`].
#[derive(PartialEq, Eq)]
pub(crate) enum Secured {
    /// It is intact on this replica's media.
    Readable,
    /// It is damaged, and every leaving replica certainly lacks it too.
    Lost,
    /// It is damaged, and a leaving replica may hold it.
    Missing,
}

/// Repairs a block before the `leaving` replicas are deleted or emptied. They need not be members.
pub(crate) async fn secure(
    store: &Replica,
    directory: &Directory,
    leaving: &[Arc<Link>],
    lba: Lba,
    crc: u32,
) -> Result<Secured, PoolError> {
    repair(store, directory, lba, crc).await?;
    let damaged = store.damaged_versions(lba, crc).await?;
    let mut absent = 0;
    for version in &damaged {
        for link in leaving {
            match fetch_in_time(store, link, version).await {
                Some(Fetched::Copy(payload)) => _ = store.repair_version(version.clone(), payload).await?,
                Some(Fetched::Absent) => absent += 1,
                Some(Fetched::Unknown) | None => {}
            }
        }
    }
    // The media decides, because a repair may not have stuck.
    if store.damaged_views(lba, crc).await?.is_empty() {
        return Ok(Secured::Readable);
    }
    let is_lost = !damaged.is_empty() && absent == damaged.len() * leaving.len();
    Ok(if is_lost { Secured::Lost } else { Secured::Missing })
}

/// Repairs the blocks of an unapplied entry from `others`. Returns those that stay damaged, and whether all of `others`
/// certainly lack them. Unlike [`repair`], it records no damage, because the entry may yet be dropped.
pub(crate) async fn repair_entry(
    store: &Replica,
    others: &[Arc<Link>],
    index: u64,
) -> Result<(Vec<BlockVersion>, bool), PoolError> {
    let repair_one = |version: BlockVersion| async move {
        let mut fetches: FuturesUnordered<_> = others.iter().map(|link| fetch_in_time(store, link, &version)).collect();
        let mut is_absent = true;
        while let Some(response) = fetches.next().await {
            match response {
                Some(Fetched::Copy(payload))
                    if store.repair_version(version.clone(), payload.clone()).await.is_ok() =>
                {
                    tracing::warn!(volume = %store.volume(), lba = version.lba().0, index, "log entry repaired from another replica");
                    return None;
                }
                Some(Fetched::Absent) => {}
                _ => is_absent = false,
            }
        }
        drop(fetches);
        Some((version, is_absent))
    };
    let repairs = stream::iter(store.damaged_in_entry(index).await?).map(repair_one).buffered(PARALLEL_FETCHES);
    let (missing, absent): (Vec<_>, Vec<_>) = repairs.collect::<Vec<_>>().await.into_iter().flatten().unzip();
    Ok((missing, !absent.contains(&false)))
}

/// The first intact copy that arrives, and its sender's address. Members that time out are removed
/// from `others`.
async fn fetch_from_any(
    store: &Replica,
    others: &mut Vec<Arc<Link>>,
    version: &BlockVersion,
) -> Option<(Bytes, String)> {
    let fetch_from = |link: Arc<Link>| async move { (fetch_in_time(store, &link, version).await, link) };
    let mut fetches: FuturesUnordered<_> = others.iter().cloned().map(fetch_from).collect();
    while let Some((response, link)) = fetches.next().await {
        match response {
            Some(Fetched::Copy(payload)) => return Some((payload, link.endpoint().to_string())),
            Some(Fetched::Absent | Fetched::Unknown) => {}
            None => others.retain(|other| !Arc::ptr_eq(other, &link)),
        }
    }
    None
}

/// `None` after a timeout.
async fn fetch_in_time(store: &Replica, link: &Link, version: &BlockVersion) -> Option<Fetched> {
    tokio::time::timeout(fetch_timeout(link), fetch(store, link, version)).await.ok()
}

/// A member that ignores its probes would cost every read of a lost block the whole timeout.
pub(super) fn fetch_timeout(link: &Link) -> Duration {
    if link.health().is_silent() { FETCH_TIMEOUT / 16 } else { FETCH_TIMEOUT }
}

async fn fetch(store: &Replica, link: &Link, version: &BlockVersion) -> Fetched {
    let Ok(channel) = link.bulk_channel().await else { return Fetched::Unknown };
    let request = VersionRequest { volume: store.volume().to_bytes(), version: version.encode() };
    let payload = match IntegrityClient::new(channel.clone()).read_version(request).await {
        Ok(reply) => Some(reply.into_inner().payload),
        Err(status) if status.code() == Code::Unimplemented => fetch_from_older(store, channel, version).await,
        Err(status) if status.code() == Code::NotFound && link.protocol() >= Some(protocol::AUDIT) => {
            return Fetched::Absent;
        }
        Err(_) => None,
    };
    match payload {
        Some(payload) if payload.len() == BLOCK_SIZE && version.matches(&payload) => Fetched::Copy(payload),
        _ => Fetched::Unknown,
    }
}

/// An older pool cannot find a version. Its current block counts if the content hash proves it right,
/// or if the volume showed this version at every index that the pool may have applied.
async fn fetch_from_older(store: &Replica, channel: Channel, version: &BlockVersion) -> Option<Bytes> {
    let (volume, lba) = (store.volume().to_bytes(), version.lba());
    let position = || {
        let (mut client, request) =
            (RebuildClient::new(channel.clone()), PositionRequest { volume: volume.clone(), to: 0 });
        async move { Some(client.position(request).await.ok()?.into_inner()).filter(|position| !position.rebuilding) }
    };
    let before = position().await;
    let request = CopyRequest { volume: volume.clone(), lba: lba.0, blocks: 1, crc: None };
    let payload = ReplicaClient::new(channel.clone()).read_copy(request).await.ok()?.into_inner().payload;
    if version.has_hash() {
        return Some(payload);
    }
    let after = position().await?;
    let applied = before?.checkpointed..=after.last.max(after.newest);
    // Let this replica apply more entries before the comparison.
    tokio::time::sleep(COMMIT_DELAY).await;
    let now = store.damaged_versions(lba, crc32fast::hash(&payload)).await.ok()?;
    let start = *applied.start()..=*applied.start();
    (version.was_shown_throughout(&start) && now.iter().any(|now| now.was_shown_throughout(&applied)))
        .then_some(payload)
}
