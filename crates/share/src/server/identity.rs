//! Gives the exported file system the same id on every node.
//!
//! The id is part of every file handle. nfs-ganesha asks libblkid for the UUID of the device, and
//! otherwise uses statfs(2), which for XFS reports the device number. The pod may not open the device,
//! and libblkid then returns what its cache holds. So the volume's uid is put into that cache.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rustix::fs::{CWD, FileType, Mode};

use super::Options;

/// libblkid searches /dev for the device number.
const NODE: &str = "/dev/ballast-volume";

/// Returns the path of the cache, for the variable `BLKID_FILE`.
pub(super) fn pin(options: &Options) -> io::Result<PathBuf> {
    let device = options.export.metadata()?.dev();
    rustix::fs::mknodat(CWD, NODE, FileType::BlockDevice, Mode::empty(), device)?;
    let cache = options.scratch.join("blkid.tab");
    // libblkid drops an entry without a type.
    let tags = format!(r#"DEVNO="{device:#06x}" TIME="0.0" TYPE="ballast" UUID="{}""#, options.uid);
    let entry = format!("<device {tags}>{NODE}</device>\n");
    std::fs::write(&cache, entry).map(|()| cache)
}
