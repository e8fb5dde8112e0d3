//! Repositories of released formats, which every later release must read. Never regenerate them.

use std::path::{Path, PathBuf};

use super::faulty::Faulty;
use super::volume::{Fill, Snapshot, Volume};
use super::{assert_intact, create, delete, settings};
use crate::format::pack::ZONE_BLOCKS;
use crate::{FORMAT_VERSION, Repository};

fn folder(version: u64, encrypted: bool) -> PathBuf {
    let kind = if encrypted { "encrypted" } else { "plain" };
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/format-{version}/{kind}"))
}

/// The fixtures hold the second and third snapshot, and an interrupted backup of the fourth.
fn snapshots() -> [Snapshot; 4] {
    let zone = u64::from(ZONE_BLOCKS);
    let mut volume = Volume::new("fixture", zone + 16);
    let first = volume.write((0..4).chain(zone - 1..zone + 2), Fill::Compressible).snapshot();
    let second = volume.write([1, 9], Fill::Compressible).unmap(3..4).snapshot();
    volume.blocks += 16;
    let third =
        volume.write([2, zone + 20], Fill::Compressible).write([0], Fill::Zeroes).unmap(zone..zone + 1).snapshot();
    [first, second, third, volume.write([5, zone + 5], Fill::Compressible).snapshot()]
}

/// Writes the fixtures of a new format, if `BALLAST_WRITE_FIXTURES` is set.
async fn write(encrypted: bool) {
    let root = folder(FORMAT_VERSION, encrypted);
    assert!(!root.exists(), "released fixtures must not change");
    let repository = Repository::open_or_init(&settings(root.to_str().unwrap(), encrypted)).await.unwrap();
    let [first, second, third, mut fourth] = snapshots();
    for snapshot in [&first, &second, &third] {
        create(&repository, snapshot).await.unwrap();
    }
    delete(&repository, &first).await.unwrap();
    fourth.fail_from = u64::from(ZONE_BLOCKS);
    create(&repository, &fourth).await.unwrap_err();
}

async fn load(bucket: &Faulty, root: &Path) {
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap();
                bucket.store().put(name, std::fs::read(&path).unwrap()).await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn format_1_stays_readable_and_writable() {
    for encrypted in [false, true] {
        if std::env::var_os("BALLAST_WRITE_FIXTURES").is_some() {
            write(encrypted).await;
        }
        let bucket = Faulty::new(encrypted);
        load(&bucket, &folder(1, encrypted)).await;
        let repository = bucket.open().await;
        let [_, second, third, fourth] = snapshots();
        let listing = repository.list().await.unwrap();
        assert!(listing.backups.iter().map(|backup| &backup.snapshot).eq([&second.info, &third.info]));
        assert_eq!(listing.incomplete[0].snapshot, fourth.info);
        assert_intact(&repository, &[&second, &third]).await;

        assert!(create(&repository, &fourth).await.unwrap().backup.base_snapshot_id.is_some());
        delete(&repository, &second).await.unwrap();
        assert_intact(&repository, &[&third, &fourth]).await;
    }
}
