//! The replicas of all volumes in their pools, and the rules that constrain them.
//!
//! Every choice of a pool goes through [`Layout`], whether for a new volume, a repair, a drain or
//! rebalancing. So all of them keep the same rules.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use ballast_api::placement::{DataLocality, Labels, Rules};

use crate::placement::{self, Candidate, Location, PlacementRequest};

/// The share of its capacity that the destination of a move must still be able to write.
pub(crate) const HEADROOM: f64 = 0.1;

/// Whether a pool takes replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Availability {
    /// It takes any replica.
    #[default]
    Open,
    /// It takes no part in rebalancing, because it is slow or impaired, or has only just appeared.
    Unsettled,
    /// Its node is about to go down. It takes a missing replica only as a last resort.
    Cordoned,
    /// An administrator has closed it to new replicas.
    Closed,
    /// It does not respond.
    Unreachable,
}

/// A pool.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Pool {
    /// Unique.
    pub name: String,
    /// A volume uses only the pools of its own class, such as those of one StoragePoolClaim.
    pub class: String,
    /// The name of its node.
    pub node: String,
    /// Its own labels.
    pub labels: Labels,
    /// The labels of its node.
    pub node_labels: Labels,
    /// Usable size.
    pub capacity_bytes: u64,
    /// Allocated bytes, as they will be when the rebuilds and moves in flight have finished.
    pub used_bytes: u64,
    /// Bytes that can be written before it refuses writes, after the rebuilds in flight.
    pub writable_bytes: u64,
    /// The limit of its replicas' total size, in percent of its capacity.
    pub provisioning_percent: Option<u32>,
    /// Whether it takes replicas.
    pub availability: Availability,
    /// Whether a replica is being rebuilt in it or moved out of it.
    pub busy: bool,
}

impl Pool {
    /// The share of its capacity that it could still write after taking `bytes`.
    pub(crate) fn headroom_after(&self, bytes: u64) -> f64 {
        self.writable_bytes.saturating_sub(bytes) as f64 / self.capacity_bytes.max(1) as f64
    }
}

/// The moves that rebalancing may make of a volume's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mobility {
    /// None, because the volume is not steady.
    #[default]
    Fixed,
    /// Those that its rules ask for. It shares blocks with a clone or an origin, which a move would duplicate.
    ForRules,
    /// Any.
    Free,
}

/// A volume. Pools are given by their index in the layout.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Volume {
    /// Unique.
    pub name: String,
    /// See [`Pool::class`].
    pub class: String,
    /// Its placement rules.
    pub rules: Rules,
    /// Its anti-affinity group. Volumes of one group should not share a pool.
    pub group: Option<String>,
    /// Whether it must not share a pool with any volume of its group.
    pub group_required: bool,
    /// A node that should have a replica.
    pub preferred_node: Option<String>,
    /// The size that its initiator sees.
    pub size_bytes: u64,
    /// The space that a new replica would take.
    pub data_bytes: u64,
    /// The part of that which is rewind history. It yields if no pool has space for all, but not for rebalancing.
    pub history_bytes: u64,
    /// The pools in which a new replica would share this many of those bytes with the volume's origin.
    #[doc(hidden)]
    pub shared_bytes: BTreeMap<usize, u64>,
    /// The pools of the data replicas that stay.
    pub replicas: Vec<usize>,
    /// The pools of the data replicas that are lost or leaving.
    pub leaving: Vec<usize>,
    /// Other pools that cannot take a replica, such as that of its witness.
    pub excluded: Vec<usize>,
    /// If not empty, rebalancing moves replicas only to these pools.
    pub pinned: Vec<usize>,
    /// What rebalancing may do.
    pub mobility: Mobility,
    /// Unless this is off, a replica on the preferred node stays there.
    pub locality: DataLocality,
    /// Whether the preferred node has used the volume for long enough that a replica should move there.
    pub wants_local_replica: bool,
    /// Whether it shares blocks with a clone or an origin, and its settings do not ask for copies of them.
    pub keeps_shared_blocks: bool,
    /// The pool of its leader.
    pub leader: Option<usize>,
    /// The pool of its witness, which is also in [`Self::excluded`].
    pub witness: Option<usize>,
}

