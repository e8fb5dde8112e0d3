//! A full pool deletes rewind history by itself if no leader does. The group later deletes the same points
//! through its log, so that its replicas agree again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ballast_api::replica::points_client::PointsClient;
use ballast_api::replica::{ComparePointsReply, ComparePointsRequest};
use ballast_api::{ReplicaId, SnapshotId};
use ballast_pool::{Pool, Replica};
use futures_util::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::handover::{self, Reason};
use super::member::Member;
use super::rewind::{STEP_TIMEOUT, commit_all, note_deletion, points};
use super::shipping;
use crate::model::codec::entry_of;
use crate::model::rewind::point::Point;
use crate::model::rewind::space::Sample;
use crate::model::volume::Command;
use crate::transport::link::Link;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member may take to apply what its leader has.
const APPLY_WAIT: Duration = Duration::from_secs(2);
const APPLY_POLL: Duration = Duration::from_millis(20);
const _: () = assert!(APPLY_WAIT.as_millis() < CALL_TIMEOUT.as_millis(), "the leader must outwait the member");

/// Looks at the pool's space, and hurries the collection of deleted history if that is short.
pub(super) fn sample_space(pool: &Pool, members: &[Arc<Member>]) -> Sample {
    let (is_short, refuses_writes) = (pool.is_short_of_space(), !pool.takes_writes());
    let mut stores = members.iter().map(|member| member.store());
    let collecting = stores.find(|store| store.gc_progress().is_some() || store.gc_awaits_purge());
    if let Some(store) = collecting.filter(|_| is_short || refuses_writes) {
        store.request_checkpoint();
    }
    let has_history = members.iter().any(|member| {
        member.view().policy().is_some_and(|policy| policy.has_expendable_history())
            || shipping::may_hold_space(member, !refuses_writes)
    });
    Sample { is_short, refuses_writes, has_history, is_collecting: collecting.is_some() }
}

/// Deletes this replica's points outside the log. The newest stays, because a leader infers seconds from it.
pub(super) fn shed(member: &Member) {
    let store = member.store();
    // The log is read before the view, so a pin or a freeze that is applied meanwhile shows in one of them.
    let unapplied = member.raft().metrics().borrow_watched().last_applied.map_or(0, |id| id.index + 1)..u64::MAX;
    let mut entries = store.records_without_data(unapplied).into_iter().filter_map(|record| entry_of(record).ok());
    let may_be_kept =
        entries.any(|entry| matches!(entry.payload, EntryPayload::Normal(command) if command.keeps_points()));
    if may_be_kept || store.is_forked() || member.view().policy().is_none_or(|policy| policy.is_frozen) {
        return;
    }
    let all = points(member);
    let ids: Vec<_> = all.iter().rev().skip(1).filter(|held| !held.is_pinned).map(|held| held.point.id()).collect();
    note_deletion(member, |id| ids.last() == Some(id));
    if !ids.is_empty() && store.discard_snapshots(&ids) {
        tracing::warn!(volume = %member.volume(), points = ids.len(), "the pool is full; deleted rewind history without a leader");
    }
}

fn points_upto(store: &Replica, applied: u64) -> BTreeSet<SnapshotId> {
    let all = store.snapshots().into_iter().filter(|info| info.mark.index <= applied);
    all.map(|info| info.id).filter(|id| Point::of(*id).is_some()).collect()
}

fn checksum(points: &BTreeSet<SnapshotId>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    points.iter().for_each(|id| hasher.update(id.as_bytes()));
    hasher.finalize()
}

