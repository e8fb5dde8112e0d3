use super::*;
use crate::layout::Volume;
use crate::layout::tests::{GIB, following, pool, pools, volume};

struct Random(u64);

impl Random {
    /// SplitMix64.
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }
}

/// A cluster in which rebuilds and moves finish at once.
#[derive(Default)]
struct World {
    pools: Vec<Pool>,
    volumes: Vec<Volume>,
    /// The replica count of each volume.
    wanted: Vec<usize>,
}

impl World {
    fn new(pools: Vec<Pool>, volumes: Vec<Volume>) -> Self {
        Self { pools, wanted: volumes.iter().map(|volume| volume.replicas.len()).collect(), volumes }
    }

    fn layout(&self) -> Layout {
        let mut pools = self.pools.clone();
        for volume in &self.volumes {
            volume.replicas.iter().for_each(|pool| pools[*pool].used_bytes += volume.data_bytes);
        }
        for pool in &mut pools {
            pool.writable_bytes = (pool.capacity_bytes / 100 * 85).saturating_sub(pool.used_bytes);
        }
        Layout::new(pools, self.volumes.clone())
    }

    /// Replaces the replicas in lost and drained pools, as far as the rules allow.
    fn repair(&mut self) {
        for index in 0..self.volumes.len() {
            self.volumes[index].replicas.retain(|pool| is_open(&self.pools[*pool]));
            while self.volumes[index].replicas.len() < self.wanted[index] {
                let Ok(chosen) = self.layout().place(index, 1, Purpose::Data, |_| true) else { break };
                self.volumes[index].replicas.extend(chosen);
                self.assert_required_rules(index);
            }
        }
    }

    /// Makes up to `limit` moves, and returns them.
    fn rebalance(&mut self, limit: usize) -> Vec<Proposal> {
        let mut moves = Vec::new();
        while let Some(found) = next_move(&self.layout()).filter(|_| moves.len() < limit) {
            let replicas = &mut self.volumes[found.volume].replicas;
            *replicas.iter_mut().find(|pool| **pool == found.from).unwrap() = found.to;
            self.assert_required_rules(found.volume);
            moves.push(found);
        }
        moves
    }

    fn rack(&self, pool: usize) -> &String {
        &self.pools[pool].node_labels["rack"]
    }

    /// Does not use the layout's own checks.
    fn assert_required_rules(&self, index: usize) {
        let volume = &self.volumes[index];
        let racks: BTreeSet<_> = volume.replicas.iter().map(|pool| self.rack(*pool)).collect();
        assert_eq!(BTreeSet::from_iter(&volume.replicas).len(), volume.replicas.len());
        assert!(!volume.rules.domain_required || racks.len() == volume.replicas.len());
        assert!(volume.rules.topologies.is_empty() || racks.iter().all(|rack| *rack != "a"));
        for &pool in &volume.replicas {
            assert!(volume.rules.pool_selector.is_empty() || self.pools[pool].labels.contains_key("ssd"));
            let here = || self.volumes.iter().filter(|other| other.replicas.contains(&pool));
            assert!(!volume.group_required || here().filter(|other| other.group == volume.group).count() == 1);
            let limit = self.pools[pool].provisioning_percent.map_or(u64::MAX, |percent| u64::from(percent) * GIB);
            assert!(here().map(|other| other.size_bytes).sum::<u64>() <= limit);
        }
    }

    /// The difference between the fullest and the emptiest of these pools.
    fn spread(&self, include: impl Fn(usize) -> bool) -> f64 {
        let layout = self.layout();
        let open = (0..self.pools.len()).filter(|pool| is_open(&self.pools[*pool]) && include(*pool));
        let usages: Vec<f64> = open.map(|pool| usage(&layout.pools()[pool])).collect();
        usages.iter().copied().fold(0.0, f64::max) - usages.iter().copied().fold(1.0, f64::min)
    }

    fn join(&mut self, random: &mut Random, with_rules: bool) {
        let rack = if with_rules { ["a", "b", "c", "d"][random.below(4)] } else { "" };
        let mut new = pool(self.pools.len(), rack);
        if !with_rules {
            new.capacity_bytes = [100, 150][random.below(2)] * GIB;
        } else if random.below(2) == 0 {
            new.labels.insert(String::from("ssd"), String::new());
            new.provisioning_percent = Some(100 + 100 * random.below(4) as u32);
        }
        self.pools.push(new);
    }

    fn create(&mut self, random: &mut Random, with_rules: bool) {
        let mut new = Volume { data_bytes: random.below(4) as u64 * GIB, size_bytes: 10 * GIB, ..volume(&[]) };
        match random.below(10) {
            _ if !with_rules => {}
            0 | 1 => new.rules.domain_required = true,
            2 => new.rules.topologies = vec![[("rack".into(), ["b", "c", "d"].map(String::from).into())].into()],
            3 => new.rules.pool_selector = [(String::from("ssd"), String::new())].into(),
            4 => (new.group, new.group_required) = (Some(format!("g{}", random.below(3))), random.below(2) == 0),
            _ => {}
        }
        self.volumes.push(new);
        self.wanted.push(1 + random.below(3));
    }

