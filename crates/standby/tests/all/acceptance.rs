//! One fault or interaction at a time.

use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::standby_snapshots_client::StandbySnapshotsClient;
use ballast_backup::volume::{BLOCK, Sink as _};
use ballast_backup::{BackupInfo, CreateRequest, JOURNAL_LABEL, Position, Repository, Segment, Track};
use ballast_backup_volume::{Overwrite, Revert, VolumeSink};
use ballast_client::BlockDevice as _;
use ballast_standby::internal::{Control, ship_until};
use ballast_standby::{self as standby, Catalog, Cause, Error, Volume, now_ms};
use tokio::time::sleep;

use crate::site::{Image, eventually, request};
use crate::world::{BLOCKS, LINKS, NEVER, World, follow, origin, settings};

fn instant(backups: &[BackupInfo]) -> u64 {
    backups[0].snapshot.taken_ms
}

/// A standby that holds a first backup. Its follower has stopped.
async fn started(members: usize) -> (World, Vec<Volume>, Vec<BackupInfo>) {
    let mut world = World::new(members).await;
    world.write(0..32).await;
    let (first, volumes) = (world.back_up().await, world.standby().await);
    world.set_window(&world.there, &volumes).await;
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, instant(&first)).await;
    (world, volumes, first)
}

#[tokio::test]
async fn a_standby_reads_only_the_changes_and_grows_with_its_source() {
    let (mut world, volumes, _) = started(1).await;
    let base = world.files("data");
    world.grow(0, 2 * BLOCKS).await;
    world.write(100..110).await;
    world.change(0, 4..8, true).await;
    let second = world.back_up().await;
    base.iter().for_each(|pack| std::fs::remove_file(pack).unwrap());
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, instant(&second)).await;
    assert_eq!(world.promote(&volumes, None).await, instant(&second));
}

#[tokio::test]
async fn a_standby_outlasts_the_deletion_of_the_backup_that_it_holds() {
    let (mut world, volumes, first) = started(1).await;
    let _follower = world.follow(&volumes, None);
    world.write(30..40).await;
    let second = world.back_up().await;
    world.reach(&volumes, instant(&second)).await;
    world.delete(&second[0]).await;
    sleep(Duration::from_millis(500)).await;
    world.delete(&first[0]).await;
    assert_eq!(world.stall(&volumes, Cause::NoBackup).await.newest_ms, Some(instant(&second)));
    world.change(0, 20..36, true).await;
    let third = world.back_up().await;
    world.reach(&volumes, instant(&third)).await;
    assert_eq!(world.promote(&volumes, None).await, instant(&third));
}

/// The newest backup's pack is applied first, and then the one before is found missing.
async fn half_applied(members: usize) -> (World, Vec<Volume>, u64) {
    let (mut world, volumes, first) = started(members).await;
    let whole = world.there.live_image(&volumes[0]).await;
    world.write(10..20).await;
    world.back_up().await;
    let lost = world.files("data").pop().unwrap();
    world.grow(0, 2 * BLOCKS).await;
    world.write(40..50).await;
    world.back_up().await;
    std::fs::remove_file(lost).unwrap();
    let follower = world.follow(&volumes, None);
    assert_eq!(world.stall(&volumes, Cause::Damaged).await.newest_ms, Some(instant(&first)));
    drop(follower);
    // The follower may have undone its writes in an attempt at the other backup.
    let (writer, _) = Overwrite::take_over(volumes[0].id(), vec![world.there.pool.clone()]).await.unwrap();
    writer.write(60 * BLOCK, vec![1; BLOCK as usize].into()).await.unwrap();
    assert_ne!(world.there.live_image(&volumes[0]).await, whole);
    (world, volumes, instant(&first))
}

#[tokio::test]
async fn a_promotion_in_the_middle_of_a_step_gives_the_last_whole_group_without_the_repository() {
    let (world, volumes, whole) = half_applied(2).await;
    std::fs::remove_dir_all(world.path("repository")).unwrap();
    assert_eq!(world.drill(&volumes).await, whole);
    assert_eq!(world.promote(&volumes, None).await, whole);
    assert_eq!(world.there.target(&volumes[0]).await.blocks().0, 2 * BLOCKS);
    standby::forget_promotion(&volumes).await.unwrap();
    assert_eq!(world.there.snapshot_names(&volumes[0]).await, [""; 0]);
}

