//! Planned switchovers, the way back, and idle standbys.

use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::control::PauseRequest;
use ballast_api::rewind::MAX_PAUSE_MS;
use ballast_backup::volume::BLOCK;
use ballast_client::BlockDevice as _;
use ballast_standby::internal::{Control, catch_up, newer_state, ship_until};
use ballast_standby::{self as standby, Cause, ShipOptions, Shipment, Volume, now_ms};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::world::{BLOCKS, LINKS, NEVER, World, flip, follow, follow_every, origin, settings, ship_once, until};

async fn ship_final(world: &World) {
    let (settings, shipments, options) = world.shipping(NEVER, NEVER, NEVER);
    let control = watch::channel(Control::new(true, true)).1;
    Box::pin(ship_until(&settings, &shipments, &options, &|_| {}, control)).await.unwrap();
}

#[tokio::test]
async fn a_state_is_final_only_until_the_source_is_written_or_shipped_again() {
    let mut world = World::new(2).await;
    let volumes = world.standby().await;
    let _follower = world.follow(&volumes, None);
    world.write(0..4).await;
    ship_final(&world).await;
    world.wait(&volumes, |status| status.is_final).await;
    assert_eq!(world.version_of(&world.shown(&volumes).await.0), Some(world.last_version()));
    ship_once(&world).await.unwrap();
    world.wait(&volumes, |status| !status.is_final).await;

    let ((settings, shipments, options), (_never, control)) =
        (world.shipping(50, NEVER, NEVER), watch::channel(Control::new(false, true)));
    let shipper = tokio::spawn(async move { ship_until(&settings, &shipments, &options, &|_| {}, control).await });
    world.wait(&volumes, |status| status.is_final).await;
    world.write(0..1).await;
    world.reach(&volumes, now_ms() + 500).await;
    assert!(!world.status(&volumes).await.is_final);
    shipper.abort();
}

#[tokio::test]
async fn a_final_upload_outwaits_the_pause_of_a_killed_group_snapshot() {
    let world = World::new(2).await;
    ship_once(&world).await.unwrap();
    let (volume, snapshot) = (world.sources[1].id().to_bytes(), SnapshotId::random().to_bytes());
    let pause = PauseRequest { volume, snapshot, limit_ms: MAX_PAUSE_MS, ..PauseRequest::default() };
    until("the volume is paused", async || world.here.control().pause_writes(pause.clone()).await.is_ok()).await;
    ship_final(&world).await;
    assert_eq!(world.repository.names().await.unwrap().len(), 4);
}

/// A standby with a final state, whose follower has stopped.
async fn abandoned_switchover() -> (World, Vec<Volume>) {
    let mut world = World::new(1).await;
    world.write(0..4).await;
    ship_final(&world).await;
    let volumes = world.standby().await;
    let _follower = world.follow(&volumes, None);
    world.wait(&volumes, |status| status.is_final).await;
    assert_eq!(newer(&world, &volumes).await, Ok(None));
    (world, volumes)
}

async fn newer(world: &World, volumes: &[Volume]) -> Result<Option<u64>, Cause> {
    newer_state(&settings(world.path(LINKS[1])), volumes, &[origin("disk0.".into())]).await.map_err(|it| it.cause())
}

/// Both a promotion's own check and a running follower must object.
async fn expect_doubt(world: &World, volumes: &[Volume], cause: Cause) {
    assert_eq!(newer(world, volumes).await, Err(cause));
    let _follower = world.follow(volumes, None);
    world.stall(volumes, cause).await;
}

#[tokio::test]
async fn a_final_state_is_doubted_beside_a_later_upload_that_cannot_be_followed() {
    let (mut world, volumes) = abandoned_switchover().await;
    world.sources[0] = world.here.create(BLOCKS).await;
    ship_final(&world).await;
    expect_doubt(&world, &volumes, Cause::SourceReplaced).await;

    let (world, volumes) = abandoned_switchover().await;
    // The names of checkpoints have the second.
    sleep(Duration::from_secs(1)).await;
    let later = ship_once(&world).await.unwrap();
    flip(&world.path(&format!("repository/backups/{}", later.name)));
    expect_doubt(&world, &volumes, Cause::Damaged).await;

    let (world, volumes) = abandoned_switchover().await;
    world.misdate(&ship_once(&world).await.unwrap(), 3_600_000).await;
    expect_doubt(&world, &volumes, Cause::Clock).await;
}