impl Volume {
    /// The space that a new replica would take in this pool.
    #[doc(hidden)]
    pub fn bytes_in(&self, pool: usize) -> u64 {
        self.data_bytes.saturating_sub(self.shared_bytes.get(&pool).copied().unwrap_or(0))
    }
}

/// [`Volume::history_bytes`], from the status of the volume's leader.
pub fn history_bytes(leader: &ballast_api::control::ReplicaStatus) -> u64 {
    match &leader.rewind {
        Some(_) if leader.snapshots.is_empty() => leader.snapshot_bytes,
        Some(rewind) => rewind.used_bytes.min(leader.snapshot_bytes),
        None => 0,
    }
}

/// What a pool is chosen for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// A data replica. All rules apply.
    Data,
    /// A witness. It is spread like a replica, but no rule excludes a pool.
    Witness,
    /// A first replica of a clone. It has to start beside its origin, so only anti-affinity applies.
    Clone,
}

/// Why a pool does not suit a replica. `Display` completes "the pool ...".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Obstacle {
    /// See [`Availability::Unreachable`].
    Unreachable,
    /// See [`Availability::Closed`].
    Closed,
    /// Its node is outside the allowed topologies.
    Topology,
    /// It does not match the pool selector.
    Selector,
    /// Its node lacks the label of a required failure domain.
    NoDomain,
    /// Another replica is on its node.
    SameNode,
    /// Another replica is in its failure domain.
    SameDomain,
    /// It holds another volume of the anti-affinity group.
    AntiAffinity,
    /// The volume's data does not fit.
    Full,
    /// The volume's size would exceed its over-provisioning limit.
    OverProvisioned,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "does not respond",
            Self::Closed => "is cordoned or draining",
            Self::Topology => "is outside the allowed topologies",
            Self::Selector => "does not match the pool selector",
            Self::NoDomain => "is on a node without the failure domain's label",
            Self::SameNode => "shares its node with another replica",
            Self::SameDomain => "shares its failure domain with another replica",
            Self::AntiAffinity => "holds another volume of the anti-affinity group",
            Self::Full => "has too little free space",
            Self::OverProvisioned => "would exceed its over-provisioning limit",
        })
    }
}

/// Too few pools suit a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortage {
    /// The number of pools needed.
    pub wanted: usize,
    /// The number that can be used together.
    pub found: usize,
    /// The names of the pools that were ruled out, by cause.
    pub obstacles: BTreeMap<Obstacle, Vec<String>>,
}

/// A replica that is not where its volume's rules want it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The name of its pool.
    pub pool: String,
    /// What is wrong with that pool.
    pub obstacle: Obstacle,
    /// Whether the rule is required. Otherwise another pool would suit the replica better.
    pub required: bool,
}

/// How badly a pool suits a replica, given the other replicas. Fields compare in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cost {
    pub(crate) breaks_rule: bool,
    same_node: usize,
    same_domain: usize,
    same_group: usize,
}

impl Cost {
    /// The part that outranks locality.
    pub(crate) fn without_group(self) -> Self {
        Self { same_group: 0, ..self }
    }
}

/// What one pool holds.
#[derive(Clone, Debug, Default)]
struct Tally {
    /// The volumes whose replicas stay.
    volumes: Vec<usize>,
    /// The total size of all replicas, including those that are leaving.
    provisioned_bytes: u64,
    /// The volumes of each anti-affinity group, including those that are leaving.
    groups: HashMap<String, Vec<usize>>,
}

/// All pools and volumes at one moment.
#[derive(Clone, Debug)]
pub struct Layout {
    pools: Vec<Pool>,
    volumes: Vec<Volume>,
    tallies: Vec<Tally>,
}

