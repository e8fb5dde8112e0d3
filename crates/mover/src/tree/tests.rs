use std::ffi::OsStr;
use std::fs::{self, File, FileTimes, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, getxattr, mknodat, setxattr};

use super::{copy, verify};
use crate::error::Error;
use crate::report::{Cause, Reporter};

const SPARSE: u64 = 1 << 30;

struct Volumes {
    _directory: tempfile::TempDir,
    old: PathBuf,
    new: PathBuf,
}

fn silent() -> Reporter {
    Reporter::new(|_| {})
}

impl Volumes {
    fn new() -> Self {
        // A checkpoint flushes the whole file system, which is slow on a busy disk.
        let directory = tempfile::tempdir_in("/dev/shm").ok().filter(|found| mark(found.path()).is_ok());
        let directory = directory.unwrap_or_else(|| tempfile::tempdir().unwrap());
        let (old, new) = (directory.path().join("old"), directory.path().join("new"));
        for path in [old.join("a/b"), old.join(".ballast-nfs"), new.join("lost+found"), new.join(".ballast-nfs/kept")] {
            fs::create_dir_all(path).unwrap();
        }
        fs::write(old.join("a/file"), "contents").unwrap();
        fs::write(old.join(OsStr::from_bytes(b"\xff\n")), "").unwrap();
        fs::write(old.join(".ballast-nfs/state"), "").unwrap();
        mark(&old.join("a/file")).unwrap();
        fs::set_permissions(old.join("a/file"), Permissions::from_mode(0o4751)).unwrap();
        set_time(&old.join("a/file"), SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 123_456_789));
        for name in ["second", "a/b/third"] {
            fs::hard_link(old.join("a/file"), old.join(name)).unwrap();
        }
        symlink("../../outside", old.join("a/link")).unwrap();
        mknodat(CWD, old.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        fs::hard_link(old.join("fifo"), directory.path().join("outside")).unwrap();
        let sparse = File::create(old.join("sparse")).unwrap();
        sparse.set_len(SPARSE).unwrap();
        for offset in [1 << 20, SPARSE / 2] {
            sparse.write_all_at(&[7; 5000], offset).unwrap();
        }
        fs::write(old.join("a/large"), (0..(1 << 20) + 5000).map(|at| (at % 251) as u8).collect::<Vec<_>>()).unwrap();
        Self { _directory: directory, old, new }
    }

    fn copied() -> Self {
        let volumes = Self::new();
        copy(&volumes.old, &volumes.new, u64::MAX, &silent()).unwrap();
        volumes
    }

    /// Copies with a checkpoint at every step, and stops at the `nth` report. Returns whether it was stopped.
    fn interrupt(&self, nth: usize) -> bool {
        let seen = std::sync::atomic::AtomicUsize::new(0);
        let walker = std::thread::current().id();
        let reporter = Reporter::new(move |_| {
            if std::thread::current().id() == walker && seen.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == nth {
                resume_unwind(Box::new(()));
            }
        });
        catch_unwind(AssertUnwindSafe(|| copy(&self.old, &self.new, 0, &reporter).unwrap())).is_err()
    }

    fn difference(&self) -> Option<String> {
        match verify(&self.old, &self.new, &silent()) {
            Ok(_) => None,
            Err(Error::Differs { what, .. }) => Some(what),
            Err(error) => panic!("{error}"),
        }
    }
}

fn mark(path: &Path) -> rustix::io::Result<()> {
    setxattr(path, "user.mark", &[5; 300], XattrFlags::empty())
}

fn set_time(path: &Path, time: SystemTime) {
    File::open(path).unwrap().set_times(FileTimes::new().set_modified(time)).unwrap();
}

#[test]
fn a_copy_keeps_contents_attributes_links_and_holes() {
    let volumes = Volumes::copied();
    let new = |name: &str| fs::symlink_metadata(volumes.new.join(name)).unwrap();
    assert_eq!(volumes.difference(), None);
    assert_eq!(fs::read(volumes.new.join("second")).unwrap(), b"contents");
    assert!(fs::read(volumes.new.join("a/large")).unwrap() == fs::read(volumes.old.join("a/large")).unwrap());
    let file = new("a/file");
    assert_eq!((file.mode(), file.nlink(), file.mtime(), file.mtime_nsec()), (0o104751, 3, 1_000_000_000, 123_456_789));
    assert_eq!(new("a/b/third").ino(), file.ino());
    assert_eq!(getxattr(volumes.new.join("a/file"), "user.mark", &mut [0; 512][..]), Ok(300));
    assert_eq!(fs::read_link(volumes.new.join("a/link")).unwrap(), Path::new("../../outside"));
    assert!(new("fifo").file_type().is_fifo());
    assert!(new("sparse").len() == SPARSE && new("sparse").blocks() * 512 < 8 << 20);
    let exists = |name: &str| volumes.new.join(name).exists();
    assert_eq!(
        [".ballast-nfs/kept", ".ballast-nfs/state", ".ballast-import", "lost+found"].map(exists),
        [true, false, false, false]
    );
}

