//! Fails each request of an operation in turn.

use super::faulty::{Fault, Faulty};
use super::volume::{Disk, Fill, Snapshot, Volume};
use super::{assert_intact, create, delete, restore};
use crate::Error;
use crate::format::pack::ZONE_BLOCKS;

const ZONE: u64 = ZONE_BLOCKS as u64;

/// Four small snapshots whose backups have several packs each, and override parts of each other.
pub(super) fn history() -> [Snapshot; 4] {
    let mut volume = Volume::new("v", 3 * ZONE);
    [
        volume.write((0..6).chain(ZONE - 2..ZONE + 4), Fill::Random).snapshot(),
        volume.write([1, 2, ZONE, 2 * ZONE], Fill::Random).unmap(4..5).snapshot(),
        volume.write([2, 7, ZONE + 1], Fill::Compressible).write([0], Fill::Zeroes).snapshot(),
        volume.write([4, 7, ZONE + 9, 2 * ZONE], Fill::Random).unmap(1..2).snapshot(),
    ]
}

pub(super) async fn bucket_with(snapshots: &[Snapshot], encrypted: bool) -> Faulty {
    let bucket = Faulty::new(encrypted);
    let repository = bucket.open().await;
    for snapshot in snapshots {
        create(&repository, snapshot).await.unwrap();
    }
    bucket
}

fn faults(requests: u64) -> impl Iterator<Item = Fault> {
    let kinds = [(false, false), (false, true), (true, false), (true, true)];
    (0..requests).flat_map(move |at| kinds.map(|(applied, crash)| Fault::Fail { at, applied, crash }))
}

#[tokio::test(start_paused = true)]
async fn a_failed_init_can_be_repeated() {
    for fault in faults(9) {
        let bucket = Faulty::new(true);
        bucket.inject(fault);
        assert!(bucket.try_open().await.err().is_none_or(|error| error.is_transient()), "{fault:?}");
        assert!(bucket.client(0).open().await.is_encrypted());
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_backup_damages_nothing_and_resumes() {
    let [first, second, third, _] = history();
    let original = bucket_with(&[first.clone(), second.clone()], true).await;
    let attempt = async |fault| {
        let bucket = original.fork();
        let repository = bucket.open().await;
        bucket.inject(fault);
        let result = create(&repository, &third).await;
        (bucket.client(0), result, bucket.inject(fault))
    };
    let mut resumed = 0;
    for fault in faults(attempt(Fault::None).await.2) {
        println!("{fault:?}");
        let (bucket, result, _) = attempt(fault).await;
        let repository = bucket.open().await;
        assert_intact(&repository, &[&first, &second]).await;
        match restore(&repository, &third).await {
            Err(Error::NotFound(_)) => assert!(result.unwrap_err().is_transient()),
            restored => restored.unwrap(),
        }
        let created = create(&repository, &third).await.unwrap();
        assert_eq!(created.backup.base_snapshot_id.as_ref(), Some(&second.info.snapshot_id));
        resumed += created.resumed_bytes;
        assert_intact(&repository, &[&third]).await;
        assert_eq!(repository.list().await.unwrap().incomplete, []);
        for snapshot in [&third, &second, &first] {
            delete(&repository, snapshot).await.unwrap();
        }
        bucket.assert_empty();
    }
    assert!(resumed > 0);
}

#[tokio::test(start_paused = true)]
async fn a_failed_deletion_damages_nothing_and_is_finished_later() {
    let snapshots = history();
    let original = bucket_with(&snapshots, false).await;
    for victim in [0, 1, 3] {
        let others: Vec<&Snapshot> = (0..4).filter(|each| *each != victim).map(|each| &snapshots[each]).collect();
        let attempt = async |fault| {
            let bucket = original.fork();
            let repository = bucket.open().await;
            bucket.inject(fault);
            let result = delete(&repository, &snapshots[victim]).await;
            (bucket.client(0), result, bucket.inject(fault))
        };
        let (bucket, result, requests) = attempt(Fault::None).await;
        let size = bucket.bytes_in("data/");
        assert!(size < original.bytes_in("data/"));
        assert_eq!(result.unwrap().freed_bytes, original.bytes_in("data/") - size);
        for fault in faults(requests) {
            println!("backup {victim}, {fault:?}");
            let (bucket, result, _) = attempt(fault).await;
            let repository = bucket.open().await;
            for other in &others {
                restore(&repository, other).await.unwrap();
            }
            match restore(&repository, &snapshots[victim]).await {
                Err(Error::NotFound(_)) => {}
                restored => assert!(restored.is_ok() && result.is_err()),
            }
            assert_eq!(delete(&repository, &snapshots[victim]).await.unwrap().deferred, None);
            assert_eq!(bucket.bytes_in("data/"), size);
            assert_intact(&repository, &others).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_is_neither_a_restore_nor_damage() {
    let snapshots = history();
    let original = bucket_with(&snapshots, false).await;
    let mut failures = 0;
    for at in 0..40 {
        let bucket = original.fork();
        let repository = bucket.open().await;
        let fault = Fault::Fail { at, applied: false, crash: false };
        bucket.inject(fault);
        if let Err(error) = restore(&repository, &snapshots[3]).await {
            assert!(error.is_transient(), "{error}");
            failures += 1;
        }
        bucket.inject(fault);
        match repository.verify(&[snapshots[3].name()], &|_| {}).await {
            Ok(results) => assert!(results[0].is_ok()),
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    }
    assert!(failures > 10);
}

#[tokio::test(start_paused = true)]
async fn volume_errors_fail_the_operation() {
    let [snapshot, ..] = history();
    let repository = Faulty::new(false).open().await;
    let mut unreadable = snapshot.clone();
    unreadable.fail_from = ZONE + 3;
    assert!(matches!(create(&repository, &unreadable).await, Err(Error::Volume(_))));
    assert_eq!(repository.names().await.unwrap(), []);

    let backup = create(&repository, &snapshot).await.unwrap().backup;
    for block in [0, 5, ZONE + 3] {
        let disk = Disk::failing_at(block);
        assert!(matches!(repository.restore(&backup, &disk, &|_| {}).await, Err(Error::Volume(_))));
        assert!(!disk.is_finished());
    }
}