impl Layout {
    /// Panics if a volume has a replica in a pool that is not in `pools`.
    pub fn new(pools: Vec<Pool>, volumes: Vec<Volume>) -> Self {
        let mut tallies = vec![Tally::default(); pools.len()];
        for (index, volume) in volumes.iter().enumerate() {
            for pool in &volume.replicas {
                tallies[*pool].volumes.push(index);
            }
            for pool in volume.replicas.iter().chain(&volume.leaving) {
                let tally = &mut tallies[*pool];
                tally.provisioned_bytes = tally.provisioned_bytes.saturating_add(volume.size_bytes);
                if let Some(group) = &volume.group {
                    tally.groups.entry(group.clone()).or_default().push(index);
                }
            }
        }
        Self { pools, volumes, tallies }
    }

    /// The pools, in the order given.
    pub fn pools(&self) -> &[Pool] {
        &self.pools
    }

    /// The volumes, in the order given.
    pub fn volumes(&self) -> &[Volume] {
        &self.volumes
    }

    /// Chooses `count` more pools for a volume, best first, among those that are `eligible`.
    pub fn place(
        &self,
        volume: usize,
        count: usize,
        purpose: Purpose,
        eligible: impl Fn(&Pool) -> bool,
    ) -> Result<Vec<usize>, Shortage> {
        let Volume { data_bytes, history_bytes, .. } = self.volumes[volume];
        let fits_all = |pool: &Pool| purpose != Purpose::Data || history_bytes == 0 || pool.writable_bytes > data_bytes;
        self.place_among(volume, count, purpose, |pool| eligible(pool) && fits_all(pool))
            .or_else(|_| self.place_among(volume, count, purpose, &eligible))
    }

    fn place_among(
        &self,
        volume: usize,
        count: usize,
        purpose: Purpose,
        eligible: impl Fn(&Pool) -> bool,
    ) -> Result<Vec<usize>, Shortage> {
        let wanted = &self.volumes[volume];
        let (mut usable, mut obstacles) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (index, pool) in self.pools.iter().enumerate() {
            let is_of_class = pool.class == wanted.class || purpose == Purpose::Clone;
            if is_of_class && self.is_vacant(volume, index) && eligible(pool) {
                match self.obstacle(volume, index, None, purpose) {
                    Some(obstacle) => obstacles.entry(obstacle).or_default().push(pool.name.clone()),
                    None => usable.push(index),
                }
            }
        }
        let mut request = PlacementRequest::new(count);
        request.occupied = wanted.replicas.iter().map(|pool| self.location(volume, *pool)).collect();
        request.zones_required = wanted.rules.domain_required && purpose == Purpose::Data;
        request.preferred_node = wanted.preferred_node.clone().filter(|_| purpose != Purpose::Witness);
        let candidates: Vec<_> = usable.iter().map(|pool| self.candidate(volume, *pool, purpose)).collect();
        match placement::place(&candidates, &request) {
            Ok(chosen) => Ok(chosen.into_iter().map(|index| usable[index]).collect()),
            Err(error) => {
                // The pools that are left over share a failure domain with one that was found.
                request.count = error.found;
                let found = placement::place(&candidates, &request).unwrap_or_default();
                for index in (0..usable.len()).filter(|index| !found.contains(index)) {
                    obstacles.entry(Obstacle::SameDomain).or_default().push(candidates[index].pool.clone());
                }
                Err(Shortage { wanted: count, found: error.found, obstacles })
            }
        }
    }

    /// Whether a pool could take one more data replica of a volume, if it held nothing of it.
    pub fn suits(&self, volume: usize, pool: usize) -> bool {
        self.obstacle(volume, pool, None, Purpose::Data).is_none()
    }

    /// The pools of the `count` replicas that a volume should give up when it is scaled down. Among
    /// equals, the last in [`Volume::replicas`] goes first.
    pub fn surplus(mut self, volume: usize, count: usize) -> Vec<usize> {
        let mut surplus = Vec::new();
        for _ in 0..count {
            let replicas = self.volumes[volume].replicas.iter().copied();
            let rank = |pool: &usize| (self.cost(volume, *pool, Some(*pool)), !self.is_followed(volume, *pool));
            let Some(worst) = replicas.max_by_key(rank) else { break };
            self.volumes[volume].replicas.retain(|pool| *pool != worst);
            surplus.push(worst);
        }
        surplus
    }

