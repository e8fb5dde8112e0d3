//! Files of other programs in a repository.

use std::fs;

use super::faults::{bucket_with, history};
use super::{assert_intact, delete, name, settings};
use crate::{CreateRequest, Repository};

const STRAYS: [(&str, &[u8]); 7] = [
    ("Thumbs.db", b"\xd0\xcf\x11\xe0"),
    ("Desktop.ini", b""),
    (".DS_Store", b"\0\0\0\x01Bud1"),
    ("README", b"Do not delete.\r\n"),
    ("notes.txt", b"\xff\xfeh\0i\0"),
    ("new.txt", b""),
    ("plan.pdf", b"%PDF-1.7\n\xff\0"),
];

#[tokio::test(start_paused = true)]
async fn stray_files_are_not_backups_and_block_no_cleanup() {
    let [first, second, ..] = history();
    for encrypted in [false, true] {
        let bucket = bucket_with(&[first.clone(), second.clone()], encrypted).await;
        let (pack, _) = bucket.contents("data/").pop_last().unwrap();
        for folder in ["backups", "pending", "locks", "cleanup", "data", pack.rsplit_once('/').unwrap().0] {
            for (file, content) in STRAYS {
                bucket.store().put(&format!("{folder}/{file}"), content.to_vec()).await.unwrap();
            }
        }
        let (_, manifest) = bucket.contents("backups/v-2").pop_last().unwrap();
        bucket.store().put("backups/v-2.bak", manifest.to_vec()).await.unwrap();

        let repository = bucket.open().await;
        assert_eq!(repository.names().await.unwrap(), [first.name(), second.name()]);
        assert_eq!(repository.list().await.unwrap().damaged, []);
        assert_eq!(delete(&repository, &first).await.unwrap().deferred, None);
        assert_intact(&repository, &[&second]).await;
        assert_eq!(bucket.contents("backups/").len(), STRAYS.len() + 2);

        // Now the copy is all that refers to the packs.
        bucket.store().delete("backups/v-2").await.unwrap();
        assert_eq!(repository.list().await.unwrap().damaged[0].object, "backups/v-2.bak");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_is_named_like_a_file_is_listed_and_its_damage_is_reported() {
    let [first, second, ..] = history();
    for encrypted in [false, true] {
        let bucket = bucket_with(std::slice::from_ref(&first), encrypted).await;
        let repository = bucket.open().await;
        for file in ["Thumbs.db", "shop.log", "v-1.old"] {
            repository.create(&CreateRequest::new(name(file)), &second, &|_| {}).await.unwrap();
        }
        assert_eq!(repository.names().await.unwrap().len(), 4);
        for path in ["backups/Thumbs.db", "backups/shop.log", "backups/v-1.old"] {
            let intact = bucket.contents(path).remove(path).unwrap();
            for damaged in [Vec::new(), vec![0; intact.len()], intact[1..].to_vec(), intact[..64].to_vec()] {
                bucket.store().put(path, damaged).await.unwrap();
                assert!(repository.list().await.unwrap().damaged.iter().any(|damage| damage.object == path));
                repository.inventory().await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_directory_with_only_system_files_can_become_a_repository() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("backups")).unwrap();
    for file in ["backups/Thumbs.db", "backups/.DS_Store"] {
        fs::write(directory.path().join(file), "x").unwrap();
    }
    let repository = Repository::open_or_init(&settings(directory.path().to_str().unwrap(), false)).await.unwrap();
    assert!(repository.names().await.unwrap().is_empty());
}
