//! Costs, options and refusals.

use std::collections::{HashSet, VecDeque};

use ballast_test_support::Rng;

use super::faults::{bucket_with, history};
use super::faulty::{Fault, Faulty};
use super::volume::{Disk, Fill, Volume};
use super::{assert_intact, create, delete, name, restore, settings, tuning};
use crate::format::records::MAX_RUNS;
use crate::settings::Tuning;
use crate::volume::BLOCK;
use crate::{CreateRequest, Credentials, Error, Location, Repository};

#[tokio::test(start_paused = true)]
async fn scattered_writes_upload_little_more_than_their_size() {
    let bucket = Faulty::new(true);
    let mut repository = bucket.open().await;
    repository.tuning = Tuning::default();
    let mut rng = Rng::new(1);
    let mut volume = Volume::new("v", (4 << 40) / BLOCK);
    let blocks: Vec<u64> = (0..6000).map(|_| rng.below(volume.blocks)).collect();
    create(&repository, &volume.write(blocks.iter().copied(), Fill::Compressible).snapshot()).await.unwrap();
    for count in [0, 1, 300, 3000] {
        let snapshot = volume.write(blocks[..count].iter().copied(), Fill::Random).snapshot();
        bucket.take_uploaded();
        let created = create(&repository, &snapshot).await.unwrap();
        let (changed, uploaded) = (count as u64 * BLOCK, bucket.take_uploaded());
        println!("{changed} bytes changed, {uploaded} uploaded");
        assert_eq!((snapshot.take_read(), created.backup.data_bytes), (changed, changed));
        assert!(uploaded <= changed * 11 / 10 + 4096);
        restore(&repository, &snapshot).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn packs_are_large_and_large_indexes_are_split() {
    let bucket = Faulty::new(false);
    let mut repository = bucket.open().await;
    repository.tuning = Tuning::default();
    let mut volume = Volume::new("v", 1 << 20);
    let dense = volume.write(0..5000, Fill::Random).snapshot();
    create(&repository, &dense).await.unwrap();
    assert_eq!(bucket.contents("data/").len(), 2);

    let mut rng = Rng::new(1);
    let blocks = (0..20_000).map(|each| 5000 + each * 50 + rng.below(49));
    let fragmented = volume.unmap(0..5000).write(blocks, Fill::Compressible).snapshot();
    create(&repository, &fragmented).await.unwrap();
    assert_eq!(bucket.contents("data/").len(), 4);
    restore(&repository, &dense).await.unwrap();
    restore(&repository, &fragmented).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn retention_bounds_space_runs_and_rewriting() {
    const DAYS: u64 = 120;
    for overwrite in [true, false] {
        let bucket = Faulty::new(false);
        let mut repository = bucket.open().await;
        repository.tuning = Tuning { cheap_rewrite_bytes: 0, ..Tuning::default() };
        let mut rng = Rng::new(1);
        let mut volume = Volume::new("v", 1000);
        volume.write(0..300, Fill::Random);
        let mut kept = VecDeque::new();
        for day in 0..DAYS {
            let blocks = if overwrite { [(); 3].map(|()| rng.below(300)) } else { [300, 500, 700].map(|at| at + day) };
            kept.push_back(volume.write(blocks, Fill::Random).snapshot());
            create(&repository, &kept[kept.len() - 1]).await.unwrap();
            if kept.len() > 3 {
                delete(&repository, &kept.pop_front().unwrap()).await.unwrap();
            }
            let needed = (if overwrite { 306 } else { 303 + 3 * day }) * BLOCK;
            assert!(bucket.bytes_in("data/") <= needed * 115 / 100, "day {day}");
            assert!(repository.manifest(&kept[0].name()).await.unwrap().runs.len() <= 10, "day {day}");
        }
        let (uploaded, written) = (bucket.take_uploaded(), (300 + 3 * DAYS) * BLOCK);
        println!("{written} bytes written, {uploaded} uploaded");
        assert!(uploaded <= 10 * written);
        assert_intact(&repository, &kept.iter().collect::<Vec<_>>()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_backup_reads_only_the_rest_and_reuses_no_key() {
    let bucket = Faulty::new(true);
    let repository = bucket.open().await;
    let mut volume = Volume::new("v", 1 << 20);
    let old = volume.snapshot();
    volume.forget(&old);
    create(&repository, &old).await.unwrap();
    let snapshot = volume.write(0..10 * 256, Fill::Compressible).snapshot();
    let mut salts = HashSet::new();
    for _ in 0..2 {
        let client = bucket.client(0);
        let flaky = client.open().await;
        client.inject(Fault::Refuse("-00000003"));
        create(&flaky, &snapshot).await.unwrap_err();
        // A deletion must leave the packs alone.
        delete(&repository, &old).await.unwrap();
    }
    snapshot.take_read();
    let created = create(&repository, &snapshot).await.unwrap();
    assert!(created.resumed_bytes > 0 && snapshot.take_read() == 4 << 20, "{created:?}");
    assert_eq!(created.backup.data_bytes, 10 << 20);
    assert!(bucket.contents("data/").values().all(|bytes| salts.insert(bytes.slice(bytes.len() - 16..))));
    assert_intact(&repository, &[&snapshot]).await;
}

#[tokio::test(start_paused = true)]
async fn names_and_bases() {
    let repository = Faulty::new(false).open().await;
    let mut volume = Volume::new("v", 100);
    let first = volume.write(0..10, Fill::Random).snapshot();
    let second = volume.write(5..6, Fill::Random).snapshot();
    let third = volume.write(6..7, Fill::Random).snapshot();
    assert_eq!(repository.next_base(&first.info.volume_id).await.unwrap(), None);

    let mut request = CreateRequest::new(first.name());
    request.labels.insert("pvc".to_owned(), "data".to_owned());
    let backup = repository.create(&request, &first, &|_| {}).await.unwrap().backup;
    assert_eq!(repository.describe(&first.name()).await.unwrap().labels, request.labels);
    assert_eq!(repository.next_base(&first.info.volume_id).await.unwrap().as_ref(), Some(&backup));
    assert!(create(&repository, &first).await.unwrap().existed);
    assert!(matches!(repository.create(&request, &second, &|_| {}).await, Err(Error::NameTaken(_))));
    let copy = repository.create(&CreateRequest::new(name("copy")), &first, &|_| {}).await.unwrap();
    assert_eq!(copy.backup.uploaded_bytes, 0);

    volume.forget(&first);
    assert_eq!(create(&repository, &second).await.unwrap().backup.base_snapshot_id, None);
    let full = CreateRequest { full: true, ..CreateRequest::new(third.name()) };
    assert_eq!(repository.create(&full, &third, &|_| {}).await.unwrap().backup.data_bytes, 10 * BLOCK);
    assert_intact(&repository, &[&first, &second, &third]).await;

    // The name now stands for another snapshot than the caller prepared a volume for.
    delete(&repository, &first).await.unwrap();
    assert!(!delete(&repository, &first).await.unwrap().existed);
    repository.create(&request, &second, &|_| {}).await.unwrap();
    assert!(matches!(repository.restore(&backup, &Disk::default(), &|_| {}).await, Err(Error::NameTaken(_))));

    request.labels.insert("long".to_owned(), "x".repeat(1025));
    assert!(matches!(repository.create(&request, &first, &|_| {}).await, Err(Error::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn a_chain_at_the_limit_is_followed_by_a_full_backup() {
    let [first, second, ..] = history();
    let repository = bucket_with(std::slice::from_ref(&first), false).await.open().await;
    let mut manifest = repository.manifest(&first.name()).await.unwrap();
    manifest.runs.resize_with(MAX_RUNS, || crate::format::records::Run::empty(crate::format::layout::Id::random()));
    repository.put_record("backups/v-1", &manifest).await.unwrap();
    assert_eq!(create(&repository, &second).await.unwrap().backup.base_snapshot_id, None);
}

#[tokio::test(start_paused = true)]
async fn encryption_covers_data_and_metadata() {
    let mut volume = Volume::new("secret", 100);
    let snapshot = volume.write(0..1, Fill::Random).snapshot();
    let block = crate::volume::Source::read(&snapshot, std::slice::from_ref(&(0..BLOCK))).await.unwrap();
    for encrypted in [false, true] {
        let bucket = bucket_with(std::slice::from_ref(&snapshot), encrypted).await;
        let packs = bucket.contents("data/");
        assert_eq!(packs.values().any(|bytes| bytes.windows(16).any(|window| window == &block[..16])), !encrypted);
        let manifest = bucket.contents("backups/").pop_first().unwrap().1;
        assert_eq!(zstd::bulk::decompress(&manifest[..manifest.len() - 4], 1 << 20).is_ok(), !encrypted);

        let open = async |passphrase: Option<&str>| {
            let mut settings = settings("s3://test", false);
            settings.passphrase = passphrase.map(str::to_owned);
            Repository::on(bucket.store(), &settings, tuning(), true).await
        };
        if encrypted {
            assert!(matches!(open(None).await, Err(Error::PassphraseRequired)));
            assert!(matches!(open(Some("wrong")).await, Err(Error::WrongPassphrase)));
            assert_intact(&open(Some("\u{feff}correct horse \r\n")).await.unwrap(), &[&snapshot]).await;
        } else {
            assert!(matches!(open(Some("correct horse")).await, Err(Error::NotEncrypted)));
        }
    }
}

#[tokio::test]
async fn a_newer_format_is_refused() {
    let bucket = Faulty::new(false);
    bucket.store().put("repository.json", r#"{"format": 2, "encryption": "other"}"#).await.unwrap();
    assert!(matches!(bucket.try_open().await, Err(Error::NewerFormat { found: 2, supported: 1 })));
}

#[tokio::test]
async fn a_directory_is_a_repository() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("new/back ups%41");
    let settings = settings(root.to_str().unwrap(), false);
    assert!(matches!(Repository::open(&settings).await, Err(Error::NoRepository(_))));
    assert!(!root.exists());

    let snapshots = history();
    let repository = Repository::open_or_init(&settings).await.unwrap();
    for snapshot in &snapshots {
        create(&repository, snapshot).await.unwrap();
    }
    let packs = root.join("data").read_dir().unwrap().next().unwrap().unwrap().path();
    std::fs::write(packs.join("left-by-a-killed-process#1"), "x").unwrap();
    std::fs::write(root.join("backups/.DS_Store"), "x").unwrap();
    delete(&repository, &snapshots[1]).await.unwrap();
    assert_intact(&Repository::open(&settings).await.unwrap(), &[&snapshots[0], &snapshots[2], &snapshots[3]]).await;
    for snapshot in &snapshots {
        assert_eq!(delete(&repository, snapshot).await.unwrap().deferred, None);
    }
    assert!(!packs.exists());
}

/// Calls `connect`, which sends no request whatever it accepts.
#[test]
fn bad_s3_settings_are_refused() {
    let attempt = |endpoint: &str, key: Option<&str>, region: &str| {
        let mut settings = settings("s3://bucket/a b", false);
        settings.endpoint = Some(endpoint.to_owned());
        settings.region = Some(region.to_owned());
        settings.credentials = key.map(|key| Credentials {
            access_key_id: key.to_owned(),
            secret_access_key: "hidden".to_owned(),
            session_token: None,
        });
        assert!(!format!("{settings:?} {:?}", settings.credentials).contains("hidden"));
        crate::store::connect(&settings, &tuning(), true).map(drop)
    };
    let local = "http://127.0.0.1:1";
    attempt(local, Some("key\n"), "eu-west-1").unwrap();
    assert!(matches!(attempt(local, None, "r"), Err(Error::NoCredentials)));
    assert!(matches!(attempt(local, Some(""), "r"), Err(Error::NoCredentials)));
    assert!(matches!(attempt(local, Some("a\nb"), "r"), Err(Error::Invalid(_))));
    assert!(matches!(attempt(local, Some("key"), "a/b"), Err(Error::Invalid(_))));
    for endpoint in
        ["", "127.0.0.1:1", "http:127.0.0.1", "ftp://127.0.0.1", "http://a:b@127.0.0.1", "http://127.0.0.1/?a"]
    {
        assert!(matches!(attempt(endpoint, Some("key"), "r"), Err(Error::Invalid(_))), "{endpoint}");
    }
}

#[test]
fn locations() {
    for (text, shown) in [
        ("s3://b", "s3://b"),
        ("s3://b/x/y/", "s3://b/x/y"),
        ("file:///x", "/x"),
        ("/a:b", "/a:b"),
        (" S3://b/x \n", "s3://b/x"),
        ("/x//y/", "/x/y"),
        ("/x /", "/x /"),
        ("GS://b/p/", "gs://b/p"),
        ("az://c", "az://c"),
    ] {
        assert_eq!(Location::parse(text).unwrap().to_string(), shown);
    }
    for text in ["", "s3://", "s3:/b", "s3://k:s@b", "s3://b//x", "s3://b/../x", "ftp://b", "file://x", "a\nb"] {
        assert!(Location::parse(text).is_err(), "{text}");
    }
}

#[tokio::test]
async fn a_repository_whose_passphrase_had_a_byte_order_mark_still_opens() {
    let bucket = Faulty::new(true);
    let config = crate::format::config::create(Some("\u{feff}correct horse"), 10).unwrap();
    bucket.store().put("repository.json", config).await.unwrap();
    assert!(bucket.open().await.is_encrypted());
}

#[tokio::test]
async fn blanks_around_a_passphrase_are_needed_only_if_an_earlier_release_stored_them() {
    let open = async |bucket: &Faulty, passphrase: &str| {
        let mut settings = settings("s3://test", false);
        settings.passphrase = Some(passphrase.to_owned());
        Repository::on(bucket.store(), &settings, tuning(), true).await.is_ok()
    };
    let (new, old) = (Faulty::new(true), Faulty::new(true));
    assert!(open(&new, " correct horse\t\n \n").await && open(&new, "correct horse").await);
    let config = crate::format::config::create(Some("correct horse "), 10).unwrap();
    old.store().put("repository.json", config).await.unwrap();
    assert!(open(&old, "correct horse \n").await && !open(&old, "correct horse").await);
}
