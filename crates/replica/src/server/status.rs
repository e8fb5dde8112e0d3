//! Builds the status of devices and replicas for `PoolControl.Status`.

use std::collections::BTreeSet;

use ballast_api::control::{
    DeviceStatus, MemberStatus, Peer, ReplicaStatus, SideStatus, SnapshotProgress, SnapshotRef,
};
use ballast_api::{BlockCount, PoolId, ReplicaId, ReplicaRole};
use ballast_pool::{DeviceStats, SideState, SideStats};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::{history, snapshots};
use crate::group::member::{CONTACT, Member};
use crate::group::metrics::role_of;
use crate::group::recovery::needs_salvage;
use crate::model::types::MemberNode;
use crate::storage::loss::loss_of;

const RECOVERING: &str = "it may have lost acknowledged writes, and waits for the other replicas";
pub(super) const NEEDS_SALVAGE: &str =
    "it may have lost acknowledged writes, and cannot regain them; salvage the volume to continue";

/// A mirror is healthy when all its legs are.
/// A failing device stays healthy, because its pool must still be able to hand its replicas over and be removed.
pub(super) fn device_status(device: &DeviceStats, is_failing: bool) -> DeviceStatus {
    let leg = |side: &SideStats| SideStatus {
        path: side.name.clone(),
        detail: match &side.state {
            SideState::Online => String::new(),
            SideState::Out { reason } => format!("{} is out: {reason}", side.name),
            SideState::Resilvering { done, total, rate } => format!(
                "{} is resilvering, {} % at {} MiB/s",
                side.name,
                (done * 100).checked_div(*total).unwrap_or(0),
                rate >> 20
            ),
        },
        damaged: side.damaged,
        repaired: side.repaired,
    };
    let sides: Vec<SideStatus> = device.sides.iter().map(leg).collect();
    let problems = sides.iter().map(|side| side.detail.clone()).filter(|detail| !detail.is_empty());
    let mut problems: Vec<String> = device.fenced.iter().cloned().chain(problems).collect();
    let healthy = problems.is_empty();
    if is_failing {
        problems.push(String::from("it may be failing, because it had many bad blocks within an hour; replace it"));
    }
    DeviceStatus {
        path: device.name.clone(),
        bytes: device.capacity_bytes,
        healthy,
        detail: problems.join("; "),
        sides,
        bad_blocks: device.bad_blocks,
    }
}

pub(super) fn wire_peer((pool, endpoint): (PoolId, ballast_rpc::Endpoint)) -> Peer {
    Peer { pool: pool.to_bytes(), endpoint: endpoint.to_string() }
}

pub(super) fn replica_status(member: &Member, max_snapshots: usize) -> ReplicaStatus {
    let needs_salvage = needs_salvage(member);
    let metrics = member.raft().metrics();
    let leads = metrics.borrow_watched().state.is_leader();
    let rewind = leads.then(|| history::status(member)).flatten();
    let metrics = metrics.borrow_watched();
    let corrupt_map = member.corrupt_map();
    let membership = &metrics.membership_config;
    let now = Instant::now();
    let view = member.quiet().group_view(&metrics, now.checked_sub(CONTACT).unwrap_or(now));
    let voter_sets = membership.membership().get_joint_config();
    let changing = voter_sets.len() > 1 || metrics.committed_membership_config != *membership;
    let has_quorum = view.as_ref().is_some_and(|view| voter_sets.iter().all(|set| view.reaches_majority_of(set)));
    let role = match role_of(&metrics) {
        _ if member.store().is_forked() => ReplicaRole::Forked,
        // A follower with a corrupt map keeps voting until it is replaced.
        ReplicaRole::Follower if corrupt_map.is_some() => ReplicaRole::Failed,
        // It was elected, but serves no I/O until the volume is salvaged.
        ReplicaRole::Leader if needs_salvage => ReplicaRole::Candidate,
        // The status lists the union of the old and the new voters, from which a caller cannot derive a quorum.
        ReplicaRole::Leader if changing && !has_quorum => ReplicaRole::Candidate,
        role => role,
    };
    let recovering =
        needs_salvage || loss_of(member.store()).is_some() || member.acknowledged().blocks_elections(member.store());
    let detail = metrics.running_state.as_ref().err().map(ToString::to_string).or(corrupt_map);
    let loss = recovering.then_some(if needs_salvage { NEEDS_SALVAGE } else { RECOVERING });
    let detail = detail.or(loss.map(str::to_owned)).unwrap_or_default();
    let (damage, damaged_blocks) = member.damaged_ranges();
    let rebuilds = member.rebuilds();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let applied_index = metrics.last_applied.map_or(0, |id| id.index);
    let member_status = |(id, node): (&u64, &MemberNode)| {
        let seen = view.as_ref().and_then(|view| view.members.get(&ReplicaId(*id)));
        let rebuild = rebuilds.get(&ReplicaId(*id));

        MemberStatus {
            replica: *id,
            pool: node.pool.to_bytes(),
            voter: voters.contains(id),
            matched_index: seen.map(|seen| seen.matched),
            in_contact: seen.map(|seen| seen.in_contact),
            snapshot: rebuild.map(|(sent, total)| SnapshotProgress { blocks_sent: *sent, blocks_total: *total }),
            lag: view.as_ref().and_then(|view| member.lag(ReplicaId(*id), view, metrics.current_term, applied_index)),
            slow: member.directory().slowness(node.pool).into(),
            error: seen.and_then(|_| member.replication_error(ReplicaId(*id))).unwrap_or_default(),
        }
    };
    let mut members: Vec<_> = membership.nodes().map(member_status).collect();
    // Until the group is formed, only the creation request lists the members.
    if members.is_empty() {
        let first = |(id, pool): &(ReplicaId, PoolId)| MemberStatus {
            replica: id.0,
            pool: pool.to_bytes(),
            voter: true,
            ..MemberStatus::default()
        };
        members = member.config().members.iter().map(first).collect();
    }
    let usage = member.store().usage();
    let bytes = |blocks: u64| BlockCount(blocks).bytes();
    ReplicaStatus {
        volume: member.volume().to_bytes(),
        name: member.config().name.clone(),
        blocks: member.blocks().0,
        replica: member.config().replica.0,
        role: role.as_str().to_owned(),
        term: metrics.current_term,
        last_index: metrics.last_log_index.unwrap_or(0),
        applied_index,
        leader: metrics.current_leader.unwrap_or(0),
        allocated_bytes: bytes(usage.allocated()),
        epoch: member.view().epoch().0,
        members,
        detail,
        recovering,
        rewind,
        damage,
        damaged_blocks,
        verification: member.verifier().last(),
        changing,
        snapshots: snapshots::list(member, max_snapshots),
        snapshot_bytes: bytes(usage.snapshots),
        mapped_bytes: bytes(usage.mapped),
        shared_bytes: bytes(usage.inherited),
        clearing_percent: member.store().clearing().map(u32::from),
        origin: member
            .store()
            .origin()
            .map(|(volume, snapshot)| SnapshotRef { volume: volume.to_bytes(), snapshot: snapshot.to_bytes() }),
    }
}