    /// The pool that keeps a volume from having its [size](Volume::size_bytes), if any.
    pub fn over_provisioned(&self, volume: usize) -> Option<&Pool> {
        let pool = self.volumes[volume].replicas.iter().find(|pool| !self.can_provision(**pool, 0))?;
        Some(&self.pools[*pool])
    }

    /// The volume's worst violation of its rules. A preference counts only if a pool exists that
    /// suits it better, even if that pool is down or full.
    pub fn violation(&self, volume: usize) -> Option<Violation> {
        let wanted = &self.volumes[volume];
        let of_replica = |&from: &usize| {
            let violation = |obstacle, required| Violation { pool: self.pools[from].name.clone(), obstacle, required };
            // The labels of a node that is gone are unknown.
            if self.pools[from].availability == Availability::Unreachable {
                return None;
            }
            if let Some(obstacle) = self.broken_rule(volume, from, Some(from)) {
                return Some(violation(obstacle, true));
            }
            let cost = Some(self.cost(volume, from, Some(from))).filter(|cost| *cost != Cost::default())?;
            let is_alternative = |to: &usize| {
                let pool = &self.pools[*to];
                pool.class == wanted.class && pool.availability != Availability::Closed && !wanted.replicas.contains(to)
            };
            let costs = (0..self.pools.len()).filter(is_alternative).map(|to| self.cost(volume, to, Some(from)));
            let best = costs.min().filter(|best| *best < cost)?;
            let obstacle = match (best.same_node < cost.same_node, best.same_domain < cost.same_domain) {
                (true, _) => Obstacle::SameNode,
                (false, true) => Obstacle::SameDomain,
                (false, false) => Obstacle::AntiAffinity,
            };
            Some(violation(obstacle, false))
        };
        wanted.replicas.iter().filter_map(of_replica).max_by_key(|violation| violation.required)
    }

    /// The volumes whose replicas stay in a pool.
    pub(crate) fn volumes_in(&self, pool: usize) -> &[usize] {
        &self.tallies[pool].volumes
    }

    /// Whether the pool is on the node that the volume's data follows.
    pub(crate) fn is_followed(&self, volume: usize, pool: usize) -> bool {
        let Volume { locality, preferred_node, .. } = &self.volumes[volume];
        *locality != DataLocality::Off && preferred_node.as_ref() == Some(&self.pools[pool].node)
    }

    /// Whether the pool holds nothing of the volume.
    pub(crate) fn is_vacant(&self, volume: usize, pool: usize) -> bool {
        let Volume { replicas, leaving, excluded, .. } = &self.volumes[volume];
        !replicas.iter().chain(leaving).chain(excluded).any(|taken| *taken == pool)
    }

    /// Why a vacant pool cannot take a member. The replica in the pool `replaced` does not count.
    pub(crate) fn obstacle(
        &self,
        volume: usize,
        index: usize,
        replaced: Option<usize>,
        purpose: Purpose,
    ) -> Option<Obstacle> {
        let (pool, wanted) = (&self.pools[index], &self.volumes[volume]);
        match (pool.availability, purpose) {
            (Availability::Unreachable, _) => Some(Obstacle::Unreachable),
            (_, Purpose::Clone) => self.breaks_anti_affinity(volume, index).then_some(Obstacle::AntiAffinity),
            (Availability::Closed, _) => Some(Obstacle::Closed),
            (_, Purpose::Witness) => None,
            (_, Purpose::Data) => self
                .broken_rule(volume, index, replaced)
                .or((pool.writable_bytes <= wanted.bytes_in(index).saturating_sub(wanted.history_bytes))
                    .then_some(Obstacle::Full))
                .or((!self.can_provision(index, wanted.size_bytes)).then_some(Obstacle::OverProvisioned)),
        }
    }

