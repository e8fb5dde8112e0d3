use ballast_api::ReplicaId;

use super::*;

fn pool(n: u8) -> PoolId {
    PoolId::from_bytes([n; 16])
}

fn id(n: u8) -> VolumeId {
    VolumeId::from_bytes([n; 16])
}

fn members() -> Vec<Member> {
    (1..=3).map(|n| Member { replica: ReplicaId(n), pool: pool(n as u8) }).collect()
}

fn volume(n: u8, name: &str, phase: Phase) -> Volume {
    Volume {
        id: id(n),
        name: name.parse().unwrap(),
        blocks: 256,
        members: members(),
        phase,
        origin: None,
        repair: Default::default(),
    }
}

fn table(volumes: &[Volume]) -> Table {
    Table { volumes: volumes.iter().map(|v| (v.id, v.clone())).collect(), ..Table::default() }
}

fn replica(n: u8, name: &str, formed: bool) -> FoundReplica {
    FoundReplica {
        volume: id(n),
        name: name.to_owned(),
        blocks: 256,
        members: members(),
        voters: roster(&members(), Position::default()),
        formed,
        origin: None,
        position: Position::default(),
    }
}

/// Scans of the pools `1..`, each with the replicas given for it.
fn scans(replicas: &[&[FoundReplica]]) -> Vec<PoolScan> {
    (1u8..).zip(replicas).map(|(n, found)| PoolScan { pool: pool(n), replicas: found.to_vec() }).collect()
}

#[test]
fn the_plan_is_empty_when_table_and_pools_agree() {
    let demo = &[replica(1, "demo", true)];
    let plan = reconcile(&table(&[volume(1, "demo", Phase::Ready)]), &scans(&[demo, demo, demo]));
    assert_eq!(plan, Plan::default());
}

#[test]
fn a_deleted_volume_that_was_adopted_first_gives_its_name_back() {
    let (remnant, live) = (&[replica(1, "v", true)], &[replica(2, "v", true)]);
    let mut known = Table::default();
    let mut names_after = |replicas: &[&[FoundReplica]]| {
        let plan = reconcile(&known, &scans(replicas));
        known.adopted.extend(plan.changed.iter().map(|volume| volume.id));
        known.volumes.extend(plan.changed.into_iter().map(|volume| (volume.id, volume)));
        Vec::from_iter(known.volumes.values().map(|volume| volume.name.to_string()))
    };
    assert_eq!(names_after(&[remnant]), ["v"]);
    assert_eq!(names_after(&[remnant, live]), ["v", "v-02020202"], "either may be the deleted one");
    for _ in 0..2 {
        assert_eq!(names_after(&[remnant, live, live]), ["v-01010101", "v"]);
    }
}

#[test]
fn a_deleted_volume_in_restored_pools_does_not_take_a_recorded_name() {
    let (deleted, live) = (&[replica(1, "v", true)], &[replica(2, "v", true)]);
    let plan = reconcile(&table(&[volume(2, "v", Phase::Ready)]), &scans(&[deleted, deleted, live]));
    assert_eq!(Vec::from_iter(plan.changed.iter().map(|it| (it.id, it.name.as_str()))), [(id(1), "v-01010101")]);
}

#[test]
fn a_lost_registry_is_rebuilt_from_the_pools() {
    let demo = &[replica(1, "demo", true)];
    let plan = reconcile(&Table::default(), &scans(&[demo, demo, demo]));
    assert_eq!(plan.changed, [volume(1, "demo", Phase::Ready)]);
    assert!(plan.actions.is_empty() && plan.removed.is_empty());
    // A single pool is enough to recover the volume.
    assert_eq!(reconcile(&Table::default(), &scans(&[demo])), plan);
}

#[test]
fn a_missing_replica_of_a_formed_group_is_never_recreated() {
    let demo = &[replica(1, "demo", true)];
    for known in [table(&[]), table(&[volume(1, "demo", Phase::Ready)]), table(&[volume(1, "demo", Phase::Creating)])] {
        let plan = reconcile(&known, &scans(&[demo, demo, &[]]));
        assert!(plan.actions.is_empty(), "{plan:?}");
    }
}

#[test]
fn a_half_created_volume_is_completed_when_all_pools_respond() {
    let demo = &[replica(1, "demo", false)];
    let complete =
        |missing: &[u8]| Action::Complete { volume: id(1), missing: missing.iter().map(|n| pool(*n)).collect() };
    for known in [table(&[]), table(&[volume(1, "demo", Phase::Creating)])] {
        assert_eq!(reconcile(&known, &scans(&[demo, &[], &[]])).actions, [complete(&[2, 3])]);
        assert_eq!(reconcile(&known, &scans(&[demo, demo, demo])).actions, [complete(&[])]);
        // Pool 3 is down, and may hold a replica that has voted.
        assert!(reconcile(&known, &scans(&[demo, demo])).actions.is_empty());
    }
    // The crash happened before the first replica was created.
    let known = table(&[volume(1, "demo", Phase::Creating)]);
    assert_eq!(reconcile(&known, &scans(&[&[], &[], &[]])).actions, [complete(&[1, 2, 3])]);
}

