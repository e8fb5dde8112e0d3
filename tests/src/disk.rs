//! Attaches a LUN as a block device, without the kernel's initiator:
//!
//! ```text
//!   ext4 or xfs    crate::mounted
//!   /dev/loopN     direct I/O: no cache between the file system and the target
//!   HOME/unit      nbdfuse: a file
//!   HOME/nbd       a socket, NBD
//!   qemu-nbd       libiscsi: reconnects indefinitely and reissues unacknowledged commands
//!   target
//! ```
//!
//! qemu could export the file directly, but its FUSE export mixes up concurrent writes.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::mounted::{Kind, Mounted};
use crate::process::{self, Signal, WAIT_TIMEOUT};
use crate::runner::leave_evidence;
use crate::{scratch, tools};

/// The timeout for any operation on the disk.
const IO_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(4);

/// A LUN attached as a local block device, with its own iSCSI session. It is detached on drop.
pub struct Disk {
    home: TempDir,
    bridge: Child,
    file: Option<Child>,
    /// Held open while the device is needed, because the kernel detaches it on the last close.
    device: Option<(PathBuf, File)>,
}

impl Disk {
    /// Logs in and sets up the loop device.
    pub fn attach(url: &str) -> Result<Self> {
        let home = scratch::directory()?;
        let log = File::create(home.path().join("log"))?;
        let socket = home.path().join("nbd");
        let mut command = tools::qemu("qemu-nbd").context("no qemu-nbd that knows iSCSI")?;
        command.args(["--persistent", "--shared=8", "--format=raw", "--cache=none", "--discard=unmap"]);
        command.arg("--socket").arg(&socket).arg(url);
        let bridge =
            command.stdout(log.try_clone()?).stderr(log.try_clone()?).spawn().context("cannot start qemu-nbd")?;
        let mut disk = Self { home, bridge, file: None, device: None };
        disk.wait("no socket by qemu-nbd", || socket.exists())?;

        let unit = disk.home.path().join("unit");
        File::create(&unit)?;
        let mut command = process::bound("nbdfuse");
        command.arg(&unit).arg(format!("nbd+unix:///?socket={}", socket.display()));
        disk.file = Some(command.stdout(log.try_clone()?).stderr(log).spawn().context("cannot start nbdfuse")?);
        disk.wait("no file by nbdfuse", || fs::metadata(&unit).is_ok_and(|meta| meta.len() > 0))?;

        let device =
            run("losetup", &[OsStr::new("--find"), "--show".as_ref(), "--direct-io=on".as_ref(), unit.as_ref()])?;
        let device = PathBuf::from(device.trim());
        let opened = File::open(&device);
        // This only sets autoclear: the kernel detaches the device on the last close, even if the test is killed.
        run("losetup", &[OsStr::new("--detach"), device.as_ref()])?;
        disk.device = Some((device, opened?));
        let direct = disk.attribute("loop/dio")?;
        ensure!(direct == "1", "the loop device has a page cache of its own (loop/dio is {direct:?})");
        Ok(disk)
    }

    /// Valid until [`Disk::detach`] has reaped them.
    fn pids(&self) -> impl Iterator<Item = u32> {
        [Some(self.bridge.id()), self.file.as_ref().map(Child::id)].into_iter().flatten()
    }

    fn wait(&self, what: &str, mut done: impl FnMut() -> bool) -> Result<()> {
        let mut exited = false;
        let in_time = process::wait_until(WAIT_TIMEOUT, || {
            exited = self.pids().any(|pid| !process::alive(pid));
            exited || done()
        });
        if exited || !in_time {
            bail!("{what}\n{}", process::tail(&self.home.path().join("log"), 20));
        }
        Ok(())
    }

    /// A directory for mount points, which is removed with the disk.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// The block device.
    pub fn device(&self) -> Result<&Path> {
        self.device.as_ref().map(|(path, _)| path.as_path()).context("the device is gone")
    }

