//! Builds the planner's [`Layout`] from the watch caches, the pools' status and the reservations.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use ballast_api::control::{PoolStatus, ReplicaStatus};
use ballast_api::k8s::config::Config;
use ballast_api::k8s::records::{AllowedTopologies, Origin, Placement, Record as _};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels, quantity};
use ballast_api::placement::{DataLocality, Rules};
use ballast_api::{PoolId, ReplicaId, ReplicaRole, VolumeId};
use ballast_planner::internal::space;
use ballast_planner::layout::{Availability, Layout, Mobility, Pool, Volume, history_bytes};
use ballast_planner::moves::SETTLE;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::cache::ReplicaSummary;
use crate::context::{Context, Ledger, is_draining, is_unschedulable};
use crate::error::Error;
use crate::ids::volume_id;
use crate::nodes::{host_of, is_cordoned};
use crate::observe::Observation;
use crate::pending_deletion::pending_deletions;

/// The default of `poolSpec.roThresholdLimit`.
const DEFAULT_THRESHOLD_PERCENT: u64 = 85;

/// The volume that a decision is about. Its controller knows more than the watch caches.
pub(crate) struct Subject<'a> {
    pub(crate) volume: &'a CStorVolume,
    pub(crate) replicas: &'a [CStorVolumeReplica],
    /// The names of the replicas that are lost or leaving.
    pub(crate) leaving: BTreeSet<&'a str>,
    /// The size that it needs in each pool.
    pub(crate) size_bytes: u64,
}

/// The layout, and the objects behind its indexes.
pub(crate) struct Survey {
    pub(crate) layout: Layout,
    pub(crate) pools: Vec<(Arc<CStorPool>, Option<Observation>)>,
    pub(crate) volumes: Vec<Arc<CStorVolume>>,
}

impl Survey {
    /// The index of the [`Subject`].
    pub(crate) const SUBJECT: usize = 0;

    /// With a subject, only its rules are read, and nothing can be rebalanced.
    pub(crate) fn new(subject: Option<&Subject<'_>>, ledger: &mut Ledger, context: &Context) -> Self {
        let mut objects = context.pools.state();
        objects.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        let observe = |pool: Arc<CStorPool>| (pool.clone(), context.observations.fresh(&pool.name_any()));
        let pools: Vec<_> = objects.into_iter().map(observe).collect();
        let cached = context.replicas.state();
        let mut replicas: HashMap<&str, Vec<&ReplicaSummary>> = HashMap::new();
        for replica in &cached {
            replicas.entry(&replica.summary.volume).or_default().push(&replica.summary);
        }
        release_fulfilled(ledger, &replicas, context);

        let mut volumes = context.volumes.state();
        let uncached = ledger.reservations.iter().filter(|(name, _)| context.cached(&context.volumes, name).is_none());
        volumes.extend(uncached.map(|(_, reservation)| reservation.volume.clone()));
        volumes.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        if let Some(subject) = subject {
            volumes.retain(|volume| volume.metadata.name != subject.volume.metadata.name);
            volumes.insert(Self::SUBJECT, Arc::new(subject.volume.clone()));
        }
        let mut builder = Builder::new(&pools, ledger, context);
        let mut entries = Vec::new();
        for (index, volume) in volumes.iter().enumerate() {
            entries.push(match subject {
                Some(subject) if index == Self::SUBJECT => builder.subject(subject),
                _ => {
                    let replicas = replicas.get(volume.name_any().as_str()).map_or(&[][..], Vec::as_slice);
                    builder.other(volume, replicas, subject.is_none(), ledger)
                }
            });
        }
        let layout = Layout::new(builder.pools, entries);
        Self { layout, pools, volumes }
    }

    /// A responsive pool, with its observed id. The CStorPool's status may lag, and a replica with an
    /// outdated pool id would be discarded at once.
    pub(crate) fn pool(&self, index: usize) -> Option<(CStorPool, PoolId)> {
        let (pool, observation) = &self.pools[index];
        Some((CStorPool::clone(pool), observation.as_ref()?.id))
    }
}

/// The volume's placement rules.
pub(crate) fn rules_of(volume: &CStorVolume) -> Result<Rules, Error> {
    let mut rules = config_of(volume)?.placement_rules()?;
    rules.topologies = AllowedTopologies::read(volume)?.unwrap_or_default().terms;
    Ok(rules)
}

/// The name of the StoragePoolClaim whose pools hold the volume. Other settings are not validated,
/// so that an invalid setting cannot block a rebuild.
pub(crate) fn claim_of(volume: &CStorVolume) -> Result<String, Error> {
    if !volume.spec.storage_pool_claim.is_empty() {
        return Ok(volume.spec.storage_pool_claim.clone());
    }
    config_of(volume)?.text("StoragePoolClaim").ok_or_else(|| {
        Error::NotYet(String::from(
            "spec.storagePoolClaim is empty; set it to the claim whose pools should hold the volume",
        ))
    })
}