#[tokio::test]
async fn a_source_without_its_snapshots_replaces_a_final_state_despite_a_slow_clock() {
    let (mut world, volumes) = abandoned_switchover().await;
    standby::retain_streams(&world.sources[0], &[]).await.unwrap();
    world.write(4..8).await;
    world.misdate(&ship_once(&world).await.unwrap(), -3_600_000).await;
    assert!(newer(&world, &volumes).await.unwrap().is_some());
    let _follower = world.follow(&volumes, None);
    world.wait(&volumes, |status| !status.is_final).await;
    assert_eq!(world.version_of(&world.shown(&volumes).await.0), Some(world.last_version()));
}

/// Returns the bytes that the first site has downloaded.
async fn fail_back(is_seed_changed: bool) -> u64 {
    let mut world = World::new(1).await;
    world.write(0..BLOCKS).await;
    ship_final(&world).await;
    let promoted = world.standby().await;
    let follower = world.follow(&promoted, None);
    world.wait(&promoted, |status| status.is_final).await;
    drop(follower);
    world.promote(&promoted, None).await;
    standby::forget_promotion(&promoted).await.unwrap();
    let target = world.there.target(&promoted[0]).await;
    target.write(BLOCK, vec![7; BLOCK as usize].into(), true).await.unwrap();
    target.unmap(8 * BLOCK, BLOCK).await.unwrap();
    if is_seed_changed {
        world.write(20..21).await;
    }

    let (shipments, options) = ([Shipment::new(promoted[0].clone(), "back.".into())], ShipOptions::new("back".into()));
    let control = watch::channel(Control::new(true, true)).1;
    Box::pin(ship_until(&settings(world.path("second")), &shipments, &options, &|_| {}, control)).await.unwrap();
    assert!(world.there.snapshot_names(&promoted[0]).await.iter().all(|name| !name.contains("promoted")));
    let back: Vec<Volume> = vec![world.here.create(BLOCKS).await];
    let seeded = back[0].clone().with_seed(world.sources[0].clone());
    let follower = follow(settings(world.path("second")), vec![(seeded, origin("back.".into()))], None);
    let downloaded = world.wait(&back, |status| status.is_final).await.traffic.downloaded_bytes;
    drop(follower);
    standby::promote(&back, None).await.unwrap();
    assert_eq!(world.here.live_image(&back[0]).await, world.there.live_image(&promoted[0]).await);
    assert!(world.here.snapshot_names(&world.sources[0]).await.iter().all(|name| !name.contains("seed")));
    downloaded
}

#[tokio::test]
async fn failing_back_downloads_only_the_changes_unless_the_seed_has_changed() {
    assert!(fail_back(false).await < BLOCKS * BLOCK / 8);
    assert!(fail_back(true).await > BLOCKS * BLOCK * 7 / 8);
}

#[tokio::test]
async fn an_idle_follower_catches_up_before_a_promotion() {
    let mut world = World::new(1).await;
    ship_once(&world).await.unwrap();
    let (volumes, site) = (world.standby().await, settings(world.path(LINKS[1])));
    let _follower = follow_every(10, site.clone(), vec![(volumes[0].clone(), origin("disk0.".into()))], None);
    world.reach(&volumes, 0).await;
    // Only an idle follower saves its counters without a step.
    let (first, began) = (world.status(&volumes).await.traffic, now_ms());
    world.wait(&volumes, |status| status.traffic != first && now_ms() > began + 3500).await;
    let (before, since) = (site.traffic().requests(), now_ms());
    sleep(Duration::from_millis(1200)).await;
    assert!(site.traffic().requests() - before <= 3 * (1 + (now_ms() - since) / 600));

    world.write(0..4).await;
    let written = ship_once(&world).await.unwrap().snapshot.taken_ms;
    assert!(catch_up(&volumes).await.unwrap());
    assert_eq!(world.status(&volumes).await.newest_ms, Some(written));
}