/// `None` if this replica cannot be compared with its leader at present.
pub(crate) async fn compare(store: &Replica, request: &ComparePointsRequest) -> Option<ComparePointsReply> {
    let is_usable = || store.is_consistent() && store.corrupt_map().is_none();
    let caught_up = async {
        while is_usable() && store.applied().is_none_or(|mark| mark.index < request.applied) {
            sleep(APPLY_POLL).await;
        }
        is_usable()
    };
    let was_usable = timeout(APPLY_WAIT, caught_up).await.ok()?;
    let (own, mut reply) = (points_upto(store, request.applied), ComparePointsReply::default());
    if checksum(&own) != request.checksum {
        reply.differs = true;
        reply.points = own.iter().map(|id| id.to_bytes()).collect();
    }
    (was_usable && is_usable()).then_some(reply)
}

async fn differing_points(link: &Link, request: ComparePointsRequest) -> Option<BTreeSet<SnapshotId>> {
    let reply = PointsClient::new(link.call_channel().await.ok()?).compare_points(request).await.ok()?.into_inner();
    reply.differs.then(|| reply.points.iter().filter_map(|id| SnapshotId::from_slice(id).ok()).collect())
}

/// A leader's points, and those of each reachable member that has others.
async fn survey(member: &Member) -> (BTreeSet<SnapshotId>, BTreeMap<ReplicaId, BTreeSet<SnapshotId>>) {
    let (store, directory) = (member.store(), member.directory());
    if member.view().policy().is_none() || store.corrupt_map().is_some() {
        return Default::default();
    }
    let mut request = ComparePointsRequest::default();
    request.volume = member.volume().to_bytes();
    request.applied = store.applied().map_or(0, |mark| mark.index);
    let own = points_upto(store, request.applied);
    request.checksum = checksum(&own);
    let membership = member.raft().metrics().borrow_watched().membership_config.clone();
    let mut others = Vec::from_iter(membership.nodes().map(|(id, node)| (ReplicaId(*id), node.pool)));
    others.retain(|(id, pool)| *id != member.config().replica && !id.is_witness() && !directory.is_silent(*pool));
    let request = &request;
    let calls = others.into_iter().map(|(id, pool)| async move {
        let link = directory.link(pool).ok()?;
        Some((id, timeout(CALL_TIMEOUT, differing_points(&link, request.clone())).await.ok()??))
    });
    (own, join_all(calls).await.into_iter().flatten().collect())
}

/// The members whose maps cannot be compared with this leader's, because they have other points.
pub(super) async fn unaligned(member: &Member) -> Vec<ReplicaId> {
    let _exclusive = member.recorder().changing.lock().await;
    survey(member).await.1.into_keys().collect()
}

/// On a leader, deletes the points that only some of the reachable replicas have. If they are frozen, the
/// replica with the most takes the lead instead, and so offers them.
pub(crate) async fn align(member: &Member) {
    let _exclusive = member.recorder().changing.lock().await;
    let (leader, (own, others)) = (member.leader_id(), survey(member).await);
    if member.view().policy().is_some_and(|policy| policy.is_frozen) {
        if let Some((to, theirs)) = others.iter().max_by_key(|(_, theirs)| theirs.len())
            && theirs.len() > own.len()
            && let Err(error) = handover::transfer(member, *to, Reason::History).await
        {
            tracing::warn!(volume = %member.volume(), %error, "cannot move the leader to the replica with more history");
        }
        return;
    }
    let mut partial = BTreeSet::new();
    for theirs in others.values() {
        partial.extend(theirs.symmetric_difference(&own).filter(|id| Point::of(**id).is_some()));
    }
    if let Some(newest) = points(member).last() {
        partial.remove(&newest.point.id());
    }
    if partial.is_empty() {
        return;
    }
    tracing::info!(volume = %member.volume(), points = partial.len(), "deleting rewind history that a full pool has given up");
    let delete = async {
        member.wake().await;
        // A new leader may not have applied a freeze yet.
        if member.confirm_leadership().await && member.view().policy().is_some_and(|policy| !policy.is_frozen) {
            note_deletion(member, |id| partial.contains(id));
            commit_all(member, partial.into_iter().map(|id| Command::DropSnapshot { id }).collect(), leader).await;
        }
    };
    _ = timeout(STEP_TIMEOUT, delete).await;
}