/// The size that the volume has, or else the size that it is created with.
pub(crate) fn size_of(volume: &CStorVolume) -> u64 {
    let current = volume.status.as_ref().and_then(|status| quantity::parse_bytes(&status.capacity).ok());
    current.or_else(|| quantity::parse_bytes(&volume.spec.capacity).ok()).unwrap_or(0)
}

pub(crate) fn config_of(volume: &CStorVolume) -> Result<Config, Error> {
    Ok(Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))?)
}

/// Drops the reservations that have expired, and those that the watch caches show as carried out.
fn release_fulfilled(ledger: &mut Ledger, replicas: &HashMap<&str, Vec<&ReplicaSummary>>, context: &Context) {
    ledger.reservations.retain(|name, reservation| {
        let exists = |pool: &String| replicas.get(name.as_str()).is_some_and(|all| all.iter().any(|r| r.pool == *pool));
        let has_size = context.cached(&context.volumes, name).is_some_and(|v| size_of(&v) >= reservation.size_bytes);
        !(reservation.has_expired() || (has_size && reservation.pools.iter().all(exists)))
    });
}

/// The settings besides the rules that move a volume's replicas. An invalid one is off.
#[derive(Clone, Copy, Default)]
struct Goals {
    spreads_clones: bool,
    locality: DataLocality,
}

struct Builder<'a> {
    pools: Vec<Pool>,
    observed: &'a [(Arc<CStorPool>, Option<Observation>)],
    indexes: HashMap<String, usize>,
    /// What the pools report of each volume.
    statuses: HashMap<VolumeId, Vec<(usize, &'a ReplicaStatus)>>,
    /// The pools in which a replica of each volume awaits its deletion.
    deletions: HashMap<VolumeId, Vec<usize>>,
    /// The volumes that share blocks with a clone or an origin.
    sharing: BTreeSet<VolumeId>,
    /// By the annotations that define them, which most volumes share. `None` if they are invalid.
    rules: HashMap<[Option<String>; 2], Option<Rules>>,
    /// Likewise, by the annotation with the settings.
    goals: HashMap<String, Goals>,
}

impl<'a> Builder<'a> {
    fn new(observed: &'a [(Arc<CStorPool>, Option<Observation>)], ledger: &mut Ledger, context: &Context) -> Self {
        let all_nodes = context.nodes.state();
        let nodes: HashMap<String, &Node> = all_nodes.iter().map(|node| (host_of(node), &**node)).collect();
        let (indexes, statuses, deletions, sharing, rules, goals) = Default::default();
        let mut this = Self { pools: Vec::new(), observed, indexes, statuses, deletions, sharing, rules, goals };
        let mut fit_since = HashMap::new();
        for (index, (object, observation)) in observed.iter().enumerate() {
            let status = observation.as_ref().map(|observation| &*observation.status);
            let mut pool = describe_pool(object, nodes.get(&object.spec.host_name).copied(), status, context);
            if pool.availability == Availability::Open {
                let since = ledger.pools_fit_since.get(&pool.name).copied().unwrap_or_else(Instant::now);
                fit_since.insert(pool.name.clone(), since);
                pool.availability = if since.elapsed() < SETTLE { Availability::Unsettled } else { Availability::Open };
            }
            for replica in status.iter().flat_map(|status| &status.replicas) {
                let Ok(volume) = VolumeId::from_slice(&replica.volume) else { continue };
                this.statuses.entry(volume).or_default().push((index, replica));
                if let Some(origin) = &replica.origin {
                    this.sharing.extend(VolumeId::from_slice(&origin.volume).into_iter().chain([volume]));
                }
            }
            for pending in pending_deletions(object) {
                this.deletions.entry(pending.volume).or_default().push(index);
            }
            this.indexes.insert(pool.name.clone(), index);
            this.pools.push(pool);
        }
        ledger.pools_fit_since = fit_since;
        this
    }

    fn subject(&mut self, subject: &Subject<'_>) -> Volume {
        let summaries: Vec<_> = subject.replicas.iter().map(ReplicaSummary::of).collect();
        let leaving = subject.replicas.iter().map(|replica| subject.leaving.contains(replica.name_any().as_str()));
        let mut entry = self.volume(subject.volume, summaries.iter().zip(leaving));
        // Rules that cannot be read must not block a repair. The volume's status reports them.
        (entry.rules, entry.size_bytes) = (rules_of(subject.volume).unwrap_or_default(), subject.size_bytes);
        self.add_transfers(subject.volume, &entry, &[]);
        entry
    }