#[tokio::test]
async fn the_next_backup_gets_a_standby_past_a_missing_object() {
    let (world, volumes, _) = half_applied(1).await;
    let (_follower, next) = (world.follow(&volumes, None), world.back_up().await);
    world.reach(&volumes, instant(&next)).await;
    assert_eq!(world.promote(&volumes, None).await, instant(&next));
}

#[tokio::test]
async fn a_standby_in_a_full_pool_can_be_promoted() {
    let (mut world, volumes, first) = started(1).await;
    world.grow(0, 48 * 256).await;
    for mib in 0..48 {
        world.write(mib * 256..(mib + 1) * 256).await;
    }
    world.back_up().await;
    let _follower = world.follow(&volumes, None);
    world.stall(&volumes, Cause::PoolFull).await;
    assert_eq!(world.promote(&volumes, None).await, instant(&first));
}

#[tokio::test]
async fn a_group_waits_for_the_backup_of_its_last_member() {
    let (mut world, volumes, _) = started(2).await;
    world.write(1..2).await;
    let whole = world.back_up().await;
    world.write(2..3).await;
    world.delete(&world.back_up().await[1]).await;
    assert!(matches!((&mut world.follow(&volumes[..1], None).0).await.unwrap(), Error::Members));
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, instant(&whole)).await;
    assert_eq!(world.promote(&volumes, None).await, instant(&whole));
}

#[tokio::test]
async fn a_volume_in_use_is_neither_overwritten_nor_fenced() {
    let (mut world, volumes, _) = started(1).await;
    let pools = vec![world.there.pool.clone()];
    assert!(VolumeSink::open(volumes[0].id(), BLOCK, pools.clone()).await.is_err());
    assert!(Revert::begin(volumes[0].id(), pools, [1; 16]).await.is_err());
    world.promote(&volumes, None).await;
    standby::forget_promotion(&volumes).await.unwrap();
    let target = world.there.target(&volumes[0]).await;
    for used in [&volumes, &world.sources] {
        assert!(matches!((&mut world.follow(used, None).0).await.unwrap(), Error::NotStandby(_)));
        assert_eq!(standby::promote(used, None).await.unwrap_err().cause(), Cause::Refused);
    }
    target.unmap(0, BLOCK).await.unwrap();
    world.write(0..1).await;
}

#[tokio::test]
async fn a_standby_without_a_backup_is_not_promoted() {
    let world = World::new(1).await;
    let volumes = world.standby().await;
    let _follower = world.follow(&volumes, None);
    world.stall(&volumes, Cause::NoBackup).await;
    assert!(matches!(standby::promote(&volumes, None).await, Err(Error::Empty)));
}

#[tokio::test]
async fn a_new_volume_of_the_same_name_does_not_replace_the_data() {
    let (mut world, volumes, first) = started(1).await;
    world.sources[0] = world.here.create(BLOCKS).await;
    let empty = Catalog::from_iter([first.clone(), world.back_up().await].concat());
    assert!(matches!(empty.latest(&[origin("disk0.".into())]), Err(Error::EmptySuccessor { .. })));
    world.here.target(&world.sources[0]).await.write(0, vec![1; BLOCK as usize].into(), true).await.unwrap();
    let other = world.back_up().await;
    let _follower = world.follow(&volumes, None);
    world.stall(&volumes, Cause::SourceReplaced).await;
    assert_eq!(world.promote(&volumes, None).await, instant(&first));

    let latest = |taken_ms| {
        let mut returned = BackupInfo { name: "disk0.returned".parse().unwrap(), ..first[0].clone() };
        returned.snapshot.taken_ms = taken_ms;
        let catalog = Catalog::from_iter([first[0].clone(), other[0].clone(), returned]);
        catalog.latest(&[origin("disk0.".into())]).map(|set| set[0].name.clone()).map_err(|error| error.cause())
    };
    assert_eq!(latest(now_ms()), Err(Cause::Ambiguous));
    assert_eq!(latest(now_ms() + NEVER), Ok(other[0].name.clone()), "a wrong clock is ignored");
}