    /// The cost of a replica in a pool. The replica in the pool `replaced` does not count.
    pub(crate) fn cost(&self, volume: usize, pool: usize, replaced: Option<usize>) -> Cost {
        let node = &self.pools[pool].node;
        // A replica that has followed its pod stays, and the others of its group make way.
        let stays = replaced == Some(pool) && self.is_followed(volume, pool);
        Cost {
            breaks_rule: self.broken_rule(volume, pool, replaced).is_some(),
            same_node: self.others(volume, replaced).filter(|other| other.node == *node).count(),
            same_domain: self.same_domain(volume, pool, replaced),
            same_group: if stays { 0 } else { self.same_group(volume, pool).count() },
        }
    }

    fn broken_rule(&self, volume: usize, index: usize, replaced: Option<usize>) -> Option<Obstacle> {
        let (pool, rules) = (&self.pools[index], &self.volumes[volume].rules);
        let checks = [
            (!rules.allows_node(&pool.node_labels), Obstacle::Topology),
            (!rules.selects_pool(&pool.labels, &pool.node_labels), Obstacle::Selector),
            (rules.domain_required && rules.domain_of(&pool.node_labels).is_none(), Obstacle::NoDomain),
            (rules.domain_required && self.same_domain(volume, index, replaced) > 0, Obstacle::SameDomain),
            (self.breaks_anti_affinity(volume, index), Obstacle::AntiAffinity),
        ];
        checks.into_iter().find_map(|(is_broken, obstacle)| is_broken.then_some(obstacle))
    }

    fn others(&self, volume: usize, replaced: Option<usize>) -> impl Iterator<Item = &Pool> {
        let others = self.volumes[volume].replicas.iter().filter(move |pool| Some(**pool) != replaced);
        others.map(|pool| &self.pools[*pool])
    }

    fn same_domain(&self, volume: usize, pool: usize, replaced: Option<usize>) -> usize {
        let rules = &self.volumes[volume].rules;
        let Some(domain) = rules.domain_of(&self.pools[pool].node_labels) else { return 0 };
        self.others(volume, replaced).filter(|other| rules.domain_of(&other.node_labels) == Some(domain)).count()
    }

    fn same_group(&self, volume: usize, pool: usize) -> impl Iterator<Item = &Volume> {
        let members = self.volumes[volume].group.as_ref().and_then(|group| self.tallies[pool].groups.get(group));
        members.into_iter().flatten().filter(move |other| **other != volume).map(|other| &self.volumes[*other])
    }

    /// A volume that only prefers to be apart must still respect one that requires it.
    fn breaks_anti_affinity(&self, volume: usize, pool: usize) -> bool {
        self.same_group(volume, pool).any(|other| other.group_required || self.volumes[volume].group_required)
    }

    fn can_provision(&self, pool: usize, more_bytes: u64) -> bool {
        let total = u128::from(self.tallies[pool].provisioned_bytes) + u128::from(more_bytes);
        let Pool { capacity_bytes, provisioning_percent, .. } = self.pools[pool];
        provisioning_percent.is_none_or(|percent| total * 100 <= u128::from(capacity_bytes) * u128::from(percent))
    }

    fn location(&self, volume: usize, pool: usize) -> Location {
        let pool = &self.pools[pool];
        let domain = self.volumes[volume].rules.domain_of(&pool.node_labels);
        Location::new(pool.node.clone(), domain.unwrap_or_default().to_owned())
    }

    fn candidate(&self, volume: usize, index: usize, purpose: Purpose) -> Candidate {
        let pool = &self.pools[index];
        // The obstacles have been checked, and `place` would skip a pool without free space.
        let free_bytes = pool.capacity_bytes.saturating_sub(pool.used_bytes).max(1);
        let mut candidate =
            Candidate::new(pool.name.clone(), free_bytes, pool.capacity_bytes, self.volumes_in(index).len());
        candidate.location = self.location(volume, index);
        candidate.cordoned = matches!(pool.availability, Availability::Cordoned | Availability::Closed);
        if purpose != Purpose::Witness {
            candidate.anti_affine_replicas = self.same_group(volume, index).count();
        }
        candidate
    }
}

#[cfg(test)]
pub(crate) mod tests;