    /// Reads a sysfs attribute of the device.
    pub fn attribute(&self, name: &str) -> Result<String> {
        let device = self.device()?.file_name().context("an odd device")?;
        let path = Path::new("/sys/block").join(device).join(name);
        Ok(fs::read_to_string(&path).with_context(|| path.display().to_string())?.trim().to_owned())
    }

    /// Runs `work` with a timeout, after which [`Disk::cut`] fails its pending I/O. A signal could not interrupt a
    /// process that is blocked on the device.
    pub fn bounded<T>(&self, work: impl FnOnce() -> T) -> T {
        let (working, done) = channel::<()>();
        thread::scope(|scope| {
            scope.spawn(move || {
                if done.recv_timeout(IO_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                    self.cut();
                }
            });
            let result = work();
            drop(working);
            result
        })
    }

    /// Creates a file system.
    pub fn format(&self, kind: Kind) -> Result<()> {
        let device = self.device()?.as_os_str();
        let (program, options) = match kind {
            Kind::Ext4 => ("mkfs.ext4", ["-q", "-F"]),
            Kind::Xfs => ("mkfs.xfs", ["-q", "-f"]),
        };
        self.bounded(|| run(program, &[&options.map(OsStr::new)[..], &[device]].concat())).map(drop)
    }

    /// Checks the unmounted file system without repairing it, and fails on any error.
    pub fn check(&self, kind: Kind) -> Result<()> {
        let device = self.device()?.as_os_str();
        self.bounded(|| match kind {
            Kind::Ext4 => run("e2fsck", &["-f".as_ref(), "-n".as_ref(), device]),
            Kind::Xfs => run("xfs_repair", &["-n".as_ref(), device]),
        })
        .map(drop)
    }

    /// Mounts the existing file system.
    pub fn mount(self, kind: Kind) -> Result<Mounted> {
        Mounted::new(self, kind)
    }

    /// Kills the initiator to simulate a power failure of its host. No further I/O reaches the volume, and pending I/O
    /// fails.
    pub fn cut(&self) {
        for pid in self.pids() {
            process::signal(pid, Signal::KILL);
            process::wait_until(WAIT_TIMEOUT, || !process::alive(pid));
        }
    }

    /// Tears down the device stack from the top. Fails if the loop device stays in use.
    pub fn detach(&mut self) -> Result<()> {
        let unit = self.home.path().join("unit");
        if let Some((device, opened)) = self.device.take() {
            drop(opened);
            let backing =
                Path::new("/sys/block").join(device.file_name().unwrap_or_default()).join("loop/backing_file");
            let detached = process::wait_until(WAIT_TIMEOUT, || {
                fs::read_to_string(&backing).map_or(true, |file| Path::new(file.trim()) != unit)
            });
            ensure!(detached, "{} is still in use", device.display());
        }
        if let Some(mut file) = self.file.take() {
            let _may_be_unmounted = process::run_any(Command::new("umount").arg(&unit), WAIT_TIMEOUT);
            terminate(&mut file);
        }
        terminate(&mut self.bridge);
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        leave_evidence(process::tail(&self.home.path().join("log"), 20));
        if self.detach().is_err() {
            self.cut();
            let _best_effort = self.detach();
        }
    }
}

/// Stops a child with SIGTERM, then with SIGKILL after a timeout.
fn terminate(child: &mut Child) {
    if matches!(child.try_wait(), Ok(None)) {
        process::signal(child.id(), Signal::TERM);
        process::wait_until(Duration::from_secs(10), || !matches!(child.try_wait(), Ok(None)));
    }
    let _may_have_exited = child.kill();
    let _reaped = child.wait();
}

/// Runs a program from `PATH` or an `sbin` directory, with a timeout.
pub fn run(program: &str, arguments: &[&OsStr]) -> Result<String> {
    let program = tools::find(program).with_context(|| format!("{program} is not installed"))?;
    process::run(Command::new(program).args(arguments), 2 * WAIT_TIMEOUT)
}
