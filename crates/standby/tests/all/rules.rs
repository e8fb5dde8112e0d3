//! Something always restores, order comes from the data, and protection never harms the source.

use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::control::SnapshotRequest;
use ballast_api::control::snapshot_request::Action;
use ballast_backup::internal::Hold;
use ballast_backup::volume::Source as _;
use ballast_backup::{Position, Segment};
use ballast_backup_volume::Revert;
use ballast_client::{BlockDevice as _, RaftVolume};
use ballast_standby::internal::{Control, newer_state, ship_until};
use ballast_standby::{Catalog, Cause, now_ms};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::site::request;
use crate::world::{BLOCKS, LINKS, Misdated, NEVER, World, checkpoints, flip, origin, settings, ship_once, until};

#[tokio::test]
async fn the_last_good_checkpoint_stays_until_a_newer_one_has_been_read_back() {
    let mut world = World::new(1).await;
    world.write(0..32).await;
    let good = ship_once(&world).await.unwrap();
    world.write(0..32).await;
    ship_once(&world).await.unwrap();
    flip(&world.files("data").pop().unwrap());

    let shipper = world.ship(100, NEVER, 0);
    world.shipper_reports(Cause::Damaged).await;
    drop(shipper);
    assert!(world.repository.verify(std::slice::from_ref(&good.name), &|_| {}).await.unwrap()[0].is_ok());

    let _shipper = world.ship(100, 1100, 0);
    until("expiry resumes", async || !world.repository.names().await.unwrap().contains(&good.name)).await;
    let volumes = world.standby().await;
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, 0).await;
    world.drill(&volumes).await;
}

#[tokio::test]
async fn a_shipper_reports_a_manifest_that_keeps_it_from_freeing_space() {
    let world = World::new(1).await;
    let first = ship_once(&world).await.unwrap();
    flip(&world.path(&format!("repository/backups/{}", first.name)));
    let _shipper = world.ship(100, NEVER, 0);
    world.shipper_reports(Cause::Damaged).await;
}

#[tokio::test]
async fn a_held_checkpoint_keeps_its_journal() {
    let world = World::new(1).await;
    let shipper = world.ship(50, NEVER, NEVER);
    until("a segment exists", async || world.files("journal").len() > 1).await;
    drop(shipper);
    let (checkpoint, mut hold) = (checkpoints(&world).await.remove(0), Hold::default());
    let first_segment = async || world.repository.segment(checkpoint.journal().unwrap().next()).await.unwrap();
    world.repository.hold(&mut hold, &checkpoint.snapshot.volume_id).await.unwrap();
    world.repository.delete(&checkpoint.name, &|_| {}).await.unwrap_err();
    assert!(first_segment().await.is_some());
    hold.release().await;
    world.delete(&checkpoint).await;
    assert!(first_segment().await.is_none());
}

#[tokio::test]
async fn a_stop_uploads_the_last_writes_and_a_stopped_standby_knows_that_it_lacks_them() {
    let mut world = World::new(2).await;
    let ((source, shipments, options), (stop, stopping)) =
        (world.shipping(NEVER, NEVER, NEVER), watch::channel(Control::default()));
    let shipper = tokio::spawn(async move { ship_until(&source, &shipments, &options, &|_| {}, stopping).await });
    let volumes = world.standby().await;
    let follower = world.follow(&volumes, None);
    world.reach(&volumes, 0).await;
    drop(follower);
    let (site, origins) = (settings(world.path(LINKS[1])), ["disk0.", "disk1."].map(|it| origin(it.into())));
    assert_eq!(newer_state(&site, &volumes, &origins).await.unwrap(), None);

    world.write(3..9).await;
    let written = now_ms();
    stop.send_replace(Control::new(true, false));
    shipper.await.unwrap().unwrap();
    assert!(newer_state(&site, &volumes, &origins).await.unwrap() >= Some(written));
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, written).await;
    assert!(world.promote(&volumes, None).await >= written);

    world.connect(LINKS[0], false);
    ship_once(&world).await.unwrap_err();
}