    /// Random joins, losses, drains, returns and new volumes, with some rebalancing in between.
    fn after_random_history(seed: u64, with_rules: bool) -> Self {
        let (mut world, mut random) = (Self::default(), Random(seed));
        (0..4).for_each(|_| world.join(&mut random, with_rules));
        (0..20).for_each(|_| world.create(&mut random, with_rules));
        for _ in 0..12 {
            let open = world.pools.iter().filter(|pool| is_open(pool)).count();
            let pool = random.below(world.pools.len());
            match random.below(5) {
                0 => world.join(&mut random, with_rules),
                1 if open > 3 => world.pools[pool].availability = Availability::Unreachable,
                2 if open > 3 => world.pools[pool].availability = Availability::Closed,
                3 => world.pools[pool].availability = Availability::Open,
                _ => (0..3).for_each(|_| world.create(&mut random, with_rules)),
            }
            world.repair();
            world.rebalance(random.below(6));
        }
        let replicas: usize = world.wanted.iter().sum();
        assert!(world.rebalance(2 * replicas).len() < 2 * replicas, "seed {seed}: rebalancing does not end");
        world
    }
}

/// `BALLAST_PLANNER_SEEDS` runs more.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("BALLAST_PLANNER_SEEDS").map_or(100, |count| count.parse().unwrap())
}

#[test]
fn random_joins_losses_and_drains_end_balanced_and_then_nothing_moves() {
    for seed in seeds() {
        let mut world = World::after_random_history(seed, false);
        assert!(world.spread(|_| true) <= 0.1, "seed {seed}: {}", world.spread(|_| true));
        assert_eq!(world.rebalance(1), [], "seed {seed}");
        assert_eq!(world.volumes.iter().map(|volume| volume.replicas.len()).collect::<Vec<_>>(), world.wanted);
    }
}

#[test]
fn random_joins_losses_and_drains_end_within_the_rules_and_then_nothing_moves() {
    for seed in seeds() {
        let mut world = World::after_random_history(seed, true);
        assert_eq!(world.rebalance(1), [], "seed {seed}");
        let layout = world.layout();
        let unlimited = |pool: usize| is_open(&world.pools[pool]) && world.pools[pool].provisioning_percent.is_none();
        for (index, volume) in world.volumes.iter().enumerate() {
            world.assert_required_rules(index);
            // A volume without other rules shares a rack only if no other rack has a pool with space.
            if volume.group.is_none() && volume.rules.topologies.is_empty() && volume.rules.pool_selector.is_empty() {
                let used: BTreeSet<_> = volume.replicas.iter().map(|pool| world.rack(*pool)).collect();
                let has_space = |pool: &usize| unlimited(*pool) && usage(&layout.pools()[*pool]) < 0.7;
                let spare = (0..world.pools.len()).filter(has_space).any(|pool| !used.contains(world.rack(pool)));
                assert!(used.len() == volume.replicas.len() || !spare, "seed {seed}: volume {index}");
            }
        }
        // The rules do not distinguish between these pools, apart from anti-affinity.
        for rack in ["a", "b", "c", "d"] {
            let spread = world.spread(|pool| unlimited(pool) && world.rack(pool) == rack);
            assert!(spread <= 0.1, "seed {seed}: {spread} in rack {rack}");
        }
    }
}

#[test]
fn a_fourth_pool_gets_its_share_without_needless_copies() {
    for seed in seeds() {
        let mut random = Random(seed);
        let mut new = |_| Volume { data_bytes: (1 + random.below(400) as u64) * GIB / 100, ..volume(&[0, 1, 2]) };
        let volumes: Vec<_> = (0..10 + seed % 20).map(&mut new).collect();
        let necessary = volumes.iter().map(|volume| volume.data_bytes).sum::<u64>() as f64 * 0.75;
        let mut world = World::new(pools(&["", "", "", ""]), volumes);
        let moves = world.rebalance(1000);
        let moved = moves.iter().map(|found| world.volumes[found.volume].data_bytes).sum::<u64>() as f64;
        assert!(world.spread(|_| true) <= 0.1 && moved <= 1.2 * necessary, "seed {seed}: {}", moved / necessary);
    }
}

#[test]
fn empty_volumes_spread_to_a_new_pool() {
    let mut world = World::new(pools(&["", "", "", ""]), vec![volume(&[0, 1, 2]); 40]);
    assert!(world.rebalance(1000).iter().all(|found| (found.reason, found.to) == (Reason::Count, 3)));
    let counts = [0, 1, 2, 3].map(|pool| world.layout().volumes_in(pool).len());
    assert!(counts.iter().all(|count| (26..=32).contains(count)), "{counts:?}");
}