#[test]
fn a_creating_volume_with_a_formed_group_becomes_ready() {
    let known = table(&[volume(1, "demo", Phase::Creating)]);
    let plan = reconcile(&known, &scans(&[&[replica(1, "demo", false)], &[replica(1, "demo", true)]]));
    assert_eq!(plan.changed, [volume(1, "demo", Phase::Ready)]);
    assert!(plan.actions.is_empty());
}

#[test]
fn a_tombstone_stays_until_every_replica_is_gone() {
    let known = table(&[volume(1, "demo", Phase::Deleting)]);
    // Pool 3 is down.
    let plan = reconcile(&known, &scans(&[&[replica(1, "demo", true)], &[]]));
    assert_eq!(plan.actions, [Action::Delete { volume: id(1), pool: pool(1) }]);
    assert!(plan.removed.is_empty() && plan.changed.is_empty());
    assert!(reconcile(&known, &scans(&[&[], &[]])).removed.is_empty());
    // Pool 3 responds again, first with the replica and then without it.
    let plan = reconcile(&known, &scans(&[&[], &[], &[replica(1, "demo", true)]]));
    assert_eq!(plan.actions, [Action::Delete { volume: id(1), pool: pool(3) }]);
    assert!(plan.removed.is_empty() && plan.changed.is_empty());
    assert_eq!(reconcile(&known, &scans(&[&[], &[], &[]])).removed, [id(1)]);
}

#[test]
fn nothing_is_deleted_without_a_tombstone() {
    for formed in [false, true] {
        let demo = &[replica(1, "demo", formed)];
        for holders in [scans(&[demo, &[], &[]]), scans(&[demo, demo, demo]), scans(&[demo])] {
            for known in [table(&[]), table(&[volume(1, "demo", Phase::Ready)])] {
                let plan = reconcile(&known, &holders);
                assert!(!plan.actions.iter().any(|a| matches!(a, Action::Delete { .. })), "{plan:?}");
            }
        }
    }
}

#[test]
fn a_volume_that_no_pool_has_keeps_its_name() {
    let known = table(&[volume(1, "demo", Phase::Ready)]);
    assert_eq!(reconcile(&known, &scans(&[&[], &[], &[]])), Plan::default());
    assert_eq!(reconcile(&known, &scans(&[&[], &[]])), Plan::default());
}

#[test]
fn an_outdated_registry_is_corrected() {
    let mut old = volume(1, "demo", Phase::Ready);
    old.blocks = 1;
    old.members.truncate(1);
    let demo = &[replica(1, "demo", true)];
    let plan = reconcile(&table(&[old]), &scans(&[demo, demo, demo]));
    assert_eq!(plan.changed, [volume(1, "demo", Phase::Ready)]);
}

#[test]
fn an_adopted_volume_with_a_taken_or_invalid_name_is_renamed() {
    let both = &[replica(1, "demo", true), replica(2, "demo", true), replica(3, "Not a label", true)];
    let plan = reconcile(&Table::default(), &scans(&[both]));
    let names: Vec<&str> = plan.changed.iter().map(|v| v.name.as_str()).collect();
    assert_eq!(names, ["demo", "demo-02020202", "03030303-0303-0303-0303-030303030303"]);
    assert_eq!(plan.notes.len(), 2);
    // A tombstone does not reserve its name.
    let plan = reconcile(&table(&[volume(9, "demo", Phase::Deleting)]), &scans(&[&[replica(1, "demo", true)]]));
    assert_eq!(plan.changed[0].name.as_str(), "demo");
}

#[test]
fn a_removed_replica_does_not_restore_old_members() {
    let old = replica(1, "demo", true);
    let new = FoundReplica {
        members: members()[1..].to_vec(),
        position: Position { generation: 0, applied: 9 },
        ..old.clone()
    };
    let (old, new) = (&[old], &[new]);
    for known in [table(&[]), table(&[volume(1, "demo", Phase::Ready)])] {
        let plan = reconcile(&known, &scans(&[old, new, old]));
        assert_eq!(plan.changed[0].members, new[0].members);
        assert_eq!(reconcile(&table(&plan.changed), &scans(&[old])), Plan::default());
    }
}

#[test]
fn a_restored_former_member_never_takes_the_volume_back() {
    let alone = |replica, pool: usize, applied| {
        let members = vec![Member { replica: ballast_api::ReplicaId(replica), ..members()[pool] }];
        let position = Position { generation: 0, applied };
        FoundReplica { voters: roster(&members, position), members, position, ..self::replica(1, "demo", true) }
    };
    // The former member has elected itself often, so its log is the longer one.
    let (stale, real) = (&[alone(1, 0, 90)], &[alone(9, 1, 20)]);
    let without_real = reconcile(&table(&[]), &scans(&[stale])).changed;
    for known in [table(&[]), table(&without_real)] {
        let plan = reconcile(&known, &scans(&[stale, real]));
        assert_eq!(plan.changed[0].members, real[0].members);
        assert_eq!(reconcile(&table(&plan.changed), &scans(&[stale])), Plan::default());
    }
}
