//! Stores that are full, slow, down, or wrong in their listings.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::faults::{bucket_with, history};
use super::faulty::{Fault, Faulty};
use super::volume::{Fill, Volume};
use super::{assert_intact, create, delete, name, restore, seeds, settings};
use crate::settings::Tuning;
use crate::volume::BLOCK;
use crate::{CreateRequest, Error, Repository};

#[tokio::test(start_paused = true)]
async fn racing_writers_overwrite_neither_the_key_nor_a_name() {
    for seed in seeds(20) {
        let bucket = Faulty::new(true);
        let back_up = async |volume: &str, seed| {
            let client = bucket.client(seed);
            client.inject(Fault::Slow(50));
            let (repository, snapshot) =
                (client.open().await, Volume::new(volume, 8).write(0..4, Fill::Random).snapshot());
            create(&repository, &snapshot).await.unwrap();
            let shared = repository.create(&CreateRequest::new(name("shared")), &snapshot, &|_| {}).await;
            (snapshot, shared)
        };
        let (one, other) = tokio::join!(back_up("a", 2 * seed), back_up("b", 2 * seed + 1));
        let repository = bucket.open().await;
        assert_intact(&repository, &[&one.0, &other.0]).await;
        let ((winner, _), (_, refused)) = if one.1.is_ok() { (one, other) } else { (other, one) };
        assert!(matches!(refused, Err(Error::NameTaken(_))), "seed {seed}");
        assert_eq!(repository.describe(&name("shared")).await.unwrap().snapshot, winner.info);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_fails_if_its_key_has_been_replaced() {
    let ([first, ..], bucket, other) = (history(), Faulty::new(true), Faulty::new(true));
    let repository = bucket.open().await;
    other.open().await;
    bucket.store().put("repository.json", other.contents("")["repository.json"].clone()).await.unwrap();
    assert!(
        matches!(create(&repository, &first).await, Err(Error::Corrupt { object, .. }) if object == "repository.json")
    );
}

#[tokio::test(start_paused = true)]
async fn no_pack_is_removed_while_a_listing_and_a_read_disagree() {
    let [first, second, ..] = history();
    for fault in [Fault::Unlisted("backups/v-2"), Fault::Unreadable("backups/v-2")] {
        let bucket = bucket_with(&[first.clone(), second.clone()], false).await;
        let (repository, packs) = (bucket.open().await, bucket.contents("data/"));
        bucket.inject(fault);
        assert!(delete(&repository, &first).await.unwrap().deferred.unwrap().contains("backups/v-2"), "{fault:?}");
        assert_eq!(bucket.contents("data/"), packs);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_notices_a_change_of_a_manifest_that_the_store_has_lost() {
    let [first, second, ..] = history();
    let bucket = bucket_with(&[first.clone(), second.clone()], false).await;
    let repository = bucket.open().await;
    bucket.inject(Fault::Lose("backups/v-1"));
    assert!(delete(&repository, &first).await.unwrap_err().is_transient());
    assert_intact(&repository, &[&first, &second]).await;
    bucket.inject(Fault::Lose("backups/v-2"));
    assert!(delete(&repository, &first).await.unwrap().deferred.unwrap().contains("backups/v-2"));
    assert_intact(&repository, &[&second]).await;
    bucket.inject(Fault::None);
    assert!(delete(&repository, &first).await.unwrap().freed_bytes > 0);
    assert_intact(&repository, &[&second]).await;
}

#[tokio::test(start_paused = true)]
async fn a_stale_catalog_does_not_hide_a_backup_from_a_deletion() {
    let [first, second, ..] = history();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let (repository, other) = (bucket.open().await, Volume::new("w", 8).snapshot());
    repository.create(&CreateRequest::new(second.name()), &other, &|_| {}).await.unwrap();
    let stale = bucket.contents("catalog").remove("catalog").unwrap();
    delete(&repository, &second).await.unwrap();
    create(&repository, &second).await.unwrap();
    bucket.store().put("catalog", stale).await.unwrap();
    delete(&repository, &first).await.unwrap();
    assert_intact(&repository, &[&second]).await;
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_an_operation_do_not_depend_on_other_backups() {
    let requests = async |others: usize| {
        let [first, second, third, _] = history();
        let bucket = bucket_with(std::slice::from_ref(&first), false).await;
        let repository = bucket.open().await;
        let mut manifest = repository.manifest(&first.name()).await.unwrap();
        for each in 0..others {
            (manifest.backup.name, manifest.backup.snapshot.volume_id) = (name(&format!("x{each}")), each.to_string());
            repository.put_record(&format!("backups/x{each}"), &manifest).await.unwrap();
        }
        create(&repository, &second).await.unwrap();
        bucket.inject(Fault::None);
        assert_eq!(repository.known_backups(&first.info.volume_id).await.unwrap().len(), others + 2);
        create(&repository, &third).await.unwrap();
        let of_create = bucket.inject(Fault::None);
        delete(&repository, &first).await.unwrap();
        (of_create, bucket.inject(Fault::None))
    };
    assert_eq!(requests(10).await, requests(1000).await);
}

#[tokio::test(start_paused = true)]
async fn a_merge_that_does_not_fit_leaves_nothing_behind() {
    let mut volume = Volume::new("v", 2048);
    let snapshots = [0..1024, 0..256].map(|blocks| volume.write(blocks, Fill::Random).snapshot());
    let bucket = bucket_with(&snapshots, false).await;
    let (repository, before) = (bucket.open().await, bucket.bytes_in(""));
    bucket.inject(Fault::Quota(before + (5 << 19)));
    assert!(delete(&repository, &snapshots[0]).await.unwrap().deferred.unwrap().contains("full"));
    assert!(bucket.bytes_in("") < before);
    assert_intact(&repository, &[&snapshots[1]]).await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_frees_a_full_repository() {
    let mut volume = Volume::new("v", 64);
    let snapshots = [0..32, 0..32, 32..64].map(|blocks| volume.write(blocks, Fill::Random).snapshot());
    let original = bucket_with(&snapshots, true).await;
    let used = original.bytes_in("");
    // With no space at all, with too little even for a lock, and with too little for a merge.
    for (quota, victim) in [(used, 2), (used - 4096, 2), (1, 2), (used + 4096, 0)] {
        let bucket = original.fork();
        let repository = bucket.open().await;
        bucket.inject(Fault::Quota(quota));
        let deleted = delete(&repository, &snapshots[victim]).await.unwrap();
        assert!(deleted.freed_bytes > 32 * BLOCK && bucket.bytes_in("") < used - 32 * BLOCK, "{quota}: {deleted:?}");
        assert_intact(&repository, &[&snapshots[1], &snapshots[2 - victim]]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_without_a_lock_waits_for_a_running_backup() {
    let [first, second, ..] = history();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let (repository, client) = (bucket.open().await, bucket.client(0));
    let slow = client.open().await;
    client.inject(Fault::Stall("data/"));
    bucket.inject(Fault::Quota(1));
    let (created, ()) = tokio::join!(create(&slow, &second), async {
        sleep(Duration::from_secs(100)).await;
        assert!(matches!(delete(&repository, &first).await, Err(Error::Locked(_))));
    });
    created.unwrap();
    assert_intact(&repository, &[&first, &second]).await;
}

#[tokio::test(start_paused = true)]
async fn operations_outlast_an_outage_of_minutes_at_any_request() {
    let [first, second, third, _] = history();
    let original = bucket_with(&[first.clone(), second.clone()], false).await;
    for at in 0..70 {
        println!("request {at}");
        let bucket = original.fork();
        let (repository, outage) = (bucket.open_retrying().await, Fault::Outage { at, seconds: 300 });
        bucket.inject(outage);
        create(&repository, &third).await.unwrap();
        bucket.inject(outage);
        restore(&repository, &third).await.unwrap();
        bucket.inject(outage);
        assert_eq!(delete(&repository, &first).await.unwrap().deferred, None);
        bucket.inject(outage);
        assert_intact(&repository, &[&second, &third]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn retries_end() {
    let ([first, ..], bucket) = (history(), Faulty::new(false));
    let (repository, began) = (bucket.open_retrying().await, Instant::now());
    bucket.inject(Fault::Outage { at: 12, seconds: u64::MAX });
    assert!(create(&repository, &first).await.unwrap_err().is_transient());
    assert!((600..700).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn packs_shrink_on_a_slow_link() {
    let (bucket, snapshot) = (Faulty::new(false), Volume::new("v", 4096).write(0..4096, Fill::Random).snapshot());
    let mut repository = bucket.open().await;
    repository.tuning = Tuning { pack_bytes: 8 << 20, ..Tuning::default() };
    bucket.inject(Fault::Rate(125_000));
    create(&repository, &snapshot).await.unwrap();
    let mebibytes: Vec<usize> = bucket.contents("data/").values().map(|pack| pack.len() >> 20).collect();
    assert_eq!(mebibytes, [7, 2, 2, 2, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_verification_without_a_lock_takes_no_deletion_for_damage() {
    let snapshots = history();
    let (original, names) = (bucket_with(&snapshots, false).await, snapshots.each_ref().map(|it| it.name()));
    for delay in (0..400).step_by(20) {
        let (bucket, deleter) = (original.fork(), Duration::from_millis(delay));
        let client = bucket.client(delay);
        let (reader, repository) = (client.open().await, bucket.open().await);
        client.inject(Fault::SlowReader);
        let (results, ()) = tokio::join!(reader.verify_existing(&names, &|_| {}), async {
            sleep(deleter).await;
            delete(&repository, &snapshots[1]).await.unwrap();
        });
        let results = results.unwrap();
        assert!(results.len() >= 3 && results.iter().all(|result| result.is_ok()), "{delay}: {results:?}");
    }
}

#[tokio::test]
async fn other_users_cannot_read_a_repository_in_an_existing_directory() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("data")).unwrap();
    for folder in [root.path(), &root.path().join("data")] {
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let repository = Repository::open_or_init(&settings(root.path().to_str().unwrap(), false)).await.unwrap();
    // Large enough for direct I/O, and no multiple of its buffer.
    let snapshot = Volume::new("v", 999).write(0..777, Fill::Random).snapshot();
    create(&repository, &snapshot).await.unwrap();
    assert_intact(&repository, &[&snapshot]).await;
    let mut paths: Vec<_> = root.path().read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    while let Some(path) = paths.pop() {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o007, 0, "{}", path.display());
        paths.extend(path.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path()));
    }
}

#[tokio::test]
async fn a_space_at_the_end_counts_only_if_a_repository_is_there() {
    let root = tempfile::tempdir().unwrap();
    for name in ["old /", "old ", "new "] {
        Repository::open_or_init(&settings(&format!("{}/{name}", root.path().display()), false)).await.unwrap();
    }
    assert_eq!(["old ", "old", "new ", "new"].map(|name| root.path().join(name).exists()), [true, false, false, true]);
}
