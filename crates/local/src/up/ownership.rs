//! Refuses a start that would take what belongs to another user or to another data directory.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::datadir::{DataDir, DataDirError, PoolDir};

/// Fails if another user has started Ballast here. That user could not read the files which this start would create.
pub fn check_user(dir: &DataDir) -> Result<(), DataDirError> {
    let Ok(owner) = fs::metadata(dir.format_file()).map(|file| file.uid()) else { return Ok(()) };
    if owner == rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    // Some file systems give all files one owner, so ask whose a new file would be.
    let probe = dir.root().join(format!("owner-{}", std::process::id()));
    let Ok(new) = File::create_new(&probe) else { return Ok(()) };
    _ = fs::remove_file(probe);
    if new.metadata().is_ok_and(|new| new.uid() == owner) {
        return Ok(());
    }
    let detail =
        format!("belongs to user {owner}; run ballast as that user, or hand the directory over with `chown -R`");
    Err(DataDirError::Format { path: dir.root().to_owned(), detail })
}

/// Fails if the directory is a copy of one that still links to the same disks. Otherwise notes where it is now.
pub(super) fn check_not_copied(dir: &DataDir, pools: &[PoolDir]) -> Result<(), DataDirError> {
    let home = fs::read(dir.home_file()).ok().map(|path| PathBuf::from(OsString::from_vec(path)));
    if let Some(home) = home.as_ref().filter(|home| identity(home) != identity(dir.root())) {
        let theirs = DataDir::new(home).and_then(|home| home.scan_pools()).unwrap_or_default();
        let is_theirs = |device: &PathBuf| {
            identity(device).is_some() && devices(&theirs).any(|their| identity(their) == identity(device))
        };
        if devices(pools).any(is_theirs) {
            let detail = format!(
                "is a copy of {0}, and its pools are links to the same disks; to use the copy instead, move {0} away",
                home.display()
            );
            return Err(DataDirError::Format { path: dir.root().to_owned(), detail });
        }
    }
    // Startup must continue on a full disk.
    if home.as_deref() != Some(dir.root())
        && let Err(error) = fs::write(dir.home_file(), dir.root().as_os_str().as_bytes())
    {
        tracing::warn!(%error, "cannot note the path of the data directory");
    }
    Ok(())
}

fn devices(pools: &[PoolDir]) -> impl Iterator<Item = &PathBuf> {
    pools.iter().flat_map(|pool| &pool.devices)
}

#[derive(PartialEq, Eq)]
enum Identity {
    /// The number of a block device, which can have several nodes.
    Device(u64),
    /// A file system and an inode.
    File(u64, u64),
}

/// What a path leads to, whatever links and mounts are on the way.
fn identity(path: &Path) -> Option<Identity> {
    let file = fs::metadata(path).ok()?;
    let is_device = file.file_type().is_block_device();
    Some(if is_device { Identity::Device(file.rdev()) } else { Identity::File(file.dev(), file.ino()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_with_links_to_the_same_disks_is_refused_until_its_original_is_gone() {
        let temp = tempfile::tempdir().unwrap();
        let [original, copy] = ["original", "copy"].map(|name| DataDir::new(&temp.path().join(name)).unwrap());
        let disk = temp.path().join("disk");
        fs::create_dir(&disk).unwrap();
        fs::write(disk.join("disk-0.img"), "").unwrap();
        let start = |dir: &DataDir| check_not_copied(dir, &dir.scan_pools().unwrap());
        for dir in [&original, &copy] {
            dir.create().unwrap();
            std::os::unix::fs::symlink(&disk, dir.pool("pool-0")).unwrap();
        }
        start(&original).unwrap();
        fs::copy(original.home_file(), copy.home_file()).unwrap();
        assert!(start(&copy).unwrap_err().to_string().contains("is a copy of"));
        start(&original).unwrap();
        fs::remove_dir_all(original.root()).unwrap();
        start(&copy).unwrap();
    }

    #[test]
    fn two_nodes_of_one_block_device_are_one_disk() {
        use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
        let temp = tempfile::tempdir().unwrap();
        // Major 60 is reserved for local use, and the nodes are never opened.
        let node = |name: &str, minor| {
            let path = temp.path().join(name);
            mknodat(CWD, &path, FileType::BlockDevice, Mode::empty(), makedev(60, minor)).ok().and(identity(&path))
        };
        let Some(original) = node("original", 0) else {
            return println!("SKIPPED: only root can create a device node");
        };
        assert!(node("copy", 0).unwrap() == original && node("other", 1).unwrap() != original);
    }

    #[test]
    fn only_the_user_of_the_first_start_may_start() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        check_user(&dir).unwrap();
        dir.check_format().unwrap();
        check_user(&dir).unwrap();
        if std::os::unix::fs::chown(dir.format_file(), Some(4711), None).is_err() {
            return println!("SKIPPED: only root can give a file to another user");
        }
        assert!(check_user(&dir).unwrap_err().to_string().contains("belongs to user 4711"));
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1, "the refusal leaves nothing");
    }
}
