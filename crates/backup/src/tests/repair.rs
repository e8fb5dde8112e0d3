//! Backups after damage, and restores that skip it or resume.

use ballast_test_support::Rng;

use super::faults::{bucket_with, history};
use super::faulty::{Fault, Faulty};
use super::model::change;
use super::volume::{Disk, Fill, Image, Snapshot, Volume};
use super::{assert_intact, create, delete, restore, seeds};
use crate::format::layout;
use crate::format::pack::ZONE_BLOCKS;
use crate::store::backend::Cause;
use crate::volume::BLOCK;
use crate::{CreateRequest, Error, Repository, RestoreOptions, RestoreReport, Result};

#[derive(Clone, Copy, Debug)]
enum Harm {
    Frame,
    Index,
    Missing,
}

const HARMS: [Harm; 3] = [Harm::Frame, Harm::Index, Harm::Missing];

async fn harm(bucket: &Faulty, path: &str, harm: Harm) {
    let mut bytes = bucket.contents(path)[path].to_vec();
    let at = match harm {
        Harm::Frame => bytes.len() - 6,
        Harm::Index => 9,
        Harm::Missing => return bucket.store().delete(path).await.unwrap(),
    };
    bytes[at] = bytes[at].wrapping_add(1);
    bucket.store().put(path, bytes).await.unwrap();
}

async fn restore_to(repository: &Repository, snapshot: &Snapshot, image: &Image, skip: bool) -> Result<RestoreReport> {
    let backup = repository.describe(&snapshot.name()).await?;
    repository.restore_with(&backup, image, &RestoreOptions { skip_damaged: skip, any_content: false }, &|_| {}).await
}

/// Restores from a copy in which an older release has rewritten the manifest.
async fn restore_without_skipped(bucket: &Faulty, snapshot: &Snapshot) {
    let repository = bucket.fork().open().await;
    let mut manifest = repository.manifest(&snapshot.name()).await.unwrap();
    if !std::mem::take(&mut manifest.skipped).is_empty() {
        repository.put_record(&layout::manifest(&snapshot.name()), &manifest).await.unwrap();
        restore(&repository, snapshot).await.unwrap();
    }
}

/// A backup of ten packs with 1 MiB each, and a later snapshot with one more change.
async fn ten_packs() -> (Faulty, Vec<String>, Snapshot, Snapshot) {
    let mut volume = Volume::new("v", 3000);
    let first = volume.write(0..2560, Fill::Compressible).snapshot();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let packs = bucket.contents("data/").into_keys().collect();
    (bucket, packs, first, volume.write([2999], Fill::Compressible).snapshot())
}

