//! Wakes dormant volumes for the changes that no watch attributes to them: those of pools and nodes.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ballast_api::control::{MemberStatus, PoolReport, PoolStatus, ReplicaStatus};
use ballast_api::health::ReplicaHealth;
use ballast_api::k8s::CStorPool;
use ballast_api::{PoolId, VolumeId};
use kube::ResourceExt as _;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_millis(500);
/// How late a node's Lease may be before its targets are polled. Those polls time out when the node counts as dead.
const LEASE_MARGIN: Duration = Duration::from_millis(500);

/// What all volumes of a pool depend on.
#[derive(Default, PartialEq)]
struct Common {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    is_deleted: bool,
    is_cordoned: bool,
    endpoint: Option<String>,
    /// Its id, its protocol version and whether it is full, while it responds.
    response: Option<(PoolId, u32, bool)>,
}

#[derive(Default)]
struct Seen {
    common: Common,
    /// The source of `replicas`.
    status: Weak<PoolStatus>,
    replicas: HashMap<VolumeId, u64>,
}

/// Never returns.
pub(crate) async fn run(context: &Context) {
    let mut seen = HashMap::<String, Seen>::new();
    loop {
        // Otherwise the Leases are not watched, and any that was read once looks overdue.
        if context.features.pod_failover.is_some() {
            let silent = context.node_heartbeats.overdue(LEASE_MARGIN);
            context
                .agenda
                .set_endangered(silent.iter().flat_map(|(node, _)| context.volumes_served_on(node)).collect());
        }
        for pool in context.pools.state() {
            seen.entry(pool.name_any()).or_default().update(&pool, context);
        }
        for (name, _) in seen.extract_if(|name, _| context.pool(name).is_none()) {
            wake_pool(&name, context);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Seen {
    fn update(&mut self, pool: &CStorPool, context: &Context) {
        let name = pool.name_any();
        let observation = context.observations.fresh(&name);
        let common = Common {
            labels: pool.labels().clone(),
            annotations: pool.annotations().clone(),
            is_deleted: pool.metadata.deletion_timestamp.is_some(),
            is_cordoned: context.is_on_cordoned_node(pool),
            endpoint: pool.status.as_ref().and_then(|status| status.endpoint.clone()),
            response: observation.as_ref().map(|seen| (seen.id, seen.status.protocol, seen.status.read_only)),
        };
        if common != self.common {
            self.common = common;
            wake_pool(&name, context);
        }
        let Some(status) = observation.map(|observation| observation.status) else { return };
        if self.status.ptr_eq(&Arc::downgrade(&status)) {
            return;
        }
        self.status = Arc::downgrade(&status);
        let report = context.observations.report(&name).unwrap_or_default();
        let entry =
            |replica: &ReplicaStatus| Some((VolumeId::from_slice(&replica.volume).ok()?, digest(replica, &report)));
        let before = std::mem::replace(&mut self.replicas, status.replicas.iter().filter_map(entry).collect());
        let changed = before.keys().chain(self.replicas.keys()).filter(|id| before.get(id) != self.replicas.get(id));
        for id in changed {
            let is_degraded = context.observations.replica(&name, *id).is_some_and(|replica| {
                replica.is_leader()
                    && replica.members.iter().any(|member| member.voter && !is_current(member, &replica))
            });
            for volume in context.volumes_with_id(*id) {
                // The volume may wait for a worker, and none of its other pools may stop meanwhile.
                if is_degraded {
                    context.exposure.record_degraded(&volume.name_any());
                }
                context.agenda.wake(&volume.name_any());
            }
        }
    }
}

fn is_current(member: &MemberStatus, leader: &ReplicaStatus) -> bool {
    matches!(ReplicaHealth::of(member, leader.replica, leader.last_index), ReplicaHealth::Current)
}

fn wake_pool(pool: &str, context: &Context) {
    for replica in context.replicas_in(pool) {
        context.agenda.wake(&replica.summary.volume);
    }
}

/// Covers a replica's health and settings, but not the figures that every write changes.
fn digest(replica: &ReplicaStatus, report: &PoolReport) -> u64 {
    let mut hasher = DefaultHasher::new();
    (replica.replica, &replica.role, replica.term, replica.leader, replica.epoch, replica.blocks).hash(&mut hasher);
    (&replica.detail, replica.changing, replica.recovering, replica.damaged_blocks).hash(&mut hasher);
    replica.verification.as_ref().map(|result| (&result.agreeing, &result.differing)).hash(&mut hasher);
    for member in &replica.members {
        (member.replica, member.voter, member.in_contact, member.slow, is_current(member, replica)).hash(&mut hasher);
    }
    if let Some(rewind) = &replica.rewind {
        (rewind.window_s, rewind.budget_bytes, rewind.paused, rewind.available.len()).hash(&mut hasher);
        let history = report.histories.iter().find(|history| history.volume == replica.volume);
        history
            .map(|history| (history.frozen, history.gap, history.shortened, history.before_wipe_s))
            .hash(&mut hasher);
    }
    hasher.finish()
}