#[tokio::test]
async fn a_stopped_standby_notices_a_later_journal_whose_checkpoint_is_missing() {
    let mut world = World::new(1).await;
    ship_once(&world).await.unwrap();
    let volumes = world.standby().await;
    let follower = world.follow(&volumes, None);
    world.reach(&volumes, 0).await;
    drop(follower);

    world.write(3..9).await;
    let ((source, shipments, options), last) = (world.shipping(NEVER, NEVER, NEVER), Control::new(true, true));
    Box::pin(ship_until(&source, &shipments, &options, &|_| {}, watch::channel(last).1)).await.unwrap();
    let newest = checkpoints(&world).await.pop().unwrap();
    std::fs::remove_file(world.path(&format!("repository/backups/{}", newest.name))).unwrap();
    let found = newer_state(&settings(world.path(LINKS[1])), &volumes, &[origin("disk0.".into())]).await;
    assert_eq!(found.map_err(|error| error.cause()), Err(Cause::Damaged));
}

#[tokio::test]
async fn a_source_that_lacks_the_newest_uploads_does_not_replace_them() {
    let mut world = World::new(1).await;
    let before = world.here.snapshot(&world.sources[0]).await;
    let first = ship_once(&world).await.unwrap();
    let user = world.here.snapshot(&world.sources[0]).await;
    // Another machine with the same disks goes on from that checkpoint.
    let mut successor = ballast_backup::CreateRequest::new("disk0.other".parse().unwrap());
    successor.labels.clone_from(&first.labels);
    successor.labels.insert(ballast_backup::JOURNAL_LABEL.into(), Position::start().to_string());
    successor.labels.insert("ballast.ancestry".into(), format!("0 {}", first.journal().unwrap().suffix()));
    world.repository.create(&successor, &world.here.source(&world.sources[0], before).await, &|_| {}).await.unwrap();
    assert_eq!(ship_once(&world).await.unwrap_err().cause(), Cause::Ambiguous);

    // A rollback may have deleted the snapshots of such a journal, and needs no administrator.
    world.write(0..1).await;
    world.here.control().change_snapshot(request(&world.sources[0], Action::Rollback, user)).await.unwrap();
    ship_once(&world).await.unwrap();
}

#[tokio::test]
async fn a_rollback_does_not_make_a_source_forget_its_expired_journals() {
    let world = World::new(1).await;
    let before = world.here.snapshot(&world.sources[0]).await;
    let first = ship_once(&world).await.unwrap();
    ship_once(&world).await.unwrap();
    world.delete(&first).await;
    world.here.control().change_snapshot(request(&world.sources[0], Action::Rollback, before)).await.unwrap();
    let ancestry = ship_once(&world).await.unwrap().labels["ballast.ancestry"].clone();
    assert!(ancestry.contains(&first.journal().unwrap().suffix()), "an image of that time would pass: {ancestry}");
}

#[tokio::test]
async fn the_order_of_journals_overrules_their_dates() {
    let world = World::new(1).await;
    let (mut first, second) = (ship_once(&world).await.unwrap(), ship_once(&world).await.unwrap());
    first.snapshot.taken_ms += 60_000;
    let catalog = Catalog::from_iter([first, second.clone()]);
    assert_eq!(catalog.latest(&[origin("disk0.".into())]).unwrap(), [&second]);
}

#[tokio::test]
async fn a_backup_from_before_a_journal_is_older_whatever_its_date() {
    let world = World::new(1).await;
    let source = world.here.source(&world.sources[0], world.here.snapshot(&world.sources[0]).await).await;
    let mut info = source.info().clone();
    info.taken_ms += 200_000;
    let request = ballast_backup::CreateRequest::new("disk0.ahead".parse().unwrap());
    let ahead = world.repository.create(&request, &Misdated(source, info), &|_| {}).await.unwrap().backup;
    let checkpoint = ship_once(&world).await.unwrap();
    let catalog = Catalog::from_iter([ahead, checkpoint.clone()]);
    assert_eq!(catalog.latest(&[origin("disk0.".into())]).unwrap(), [&checkpoint]);
}

