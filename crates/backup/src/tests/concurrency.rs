//! Several clients at once, in virtual time.

use std::time::{Duration, SystemTime};

use ballast_test_support::Rng;
use tokio::time::sleep;

use super::faults::{bucket_with, history};
use super::faulty::{Fault, Faulty};
use super::{assert_intact, create, delete, restore, seeds, settings, tuning};
use crate::format::layout::Id;
use crate::{Error, Repository};

async fn slow_client(bucket: &Faulty, rng: &mut Rng) -> Repository {
    let client = bucket.client(rng.next_u64());
    let mut repository = client.open().await;
    repository.lock_wait = Duration::from_secs(3600);
    client.inject(Fault::Slow(*rng.pick(&[2, 20, 200])));
    repository
}

#[tokio::test(start_paused = true)]
async fn concurrent_operations_all_succeed() {
    let snapshots = history();
    let original = bucket_with(&snapshots[..3], false).await;
    for seed in seeds(60) {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let bucket = original.fork();
        let kept = rng.index(3);
        let mut tasks = Vec::new();
        // Deletes two backups, restores the third, and creates the fourth twice.
        for position in [0, 1, 2, 3, 3] {
            let (repository, snapshot) = (slow_client(&bucket, &mut rng).await, snapshots[position].clone());
            let longest = *rng.pick(&[10, 300, 3000]);
            let delay = Duration::from_millis(rng.below(longest));
            tasks.push(tokio::spawn(async move {
                sleep(delay).await;
                match position {
                    3 => drop(create(&repository, &snapshot).await.unwrap()),
                    _ if position == kept => assert_intact(&repository, &[&snapshot]).await,
                    _ => assert_eq!(delete(&repository, &snapshot).await.unwrap().deferred, None),
                }
            }));
        }
        for task in tasks {
            task.await.unwrap();
        }
        let repository = bucket.open().await;
        assert_intact(&repository, &[&snapshots[kept], &snapshots[3]]).await;
        delete(&repository, &snapshots[kept]).await.unwrap();
        assert_intact(&repository, &[&snapshots[3]]).await;
        delete(&repository, &snapshots[3]).await.unwrap();
        bucket.assert_empty();
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_backup_keeps_deletions_out() {
    let [first, second, ..] = history();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let (repository, client) = (bucket.open().await, bucket.client(0));
    let slow = client.open().await;
    client.inject(Fault::Stall("data/"));
    let (created, ()) = tokio::join!(create(&slow, &second), async {
        sleep(Duration::from_secs(200)).await;
        assert!(matches!(delete(&repository, &first).await, Err(Error::Locked(_))));
        assert_eq!(repository.incomplete(&second.name()).await.unwrap().unwrap().snapshot, second.info);
        restore(&repository, &first).await.unwrap();
    });
    created.unwrap();
    assert_intact(&repository, &[&first, &second]).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_cannot_renew_its_lock_does_not_commit() {
    let [first, ..] = history();
    let bucket = Faulty::new(false);
    let repository = bucket.open().await;
    bucket.inject(Fault::Stall("data/"));
    let (created, _) = tokio::join!(create(&repository, &first), async {
        sleep(Duration::from_secs(1)).await;
        bucket.inject(Fault::Stall("locks/"))
    });
    assert!(matches!(created, Err(Error::LockLost)));
    assert_eq!(repository.names().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn the_lock_of_another_machine_blocks_until_it_expires() {
    let [first, second, ..] = history();
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path().to_str().unwrap(), false);
    let mut repository = Repository::connect(&settings, tuning(), true).await.unwrap();
    let volume = repository.codec.volume(&first.info.volume_id);
    let path = format!("locks/{volume}.sweep.{}.1.{}", Id::random(), Id::random());
    repository.store.put(&path, "lock").await.unwrap();
    let file = std::fs::File::open(directory.path().join(&path)).unwrap();

    // The paused clock of this test does not age the file.
    assert!(matches!(create(&repository, &first).await, Err(Error::Locked(holder)) if holder == path));
    file.set_modified(SystemTime::now() - Duration::from_secs(62)).unwrap();
    create(&repository, &first).await.unwrap();
    assert!(!directory.path().join(&path).exists());

    repository.store.put(&path, "lock").await.unwrap();
    let file = std::fs::File::open(directory.path().join(&path)).unwrap();
    file.set_modified(SystemTime::now() + Duration::from_secs(3600)).unwrap();
    repository.lock_wait = Duration::from_secs(120);
    let began = tokio::time::Instant::now();
    create(&repository, &second).await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(60), "a lock from the future expires once nobody has renewed it");
}

#[tokio::test(start_paused = true)]
async fn a_read_only_repository_restores() {
    let snapshots = history();
    let bucket = bucket_with(&snapshots, true).await;
    bucket.inject(Fault::ReadOnly);
    assert_intact(&bucket.open().await, &snapshots.each_ref()).await;
}
