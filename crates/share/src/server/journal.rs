//! Detects an aborted ext4 journal. Many kernels still list such a file system as writable, and serve reads.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{fremovexattr, major, minor};
use rustix::io::Errno;

pub(super) struct Journal {
    /// ext4's error counter in sysfs, and its value when the journal was known to work.
    errors: Option<(PathBuf, String)>,
}

impl Journal {
    /// Fails if the journal has aborted already.
    pub(super) fn open(root: &File) -> io::Result<Self> {
        let errors = counter(root.metadata()?.dev());
        start_transaction(root).map(|()| Self { errors })
    }

    /// A transaction causes a write, so one is tried only after an error.
    pub(super) fn check(&self, root: &File) -> io::Result<()> {
        match &self.errors {
            Some((path, before)) if fs::read_to_string(path).is_ok_and(|now| now != *before) => start_transaction(root),
            _ => Ok(()),
        }
    }
}

fn counter(device: u64) -> Option<(PathBuf, String)> {
    let disk = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    let path = Path::new("/sys/fs/ext4").join(disk.file_name()?).join("errors_count");
    fs::read_to_string(&path).ok().map(|count| (path, count))
}

/// Removing an attribute that does not exist changes nothing, but needs a working journal.
fn start_transaction(root: &File) -> io::Result<()> {
    match fremovexattr(root, "user.ballast.absent") {
        Err(error @ (Errno::ROFS | Errno::IO)) => Err(error.into()),
        _ => Ok(()),
    }
}