    fn other(&mut self, volume: &CStorVolume, replicas: &[&ReplicaSummary], rules: bool, ledger: &Ledger) -> Volume {
        let sources: Vec<u64> = replicas.iter().filter_map(|replica| replica.replaces).collect();
        let is_leaving =
            |replica: &ReplicaSummary| replica.is_terminating || replica.id.is_some_and(|id| sources.contains(&id));
        let mut entry = self.volume(volume, replicas.iter().map(|replica| (*replica, is_leaving(replica))));
        let reservation = ledger.reservations.get(&entry.name);
        let mut reserved = Vec::new();
        if let Some(reservation) = reservation {
            reserved.extend(reservation.pools.iter().filter_map(|pool| self.indexes.get(pool).copied()));
            reserved.retain(|pool| !entry.replicas.contains(pool));
            entry.replicas.extend(&reserved);
            entry.size_bytes = entry.size_bytes.max(reservation.size_bytes);
            if let Some(&from) = reservation.proposal.as_ref().and_then(|(from, _)| self.indexes.get(from)) {
                entry.replicas.retain(|pool| *pool != from);
                entry.leaving.push(from);
            }
        }
        self.add_transfers(volume, &entry, &reserved);
        if rules && let Some(rules) = self.rules_of(volume) {
            entry.rules = rules;
            let pinned = Placement::read(volume).ok().flatten().unwrap_or_default().pools;
            entry.pinned = pinned.iter().map(|pool| self.indexes.get(pool).copied().unwrap_or(usize::MAX)).collect();
            let now = Instant::now().into_std();
            let (history, stay) = ledger.histories.get(&entry.name).copied().unwrap_or_default();
            let shares = volume_id(volume).is_ok_and(|id| self.sharing.contains(&id));
            if history.may_rebalance(now) && reservation.is_none() && entry.leaving.is_empty() {
                entry.mobility = if shares { Mobility::ForRules } else { Mobility::Free };
            }
            entry.wants_local_replica = stay.is_preferred && stay.has_lasted;
            entry.keeps_shared_blocks = shares && !self.goals_of(volume).spreads_clones;
        }
        entry
    }

    /// Each replica comes with whether it is leaving.
    fn volume<'r>(
        &mut self,
        volume: &CStorVolume,
        replicas: impl Iterator<Item = (&'r ReplicaSummary, bool)>,
    ) -> Volume {
        let mut entry = Volume::default();
        (entry.name, entry.class) = (volume.name_any(), claim_of(volume).unwrap_or_default());
        let goals = self.goals_of(volume);
        entry.locality = goals.locality;
        if let Some(anti_affinity) = &volume.spec.replica_anti_affinity {
            (entry.group, entry.group_required) = (Some(anti_affinity.group.clone()), anti_affinity.required);
        } else if goals.spreads_clones {
            // The groups of PVCs come from labels, which have no spaces.
            entry.group = Origin::read(volume).ok().flatten().map(|origin| format!("clones of {}", origin.volume));
        }
        (entry.preferred_node, entry.size_bytes) = (volume.spec.preferred_node.clone(), size_of(volume));
        for (replica, is_leaving) in replicas {
            let Some(&index) = self.indexes.get(&replica.pool) else { continue };
            let (pool, observation) = &self.observed[index];
            // A pool that was recreated under a new id has lost its replica, and may get a new one.
            if observation.as_ref().is_some_and(|observation| Some(observation.id) != replica.pool_id) {
                continue;
            }
            match (replica.is_witness, is_leaving || is_draining(pool)) {
                (true, _) => {
                    entry.excluded.push(index);
                    entry.witness = Some(index);
                }
                (false, true) => entry.leaving.push(index),
                (false, false) => entry.replicas.push(index),
            }
        }
        entry.excluded.extend(self.statuses_of(volume).iter().map(|(pool, _)| *pool));
        entry.excluded.extend(volume_id(volume).ok().and_then(|id| self.deletions.get(&id)).into_iter().flatten());
        entry.leader = self.statuses_of(volume).iter().find(|(_, replica)| replica.is_leader()).map(|(pool, _)| *pool);
        let copies = self.statuses_of(volume).iter().map(|(_, replica)| space::copy_bytes(replica));
        entry.data_bytes = copies.max().unwrap_or(0);
        if let Some((_, clone)) = self.statuses_of(volume).iter().find(|(_, it)| it.is_leader() && it.origin.is_some())
        {
            let pools =
                self.observed.iter().enumerate().filter_map(|(at, (_, seen))| Some((at, &seen.as_ref()?.status)));
            entry.shared_bytes = pools.map(|(at, pool)| (at, space::shared_bytes(clone, pool))).collect();
        }
        let histories = self.statuses_of(volume).iter().map(|(_, replica)| history_bytes(replica));
        entry.history_bytes = histories.max().unwrap_or(0);
        entry
    }

