//! A standby never goes back after the source's clock did, and a promotion notices the backups that it cannot read.

use std::time::{Duration, Instant};

use ballast_backup::volume::Source as _;
use ballast_backup::{CreateRequest, Segment};
use ballast_standby::internal::newer_state;
use ballast_standby::{Cause, Volume};

use crate::world::{LINKS, Misdated, NEVER, World, checkpoints, flip, origin, settings, ship_once, until};

/// Outlasts the follower's preference for its journal, and several listings.
const MANY_POLLS: Duration = Duration::from_secs(2);

async fn newer(world: &World, volumes: &[Volume]) -> Result<Option<u64>, Cause> {
    newer_state(&settings(world.path(LINKS[1])), volumes, &[origin("disk0.".into())]).await.map_err(|it| it.cause())
}

/// Ships until a new journal has a segment, and returns its last one.
async fn ship_a_journal(world: &World) -> Segment {
    let (earlier, shipper) = (checkpoints(world).await.len(), world.ship(50, NEVER, NEVER));
    until("a checkpoint exists", async || checkpoints(world).await.len() > earlier).await;
    let newest = checkpoints(world).await.into_iter().max_by_key(|it| it.snapshot.taken_ms).unwrap();
    let start = newest.journal().unwrap();
    until("a segment exists", async || world.repository.segment(start.next()).await.unwrap().is_some()).await;
    drop(shipper);
    tokio::time::sleep(Duration::from_millis(300)).await;
    world.repository.last_segment(start).await.unwrap().unwrap()
}

/// Repeats a segment without changes, under another date.
async fn append(world: &World, last: &Segment, taken_ms: u64) -> Segment {
    let segment = Segment::new(last.position.next(), taken_ms, false, last.volumes.clone());
    world.repository.append(&segment).await.unwrap();
    segment
}

async fn stays_at(world: &World, volumes: &[Volume], instant_ms: u64) {
    world.wait(volumes, |status| status.newest_ms == Some(instant_ms)).await;
    let began = Instant::now();
    while began.elapsed() < MANY_POLLS {
        assert_eq!(world.status(volumes).await.newest_ms, Some(instant_ms));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_backup_from_a_fast_clock_does_not_replace_the_later_segments() {
    let world = World::new(1).await;
    let last = ship_a_journal(&world).await;
    let volumes = world.standby().await;
    let follower = world.follow(&volumes, None);
    world.reach(&volumes, last.taken_ms).await;
    drop(follower);

    let source = world.here.source(&world.sources[0], world.here.snapshot(&world.sources[0]).await).await;
    let mut info = source.info().clone();
    info.taken_ms = last.taken_ms + 10_000;
    let request = CreateRequest::new("disk0.ahead".parse().unwrap());
    world.repository.create(&request, &Misdated(source, info), &|_| {}).await.unwrap();
    let fast = append(&world, &last, last.taken_ms + 11_000).await;
    let corrected = append(&world, &fast, last.taken_ms + 1).await;
    for _run in 0..2 {
        let _follower = world.follow(&volumes, None);
        stays_at(&world, &volumes, corrected.taken_ms).await;
        // The backup could also have been taken after the correction, so it is not ignored silently.
        assert_eq!(newer(&world, &volumes).await, Err(Cause::Clock));
        world.stall(&volumes, Cause::Clock).await;
    }
    let passed = append(&world, &corrected, last.taken_ms + 12_000).await;
    let _follower = world.follow(&volumes, None);
    world.wait(&volumes, |status| status.newest_ms == Some(passed.taken_ms) && status.problem.is_none()).await;
    assert_eq!(newer(&world, &volumes).await, Ok(None));
}

#[tokio::test]
async fn a_standby_does_not_return_to_an_earlier_journal() {
    let world = World::new(1).await;
    let first = ship_once(&world).await.unwrap();
    let last = ship_a_journal(&world).await;
    let volumes = world.standby().await;
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, last.taken_ms).await;
    let corrected = append(&world, &last, first.snapshot.taken_ms - 60_000).await;
    stays_at(&world, &volumes, corrected.taken_ms).await;
    assert_eq!(newer(&world, &volumes).await, Ok(None));
}

#[tokio::test]
async fn a_damaged_backup_after_the_end_of_the_journal_is_noticed() {
    let world = World::new(1).await;
    let earlier = world.back_up().await.remove(0);
    let last = ship_a_journal(&world).await;
    let volumes = world.standby().await;
    let follower = world.follow(&volumes, None);
    world.reach(&volumes, last.taken_ms).await;
    drop(follower);
    let damage = |name| flip(&world.path(&format!("repository/backups/{name}")));
    damage(earlier.name);
    assert_eq!(newer(&world, &volumes).await, Ok(None));

    // Its name sorts after those of the checkpoints, as a later date would.
    let request = CreateRequest::new("disk0.later".parse().unwrap());
    let source = world.here.source(&world.sources[0], world.here.snapshot(&world.sources[0]).await).await;
    damage(world.repository.create(&request, &source, &|_| {}).await.unwrap().backup.name);
    assert_eq!(newer(&world, &volumes).await, Err(Cause::Damaged));
}
