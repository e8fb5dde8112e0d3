//! The data directory of `ballast up`.
//!
//! ```text
//! DIR/lock                     flock held by the running supervisor; holds its pid
//! DIR/ballast.json             format of this directory; whether the first start was completed
//! DIR/home                     the path of its last start, which exposes a copy that shares its disks
//! DIR/pools/pool-N/disk-M.img  the devices of pool N: all data and all metadata that matter
//! DIR/pools/pool-N.new/        a pool being created; removed and recreated after an interruption
//! DIR/pools/removed-UUID/      an empty pool being deleted; the next start finishes that
//! DIR/registry/                sled cache of the pools' contents; may be deleted while stopped
//! DIR/registry.reserve         space reserved for the registry, in case the disk fills
//! DIR/stamps/pool-N            a position of that pool's journal, which exposes restored devices
//! DIR/settings.json            the options that later starts keep
//! DIR/hosts/VOLUME/            the attachments of hosts that have not logged out
//! DIR/backups/, DIR/restores/  see `backups`
//! DIR/run/*.sock               unix sockets of the supervisor, the pools and the target
//! DIR/log/NAME.log             each child's standard error; NAME.log.1 is the previous part
//! ```
//! Invariant: the devices in a directory `pool-N` are those of a complete pool. The directory, or its first device, is
//! renamed into place after the pool was created. A directory without devices is a mount point that lacks its disk.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use ballast_api::PoolId;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

/// Longest path of a unix socket: `sun_path` has 108 bytes with the final zero (unix(7)).
const MAX_SOCKET_PATH: usize = 107;
/// Format of the data directory that this program writes.
const FORMAT: u32 = 1;
/// A log longer than this is rotated.
const LOG_LIMIT: u64 = 10 << 20;
/// The pool's id follows, so that a directory which a user has set aside is not mistaken for a removed pool.
const REMOVED_PREFIX: &str = "removed-";

/// The data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file operation failed.
    #[error("cannot {action} {}: {source}; check the path and its permissions", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another supervisor holds the lock.
    #[error(
        "data directory {} is in use by another `ballast up` (pid {pid}); stop it or use another --data-dir",
        path.display()
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The pid in the lock file, or "unknown".
        pid: String,
    },
    /// The format file is from a newer version or is damaged, or a directory is not this process's to use.
    #[error("{} {detail}", path.display())]
    Format {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong and what to do.
        detail: String,
    },
}

fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> DataDirError + 'a {
    move |source| DataDirError::Io { action, path: path.to_owned(), source }
}

/// Paths below one data directory.
#[derive(Clone, Debug)]
pub struct DataDir {
    root: PathBuf,
    /// `run/`, opened on demand when its path is too long for a socket address.
    open_run: Arc<OnceLock<File>>,
}

/// Held while the supervisor runs; the kernel releases it when the process ends.
#[derive(Debug)]
pub struct DataDirLock {
    _file: File,
}

/// A pool that exists below the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolDir {
    /// `pool-N`
    pub name: String,
    /// The N of `pool-N`.
    pub number: u32,
    /// The pool's devices, in order.
    pub devices: Vec<PathBuf>,
    /// The total size of the devices.
    pub bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct FormatFile {
    format: u32,
    initialized: bool,
}

impl DataDir {
    /// Refers to the directory `root`, which need not exist.
    pub fn new(root: &Path) -> Result<Self, DataDirError> {
        Ok(Self { root: std::path::absolute(root).map_err(io_error("find", root))?, open_run: Arc::default() })
    }

    /// Creates the directory and its subdirectories if they are missing.
    pub fn create(&self) -> Result<(), DataDirError> {
        for dir in [self.root.clone(), self.pools(), self.run(), self.log()] {
            // Mode 0700: other users must not read the devices or connect to the sockets.
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(io_error("create", &dir))?;
        }
        Ok(())
    }

