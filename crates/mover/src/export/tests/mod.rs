//! Whole tasks, with a repository in a directory. A regular file stands in for a device.

mod archives;
mod released;

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use ballast_backup::{Location, Settings};
use futures_util::{FutureExt as _, TryStreamExt as _};
use proptest::prelude::any;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use rustix::fs::XattrFlags;

use super::*;
use crate::report::Cause;

struct Rig {
    directory: tempfile::TempDir,
    access: Access,
}

impl Rig {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings::new(Location::parse(directory.path().join("repository").to_str().unwrap()).unwrap());
        Repository::open_or_init(&settings).await.unwrap();
        Self { directory, access: settings.into() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    async fn run<T: serde::de::DeserializeOwned>(
        &self,
        task: Task,
        reporter: Reporter,
        volume: &str,
    ) -> Result<T, Failure> {
        Ok(serde_json::from_value(run(&task, &self.path(volume), &self.access, &reporter).await?).unwrap())
    }

    async fn export(&self, reporter: Reporter) -> Result<Summary, Failure> {
        let (backup, record) = ("data".parse().unwrap(), "record".parse().unwrap());
        self.run(Task::Export { backup, record, claim: "shop/db".into(), uid: "1".into() }, reporter, "old").await
    }

    async fn check(&self, summary: &Summary) -> Verdict {
        self.run(Task::Check(summary.clone()), quiet(), "old").await.unwrap()
    }

    async fn restore(&self, summary: &Summary, ignore_attributes: bool) -> Result<Verdict, Failure> {
        self.run(Task::Restore { summary: summary.clone(), ignore_attributes }, quiet(), "new").await
    }

    fn create_tree(&self) {
        for directory in ["old/a/empty", "old/a/.ballast-nfs", "old/.ballast-nfs", "new/lost+found", "new/.ballast-nfs"]
        {
            fs::create_dir_all(self.path(directory)).unwrap();
        }
        for file in ["old/a/file", "old/.ballast-nfs/old", "new/.ballast-nfs/new", "new/stale", "new/lost+found/stale"]
        {
            fs::write(self.path(file), file).unwrap();
        }
        fs::write(self.path("old").join(OsStr::from_bytes(b"-\xff\n\xc3\xa4")), "").unwrap();
        fs::hard_link(self.path("old/a/file"), self.path("old/link")).unwrap();
        symlink("/nowhere", self.path("old/a/symlink")).unwrap();
        fs::hard_link(self.path("old/a/symlink"), self.path("old/second")).unwrap();
        symlink("t".repeat(300), self.path("old/a").join("n".repeat(200))).unwrap();
        rustix::fs::mknodat(rustix::fs::CWD, self.path("old/a.pipe"), rustix::fs::FileType::Fifo, 0o600.into(), 0)
            .unwrap();
        fs::hard_link(self.path("old/a.pipe"), self.path("old/pipe")).unwrap();
        File::open(self.path("old/link")).unwrap().set_modified(UNIX_EPOCH - Duration::from_millis(1250)).unwrap();
        fs::set_permissions(self.path("old/a"), Permissions::from_mode(0o2750)).unwrap();
        // Not every temporary directory has extended attributes.
        _ = rustix::fs::setxattr(self.path("old/link"), "user.a=%", b"\0\n", XattrFlags::empty());
        let sparse = File::create(self.path("old/sparse")).unwrap();
        sparse.write_all_at(b"middle", 1 << 30).unwrap();
        sparse.set_len(3 << 30).unwrap();
        std::os::unix::net::UnixListener::bind(self.path("old/socket")).unwrap();
    }

    fn damage_a_pack(&self) {
        let first = |directory: PathBuf| fs::read_dir(directory).unwrap().next().unwrap().unwrap().path();
        let pack = first(first(self.path("repository/data")));
        let mut bytes = fs::read(&pack).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(pack, bytes).unwrap();
    }
}

fn quiet() -> Reporter {
    Reporter::new(|_| {})
}

/// Overwrites the start of a file when the upload has ended.
fn writing_to(path: PathBuf) -> Reporter {
    Reporter::new(move |progress| {
        if progress.stage == "Verifying" {
            File::options().write(true).open(&path).unwrap().write_all_at(b"late", 0).unwrap();
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn files_are_restored_with_links_holes_and_attributes() {
    let rig = Rig::new().await;
    rig.create_tree();
    let summary = rig.export(quiet()).await.unwrap();
    assert!(summary.bytes < 1 << 20 && summary.tree.as_ref().unwrap().entries == 13, "{summary:?}");
    for _ in 0..2 {
        assert_eq!(rig.restore(&summary, false).await, Ok(Verdict::Same));
    }
    let found = |name: &str| fs::symlink_metadata(rig.path(name));
    assert_eq!(fs::read(rig.path("new/link")).unwrap(), b"old/a/file");
    assert_eq!(found("new/link").unwrap().ino(), found("new/a/file").unwrap().ino());
    assert_eq!(found("new/a").unwrap().modified().unwrap(), found("old/a").unwrap().modified().unwrap());
    assert!(found("new/sparse").is_ok_and(|sparse| sparse.len() == 3 << 30 && sparse.blocks() < 4096));
    assert!(["new/.ballast-nfs/new", "new/a/.ballast-nfs", "new/lost+found"].iter().all(|name| found(name).is_ok()));
    assert!(["new/.ballast-nfs/old", "new/stale", "new/lost+found/stale"].iter().all(|name| found(name).is_err()));

    let mut other = summary.clone();
    other.tree.as_mut().unwrap().attributes.clear();
    assert_eq!(rig.restore(&other, false).await.unwrap_err().cause, Cause::Mismatch);
    assert_eq!(rig.restore(&other, true).await, Ok(Verdict::AttributesDiffer));
    other.tree.as_mut().unwrap().contents.clear();
    assert_eq!(rig.restore(&other, true).await.unwrap_err().cause, Cause::Mismatch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unchanged_tree_gives_the_same_archive() {
    let rig = Rig::new().await;
    rig.create_tree();
    let archive = async || archive::create(&rig.path("old")).try_collect::<Vec<_>>().await.unwrap();
    assert!(archive().await == archive().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn archive_has_the_digests_of_its_tree_unless_it_is_altered() {
    let rig = Rig::new().await;
    rig.create_tree();
    let (root, tree) = (rig.path("old"), survey::survey(&rig.path("old"), &quiet()).unwrap());
    let bytes = archive::create(&root).try_collect::<Vec<_>>().await.unwrap().concat();
    let matches = |bytes: &[u8], piece: usize| {
        let mut pieces = bytes.chunks(piece).map(bytes::Bytes::copy_from_slice);
        let digests = pax::digests(async || Ok(pieces.next())).now_or_never().unwrap();
        digests.is_ok_and(|digests| digests == tree.digests())
    };
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let data = bytes.windows(6).position(|window| window == b"middle").unwrap();
    let mut runner = TestRunner::new(Config { cases: 200, rng_seed: RngSeed::Fixed(39), ..Config::default() });
    let check = |(at, flip, piece): (Index, u8, usize)| {
        let (at, mut altered) = (*at.get(&used), bytes.clone());
        assert!(matches(&bytes, piece) && !matches(&bytes[..at], piece));
        // Many bytes of a header mean nothing, but none may cause a panic.
        altered[at] ^= flip;
        matches(&altered, piece);
        altered[data] = b'?';
        assert!(!matches(&altered, piece));
        Ok(())
    };
    runner.run(&(any::<Index>(), 1..=255u8, 100..5000usize), check).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn check_finds_later_changes_and_damage() {
    let rig = Rig::new().await;
    rig.create_tree();
    let summary = rig.export(quiet()).await.unwrap();
    assert_eq!(rig.check(&summary).await, Verdict::Same);
    rig.damage_a_pack();
    assert!(matches!(rig.check(&summary).await, Verdict::Damaged(_)));
    assert!(rig.restore(&summary, true).await.is_err());
    // Without a record, the damaged copy is only an earlier attempt's.
    assert_eq!(rig.export(quiet()).await.unwrap(), summary);
    assert_eq!(rig.check(&summary).await, Verdict::Same);
    fs::set_permissions(rig.path("old/link"), Permissions::from_mode(0o710)).unwrap();
    assert_eq!(rig.check(&summary).await, Verdict::AttributesDiffer);
    fs::write(rig.path("old/link"), "OLD/A/FILE").unwrap();
    assert_eq!(rig.check(&summary).await, Verdict::ContentsDiffer);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn write_during_an_export_fails_it_and_leaves_no_backup() {
    for is_device in [false, true] {
        let rig = Rig::new().await;
        let written = rig.path(if is_device { "old" } else { "old/file" });
        fs::create_dir_all(written.parent().unwrap()).unwrap();
        fs::write(&written, "early").unwrap();
        assert_eq!(rig.export(writing_to(written)).await.unwrap_err().cause, Cause::Mismatch);
        assert!(!rig.path("repository/backups/data").exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn device_is_restored_over_noise_and_stays_thin() {
    let (rig, mut bytes) = (Rig::new().await, vec![0; (5 << 20) + 512]);
    fs::write(rig.path("old"), &bytes).unwrap();
    rig.export(quiet()).await.unwrap();
    // The first attempt's complete backup is out of date now.
    [4095, 4096, 3 << 20, (5 << 20) + 511].into_iter().for_each(|at| bytes[at] = 1);
    fs::write(rig.path("old"), &bytes).unwrap();
    let summary = rig.export(quiet()).await.unwrap();
    assert_eq!(rig.check(&summary).await, Verdict::Same);

    fs::write(rig.path("new"), vec![7; bytes.len()]).unwrap();
    assert_eq!(rig.restore(&summary, false).await, Ok(Verdict::Same));
    assert!(fs::read(rig.path("new")).unwrap() == bytes);
    File::create(rig.path("new")).unwrap().set_len(6 << 20).unwrap();
    assert_eq!(rig.restore(&summary, false).await, Ok(Verdict::Same));
    assert!(fs::metadata(rig.path("new")).unwrap().blocks() < 1024);
    File::create(rig.path("new")).unwrap().set_len(5 << 20).unwrap();
    assert_eq!(rig.restore(&summary, false).await.unwrap_err().cause, Cause::Full);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn samba_acl_is_restored_and_an_export_without_it_fails_its_check() {
    let rig = Rig::new().await;
    rig.create_tree();
    let without = rig.export(quiet()).await.unwrap();
    if let Err(error) = rustix::fs::setxattr(rig.path("old/link"), "security.NTACL", b"acl", XattrFlags::empty()) {
        return println!("SKIPPED: cannot set security.NTACL: {error}");
    }
    assert_eq!(rig.check(&without).await, Verdict::AttributesDiffer);
    let summary = rig.export(quiet()).await.unwrap();
    for _ in 0..2 {
        assert_eq!(rig.restore(&summary, false).await, Ok(Verdict::Same));
        assert_eq!(rustix::fs::getxattr(rig.path("new/link"), "security.NTACL", &mut [0; 8][..]), Ok(3));
        rustix::fs::removexattr(rig.path("new/link"), "security.NTACL").unwrap();
    }
    let caveats = json!(summary.tree.unwrap().caveats);
    assert_eq!([&caveats["need_privilege"], &caveats["sockets"], &caveats["special_links"]], [1, 1, 2]);
}

#[test]
fn walk_fails_at_its_memory_limit() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str, number| directory.path().join(format!("{name}{number}"));
    (0..200).for_each(|number| fs::write(path("a", number), "").unwrap());
    let walk = || walk::walk(directory.path(), 8000, |_| Ok(()));
    walk().unwrap();
    (0..200).for_each(|number| fs::hard_link(path("a", number), path("b", number)).unwrap());
    assert!(matches!(walk(), Err(Error::TooManyNames { .. })));
}