#[tokio::test(start_paused = true)]
async fn the_next_backup_uploads_a_damaged_pack_or_the_run_of_a_lost_one_again() {
    for kind in HARMS {
        let (bucket, packs, first, second) = ten_packs().await;
        let repository = bucket.open().await;
        harm(&bucket, &packs[4], kind).await;
        assert!(!repository.verify(&[first.name()], &|_| {}).await.unwrap()[0].is_ok());

        let backup = create(&repository, &second).await.unwrap().backup;
        let expected = if matches!(kind, Harm::Frame) { (true, 257 * BLOCK) } else { (false, 2561 * BLOCK) };
        assert_eq!((backup.base_snapshot_id.is_some(), backup.data_bytes), expected, "{kind:?}");
        restore_without_skipped(&bucket, &second).await;
        assert_intact(&repository, &[&second]).await;
        assert_eq!(repository.damaged_backups().await.unwrap(), [first.name()]);
        assert!(create(&repository, &first).await.unwrap_err().is_damage());

        let copy = repository.create(&CreateRequest::new(super::name("copy")), &second, &|_| {}).await.unwrap();
        assert_eq!(copy.backup.data_bytes, 0, "the repair is inherited");
        assert_eq!(delete(&repository, &first).await.unwrap().deferred, None);
        assert_eq!(repository.damaged_backups().await.unwrap(), []);
        assert_intact(&repository, &[&second]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_is_replaced_once_its_skipped_pack_is_lost() {
    let mut volume = Volume::new("v", 2000);
    let [first, second, third, fourth] =
        [0..1024, 0..512, 1500..1501, 1501..1502].map(|blocks| volume.write(blocks, Fill::Compressible).snapshot());
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let (repository, old) = (bucket.open().await, bucket.contents("data/"));
    create(&repository, &second).await.unwrap();
    let path = bucket.contents("data/").into_keys().find(|path| !old.contains_key(path)).unwrap();
    harm(&bucket, &path, Harm::Frame).await;
    restore(&repository, &second).await.unwrap_err();
    assert_eq!(create(&repository, &third).await.unwrap().backup.data_bytes, 257 * BLOCK);

    harm(&bucket, &path, Harm::Missing).await;
    assert_eq!(create(&repository, &fourth).await.unwrap().backup.data_bytes, 257 * BLOCK);
    assert_eq!(repository.manifest(&fourth.name()).await.unwrap().skipped, []);
    assert_intact(&repository, &[&third, &fourth]).await;
}

#[tokio::test(start_paused = true)]
async fn a_pack_that_a_working_store_cannot_read_is_damaged() {
    let (original, packs, first, second) = ten_packs().await;
    for cause in [Cause::Media, Cause::Unavailable] {
        let (bucket, image) = (original.fork(), Image::default());
        let repository = bucket.open_retrying().await;
        bucket.inject(Fault::ReadsFail { end: "-00000004", cause, seconds: u64::MAX });
        let damage = repository.verify(&[first.name()], &|_| {}).await.unwrap().remove(0).damage;
        assert!(damage.iter().map(|damage| &damage.object).eq([&packs[4]]), "{cause:?}: {damage:?}");
        assert_eq!(create(&repository, &second).await.unwrap().backup.data_bytes, 257 * BLOCK);
        assert_intact(&repository, &[&second]).await;
        let report = restore_to(&repository, &first, &image, true).await.unwrap();
        assert_eq!(report.damaged_ranges, std::slice::from_ref(&(4 << 20..5 << 20)));
        image.assert_holds_except(&first, &report.damaged_ranges);
    }
}

#[tokio::test(start_paused = true)]
async fn throttling_a_passing_fault_and_a_failing_store_are_no_damage() {
    let [first, ..] = history();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    for (end, cause, seconds, succeeds) in [
        ("-00000000", Cause::Unavailable, 20, true),
        ("-00000000", Cause::Throttled, 300, true),
        ("-00000000", Cause::Throttled, u64::MAX, false),
        ("", Cause::Unavailable, u64::MAX, false),
        ("", Cause::Media, u64::MAX, false),
    ] {
        bucket.inject(Fault::None);
        let repository = bucket.open_retrying().await;
        bucket.inject(Fault::ReadsFail { end, cause, seconds });
        let result = restore(&repository, &first).await;
        assert_eq!(
            result.map_err(|error| error.is_transient()),
            if succeeds { Ok(()) } else { Err(true) },
            "{cause:?}"
        );
        assert!(bucket.contents("damage/").is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_and_a_deletion_record_the_damage_that_they_find() {
    for by_deletion in [false, true] {
        let [first, second, third, _] = history();
        let bucket = bucket_with(std::slice::from_ref(&first), false).await;
        let (repository, (path, _)) = (bucket.open().await, bucket.contents("data/").pop_last().unwrap());
        create(&repository, &second).await.unwrap();
        harm(&bucket, &path, Harm::Frame).await;
        match by_deletion {
            true => assert!(delete(&repository, &first).await.unwrap().deferred.is_some()),
            false => assert!(restore(&repository, &second).await.unwrap_err().is_damage()),
        }
        create(&repository, &third).await.unwrap();
        assert_intact(&repository, &[&third]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pack_that_is_put_back_is_no_longer_damaged() {
    let (bucket, packs, first, _) = ten_packs().await;
    let (repository, intact) = (bucket.open().await, bucket.contents("data/")[&packs[0]].clone());
    harm(&bucket, &packs[0], Harm::Frame).await;
    restore(&repository, &first).await.unwrap_err();
    assert_eq!(repository.damaged_backups().await.unwrap(), [first.name()]);
    bucket.store().put(&packs[0], intact).await.unwrap();
    assert_intact(&repository, &[&first]).await;
    assert_eq!(repository.damaged_backups().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn a_backup_fails_if_the_store_loses_what_it_acknowledged() {
    let [first, ..] = history();
    for lost in ["-00000001", "backups/v-1"] {
        let bucket = Faulty::new(false);
        let repository = bucket.open().await;
        bucket.inject(Fault::Lose(lost));
        match create(&repository, &first).await {
            // Each attempt has its own run, whose first pack gets through.
            Ok(_) => assert_intact(&repository, &[&first]).await,
            Err(error) => assert!(lost.starts_with("backups") && error.is_transient(), "{error}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn random_damage_is_listed_by_a_restore_and_never_reaches_the_next_backup() {
    for seed in seeds(12) {
        println!("seed {seed}");
        let (mut rng, bucket) = (Rng::new(seed), Faulty::new(seed % 2 == 0));
        let mut repository = bucket.open().await;
        repository.tuning.pack_bytes = *rng.pick(&[1, 20_000]);
        let mut volume = Volume::new("v", u64::from(ZONE_BLOCKS) * 2 + 100);
        let mut backups: Vec<Snapshot> = Vec::new();
        for _ in 0..16 {
            change(&mut volume, &mut rng);
            let snapshot = volume.snapshot();
            create(&repository, &snapshot).await.unwrap();
            assert_intact(&repository, &[&snapshot]).await;
            restore_without_skipped(&bucket, &snapshot).await;
            backups.push(snapshot);
            if backups.len() > 3 {
                delete(&repository, &backups.remove(rng.index(3))).await.unwrap();
            }
            for _ in 0..rng.below(3) {
                let packs: Vec<String> = bucket.contents("data/").into_keys().collect();
                if !packs.is_empty() {
                    harm(&bucket, &packs[rng.index(packs.len())], *rng.pick(&HARMS)).await;
                }
            }
            let (snapshot, image) = (rng.pick(&backups), Image::default());
            let report = restore_to(&repository, snapshot, &image, true).await.unwrap();
            image.assert_holds_except(snapshot, &report.damaged_ranges);
            repository.verify(&repository.names().await.unwrap(), &|_| {}).await.unwrap();
        }
        for backup in &backups {
            delete(&repository, backup).await.unwrap();
        }
        bucket.assert_empty();
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_skips_damage_lists_exactly_the_lost_pack() {
    for kind in HARMS {
        let (bucket, packs, first, _) = ten_packs().await;
        let (repository, image) = (bucket.open().await, Image::default());
        harm(&bucket, &packs[6], kind).await;
        assert!(restore_to(&repository, &first, &image, false).await.unwrap_err().is_damage());
        let report = restore_to(&repository, &first, &image, true).await.unwrap();
        assert_eq!(report.damaged_ranges, std::slice::from_ref(&(6 << 20..7 << 20)), "{kind:?}");
        assert_eq!((&report.damage[0].object, report.written_bytes + report.resumed_bytes), (&packs[6], 9 << 20));
        image.assert_holds_except(&first, &report.damaged_ranges);
    }
}

#[tokio::test(start_paused = true)]
async fn older_data_that_replaced_a_lost_pack_is_not_resumed() {
    let [first, second, ..] = history();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let (repository, old) = (bucket.open().await, bucket.contents("data/"));
    create(&repository, &second).await.unwrap();
    let lost = bucket.contents("data/").into_keys().rfind(|path| !old.contains_key(path)).unwrap();
    harm(&bucket, &lost, Harm::Missing).await;
    let image = Image::default();
    restore_to(&repository, &second, &image, true).await.unwrap();
    assert_eq!(crate::volume::Sink::checkpoint(&image), None);
}

#[tokio::test(start_paused = true)]
async fn a_restore_resumes_after_a_failure_of_any_request() {
    let (bucket, _, first, second) = ten_packs().await;
    create(&bucket.open().await, &second).await.unwrap();
    let mut resumed = 0;
    for at in 0..32 {
        let (bucket, image) = (bucket.fork(), Image::default());
        let repository = bucket.open().await;
        bucket.inject(Fault::Fail { at, applied: false, crash: true });
        restore_to(&repository, &second, &image, false).await.ok();
        bucket.inject(Fault::None);
        if crate::volume::Sink::checkpoint(&image).is_some() {
            assert!(matches!(restore_to(&repository, &first, &image, false).await, Err(Error::Invalid(_))));
        }
        let report = restore_to(&repository, &second, &image, false).await.unwrap();
        assert_eq!(report.written_bytes + report.resumed_bytes, 2561 * BLOCK);
        resumed += u32::from(report.resumed_bytes > 0 && report.written_bytes > 0);
        image.assert_holds_except(&second, &[]);
    }
    assert!(resumed > 3, "{resumed}");
}

#[tokio::test(start_paused = true)]
async fn blocks_with_equal_crcs_are_told_apart() {
    let mut volume = Volume::new("v", 8);
    let snapshots = [(); 3].map(|()| volume.write(0..4, Fill::ZeroCrc).snapshot());
    let bucket = bucket_with(&snapshots[..1], false).await;
    let (repository, (path, bytes)) = (bucket.open().await, bucket.contents("data/").pop_first().unwrap());
    for snapshot in &snapshots[1..] {
        assert_eq!(create(&repository, snapshot).await.unwrap().backup.data_bytes, 4 * BLOCK);
    }
    assert_intact(&repository, &snapshots.each_ref()).await;

    // Random blocks are stored as they are, so swapping two keeps the CRC-32 of their frame.
    let mut swapped = bytes.to_vec();
    let (start, block) = (bytes.len() - 8 - 4 * BLOCK as usize, BLOCK as usize);
    swapped[start..start + 2 * block].rotate_left(block);
    assert!(swapped != bytes && crc32fast::hash(&swapped) == crc32fast::hash(&bytes));
    bucket.store().put(&path, swapped).await.unwrap();
    let backup = repository.describe(&snapshots[0].name()).await.unwrap();
    assert!(repository.restore(&backup, &Disk::default(), &|_| {}).await.unwrap_err().is_damage());
}