#[test]
fn a_replica_returns_to_its_rack_unless_a_pool_is_busy_or_unsettled_or_the_volume_is_not_steady() {
    let changes: [fn(&mut World); 4] = [
        |world| world.pools[3].busy = true,
        |world| world.pools[3].availability = Availability::Unsettled,
        |world| world.volumes[0].mobility = Mobility::Fixed,
        |world| world.volumes[0].pinned = vec![0, 1, 2],
    ];
    let world = || World::new(pools(&["a", "b", "b", "c"]), vec![volume(&[0, 1, 2])]);
    assert_eq!(world().rebalance(9), [Proposal { volume: 0, from: 1, to: 3, reason: Reason::Rules }]);
    for (index, change) in changes.into_iter().enumerate() {
        let mut world = world();
        change(&mut world);
        assert_eq!(world.rebalance(9), [], "change {index}");
    }
}

#[test]
fn a_replica_stays_if_its_move_would_only_reverse_the_gap() {
    let large = Volume { data_bytes: 30 * GIB, ..volume(&[0]) };
    let small = Volume { data_bytes: GIB, mobility: Mobility::ForRules, ..volume(&[0]) };
    assert_eq!(World::new(pools(&["", ""]), vec![large, small]).rebalance(9), []);
}

#[test]
fn after_random_moves_of_pods_their_data_is_local_within_the_rules_and_then_nothing_moves() {
    let mut followed = 0;
    for seed in seeds() {
        let (mut world, mut random) = (World::after_random_history(seed, seed % 4 < 3), Random(!seed));
        // Few nodes attract many pods, so that usage and anti-affinity pull the other way.
        let popular = 1 + random.below(world.pools.len());
        for _ in 0..30 {
            let index = random.below(world.volumes.len());
            let is_strict = world.wanted[index] == 1 && random.below(2) == 0;
            let volume = &mut world.volumes[index];
            volume.locality = if is_strict { DataLocality::Strict } else { DataLocality::Follow };
            volume.preferred_node = Some(format!("n{}", random.below(popular)));
            volume.wants_local_replica = true;
            world.rebalance(usize::from(random.below(6) == 0));
        }
        let mut seen = BTreeSet::new();
        while let Some(found) = world.rebalance(1).pop() {
            let state: Vec<_> = world.volumes.iter().map(|volume| volume.replicas.clone()).collect();
            assert!(seen.insert(state) && seen.len() < 500, "seed {seed}: replicas move in circles");
            if found.reason == Reason::Locality {
                let others = || world.volumes[found.volume].replicas.iter().filter(|pool| **pool != found.to);
                let beside = |pool: usize| others().filter(|other| world.rack(**other) == world.rack(pool)).count();
                assert!(beside(found.to) <= beside(found.from), "seed {seed}: {found:?} crowds a rack");
                followed += 1;
            }
        }
        let layout = world.layout();
        for volume in world.volumes.iter().filter(|volume| volume.wants_local_replica && !volume.replicas.is_empty()) {
            let index = world.pools.iter().position(|pool| Some(&pool.node) == volume.preferred_node.as_ref()).unwrap();
            let pool = &layout.pools()[index];
            let has_space = is_open(pool) && pool.provisioning_percent.is_none() && usage(pool) < 0.7;
            let is_free =
                volume.group.is_none() && volume.rules.topologies.is_empty() && volume.rules.pool_selector.is_empty();
            assert!(volume.replicas.contains(&index) || !has_space || !is_free, "seed {seed}: {volume:?} is remote");
        }
    }
    assert!(followed > seeds().end, "only {followed} replicas followed their pods");
}

#[test]
fn a_local_replica_leaves_for_usage_only_if_its_pool_is_nearly_full_and_does_not_return() {
    for (locality, gib, moves) in [
        (DataLocality::Off, 30, 1),
        (DataLocality::Follow, 30, 0),
        (DataLocality::Follow, 41, 1),
        (DataLocality::Strict, 41, 0),
    ] {
        let volume = Volume { locality, data_bytes: gib * GIB, ..following(&[0], 0) };
        assert_eq!(World::new(pools(&["", ""]), vec![volume; 2]).rebalance(9).len(), moves, "{locality:?} {gib}");
    }
}

#[test]
fn spreading_moves_the_other_clones_away_from_those_that_follow_their_pods() {
    let clone = |volume: Volume| Volume { group: Some("clones".into()), mobility: Mobility::ForRules, ..volume };
    let volumes = [following(&[0], 0), following(&[1], 0), volume(&[0])].map(clone);
    let mut world = World::new(pools(&["", "", ""]), volumes.to_vec());
    assert_eq!(world.rebalance(9).len(), 2);
    assert_eq!([0, 1, 2].map(|index| world.volumes[index].replicas[0]), [0, 0, 2]);
    assert!((0..3).all(|index| world.layout().violation(index).is_none()));
}

#[test]
fn a_replica_follows_only_between_idle_pools_and_without_rebalancing_only_if_it_is_strict() {
    let mut world = World::new(pools(&["", ""]), vec![following(&[0], 1)]);
    let expected = Some(Proposal { volume: 0, from: 0, to: 1, reason: Reason::Locality });
    assert_eq!((next_move(&world.layout()), next_strict_move(&world.layout())), (expected, None));
    world.volumes[0].locality = DataLocality::Strict;
    assert_eq!(next_strict_move(&world.layout()), expected);
    world.pools[1].busy = true;
    assert_eq!(next_move(&world.layout()), None);
}