    /// The absolute path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    fn pools(&self) -> PathBuf {
        self.root.join("pools")
    }

    /// The directory of a pool's devices.
    pub(crate) fn pool(&self, name: &str) -> PathBuf {
        self.pools().join(name)
    }

    fn run(&self) -> PathBuf {
        self.root.join("run")
    }

    fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// The directory of the pools' stamps.
    pub(crate) fn stamps(&self) -> PathBuf {
        self.root.join("stamps")
    }

    /// The directory in which the targets record attachments.
    pub(crate) fn hosts(&self) -> PathBuf {
        self.root.join("hosts")
    }

    /// The registry's directory.
    pub(crate) fn registry(&self) -> PathBuf {
        self.root.join("registry")
    }

    /// The socket of the process `name`; the supervisor's is `ballast`.
    pub fn socket(&self, name: &str) -> PathBuf {
        let file = format!("{name}.sock");
        let direct = self.run().join(&file);
        if direct.as_os_str().len() <= MAX_SOCKET_PATH {
            return direct;
        }
        // This shorter path is valid while this process lives, for its children too.
        let open =
            self.open_run.get().or_else(|| File::open(self.run()).ok().map(|run| self.open_run.get_or_init(|| run)));
        PathBuf::from(format!("/proc/{}/fd/{}/{file}", std::process::id(), open.map_or(-1, AsRawFd::as_raw_fd)))
    }

    /// The log of the process `name`.
    pub(crate) fn log_file(&self, name: &str) -> PathBuf {
        self.log().join(format!("{name}.log"))
    }

    /// Opens the log of `name` for appending.
    pub(crate) fn open_log(&self, name: &str) -> Result<File, DataDirError> {
        // A process must still restart after someone has deleted the logs.
        match fs::DirBuilder::new().mode(0o700).create(self.log()) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(io_error("create", &self.log())(error));
            }
            _ => self.rotate_log(name)?,
        }
        let path = self.log_file(name);
        OpenOptions::new().create(true).append(true).mode(0o600).open(&path).map_err(io_error("open", &path))
    }

    /// Copies a long log to `NAME.log.1` and truncates it, because its process keeps it open. Lines
    /// written between the two steps are lost.
    pub(crate) fn rotate_log(&self, name: &str) -> Result<(), DataDirError> {
        let path = self.log_file(name);
        if fs::metadata(&path).is_ok_and(|meta| meta.len() > LOG_LIMIT) {
            let previous = path.with_extension("log.1");
            // On a full disk the copy fails, and truncating matters most.
            if let Err(error) = fs::copy(&path, previous) {
                tracing::warn!(log = %path.display(), %error, "cannot save the previous log");
            }
            File::create(&path).map_err(io_error("rotate", &path))?;
        }
        Ok(())
    }

    /// The last non-blank line in the log of `name`.
    pub(crate) fn last_log_line(&self, name: &str) -> Option<String> {
        const TAIL: u64 = 4096;
        let mut file = File::open(self.log_file(name)).ok()?;
        let len = file.metadata().ok()?.len();
        file.seek(io::SeekFrom::Start(len.saturating_sub(TAIL))).ok()?;
        let mut tail = Vec::new();
        file.take(TAIL).read_to_end(&mut tail).ok()?;
        let text = String::from_utf8_lossy(&tail);
        text.lines().rev().find(|line| !line.trim().is_empty()).map(|line| line.trim().to_owned())
    }

    /// Locks the directory for this process. Fails if another process holds the lock.
    pub fn lock(&self) -> Result<DataDirLock, DataDirError> {
        let path = self.root.join("lock");
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map_err(io_error("open", &path))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(errno) if errno == rustix::io::Errno::WOULDBLOCK => {
                let mut pid = String::new();
                let read = (&mut file).take(32).read_to_string(&mut pid);
                let pid = if read.is_ok() && !pid.trim().is_empty() { pid.trim() } else { "unknown" };
                return Err(DataDirError::InUse { path: self.root.clone(), pid: pid.to_owned() });
            }
            Err(errno) => return Err(io_error("lock", &path)(errno.into())),
        }
        // The pid is only informational, so a failure on a full disk is ignored.
        let pid = format!("{}\n", std::process::id());
        _ = file.set_len(0).and_then(|()| file.write_all(pid.as_bytes()));
        Ok(DataDirLock { _file: file })
    }

    /// Checks the format, writing it on the first run. Returns whether an earlier run completed its
    /// first start.
    pub fn check_format(&self) -> Result<bool, DataDirError> {
        let path = self.format_file();
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.write_format(false)?;
                return Ok(false);
            }
            Err(error) => return Err(io_error("read", &path)(error)),
        };
        match serde_json::from_slice::<FormatFile>(&text) {
            Ok(file) if file.format == FORMAT => Ok(file.initialized),
            Ok(file) => Err(DataDirError::Format {
                detail: format!(
                    "has format {}, but this version supports format {FORMAT}; use the ballast version that wrote it",
                    file.format
                ),
                path,
            }),
            Err(error) => Err(DataDirError::Format {
                detail: format!("is damaged ({error}); delete this file and it will be recreated"),
                path,
            }),
        }
    }

    /// Whether a first start has been completed here. Unlike [`Self::check_format`], it creates nothing.
    #[doc(hidden)]
    pub fn is_initialized(&self) -> Result<bool, DataDirError> {
        let path = self.format_file();
        Ok(path.try_exists().map_err(io_error("read", &path))? && self.check_format()?)
    }

    /// Records that the first start was completed, so that the default volume is not created again.
    pub(crate) fn set_initialized(&self) -> Result<(), DataDirError> {
        self.write_format(true)
    }

    /// The file with the path at which the directory was last started.
    pub(crate) fn home_file(&self) -> PathBuf {
        self.root.join("home")
    }

    pub(crate) fn format_file(&self) -> PathBuf {
        self.root.join("ballast.json")
    }

    fn write_format(&self, initialized: bool) -> Result<(), DataDirError> {
        let path = self.format_file();
        let new = path.with_extension("json.new");
        let text = format!("{{\"format\":{FORMAT},\"initialized\":{initialized}}}\n");
        let write = || -> io::Result<()> {
            let mut file = File::create(&new)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&new, &path)?;
            File::open(&self.root)?.sync_all()
        };
        write().map_err(io_error("write", &path))
    }

    /// The pools that exist, by number.
    pub fn scan_pools(&self) -> Result<Vec<PoolDir>, DataDirError> {
        let mut found = Vec::new();
        for entry in list(&self.pools())? {
            let Some(name) = entry.file_name().and_then(|n| n.to_str()) else { continue };
            let Some(number) = pool_number(name) else { continue };
            // A disk that is missing or unreadable must not stop the other pools. The pool's own log gives the cause.
            let devices = devices_in(&entry).unwrap_or_default();
            let bytes = devices.iter().filter_map(|device| fs::metadata(device).ok()).map(|file| file.len()).sum();
            found.push(PoolDir { name: name.to_owned(), number, devices, bytes });
        }
        found.sort_by_key(|pool| pool.number);
        Ok(found)
    }

    /// Creates an empty staging directory for a pool and returns the path of its first device.
    /// Removes the remains of an interrupted attempt.
    pub(crate) fn begin_pool(&self, number: u32) -> Result<PathBuf, DataDirError> {
        let dir = self.pools().join(format!("pool-{number}.new"));
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error("remove", &dir)(error)),
            _ => {}
        }
        fs::DirBuilder::new().mode(0o700).create(&dir).map_err(io_error("create", &dir))?;
        Ok(dir.join("disk-0.img"))
    }

    /// Renames the staging directory of pool `number` into place, durably.
    pub(crate) fn finish_pool(&self, number: u32) -> Result<(), DataDirError> {
        let pools = self.pools();
        let new = pools.join(format!("pool-{number}.new"));
        fs::rename(&new, pools.join(format!("pool-{number}"))).map_err(io_error("rename", &new))?;
        File::open(&pools).and_then(|dir| dir.sync_all()).map_err(io_error("sync", &pools))
    }

    /// Like [`Self::begin_pool`], for a pool whose directory exists and has no devices. It may be a mount point.
    pub(crate) fn begin_pool_in_place(&self, number: u32) -> Result<PathBuf, DataDirError> {
        let staged = self.pool_without_devices(number)?.join("disk-0.img.new");
        match fs::remove_file(&staged) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", &staged)(error)),
            _ => Ok(staged),
        }
    }

    /// Gives the device of [`Self::begin_pool_in_place`] its name, durably.
    pub(crate) fn finish_pool_in_place(&self, number: u32) -> Result<(), DataDirError> {
        let pool = self.pool_without_devices(number)?;
        let renamed = fs::rename(pool.join("disk-0.img.new"), pool.join("disk-0.img"));
        renamed.and_then(|()| File::open(&pool)?.sync_all()).map_err(io_error("finish", &pool))
    }

    /// An earlier listing may have failed, or a disk may have been mounted since.
    fn pool_without_devices(&self, number: u32) -> Result<PathBuf, DataDirError> {
        let path = self.pool(&format!("pool-{number}"));
        if devices_in(&path)?.is_empty() {
            return Ok(path);
        }
        let detail =
            String::from("already holds a pool, which was left unchanged; start again once all disks are mounted");
        Err(DataDirError::Format { path, detail })
    }

    /// Everything in a pool's directory, also what is not a device.
    pub(crate) fn pool_files(&self, name: &str) -> Result<Vec<PathBuf>, DataDirError> {
        list(&self.pool(name))
    }

    /// Marks an empty pool's directory for deletion, and returns its new path.
    pub(crate) fn detach_pool(&self, name: &str, id: PoolId) -> Result<PathBuf, DataDirError> {
        let (pool, detached) = (self.pool(name), self.pools().join(format!("{REMOVED_PREFIX}{id}")));
        fs::rename(&pool, &detached).map_err(io_error("rename", &pool))?;
        Ok(detached)
    }

    /// Deletes a detached directory. Symbolic links are not followed.
    pub(crate) fn purge_pool(&self, detached: &Path) -> io::Result<()> {
        // The rename must be durable first, or a power loss could leave a pool without its devices.
        File::open(self.pools())?.sync_all()?;
        fs::remove_dir_all(detached)
    }

    /// Finishes interrupted removals. Files that cannot be deleted do not prevent a start.
    pub(crate) fn purge_removed_pools(&self) -> Result<(), DataDirError> {
        for entry in list(&self.pools())? {
            let id = entry.file_name().and_then(|name| name.to_str()?.strip_prefix(REMOVED_PREFIX));
            if id.is_some_and(|id| id.parse::<PoolId>().is_ok())
                && let Err(error) = self.purge_pool(&entry)
            {
                tracing::warn!(directory = %entry.display(), %error, "cannot delete a removed pool");
            }
        }
        Ok(())
    }
}