#[test]
fn a_copy_resumes_after_every_checkpoint() {
    let mut nth = 0;
    loop {
        let volumes = Volumes::new();
        if !volumes.interrupt(nth) {
            break;
        }
        copy(&volumes.old, &volumes.new, u64::MAX, &silent()).unwrap();
        assert_eq!(volumes.difference(), None, "stopped at report {nth}");
        nth += 1;
    }
    assert!(nth > 10);
}

#[test]
fn work_after_the_checkpoint_is_repeated() {
    let volumes = Volumes::new();
    assert!(volumes.interrupt(11));
    let checkpoint = volumes.new.join(".ballast-import/checkpoint");
    let mut saved: serde_json::Value = serde_json::from_slice(&fs::read(&checkpoint).unwrap()).unwrap();
    saved[1] = serde_json::json!({"ordinal": 0, "offset": 0});
    fs::write(&checkpoint, saved.to_string()).unwrap();
    // As after a power loss: the names are durable, and the data is not.
    let files = ["a/file", "second", "sparse"].map(|name| File::options().write(true).open(volumes.new.join(name)));
    assert!(files.iter().flatten().map(|file| file.set_len(0).unwrap()).count() > 0);
    copy(&volumes.old, &volumes.new, u64::MAX, &silent()).unwrap();
    assert_eq!(volumes.difference(), None);
}

/// The kernel's refusal occurs only if the test runs as root and `fs.protected_regular` is set.
#[test]
fn a_copy_resumes_over_another_users_file_in_a_sticky_directory() {
    let volumes = Volumes::new();
    // The first checkpoint precedes every file.
    assert!(volumes.interrupt(2));
    fs::create_dir_all(volumes.new.join("a")).unwrap();
    fs::write(volumes.new.join("a/large"), "").unwrap();
    _ = std::os::unix::fs::chown(volumes.new.join("a/large"), Some(1234), None);
    fs::set_permissions(volumes.new.join("a"), Permissions::from_mode(0o1777)).unwrap();
    copy(&volumes.old, &volumes.new, u64::MAX, &silent()).unwrap();
    assert_eq!(volumes.difference(), None);
}

#[test]
fn only_a_changed_source_restarts_a_copy() {
    let volumes = Volumes::new();
    let witness = volumes.new.join("witness");
    assert!(volumes.interrupt(4));
    fs::write(&witness, "").unwrap();
    assert!(volumes.interrupt(4) && witness.exists());
    fs::write(volumes.old.join("a/file"), "longer contents").unwrap();
    copy(&volumes.old, &volumes.new, u64::MAX, &silent()).unwrap();
    assert_eq!(volumes.difference(), None);
}

#[test]
fn verification_finds_each_kind_of_difference() {
    fn write(path: PathBuf, offset: u64) {
        File::options().write(true).open(path).unwrap().write_all_at(b"x", offset).unwrap();
    }
    type Damage = fn(&Path);
    let cases: [(&str, Damage); 9] = [
        ("contents", |new| write(new.join("sparse"), SPARSE / 2 + 4999)),
        ("contents", |new| write(new.join("sparse"), SPARSE - 1)),
        ("size", |new| write(new.join("sparse"), SPARSE)),
        ("mode", |new| fs::set_permissions(new.join("a/file"), Permissions::from_mode(0o751)).unwrap()),
        ("modification time", |new| set_time(&new.join("a/b"), SystemTime::UNIX_EPOCH)),
        ("extended attributes", |new| mark(&new.join("a")).unwrap()),
        ("names", |new| fs::remove_file(new.join("fifo")).unwrap()),
        ("number of files", |new| fs::write(new.join("extra"), "").unwrap()),
        ("hard links", |new| {
            fs::remove_file(new.join("second")).unwrap();
            fs::copy(new.join("a/file"), new.join("second")).unwrap();
            mark(&new.join("second")).unwrap();
        }),
    ];
    for (expected, damage) in cases {
        let volumes = Volumes::copied();
        damage(&volumes.new);
        for name in ["", "sparse", "second"] {
            set_time(&volumes.new.join(name), volumes.old.join(name).metadata().unwrap().modified().unwrap());
        }
        let found = volumes.difference().unwrap_or_default();
        assert!(found.starts_with(expected), "{found:?} instead of {expected}");
    }
}

#[test]
fn overlapping_or_unlike_volumes_are_refused() {
    let Volumes { _directory, old, .. } = Volumes::new();
    for (source, destination) in [("", ""), ("", "a"), ("a", ""), ("second", "a")] {
        let failure = crate::copy(&old.join(source), &old.join(destination), 0, &silent()).unwrap_err();
        assert_eq!(failure.cause, Cause::Other);
        assert!(old.join("a/file").exists());
    }
}

#[test]
fn a_refused_attribute_is_named_and_means_full_only_without_free_space() {
    use rustix::io::Errno;
    // procfs has no free blocks.
    for (volume, errno, cause) in [
        ("/dev/shm/.", Errno::NOSPC, Cause::Other),
        ("/proc", Errno::NOSPC, Cause::Full),
        ("/proc", Errno::PERM, Cause::Denied),
    ] {
        let inode = super::attributes::Inode::Path(Path::new(volume));
        let error = inode.refusal(errno, b"user.metadata", 6000, Path::new("/photo"));
        assert_eq!(error.cause(), cause, "{error}");
        assert!(error.to_string().contains("user.metadata"), "{error}");
    }
}
