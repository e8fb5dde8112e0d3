use super::*;

pub(crate) const GIB: u64 = 1 << 30;

/// An empty pool of 100 GiB, on its own node in `rack`.
pub(crate) fn pool(number: usize, rack: &str) -> Pool {
    Pool {
        name: format!("p{number}"),
        node: format!("n{number}"),
        node_labels: [(String::from("rack"), rack.to_owned())].into(),
        capacity_bytes: 100 * GIB,
        writable_bytes: 85 * GIB,
        ..Pool::default()
    }
}

pub(crate) fn pools(racks: &[&str]) -> Vec<Pool> {
    racks.iter().enumerate().map(|(number, rack)| pool(number, rack)).collect()
}

/// A volume that prefers different racks.
pub(crate) fn volume(replicas: &[usize]) -> Volume {
    let mut volume =
        Volume { replicas: replicas.to_vec(), size_bytes: 40 * GIB, mobility: Mobility::Free, ..Volume::default() };
    volume.rules.failure_domain = Some(String::from("rack"));
    volume
}

/// A volume whose pod has settled on the node of `pool`.
pub(crate) fn following(replicas: &[usize], pool: usize) -> Volume {
    let preferred_node = Some(format!("n{pool}"));
    Volume { preferred_node, locality: DataLocality::Follow, wants_local_replica: true, ..volume(replicas) }
}

fn place(pools: &[Pool], volumes: &[Volume], count: usize) -> Result<Vec<usize>, Shortage> {
    Layout::new(pools.to_vec(), volumes.to_vec()).place(0, count, Purpose::Data, |_| true)
}

fn obstacles(result: Result<Vec<usize>, Shortage>) -> Vec<(Obstacle, String)> {
    result.unwrap_err().obstacles.into_iter().map(|(obstacle, pools)| (obstacle, pools.join(" "))).collect()
}

#[test]
fn a_replacement_may_use_the_domain_of_the_replica_that_leaves() {
    let mut pools = pools(&["a", "b", "c", "a", "c"]);
    pools[4].used_bytes = 50 * GIB;
    let moving = Volume { leaving: vec![2], ..volume(&[0, 1]) };
    assert_eq!(place(&pools, &[moving], 1), Ok(vec![4]));
}

#[test]
fn a_required_domain_is_never_shared_and_the_shortage_names_the_pools() {
    let pools = pools(&["a", "a", "b", ""]);
    let mut new = volume(&[]);
    assert_eq!(place(&pools, &[new.clone()], 4).unwrap().len(), 4);
    new.rules.domain_required = true;
    assert_eq!(place(&pools, &[new.clone()], 2), Ok(vec![0, 2]));
    let refused = obstacles(place(&pools, &[new], 3));
    assert_eq!(refused, [(Obstacle::NoDomain, "p3".into()), (Obstacle::SameDomain, "p1".into())]);
}

#[test]
fn a_preferred_group_member_respects_a_required_one() {
    let member = |replicas, group_required| Volume { group: Some("db".into()), group_required, ..volume(replicas) };
    let pools = pools(&["a"]);
    assert_eq!(place(&pools, &[member(&[], false), member(&[0], false)], 1), Ok(vec![0]));
    for (new, old) in [(true, false), (false, true)] {
        let refused = obstacles(place(&pools, &[member(&[], new), member(&[0], old)], 1));
        assert_eq!(refused, [(Obstacle::AntiAffinity, "p0".into())]);
    }
}

#[test]
fn a_replica_must_fit_in_data_and_in_size() {
    let mut pools = pools(&["a", "b"]);
    (pools[0].writable_bytes, pools[1].provisioning_percent) = (GIB, Some(79));
    let volumes = [Volume { data_bytes: 2 * GIB, ..volume(&[]) }, volume(&[1])];
    let refused = obstacles(place(&pools, &volumes, 1));
    assert_eq!(refused, [(Obstacle::Full, "p0".into()), (Obstacle::OverProvisioned, "p1".into())]);
    pools[1].provisioning_percent = Some(80);
    assert_eq!(place(&pools, &volumes, 1), Ok(vec![1]));
}

#[test]
fn history_yields_only_if_no_pool_has_space_for_it() {
    let mut pools = pools(&["a", "a", "b"]);
    let volumes = [Volume { data_bytes: 4 * GIB, history_bytes: 3 * GIB, ..volume(&[0]) }];
    pools[2].writable_bytes = 2 * GIB;
    assert_eq!(place(&pools, &volumes, 1), Ok(vec![1]));
    pools[1].writable_bytes = GIB;
    assert_eq!(place(&pools, &volumes, 1), Ok(vec![2]));
}

#[test]
fn a_witness_and_a_clone_may_start_outside_the_allowed_topologies() {
    let mut restricted = volume(&[]);
    restricted.rules.topologies = vec![[("rack".into(), vec!["z".into()])].into()];
    let layout = Layout::new(pools(&["a"]), vec![restricted]);
    let place = |purpose| layout.place(0, 1, purpose, |_| true);
    assert_eq!(obstacles(place(Purpose::Data)), [(Obstacle::Topology, "p0".into())]);
    assert_eq!((place(Purpose::Witness), place(Purpose::Clone)), (Ok(vec![0]), Ok(vec![0])));
}

#[test]
fn scaling_down_keeps_the_spread() {
    let layout = Layout::new(pools(&["a", "a", "b", "b"]), vec![volume(&[0, 1, 2, 3])]);
    assert_eq!(layout.surplus(0, 2), [3, 1]);
}

#[test]
fn a_preference_is_violated_only_if_a_better_pool_exists() {
    let violation = |pools: Vec<Pool>, domain_required| {
        let mut crowded = volume(&[0, 1]);
        crowded.rules.domain_required = domain_required;
        Layout::new(pools, vec![crowded]).violation(0).map(|violation| (violation.obstacle, violation.required))
    };
    assert_eq!(violation(pools(&["a", "a", "a"]), false), None);
    assert_eq!(violation(pools(&["a", "a", "a"]), true), Some((Obstacle::SameDomain, true)));
    let mut pools = pools(&["a", "a", "b"]);
    pools[2].availability = Availability::Unreachable;
    assert_eq!(violation(pools, false), Some((Obstacle::SameDomain, false)));
}