#[tokio::test]
async fn a_name_that_is_used_again_is_read_again() {
    let (world, mut catalog) = (World::new(1).await, Catalog::default());
    let request = ballast_backup::CreateRequest::new("monday".parse().unwrap());
    for _ in 0..2 {
        let source = world.here.source(&world.sources[0], world.here.snapshot(&world.sources[0]).await).await;
        let created = world.repository.create(&request, &source, &|_| {}).await.unwrap().backup;
        catalog.refresh(&world.repository, &[String::new()]).await.unwrap();
        assert_eq!(Vec::from_iter(catalog.backups()), [&created]);
        world.repository.delete(&request.name, &|_| {}).await.unwrap();
    }
}

#[tokio::test]
async fn a_stopped_standby_looks_to_the_end_of_a_later_journal_and_doubts_its_damaged_start() {
    let mut world = World::new(1).await;
    let shipper = world.ship(50, NEVER, NEVER);
    until("a segment exists", async || !world.files("journal").is_empty()).await;
    let (volumes, begun) = (world.standby().await, now_ms());
    let follower = world.follow(&volumes, None);
    world.reach(&volumes, begun).await;
    drop((shipper, follower));
    // Names have whole seconds.
    sleep(Duration::from_millis(1100)).await;

    let ((source, shipments, options), (stop, stopping)) =
        (world.shipping(NEVER, NEVER, NEVER), watch::channel(Control::default()));
    let shipper = tokio::spawn(async move { ship_until(&source, &shipments, &options, &|_| {}, stopping).await });
    until("a second journal exists", async || checkpoints(&world).await.len() == 2).await;
    world.write(0..4).await;
    let written = now_ms();
    stop.send_replace(Control::new(true, false));
    shipper.await.unwrap().unwrap();
    let (site, origins) = (settings(world.path(LINKS[1])), [origin("disk0.".into())]);
    let newer = async || newer_state(&site, &volumes, &origins).await.map_err(|error| error.cause());
    assert!(newer().await.unwrap() >= Some(written));

    let start = checkpoints(&world).await.into_iter().max_by_key(|it| it.snapshot.taken_ms).unwrap();
    flip(&world.path(&format!("repository/backups/{}", start.name)));
    assert_eq!(newer().await, Err(Cause::Damaged));

    let other = World::new(0).await;
    let result = newer_state(&settings(other.path(LINKS[1])), &volumes, &origins).await;
    assert_eq!(result.unwrap_err().cause(), Cause::NoBackup);
}

#[tokio::test]
async fn a_returned_site_stays_ambiguous_after_its_old_checkpoints_have_expired() {
    let mut world = World::new(1).await;
    ship_once(&world).await.unwrap();
    let returned = std::mem::replace(&mut world.sources[0], world.here.create(BLOCKS).await);
    let promoted = ship_once(&world).await.unwrap();
    world.sources[0] = returned;
    let catalog = Catalog::from_iter([promoted, ship_once(&world).await.unwrap()]);
    assert_eq!(catalog.latest(&[origin("disk0.".into())]).unwrap_err().cause(), Cause::Ambiguous);
}

#[tokio::test]
async fn a_standby_shows_why_its_source_cannot_upload() {
    let world = World::new(1).await;
    let volumes = world.standby().await;
    let _processes = (world.ship(50, NEVER, NEVER), world.follow(&volumes, None));
    world.reach(&volumes, 0).await;
    let revert = Revert::begin(world.sources[0].id(), vec![world.here.pool.clone()], [1; 16]).await.unwrap();
    assert!(world.stall(&volumes, Cause::SourceFailing).await.problem.unwrap().message.contains("reverted"));
    revert.finish().await.unwrap();
    world.wait(&volumes, |status| status.problem.is_none()).await;
}

#[tokio::test]
async fn an_overtaken_standby_does_not_read_the_old_runs_again() {
    let mut world = World::new(1).await;
    world.write(0..32).await;
    let volumes = world.standby().await;
    let (_shipper, follower) = (world.ship(100, 1100, 0), world.follow(&volumes, None));
    world.reach(&volumes, now_ms() + 500).await;
    let base = world.files("data").remove(0);
    world.write(40..44).await;
    world.reach(&volumes, now_ms() + 2500).await;
    drop(follower);
    let stopped = now_ms();
    world.change(0, 40..42, true).await;
    world.write(50..54).await;
    until("the journal expires", async || checkpoints(&world).await[0].snapshot.taken_ms > stopped + 3000).await;
    // A whole download would fail.
    flip(&base);
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, now_ms()).await;
    world.promote(&volumes, None).await;
}