    /// Accounts for the volume's data that has yet to arrive in a pool, or to leave it.
    fn add_transfers(&mut self, volume: &CStorVolume, entry: &Volume, reserved: &[usize]) {
        let statuses = self.statuses_of(volume).to_vec();
        let held = |pool: usize| statuses.iter().find(|(index, _)| *index == pool).map(|(_, replica)| *replica);
        let is_learner = |replica: &ReplicaStatus| {
            replica.role() == ReplicaRole::Learner && !ReplicaId(replica.replica).is_witness()
        };
        for &index in &entry.replicas {
            let pool = &mut self.pools[index];
            let is_missing = held(index).is_none() && pool.availability != Availability::Unreachable;
            if reserved.contains(&index) || is_missing || held(index).is_some_and(is_learner) {
                let is_sharing = held(index).is_some_and(|replica| replica.origin.is_some());
                space::add_rebuild(
                    pool,
                    if is_sharing { entry.data_bytes } else { entry.bytes_in(index) },
                    held(index),
                );
                pool.busy |= !statuses.is_empty();
            }
        }
        for &index in &entry.leaving {
            let pool = &mut self.pools[index];
            pool.used_bytes = pool.used_bytes.saturating_sub(held(index).map_or(0, |replica| replica.allocated_bytes));
            pool.busy = true;
            // The destination of a move is among these, until the source is gone.
            entry.replicas.iter().for_each(|other| self.pools[*other].busy = true);
        }
    }

    fn rules_of(&mut self, volume: &CStorVolume) -> Option<Rules> {
        let key = [labels::CONFIG, AllowedTopologies::KEY].map(|key| volume.annotations().get(key).cloned());
        self.rules.entry(key).or_insert_with(|| rules_of(volume).ok()).clone()
    }

    fn goals_of(&mut self, volume: &CStorVolume) -> Goals {
        let Some(text) = volume.annotations().get(labels::CONFIG) else { return Goals::default() };
        *self.goals.entry(text.clone()).or_insert_with(|| {
            let config = Config::parse(text).unwrap_or_default();
            Goals {
                spreads_clones: config.spread_clones().unwrap_or(false),
                locality: config.data_locality().unwrap_or_default(),
            }
        })
    }

    fn statuses_of(&self, volume: &CStorVolume) -> &[(usize, &'a ReplicaStatus)] {
        volume_id(volume).ok().and_then(|id| self.statuses.get(&id)).map_or(&[], Vec::as_slice)
    }
}

fn describe_pool(object: &CStorPool, node: Option<&Node>, status: Option<&PoolStatus>, context: &Context) -> Pool {
    let threshold = object.spec.pool_spec.ro_threshold_limit.and_then(|percent| u64::try_from(percent).ok());
    let threshold = threshold.filter(|percent| (1..=100).contains(percent)).unwrap_or(DEFAULT_THRESHOLD_PERCENT);
    let mut pool = status.map(|status| space::describe(status, threshold)).unwrap_or_default();
    (pool.name, pool.node, pool.labels) = (object.name_any(), object.spec.host_name.clone(), object.labels().clone());
    pool.class = object.labels().get(labels::STORAGE_POOL_CLAIM).cloned().unwrap_or_default();
    pool.node_labels = node.map(|node| node.labels().clone()).unwrap_or_default();
    let percent = provisioning_percent(object).ok().flatten().unwrap_or(context.features.over_provisioning_percent);
    pool.provisioning_percent = Some(percent).filter(|percent| *percent > 0 && status.is_some());
    pool.availability = match node {
        _ if status.is_none() => Availability::Unreachable,
        _ if is_unschedulable(object) => Availability::Closed,
        Some(node) if is_cordoned(node) && context.is_ephemeral(node) => Availability::Closed,
        Some(node) if is_cordoned(node) => Availability::Cordoned,
        Some(_) => pool.availability,
        None => Availability::Unsettled,
    };
    pool
}

/// The pool's own over-provisioning limit. The error is the text of a warning.
pub(crate) fn provisioning_percent(pool: &CStorPool) -> Result<Option<u32>, String> {
    let Some(text) = pool.annotations().get(labels::OVER_PROVISIONING) else { return Ok(None) };
    text.trim().trim_end_matches('%').parse().map(Some).map_err(|_| {
        format!("the annotation {} is ignored; write a whole percentage such as 200", labels::OVER_PROVISIONING)
    })
}
