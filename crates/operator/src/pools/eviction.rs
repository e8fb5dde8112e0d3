//! Decides which of a claim's pools may be evicted. `budget` enforces that.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::control::ReplicaStatus;
use ballast_api::k8s::{CStorPool, CStorVolume};
use kube::ResourceExt as _;

use super::departure::may_hold_data;
use crate::context::{Context, allows_eviction};
use crate::nodes::Departure;

/// The value of the eviction label for [`Rule::WhenEmpty`].
pub(super) const WHEN_EMPTY: &str = "when-empty";

/// Why a pool must keep running.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Blocker {
    #[error("pool {0} does not respond")]
    Silent(String),
    #[error("volume {0} has a replica that is not healthy")]
    Recovering(String),
    #[error("volume {0} is in use and would stop")]
    InUse(String),
}

#[derive(Debug)]
pub(super) enum Rule {
    /// One such pool may be down at a time.
    InTurn,
    Refused(Blocker),
    /// Its node would take its data along.
    WhenEmpty,
    /// The user accepts an outage.
    Allowed,
    /// It is not expected to run again, so its pod does not count as unavailable.
    Departed,
}

pub(super) struct Rules {
    /// By the name of the pool.
    pub(super) pools: BTreeMap<String, Rule>,
    /// Holds back all pools with [`Rule::InTurn`].
    pub(super) blocker: Option<Blocker>,
}

impl Rules {
    pub(super) fn new(pools: &[&CStorPool], context: &Context) -> Self {
        let needed = context.exposure.needed_pools();
        let rule = |pool: &&CStorPool| (pool.name_any(), own_rule(pool, needed.get(&pool.name_any()), context));
        let mut pools: BTreeMap<_, _> = pools.iter().map(rule).collect();
        let recovering = recovering_pools(context);
        let blocker = common_blocker(&pools, &recovering, context);
        for (pool, volume) in recovering {
            if let (None, Some(rule @ Rule::InTurn)) = (&blocker, pools.get_mut(&pool)) {
                *rule = Rule::Refused(Blocker::Recovering(volume));
            }
        }
        Self { pools, blocker }
    }

    pub(super) fn needs_guard(&self, pool: &CStorPool) -> bool {
        matches!(self.pools.get(&pool.name_any()), Some(Rule::WhenEmpty))
    }
}

fn own_rule(pool: &CStorPool, needed_by: Option<&String>, context: &Context) -> Rule {
    let (departure, node) = (Departure::of(pool), context.node(&pool.spec.host_name));
    // A pool runs until its emptiness is recorded. Otherwise it could not be deleted after its node.
    let awaits_record =
        departure == Some(Departure::Emptying) && context.observations.fresh(&pool.name_any()).is_some();
    if node.is_some_and(|node| context.is_ephemeral(&node)) && (awaits_record || may_hold_data(pool, context)) {
        return Rule::WhenEmpty;
    }
    // Nothing shows whether a pod uses an orphan. One with fewer than three voters stops without this pool.
    let is_fragile = |orphan: &ReplicaStatus| orphan.members.iter().filter(|member| member.voter).count() < 3;
    let orphan = served_orphans(&pool.name_any(), context).into_iter().find(is_fragile).map(|orphan| orphan.name);
    match (departure, needed_by.or(orphan.as_ref())) {
        (Some(Departure::Emptied | Departure::NodeGone), _) => Rule::Departed,
        _ if allows_eviction(pool) => Rule::Allowed,
        (_, Some(volume)) => Rule::Refused(Blocker::InUse(volume.clone())),
        (_, None) => Rule::InTurn,
    }
}

/// The pool's replicas of volumes that have a target, but no CStorVolume.
pub(super) fn served_orphans(pool: &str, context: &Context) -> Vec<ReplicaStatus> {
    let is_served_orphan = |replica: &&ReplicaStatus| {
        context.cached(&context.volumes, &replica.name).is_none()
            && context.cached(&context.deployments, &format!("{}-target", replica.name)).is_some()
    };
    let observation = context.observations.last(pool);
    observation.iter().flat_map(|observation| &observation.status.replicas).filter(is_served_orphan).cloned().collect()
}

/// The pools of the volumes that lack a healthy replica, each with the first such volume.
fn recovering_pools(context: &Context) -> BTreeMap<String, String> {
    // A volume without a Raft group has no data, and may never get a group.
    let is_formed = |volume: &CStorVolume| volume.status.as_ref().is_some_and(|status| status.formed);
    let formed = context.volumes.state().into_iter().filter(|volume| is_formed(volume)).map(|volume| volume.name_any());
    let volumes: BTreeSet<String> = formed.filter(|name| !context.exposure.is_redundant(name)).collect();
    let mut pools = BTreeMap::<String, String>::new();
    for volume in &volumes {
        for replica in context.replicas_of(volume) {
            pools.entry(replica.summary.pool.clone()).or_insert_with(|| volume.clone());
        }
    }
    pools
}

fn common_blocker(
    rules: &BTreeMap<String, Rule>,
    recovering: &BTreeMap<String, String>,
    context: &Context,
) -> Option<Blocker> {
    let pools = || rules.iter().filter(|(_, rule)| !matches!(rule, Rule::Departed)).map(|(name, _)| name);
    if let Some(silent) = pools().find(|pool| context.observations.fresh(pool).is_none()) {
        return Some(Blocker::Silent(silent.clone()));
    }
    // A new operator knows no volume yet, and would otherwise label nearly every pod.
    let concerns_all = context.exposure.is_incomplete() || pools().all(|pool| recovering.contains_key(pool));
    let first = pools().filter_map(|pool| recovering.get(pool)).min()?;
    concerns_all.then(|| Blocker::Recovering(first.clone()))
}
