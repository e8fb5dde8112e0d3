//! One seed: a drill, random faults under load, recovery, and a comparison of all replicas.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::Ordering;
use std::time::Duration;

use ballast_replica::planted::{RarePath, Safeguard};

use crate::volume::COMPARED;
use crate::world::{Layout, World};
use crate::{admin, drills, faults, joint, liveness, rewind, verify};

const ROUNDS: usize = 7;

/// The number of drills that a seed can begin with.
const DRILLS: u64 = 16;
pub(crate) const STANDBY: u64 = 5;
pub(crate) const LOST_COPY: u64 = 7;
pub(crate) const DAMAGED_BATCH: u64 = 9;
pub(crate) const REVERTED_COPY: u64 = 11;
pub(crate) const STALE_COPY: u64 = 13;
/// On a bad disk, this is another drill.
pub(crate) const DROPPED_LEADER: u64 = 15;
/// Seeds that are a multiple of this keep the receipts of targets.
const RECEIPTS: u64 = 4;

/// The drill follows from the seed alone, so that a change to the product does not give the seed another one.
fn drill_of(seed: u64) -> u64 {
    seed / RECEIPTS % DRILLS
}

/// The seeds that begin with this drill.
pub(crate) fn seeds_of(drill: u64) -> impl Iterator<Item = u64> {
    (0..).filter(move |seed| drill_of(*seed) == drill)
}

/// A drill that aims at one rare situation: its name, and a function that returns whether it got there.
pub(crate) type Aimed = (&'static str, fn(&mut World) -> bool);

pub(crate) const DAMAGED_ENTRY: Aimed = ("DamagedEntry", |world| {
    drills::damage_uncommitted_entries(world, 0);
    RarePath::SentDamagedEntry.was_reached()
});
pub(crate) const STALLED_STREAM: Aimed = ("StalledStream", |world| {
    world.has_rebuilt = false;
    drills::revert_behind_a_stalled_stream(world, 0);
    world.has_rebuilt
});
pub(crate) const SHED_POINTS: Aimed = ("ShedPoints", rewind::shed_before_the_window_ends);
pub(crate) const OPPOSITE_SIDES: Aimed = ("OppositeSides", joint::end_on_opposite_sides);
pub(crate) const STORED_STAMPS: Aimed = ("StoredStamps", |world| {
    drills::restore_a_majority_beside_stored_stamps(world);
    true
});
pub(crate) const REBUILT_CLONE: Aimed = ("RebuiltClone", drills::rebuild_a_clone);

/// Runs the drill of this name. Panics at a violation, and returns whether the drill got there.
pub(crate) fn aim_at(seed: u64, name: &str) -> bool {
    let drills = [DAMAGED_ENTRY, STALLED_STREAM, SHED_POINTS, OPPOSITE_SIDES, STORED_STAMPS, REBUILT_CLONE];
    let (_, drill) = drills.into_iter().find(|(known, _)| *known == name).expect("no such drill");
    let layout = Layout { replicas: 3, grace: Duration::from_secs(300), reads_may_fail: true };
    let mut world = World::with_layout(seed, Some(layout));
    world.recover();
    let has_reached = drill(&mut world);
    verify::compare_replicas(&mut world);
    verify::delete_everything(&mut world);
    has_reached
}

/// Panics at a violation. The summary is the same for each run of a seed.
pub(crate) fn run(seed: u64, rewinds: bool) -> String {
    // The pools must be safe by themselves, because a target that is old or has just started has no receipt.
    if !seed.is_multiple_of(RECEIPTS) {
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
    match (drill_of(seed), world.bad_disk) {
        (0..STANDBY, _) => pause = liveness::survive_one_fault(&mut world),
        (STANDBY, _) => liveness::fail_over_to_a_standby(&mut world),
        (6, _) => admin::clone_main(&mut world),
        (LOST_COPY..DAMAGED_BATCH, _) => drills::lose_the_only_durable_copy(&mut world),
        (DAMAGED_BATCH..REVERTED_COPY, Some(node)) => drills::damage_the_last_batch(&mut world, node),
        (REVERTED_COPY..STALE_COPY, Some(node)) => drills::revert_the_only_other_copy(&mut world, node, false),
        (STALE_COPY..DROPPED_LEADER, Some(node)) => drills::rot_beside_a_stale_copy(&mut world, node),
        (DROPPED_LEADER, Some(node)) => drills::revert_while_all_are_down(&mut world, node),
        (DROPPED_LEADER, None) => drills::drop_the_leaders_object(&mut world),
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
    let (nodes, sent_damage) = (world.nodes.len(), RarePath::SentDamagedEntry.was_reached());
    format!(
        "{now} ms, writes: {writes}, rebuilt: {rebuilt}, moved: {moved}, lost: {lost}, pause: {pause}, \
         seconds: {seconds}, pins: {pins}, aligned: {aligned}, nodes: {nodes}, dropped leader: {met_dropped_leader}, \
         sent damage: {sent_damage}, history: {:x}",
        hash.finish()
    )
}
