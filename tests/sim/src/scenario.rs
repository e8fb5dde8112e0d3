//! One seed: a drill, random faults under load, recovery, and a comparison of all replicas.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::Ordering;
use std::time::Duration;

use ballast_replica::planted::{RarePath, Safeguard};

use crate::volume::COMPARED;
use crate::world::{Layout, World};
use crate::{admin, drills, faults, joint, liveness, rewind, verify};

const ROUNDS: usize = 7;

/// Like a [`RarePath`], but in the controller: a voter led its group after its object was dropped.
#[derive(Debug)]
pub(crate) struct DroppedLeader;

/// A drill that aims at one rare situation: its name, and a function that returns whether it got there.
pub(crate) type Aimed = (&'static str, fn(&mut World) -> bool);

pub(crate) const DAMAGED_ENTRY: Aimed = ("DamagedEntry", |world| {
    drills::damage_uncommitted_entries(world, 0);
    RarePath::SentDamagedEntry.was_reached()
});
pub(crate) const STALLED_STREAM: Aimed = ("StalledStream", |world| {
    drills::revert_behind_a_stalled_stream(world, 0);
    RarePath::StreamOutlivedPurge.was_reached()
});
pub(crate) const OPPOSITE_SIDES: Aimed = ("OppositeSides", joint::end_on_opposite_sides);

/// Runs the drill of this name. Panics at a violation, and returns whether the drill got there.
pub(crate) fn aim_at(seed: u64, name: &str) -> bool {
    let drills = [DAMAGED_ENTRY, STALLED_STREAM, OPPOSITE_SIDES];
    let (_, drill) = drills.into_iter().find(|(known, _)| *known == name).expect("no such drill");
    let layout = Layout { replicas: 3, grace: Duration::from_secs(300), reads_may_fail: true };
    let mut world = World::with_layout(seed, Some(layout));
    world.recover();
    let has_reached = drill(&mut world);
    verify::compare_replicas(&mut world);
    has_reached
}

/// Panics at a violation. The summary is the same for each run of a seed.
pub(crate) fn run(seed: u64, rewinds: bool) -> String {
    // The pools must be safe by themselves, because a target that is old or has just started has no receipt.
    if !seed.is_multiple_of(4) {
        Safeguard::Receipts.disable();
    }
    let mut world = World::new(seed);
    world.has_wall_clock = rewinds;
    if world.random.percent(15) {
        let founders: Vec<usize> = (0..world.nodes.len()).rev().take(world.volumes[0].controller.wanted).collect();
        let second = world.add_volume(&founders, None);
        world.start_client(second, false);
    }
    world.recover();
    if rewinds {
        rewind::begin(&mut world);
    }
    let image = world.bad_disk.map(|node| world.nodes[node].disks.copy());
    let mut pause = 0;
    match (world.random.below(16), world.bad_disk) {
        (0..5, _) => pause = liveness::survive_one_fault(&mut world),
        (5, _) => liveness::fail_over_to_a_standby(&mut world),
        (6, _) => admin::clone_main(&mut world),
        (7..9, _) => drills::lose_the_only_durable_copy(&mut world),
        (9..11, Some(node)) => drills::damage_the_last_batch(&mut world, node),
        (11..13, Some(node)) => drills::revert_the_only_other_copy(&mut world, node, false),
        (13..15, Some(node)) => drills::rot_beside_a_stale_copy(&mut world, node),
        (15, Some(node)) => drills::revert_while_all_are_down(&mut world, node),
        (15, None) => drills::drop_the_leaders_object(&mut world),
        _ => {}
    }
    for _ in 0..ROUNDS {
        if rewinds {
            rewind::administer(&mut world);
        }
        admin::administer(&mut world);
        faults::inject(&mut world);
        // A rebuild that starts brings the next fault forward, so that it is often hit.
        let (millis, soon, was) = (world.random.below(5000), world.random.below(600), world.rebuilding());
        if world.run(millis, |world| world.rebuilding().is_some_and(|node| Some(node) != was)) {
            world.wait(soon);
        }
    }
    world.recover();
    if let Some((node, image)) = world.bad_disk.zip(image).filter(|_| world.random.percent(30)) {
        drills::restore_an_old_image(&mut world, node, image);
    }
    if rewinds {
        rewind::end(&mut world);
    }
    let aligned = rewinds && rewind::await_alignment(&mut world);
    let lost = verify::compare_replicas(&mut world);
    let (pins, seconds) = (rewind::check_pins(&world), COMPARED.load(Ordering::Relaxed));
    let mut hash = DefaultHasher::new();
    world.volumes.iter().for_each(|volume| volume.history.lock().unwrap().hash(&mut hash));
    let (now, writes, rebuilt) = (world.now, world.volumes[0].acknowledged(), world.has_rebuilt);
    let met_dropped_leader = world.volumes.iter().any(|volume| volume.controller.met_dropped_leader);
    verify::delete_everything(&mut world);
    let moved = crate::node::RELOCATED.load(Ordering::Relaxed) > 0;
    let paths = [RarePath::StreamOutlivedPurge, RarePath::SentDamagedEntry].into_iter();
    let mut rare: Vec<_> = paths.filter(|path| path.was_reached()).map(|path| format!("{path:?}")).collect();
    rare.extend(met_dropped_leader.then(|| format!("{DroppedLeader:?}")));
    format!(
        "{now} ms, writes: {writes}, rebuilt: {rebuilt}, moved: {moved}, lost: {lost}, pause: {pause}, \
         seconds: {seconds}, pins: {pins}, aligned: {aligned}, rare: {rare:?}, history: {:x}",
        hash.finish()
    )
}