/// The devices of a pool, by number.
pub fn devices_in(pool: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let is_device = |name: &str| name.starts_with("disk-") && name.ends_with(".img");
    let mut devices = list(pool)?;
    devices.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(is_device));
    // By length first, so that disk-10 comes after disk-9.
    devices.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    Ok(devices)
}

/// N of `pool-N`, in its one canonical spelling.
fn pool_number(name: &str) -> Option<u32> {
    let number: u32 = name.strip_prefix("pool-")?.parse().ok()?;
    (name == format!("pool-{number}")).then_some(number)
}

fn list(dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let entries = fs::read_dir(dir).map_err(io_error("list", dir))?;
    entries.map(|entry| entry.map(|e| e.path()).map_err(io_error("list", dir))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temp() -> (tempfile::TempDir, DataDir) {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(&temp.path().join("data")).unwrap();
        dir.create().unwrap();
        (temp, dir)
    }

    #[test]
    fn second_lock_is_refused_and_names_the_holder() {
        let (_temp, dir) = temp();
        let held = dir.lock().unwrap();
        let refused = dir.lock().unwrap_err();
        let pid = std::process::id().to_string();
        assert!(matches!(&refused, DataDirError::InUse { pid: p, .. } if *p == pid), "{refused}");
        drop(held);
        // A child that another test is spawning may briefly hold a copy of the descriptor.
        let free = (0..1000).any(|_| {
            let locked = dir.lock().is_ok();
            if !locked {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            locked
        });
        assert!(free);
    }

    #[test]
    fn sockets_work_below_a_long_path() {
        use std::os::unix::net::{UnixListener, UnixStream};
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("d".repeat(200));
        let (server, client) = (DataDir::new(&root).unwrap(), DataDir::new(&root).unwrap());
        assert_eq!(UnixStream::connect(client.socket("a")).unwrap_err().kind(), io::ErrorKind::NotFound);
        server.create().unwrap();
        let _listener = UnixListener::bind(server.socket("a")).unwrap();
        UnixStream::connect(client.socket("a")).unwrap();
        assert!(root.join("run/a.sock").exists());
    }

    #[test]
    fn a_log_is_rotated_while_it_is_open() {
        let (_temp, dir) = temp();
        let mut log = dir.open_log("a").unwrap();
        log.set_len(LOG_LIMIT + 1).unwrap();
        dir.rotate_log("a").unwrap();
        log.write_all(b"next").unwrap();
        assert_eq!(fs::read(dir.log_file("a")).unwrap(), b"next");
        assert_eq!(fs::metadata(dir.log().join("a.log.1")).unwrap().len(), LOG_LIMIT + 1);
    }

    #[test]
    fn a_pool_is_listed_only_after_it_is_finished() {
        let (_temp, dir) = temp();
        let image = dir.begin_pool(1).unwrap();
        fs::write(&image, b"1234").unwrap();
        assert_eq!(dir.scan_pools().unwrap(), []);
        // A second attempt removes the remains of the interrupted attempt.
        let image = dir.begin_pool(1).unwrap();
        assert!(!image.exists());
        fs::write(&image, b"1234").unwrap();
        dir.finish_pool(1).unwrap();
        let pools = dir.scan_pools().unwrap();
        assert_eq!(pools.len(), 1);
        assert_eq!((pools[0].name.as_str(), pools[0].number, pools[0].bytes), ("pool-1", 1, 4));
        assert!(pools[0].devices[0].ends_with("pools/pool-1/disk-0.img"));
    }

    #[test]
    fn a_pool_that_cannot_be_listed_has_no_devices() {
        let (_temp, dir) = temp();
        fs::write(dir.pool("pool-0"), "").unwrap();
        assert_eq!(dir.scan_pools().unwrap()[0].devices.len(), 0);
    }

    #[test]
    fn an_interrupted_removal_is_finished_without_following_links() {
        let (_temp, dir) = temp();
        let kept = dir.pool("removed-by-hand");
        fs::create_dir(&kept).unwrap();
        fs::write(kept.join("disk-0.img"), b"1234").unwrap();
        std::os::unix::fs::symlink(kept.join("disk-0.img"), dir.begin_pool(0).unwrap()).unwrap();
        dir.finish_pool(0).unwrap();
        std::os::unix::fs::symlink(&kept, dir.pool("pool-1")).unwrap();
        for name in ["pool-0", "pool-1"] {
            dir.detach_pool(name, PoolId::random()).unwrap();
        }
        assert_eq!(dir.scan_pools().unwrap(), []);
        dir.purge_removed_pools().unwrap();
        assert!(kept.join("disk-0.img").exists());
        assert_eq!(list(&dir.pools()).unwrap(), [kept]);
    }

    #[test]
    fn only_canonical_pool_names_have_a_number() {
        assert_eq!(pool_number("pool-0"), Some(0));
        assert_eq!(pool_number("pool-12"), Some(12));
        for name in ["pool-01", "pool-", "pool-1.new", "pool", "x-1", "pool--1", "pool-+1"] {
            assert_eq!(pool_number(name), None, "{name}");
        }
    }

    #[test]
    fn the_format_file_persists_and_a_newer_or_damaged_file_is_refused() {
        let (_temp, dir) = temp();
        assert!(!dir.check_format().unwrap());
        assert!(!dir.check_format().unwrap());
        dir.set_initialized().unwrap();
        assert!(dir.check_format().unwrap());
        fs::write(dir.format_file(), "{\"format\":99,\"initialized\":true}").unwrap();
        assert!(dir.check_format().unwrap_err().to_string().contains("format 99"));
        fs::write(dir.format_file(), "nonsense").unwrap();
        assert!(dir.check_format().unwrap_err().to_string().contains("damaged"));
    }

    #[test]
    fn a_long_log_is_rotated_when_it_is_opened() {
        let (_temp, dir) = temp();
        writeln!(dir.open_log("pool-0").unwrap(), "first\n").unwrap();
        assert_eq!(dir.last_log_line("pool-0").as_deref(), Some("first"));
        dir.open_log("pool-0").unwrap().set_len(LOG_LIMIT + 1).unwrap();
        dir.open_log("pool-0").unwrap();
        assert_eq!(fs::metadata(dir.log_file("pool-0")).unwrap().len(), 0);
        assert_eq!(fs::metadata(dir.log_file("pool-0").with_extension("log.1")).unwrap().len(), LOG_LIMIT + 1);
        assert_eq!(dir.last_log_line("target"), None);
    }

    #[test]
    fn a_process_gets_a_log_after_the_logs_were_deleted() {
        let temp = tempfile::tempdir().unwrap();
        DataDir::new(temp.path()).unwrap().open_log("target").unwrap();
        assert!(temp.path().join("log/target.log").exists());
    }
}
