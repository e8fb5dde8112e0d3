//! Missing and corrupt objects.

use super::faults::{bucket_with, history};
use super::{assert_intact, create, delete, restore};
use crate::{Damage, Error};

/// `None` stands for a missing object.
fn variants(bytes: &[u8], other: &[u8]) -> Vec<Option<Vec<u8>>> {
    let flipped = [0, 5, 12, bytes.len() / 2, bytes.len() - 2].map(|at| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 0x40;
        bytes
    });
    let resized = [Vec::new(), bytes[..3].to_vec(), bytes[..bytes.len() - 2].to_vec(), [bytes, b"x"].concat()];
    flipped.into_iter().chain(resized).chain([other.to_vec()]).map(Some).chain([None]).collect()
}

#[tokio::test(start_paused = true)]
async fn every_damaged_object_is_named() {
    let snapshots = history();
    let names = snapshots.each_ref().map(|snapshot| snapshot.name());
    for encrypted in [false, true] {
        let original = bucket_with(&snapshots, encrypted).await;
        let objects: Vec<_> = original.contents("").into_iter().filter(|(path, _)| path != "catalog").collect();
        assert!(objects.len() > 12);
        for (position, (path, bytes)) in objects.iter().enumerate() {
            // Mostly a valid object of the same kind.
            let neighbour = &objects[(position + 1) % objects.len()].1;
            for (variant, damaged) in variants(bytes, neighbour).into_iter().enumerate() {
                println!("{path}, variant {variant}");
                let bucket = original.fork();
                let missing = damaged.is_none();
                match damaged {
                    Some(bytes) => bucket.store().put(path, bytes).await.unwrap(),
                    None => bucket.store().delete(path).await.unwrap(),
                }
                let assert_named = |error| match error {
                    Error::NotFound(name) => assert!(missing && *path == format!("backups/{name}")),
                    error => assert_eq!(Damage::from_error(error).unwrap().object, *path),
                };
                let repository = match bucket.try_open().await {
                    Ok(repository) => repository,
                    Err(error) => {
                        assert_named(error);
                        continue;
                    }
                };
                let results = match repository.verify(&names, &|_| {}).await {
                    Ok(results) => results,
                    Err(error) => {
                        assert!(missing);
                        assert_named(error);
                        continue;
                    }
                };
                assert!(results.iter().any(|result| !result.is_ok()));
                for (snapshot, result) in snapshots.iter().zip(results) {
                    assert!(result.damage.iter().all(|damage| damage.object == *path), "{result:?}");
                    // A restore skips overridden frames, so it may succeed despite damage.
                    if let Err(error) = restore(&repository, snapshot).await {
                        assert!(!result.is_ok());
                        assert_named(error);
                    }
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_manifest_hides_nothing_and_keeps_its_data() {
    let [first, second, third, fourth] = history();
    let bucket = bucket_with(&[first.clone(), second.clone(), third.clone()], true).await;
    let repository = bucket.open().await;
    let path = "backups/v-3";
    let saved = bucket.contents(path).remove(path).unwrap();
    bucket.store().put(path, "garbage").await.unwrap();

    let listing = repository.list().await.unwrap();
    assert_eq!((listing.backups.len(), listing.damaged[0].object.as_str()), (2, path));
    let created = create(&repository, &fourth).await.unwrap();
    assert_eq!(created.backup.base_snapshot_id.as_ref(), Some(&second.info.snapshot_id));
    let packs = bucket.contents("data/");
    assert!(delete(&repository, &first).await.unwrap().deferred.unwrap().contains(path));
    assert_eq!(bucket.contents("data/"), packs);

    let repaired = bucket.fork();
    repaired.store().put(path, saved).await.unwrap();
    assert_intact(&repaired.open().await, &[&second, &third, &fourth]).await;

    let deleted = delete(&repository, &third).await.unwrap();
    assert!(deleted.existed && deleted.freed_bytes > 0 && deleted.deferred.is_none(), "{deleted:?}");
    assert_intact(&repository, &[&second, &fourth]).await;
}

#[tokio::test(start_paused = true)]
async fn a_missing_pack_is_noticed_without_a_verification() {
    let [first, second, ..] = history();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let repository = bucket.open().await;
    let (path, _) = bucket.contents("data/").pop_last().unwrap();
    bucket.store().delete(&path).await.unwrap();
    assert!(matches!(create(&repository, &first).await, Err(Error::Missing { object }) if object == path));
    create(&repository, &second).await.unwrap();
    assert_intact(&repository, &[&second]).await;
}

#[tokio::test(start_paused = true)]
async fn compaction_does_not_hide_corruption() {
    let [first, second, ..] = history();
    let bucket = bucket_with(std::slice::from_ref(&first), false).await;
    let repository = bucket.open().await;
    let (path, bytes) = bucket.contents("data/").pop_last().unwrap();
    create(&repository, &second).await.unwrap();
    let mut bytes = bytes.to_vec();
    bytes[1000] ^= 1;
    bucket.store().put(&path, bytes).await.unwrap();
    let packs = bucket.contents("data/");
    assert!(delete(&repository, &first).await.unwrap().deferred.unwrap().contains(&path));
    assert_eq!(bucket.contents("data/"), packs);
    assert!(matches!(restore(&repository, &second).await, Err(Error::Corrupt { object, .. }) if object == path));
}