#[tokio::test]
async fn a_standby_rewinds_to_each_second_and_keeps_its_newest_state() {
    let mut world = World::new(1).await;
    world.set_window(&world.here, &world.sources).await;
    let volumes = world.standby().await;
    let processes = (world.ship(2500, NEVER, NEVER), world.follow(&volumes, None));
    world.reach(&volumes, 0).await;
    let first = now_ms() / 1000 + 1;
    for block in 0..12 {
        world.write(block..block + 4).await;
        sleep(Duration::from_millis(if block == 6 { 2000 } else { 200 })).await;
    }
    let end = now_ms();
    world.reach(&volumes, end).await;
    drop(processes);
    for until in [3, 0, 2, 1].map(|second| Some((first + second) * 1000)) {
        assert!(matches!(standby::promote(&volumes, until).await, Err(Error::NotRewound(_))));
        let _follower = world.follow(&volumes, until);
        world.wait(&volumes, |status| status.until_ms == until && status.rewound_ms.is_some()).await;
        assert_eq!(Some(world.drill(&volumes).await), until);
    }
    let _follower = world.follow(&volumes, Some(1000));
    world.stall(&volumes, Cause::TooEarly).await;
    world.connect(LINKS[1], false);
    assert!(world.promote(&volumes, None).await >= end);
}

#[tokio::test]
async fn the_first_state_of_a_new_standby_includes_the_journal() {
    let (mut world, witness, _) = started(2).await;
    let processes = (world.ship(50, NEVER, NEVER), world.follow(&witness, None));
    world.reach(&witness, now_ms()).await;
    world.write(5..9).await;
    let written = now_ms();
    world.reach(&witness, written).await;
    drop(processes);
    let volumes = world.standby().await;
    let _follower = world.follow(&volumes, None);
    assert!(world.promote(&volumes, None).await >= written);
}

/// Writes a checkpoint and three segments by a clock that is ahead. Returns the last two segments' instants.
async fn journal(world: &mut World, ahead_ms: u64) -> [u64; 2] {
    let (volume, mut position, mut instants) = (world.sources[0].clone(), Position::start(), [0; 2]);
    let mut base = world.here.snapshot(&volume).await;
    let mut request = CreateRequest::new(format!("disk0.0{}", position.suffix()).parse().unwrap());
    request.labels.insert(JOURNAL_LABEL.into(), position.to_string());
    world.repository.create(&request, &world.here.source(&volume, base).await, &|_| {}).await.unwrap();
    for block in 0..3 {
        sleep(Duration::from_millis(20)).await;
        world.write(block..block + 1).await;
        let next = world.here.snapshot(&volume).await;
        position = position.next();
        instants = [instants[1], now_ms() + ahead_ms];
        let source = world.here.source(&volume, next).await;
        let increment = world.repository.upload_increment(position, &base.to_string(), &source).await.unwrap();
        let track = Track::new(volume.id().to_string(), next.to_string(), vec![increment]);
        world.repository.append(&Segment::new(position, instants[1], false, vec![track])).await.unwrap();
        base = next;
    }
    instants
}

#[tokio::test]
async fn all_segments_before_a_damaged_one_are_applied() {
    let mut world = World::new(1).await;
    let [intact, _] = journal(&mut world, 0).await;
    std::fs::write(world.files("journal-data").iter().max().unwrap(), "damaged").unwrap();
    let volumes = world.standby().await;
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, intact).await;
    world.stall(&volumes, Cause::Damaged).await;
    assert_eq!(world.promote(&volumes, None).await, intact);
}

#[tokio::test]
async fn a_step_from_the_future_is_reported_and_yields_to_a_later_backup() {
    let mut world = World::new(1).await;
    let ([_, misdated], volumes) = (journal(&mut world, NEVER).await, world.standby().await);
    let _follower = world.follow(&volumes, None);
    assert_eq!(world.stall(&volumes, Cause::Clock).await.newest_ms, Some(misdated));
    world.write(7..9).await;
    let later = instant(&world.back_up().await);
    world.wait(&volumes, |status| status.newest_ms == Some(later)).await;
    // The follower lists the repository several times meanwhile, and must not return to the misdated journal.
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.promote(&volumes, None).await, later);
}

