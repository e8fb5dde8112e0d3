//! A volume as a mounted file system, without the kernel's initiator ([`crate::disk`]).
//!
//! All mounts are in a private mount namespace ([`in_own_namespace`]), because a copy of a mount in another namespace
//! could keep the devices busy. However the test exits, the kernel releases the namespace, mounts and loop devices.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::disk::{Disk, run};
use crate::process::{self, WAIT_TIMEOUT};
use crate::tools;

/// Set in a process that has its own namespace already.
const IN_NAMESPACE_VAR: &str = "BALLAST_TEST_MOUNTS";

/// Re-executes this process in a private mount namespace. Call it first. If the process may not create one, this does
/// nothing, and [`lacking`] then gives the reason to skip.
pub fn in_own_namespace() -> Result<()> {
    let can_unshare =
        || Command::new("unshare").args(["--mount", "true"]).output().is_ok_and(|run| run.status.success());
    if has_own_namespace() || !can_unshare() {
        return Ok(());
    }
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "--"]).arg(std::env::current_exe()?);
    Err(command.args(std::env::args_os().skip(1)).env(IN_NAMESPACE_VAR, "1").exec()).context("cannot run unshare")
}

/// Whether [`in_own_namespace`] has given this process a mount namespace.
pub fn has_own_namespace() -> bool {
    std::env::var_os(IN_NAMESPACE_VAR).is_some()
}

/// The reason to skip, if this host cannot mount volumes.
pub fn lacking() -> Option<String> {
    let programs = [
        "nbdfuse",
        "losetup",
        "mount",
        "umount",
        "fstrim",
        "unshare",
        "mkfs.ext4",
        "e2fsck",
        "mkfs.xfs",
        "xfs_repair",
        "fio",
    ];
    let device = |path: &str, what: &str| (!Path::new(path).exists()).then(|| format!("no {path} here ({what})"));
    tools::missing(&programs)
        .or_else(tools::not_root)
        .or_else(|| (!has_own_namespace()).then(|| "cannot create a mount namespace".to_owned()))
        .or_else(|| {
            tools::qemu("qemu-nbd").is_none().then(|| "no qemu that knows iSCSI (scripts/install-tools.sh)".into())
        })
        .or_else(|| device("/dev/fuse", "nbdfuse needs it"))
        .or_else(|| device("/dev/loop-control", "file systems need a loop device"))
}

/// A kind of file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// ext4 with a journal.
    Ext4,
    /// XFS, which needs at least 300 MiB.
    Xfs,
}

impl Kind {
    /// The type name for `mount -t`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// A mounted file system. [`Mounted::close`] unmounts it cleanly. Dropping it simulates a power failure instead,
/// because a clean unmount would hang on an unresponsive target.
pub struct Mounted {
    disk: Disk,
    kind: Kind,
    path: PathBuf,
    closed: bool,
}

impl Mounted {
    pub(crate) fn new(disk: Disk, kind: Kind) -> Result<Self> {
        let path = disk.home().join("files");
        fs::create_dir(&path)?;
        let options = ["-t", kind.name(), "-o", "noatime"].map(OsStr::new);
        let arguments = [&options[..], &[disk.device()?.as_os_str(), path.as_os_str()]].concat();
        disk.bounded(|| run("mount", &arguments))?;
        Ok(Self { disk, kind, path, closed: false })
    }

    /// Creates a file system on the LUN and mounts it.
    pub fn format(url: &str, kind: Kind) -> Result<Self> {
        let disk = Disk::attach(url)?;
        disk.format(kind)?;
        disk.mount(kind)
    }

    /// Mounts the LUN's existing file system in a new session.
    pub fn again(url: &str, kind: Kind) -> Result<Self> {
        Disk::attach(url)?.mount(kind)
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file system type.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// See [`Disk::cut`].
    pub fn cut(&self) {
        self.disk.cut();
    }

    /// See [`Disk::bounded`].
    pub fn bounded<T>(&self, work: impl FnOnce() -> T) -> T {
        self.disk.bounded(work)
    }

    /// Discards unused blocks with `fstrim`.
    pub fn trim(&self) -> Result<()> {
        self.bounded(|| run("fstrim", &[self.path.as_os_str()])).map(drop)
    }

    /// The number of reads and writes that the device has completed.
    fn completed_ios(&self) -> Result<u64> {
        let statistics = self.disk.attribute("stat")?;
        let numbers: Vec<u64> = statistics.split_whitespace().map_while(|number| number.parse().ok()).collect();
        // The first and the fifth field of Documentation/block/stat.rst.
        Ok(numbers.first().context("odd statistics")? + numbers.get(4).context("odd statistics")?)
    }

    /// Waits until `more` additional reads and writes have completed.
    pub fn wait_progress(&self, more: u64, limit: Duration) -> Result<()> {
        let (from, started) = (self.completed_ios()?, Instant::now());
        while self.completed_ios()? < from + more {
            if started.elapsed() > limit {
                let (kind, inflight) = (self.kind.name(), self.disk.attribute("inflight")?);
                bail!("{kind}: I/O has stalled; reads and writes in flight: {inflight}");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Fails if the file system is no longer writable, for example after the kernel has detected an error.
    pub fn expect_writable(&self) -> Result<()> {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let path = self.path.to_string_lossy();
        let mount = mounts.lines().find(|line| line.split(' ').nth(1) == Some(&*path)).context("it is not mounted")?;
        let options = mount.split(' ').nth(3).unwrap_or_default();
        ensure!(options.split(',').any(|option| option == "rw"), "no longer writable: {mount}");
        let file = self.path.join("still-writable");
        let written = File::create(&file).and_then(|created| created.sync_all()).and_then(|()| fs::remove_file(&file));
        written.with_context(|| format!("no longer writable: {mount}"))
    }

    /// Unmounts and logs out. Fails if the cleanup is incomplete.
    pub fn close(mut self) -> Result<()> {
        self.unmount()?;
        self.closed = true;
        self.disk.detach()
    }

    fn unmount(&self) -> Result<()> {
        // A process that was just killed may still have files open.
        let mut last = None;
        process::wait_until(WAIT_TIMEOUT, || {
            last = self.bounded(|| run("umount", &[self.path.as_os_str()])).err();
            last.is_none()
        });
        last.map_or(Ok(()), Err)?;
        fs::remove_dir(&self.path).context("there is something where the file system was mounted")
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if self.closed {
            return;
        }
        self.disk.cut();
        if self.unmount().is_err() {
            // Detach the mount now. The kernel releases it once it is no longer in use.
            let _best_effort = run("umount", &["--lazy".as_ref(), self.path.as_os_str()]);
        }
    }
}
