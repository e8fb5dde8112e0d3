//! Tests of whole operations, on model volumes. `BALLAST_BACKUP_SEEDS` raises the number of seeds.

mod bucket;
mod clouds;
mod concurrency;
mod damage;
mod faults;
mod faulty;
mod fixture;
mod model;
mod operations;
mod parsers;
mod quirks;
mod repair;
mod roles;
mod server;
mod stores;
mod strays;
mod streams;
mod volume;

use std::time::Duration;

use self::volume::{Disk, Snapshot};
use crate::settings::Tuning;
use crate::{BackupName, CreateRequest, Created, Deleted, Location, Repository, Result, Settings};

fn seeds(default: u64) -> std::ops::Range<u64> {
    0..std::env::var("BALLAST_BACKUP_SEEDS").map_or(default, |count| count.parse().unwrap())
}

/// Every frame gets its own pack, and keys are cheap.
fn tuning() -> Tuning {
    Tuning { pack_bytes: 1, kdf_iterations: 10, ..Tuning::default() }
}

fn settings(location: &str, encrypted: bool) -> Settings {
    let mut settings = Settings::new(Location::parse(location).unwrap());
    settings.passphrase = encrypted.then(|| "correct horse".to_owned());
    settings.lock_wait = Duration::from_secs(20);
    settings
}

fn name(text: &str) -> BackupName {
    text.parse().unwrap()
}

/// Names the backup after the snapshot.
async fn create(repository: &Repository, snapshot: &Snapshot) -> Result<Created> {
    repository.create(&CreateRequest::new(snapshot.name()), snapshot, &|at| assert!(at.done <= at.total)).await
}

async fn delete(repository: &Repository, snapshot: &Snapshot) -> Result<Deleted> {
    repository.delete(&snapshot.name(), &|at| assert!(at.done <= at.total)).await
}

/// Panics if a restore succeeds with the wrong content, or fails after finishing the volume.
async fn restore(repository: &Repository, snapshot: &Snapshot) -> Result<()> {
    let backup = repository.describe(&snapshot.name()).await?;
    let disk = Disk::default();
    let result = repository.restore(&backup, &disk, &|at| assert!(at.done <= at.total)).await;
    assert_eq!(disk.is_finished(), result.is_ok());
    assert_eq!(result?.written_bytes, disk.assert_holds(snapshot));
    Ok(())
}

/// Panics unless a reader returns the snapshot's data in ascending order.
async fn assert_reads_in_order(repository: &Repository, snapshot: &Snapshot) {
    let backup = repository.describe(&snapshot.name()).await.unwrap();
    let (mut reader, disk, mut end) = (repository.reader(&backup).await.unwrap(), Disk::default(), 0);
    while let Some((offset, data)) = reader.next().await.unwrap() {
        assert!(offset >= end);
        end = offset + data.len() as u64;
        crate::volume::Sink::write(&disk, offset, data).await.unwrap();
    }
    disk.assert_holds(snapshot);
}

async fn assert_intact(repository: &Repository, snapshots: &[&Snapshot]) {
    for snapshot in snapshots {
        restore(repository, snapshot).await.unwrap();
    }
    let names: Vec<_> = snapshots.iter().map(|snapshot| snapshot.name()).collect();
    for result in repository.verify(&names, &|at| assert!(at.done <= at.total)).await.unwrap() {
        assert_eq!(result.damage, []);
    }
}