#[tokio::test]
async fn a_rewind_does_not_pass_an_unreadable_manifest_silently() {
    let (world, volumes, _) = started(1).await;
    let second = world.back_up().await;
    std::fs::write(world.path(&format!("repository/backups/{}", second[0].name)), "damaged").unwrap();
    let _follower = world.follow(&volumes, Some(now_ms()));
    assert_eq!(world.stall(&volumes, Cause::Damaged).await.rewound_ms, None);
}

#[tokio::test]
async fn a_shipper_notices_a_repository_that_is_unmounted_or_reverted() {
    let (world, volumes, _) = started(1).await;
    let _shipper = world.ship(50, NEVER, NEVER);
    for folder in ["repository", "repository/journal"] {
        eventually(async || world.files("journal").get(2).map(drop).ok_or_else(String::new)).await;
        std::fs::rename(world.path(folder), world.path("away")).unwrap();
        std::fs::create_dir_all(world.path(folder)).unwrap();
        sleep(Duration::from_millis(500)).await;
        if folder == "repository" {
            std::fs::rename(world.path(folder), world.path("stray")).unwrap();
            std::fs::rename(world.path("away"), world.path(folder)).unwrap();
        }
        let _follower = world.follow(&volumes, None);
        world.reach(&volumes, now_ms()).await;
    }
}

#[tokio::test]
async fn a_shipper_does_not_replace_a_repository_that_is_unmounted_before_its_first_upload() {
    let mut world = World::new(1).await;
    world.write(0..32).await;
    // Packs cannot be written below a dangling link.
    _ = std::fs::remove_dir_all(world.path("repository/data"));
    std::os::unix::fs::symlink("missing/data", world.path("repository/data")).unwrap();
    let (mut settings, shipments, options) = world.shipping(50, NEVER, NEVER);
    settings.retry_for = Some(Duration::ZERO);
    let reports = std::sync::atomic::AtomicU32::new(0);
    let (stop, control) = tokio::sync::watch::channel(Control::default());
    let unmount = |_: &standby::Report| match reports.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
        0 => {
            std::fs::rename(world.path("repository"), world.path("away")).unwrap();
            std::fs::create_dir(world.path("repository")).unwrap();
        }
        _ => _ = stop.send_replace(Control::new(true, false)),
    };
    Box::pin(ship_until(&settings, &shipments, &options, &unmount, control)).await.unwrap_err();
    assert!(!world.path("repository/repository.json").exists());
}

#[tokio::test]
async fn a_shipper_deletes_its_abandoned_checkpoint_but_not_a_users_unfinished_backup() {
    let mut world = World::new(1).await;
    world.write(0..32).await;
    let first = world.back_up().await;
    world.delete(&first[0]).await;
    // Packs cannot be written below a dangling link, but everything else can.
    let packs = world.path("repository/data");
    _ = std::fs::remove_dir_all(&packs);
    std::os::unix::fs::symlink("missing/data", &packs).unwrap();
    let source = world.here.source(&world.sources[0], first[0].snapshot.snapshot_id.parse().unwrap()).await;
    let mut impatient = settings(world.path("repository"));
    impatient.retry_for = Some(Duration::ZERO);
    let manual = CreateRequest::new("disk0.manual".parse().unwrap());
    Repository::open(&impatient).await.unwrap().create(&manual, &source, &|_| {}).await.unwrap_err();
    let unfinished = async |count: usize| {
        let listed = world.repository.list().await.map_err(|error| error.to_string())?.incomplete;
        if listed.len() == count { Ok(listed) } else { Err(format!("{listed:?}")) }
    };
    let shipper = world.ship(50, NEVER, NEVER);
    eventually(async || unfinished(2).await).await;
    drop(shipper);
    sleep(Duration::from_secs(1)).await;

    // Without its snapshot, the checkpoint cannot be resumed.
    standby::retain_streams(&world.sources[0], &[]).await.unwrap();
    std::fs::remove_file(&packs).unwrap();
    _ = std::fs::remove_dir_all(world.path("repository/locks"));
    let volumes = world.standby().await;
    let _processes = (world.ship(50, NEVER, NEVER), world.follow(&volumes, None));
    world.reach(&volumes, now_ms()).await;
    assert_eq!(unfinished(1).await.unwrap()[0].name, manual.name);
    world.drill(&volumes).await;
}