#[tokio::test]
async fn the_snapshots_of_a_dead_shipper_yield_to_the_sources_writes() {
    let mut world = World::new(1).await;
    // The pool of the other site is the small one.
    std::mem::swap(&mut world.here, &mut world.there);
    world.sources[0] = world.here.create(16 * 256).await;
    world.targets[0] = world.here.target(&world.sources[0]).await;
    for round in 0..3 {
        for mib in 0..16 {
            world.write(mib * 256..(mib + 1) * 256).await;
        }
        if round == 0 {
            ship_once(&world).await.unwrap();
            assert_eq!(world.here.snapshot_names(&world.sources[0]).await.len(), 1);
            // A pool looks once a second for what could yield.
            sleep(Duration::from_secs(3)).await;
        }
    }
    assert_eq!(world.here.snapshot_names(&world.sources[0]).await, [""; 0]);
}

/// Writes this many MiB, and fails if a write is refused.
async fn fill(target: &RaftVolume, mib: u64, byte: u8) {
    for at in 0..mib {
        target.write(at << 20, vec![byte; 1 << 20].into(), true).await.unwrap();
    }
}

#[tokio::test]
async fn the_older_steps_of_a_standby_yield_to_another_volumes_writes() {
    let mut world = World::new(1).await;
    world.grow(0, 8 * 256).await;
    fill(&world.targets[0], 8, 1).await;
    let volumes = world.standby().await;
    let _processes = (world.ship(100, NEVER, NEVER), world.follow(&volumes, None));
    world.reach(&volumes, now_ms()).await;
    fill(&world.targets[0], 8, 2).await;
    world.reach(&volumes, now_ms()).await;
    // A pool looks once a second for what could yield.
    sleep(Duration::from_secs(3)).await;
    fill(&world.there.target(&world.there.create(14 * 256).await).await, 14, 3).await;
    world.reach(&volumes, now_ms()).await;
}

#[tokio::test]
async fn the_snapshot_of_an_abandoned_seed_yields_to_the_seeds_writes() {
    let world = World::new(1).await;
    let seed = world.there.create(16 * 256).await;
    let target = world.there.target(&seed).await;
    fill(&target, 16, 1).await;
    let id = SnapshotId::random();
    let take = SnapshotRequest { name: format!("standby/seed/{id}"), ..request(&seed, Action::Take, id) };
    world.there.control().change_snapshot(take).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    fill(&target, 16, 2).await;
    assert_eq!(world.there.snapshot_names(&seed).await, [""; 0]);
}

#[tokio::test]
async fn a_shipper_reports_a_checkpoint_that_a_verification_has_found_damaged() {
    let mut world = World::new(1).await;
    world.write(0..32).await;
    let _shipper = world.ship(20, NEVER, NEVER);
    until("a checkpoint exists", async || !checkpoints(&world).await.is_empty()).await;
    flip(&world.files("data")[0]);
    let names = world.repository.names().await.unwrap();
    assert!(!world.repository.verify(&names, &|_| {}).await.unwrap()[0].is_ok());
    world.shipper_reports(Cause::Damaged).await;
}

#[tokio::test]
async fn a_shipper_whose_only_checkpoint_was_deleted_reports_that_and_does_not_stop_cleanly() {
    let world = World::new(1).await;
    let ((source, shipments, options), (stop, stopping)) =
        (world.shipping(20, NEVER, NEVER), watch::channel(Control::default()));
    let (reporter, mut causes) = watch::channel(None);
    let report = move |it: &ballast_standby::Report| _ = reporter.send_replace(it.problem.as_ref().map(|it| it.cause));
    let shipper = tokio::spawn(async move { ship_until(&source, &shipments, &options, &report, stopping).await });
    until("a segment exists", async || !world.files("journal").is_empty()).await;
    let only = checkpoints(&world).await.remove(0);
    std::fs::remove_file(world.path(&format!("repository/backups/{}", only.name))).unwrap();
    until("that is reported", async || *causes.borrow_and_update() == Some(Cause::Damaged)).await;
    stop.send_replace(Control::new(true, false));
    assert_eq!(shipper.await.unwrap().unwrap_err().cause(), Cause::Damaged);
}