#[tokio::test]
async fn a_half_reverted_source_is_not_shipped() {
    let (world, volumes, _) = started(1).await;
    let _processes = (world.ship(50, NEVER, NEVER), world.follow(&volumes, None));
    world.reach(&volumes, now_ms()).await;
    let revert = Revert::begin(world.sources[0].id(), vec![world.here.pool.clone()], [1; 16]).await.unwrap();
    let marked = now_ms();
    sleep(Duration::from_secs(1)).await;
    assert!(world.drill(&volumes).await <= marked);
    revert.finish().await.unwrap();
    world.reach(&volumes, now_ms()).await;
}

#[tokio::test]
async fn a_journal_expires_with_its_checkpoints_and_a_late_standby_catches_up() {
    let mut world = World::new(1).await;
    let (volumes, shipper) = (world.standby().await, world.ship(100, 1100, 0));
    let follower = world.follow(&volumes, None);
    world.reach(&volumes, now_ms() + 300).await;
    drop(follower);
    let stopped = eventually(async || {
        world.files("journal").into_iter().rfind(|file| !file.to_str().unwrap().contains('#')).ok_or_else(String::new)
    })
    .await;
    eventually(async || {
        world.write(0..4).await;
        if stopped.exists() { Err("the segment has not expired".into()) } else { Ok(()) }
    })
    .await;
    let _follower = world.follow(&volumes, None);
    world.reach(&volumes, now_ms()).await;
    world.promote(&volumes, None).await;
    assert!(world.here.snapshot_names(&world.sources[0]).await.len() <= 5);
    drop(shipper);
    sleep(Duration::from_secs(1)).await;
    standby::retain_streams(&world.sources[0], &[]).await.unwrap();
    assert_eq!(world.here.snapshot_names(&world.sources[0]).await, [""; 0]);
    _ = std::fs::remove_dir_all(world.path("repository/locks"));
    for backup in world.repository.list().await.unwrap().backups {
        world.delete(&backup).await;
    }
    assert_eq!(["journal", "journal-data"].map(|folder| world.files(folder).len()), [0, 0]);
}

#[tokio::test]
async fn the_standby_service_cannot_touch_a_users_snapshot() {
    let (world, volumes, _) = started(1).await;
    let step = standby::hold(&volumes).await.unwrap().snapshots[0];
    let users = world.there.snapshot(&volumes[0]).await;
    let mut client = StandbySnapshotsClient::new(world.there.channel.clone());
    for (action, id) in [
        (Action::Take, SnapshotId::random()),
        (Action::Delete, users),
        (Action::Rollback, users),
        (Action::Rollback, step),
    ] {
        let refusal = client.change_snapshot(request(&volumes[0], action, id)).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::PermissionDenied, "{action:?}");
    }
}

#[tokio::test]
async fn a_repository_of_a_release_can_be_followed() {
    let world = World::new(1).await;
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../backup/fixtures/format-1/plain");
    assert!(std::process::Command::new("cp").args(["-r", fixture]).arg(world.path("old")).status().unwrap().success());
    let (settings, volumes) = (settings(world.path("old")), world.standby().await);
    let repository = Repository::open(&settings).await.unwrap();
    let backups = repository.list().await.unwrap().backups;
    assert_eq!(backups.len(), 2);
    for backup in backups {
        let _follower = follow(settings.clone(), vec![(volumes[0].clone(), origin(backup.name.to_string()))], None);
        world.reach(&volumes, backup.snapshot.taken_ms).await;
        let (mut reader, mut expected) = (repository.reader(&backup).await.unwrap(), Image::new());
        while let Some((offset, data)) = reader.next().await.unwrap() {
            expected.extend((offset / BLOCK..).zip(data.chunks(BLOCK as usize).map(crc32fast::hash)));
        }
        assert_eq!(world.there.live_image(&volumes[0]).await, expected);
    }
}