#[tokio::test]
async fn a_stopped_standby_looks_past_a_bad_segment_and_past_an_ordinary_backup() {
    for is_backed_up in [false, true] {
        let mut world = World::new(1).await;
        let ((source, shipments, options), (stop, stopping)) =
            (world.shipping(NEVER, NEVER, NEVER), watch::channel(Control::default()));
        let shipper = tokio::spawn(async move { ship_until(&source, &shipments, &options, &|_| {}, stopping).await });
        until("a checkpoint exists", async || !checkpoints(&world).await.is_empty()).await;
        let reached = if is_backed_up { world.back_up().await[0].snapshot.taken_ms } else { 0 };
        let volumes = world.standby().await;
        let follower = world.follow(&volumes, None);
        world.reach(&volumes, reached).await;
        drop(follower);
        world.write(0..4).await;
        stop.send_replace(Control::new(true, false));
        shipper.await.unwrap().unwrap();
        let (site, origins) = (settings(world.path(LINKS[1])), [origin("disk0.".into())]);
        let newer = async || newer_state(&site, &volumes, &origins).await.map_err(|error| error.cause());
        assert!(newer().await.unwrap().is_some());
        flip(&world.files("journal")[0]);
        assert_eq!(newer().await, Err(Cause::Damaged));
        if !is_backed_up {
            world.back_up().await;
            assert!(newer().await.unwrap().is_some(), "an intact backup is newer");
        }
    }
}

#[tokio::test]
async fn a_stopped_standby_knows_of_a_member_that_is_shipped_alone() {
    let mut world = World::new(2).await;
    ship_once(&world).await.unwrap();
    let volumes = world.standby().await;
    let follower = world.follow(&volumes, None);
    world.reach(&volumes, 0).await;
    drop(follower);
    world.sources.truncate(1);
    world.write(0..1).await;
    let alone = ship_once(&world).await.unwrap();
    let (site, origins) = (settings(world.path(LINKS[1])), ["disk0.", "disk1."].map(|it| origin(it.into())));
    assert_eq!(newer_state(&site, &volumes, &origins).await.unwrap(), Some(alone.snapshot.taken_ms));
}

#[tokio::test]
async fn a_source_that_has_only_its_last_checkpoint_left_is_no_copy() {
    let world = World::new(1).await;
    let checkpoint = ship_once(&world).await.unwrap();
    let position = checkpoint.journal().unwrap().next();
    world.repository.append(&Segment::new(position, now_ms(), false, Vec::new())).await.unwrap();
    ship_once(&world).await.unwrap();
}

#[tokio::test]
async fn a_verification_finds_damage_in_a_journal_and_the_listing_keeps_its_verdict() {
    let mut world = World::new(1).await;
    let shipper = world.ship(50, NEVER, NEVER);
    until("a segment exists", async || !world.files("journal").is_empty()).await;
    world.write(0..4).await;
    let segments = world.files("journal").len();
    until("later ones exist", async || world.files("journal").len() > segments + 3).await;
    drop(shipper);
    let names = world.repository.names().await.unwrap();
    let damage = async || world.repository.verify(&names, &|_| {}).await.unwrap().remove(0).damage;
    for file in [world.files("journal-data").remove(0), world.files("journal").remove(1)] {
        let bytes = std::fs::read(&file).unwrap();
        for is_removed in [false, true] {
            if is_removed {
                std::fs::remove_file(&file).unwrap()
            } else {
                flip(&file)
            }
            assert!(file.ends_with(&damage().await[0].object));
            world.delete(&world.back_up().await[0]).await;
            assert_eq!(world.repository.damaged_backups().await.unwrap(), names);
        }
        std::fs::write(&file, bytes).unwrap();
        assert!(damage().await.is_empty() && world.repository.damaged_backups().await.unwrap().is_empty());
    }
}
