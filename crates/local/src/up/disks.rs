//! The pools of `--disk`. Each is reached through a symbolic link in the data directory.
//!
//! ```text
//! a block device   pools/pool-N/disk-0.img -> DEVICE
//! a directory      pools/pool-N -> DIRECTORY/ballast-pool
//! ```
//! While a disk is missing or not mounted, its link dangles. The pool then fails, and is not created again.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use crate::datadir::{DataDir, DataDirError, PoolDir, devices_in};

const POOL_DIRECTORY: &str = "ballast-pool";

/// A disk that has no pool yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Disk {
    Device(PathBuf),
    Directory(PathBuf),
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> DataDirError + '_ {
    move |source| DataDirError::Io { action: "put a pool on", path: path.to_owned(), source }
}

/// Whether `link` is a symbolic link to `path`, under this name or another.
fn leads_to(link: &Path, path: &Path) -> bool {
    fs::read_link(link).is_ok_and(|target| target == path || is_same_file(link, path) || is_same_place(&target, path))
}

/// Whether both have one name in one directory. Neither needs to exist, as on a disk that is not mounted.
fn is_same_place(one: &Path, other: &Path) -> bool {
    one.file_name() == other.file_name()
        && one.parent().zip(other.parent()).is_some_and(|(one, other)| is_same_file(one, other))
}

/// An absolute path without `..`, which needs no working directory. The links after the last `..` stay, because names
/// such as those in `/dev/disk/by-id` outlast their targets.
pub(super) fn absolute(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let Some(start) = path.ancestors().find(|start| start.ends_with("..")) else { return Ok(path) };
    let rest = path.components().skip(start.components().count());
    Ok(rest.fold(fs::canonicalize(start)?, |path, name| path.join(name)))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    matches!((fs::canonicalize(one), fs::canonicalize(other)), (Ok(one), Ok(other)) if one == other)
}

/// Whether the disk at `path` belongs to this pool.
pub(super) fn belongs_to(path: &Path, dir: &DataDir, pool: &PoolDir) -> bool {
    leads_to(&dir.pool(&pool.name), &path.join(POOL_DIRECTORY))
        || pool.devices.iter().any(|device| leads_to(device, path))
}

/// Those of the absolute `paths` that no pool uses, each once.
pub(super) fn unused(paths: &[PathBuf], dir: &DataDir, pools: &[PoolDir]) -> Result<Vec<Disk>, DataDirError> {
    let mut disks = Vec::new();
    for (index, path) in paths.iter().enumerate() {
        let is_repeated = paths[..index].iter().any(|earlier| is_same_file(earlier, path));
        if !is_repeated && !pools.iter().any(|pool| belongs_to(path, dir, pool)) {
            refuse_unlinked_pool(path, dir)?;
            disks.push(Disk::at(path).map_err(failed(path))?);
        }
    }
    Ok(disks)
}

fn refuse_unlinked_pool(disk: &Path, dir: &DataDir) -> Result<(), DataDirError> {
    let home = disk.join(POOL_DIRECTORY);
    if devices_in(&home).unwrap_or_default().is_empty() {
        return Ok(());
    }
    let detail = format!(
        "holds a pool that has moved, or one of another data directory; to use that pool here, make {} a symbolic link to it",
        dir.pool("pool-N").display()
    );
    Err(DataDirError::Format { path: home, detail })
}

/// Whether the pools are files on one file system.
pub(super) fn share_one_disk(pools: &[PoolDir]) -> bool {
    let file_system = |device: &PathBuf| fs::metadata(device).ok().filter(fs::Metadata::is_file).map(|file| file.dev());
    let found: Vec<_> = pools.iter().flat_map(|pool| &pool.devices).map(file_system).collect();
    pools.len() > 1 && found.iter().all(|one| one.is_some() && *one == found[0])
}

impl Disk {
    fn at(path: &Path) -> io::Result<Self> {
        let kind = fs::metadata(path)?.file_type();
        if kind.is_block_device() {
            Ok(Self::Device(path.to_owned()))
        } else if !kind.is_dir() {
            Err(io::Error::other("it is neither a block device nor a directory"))
        } else {
            Ok(Self::Directory(path.to_owned()))
        }
    }
}

/// Makes a directory on a disk that of pool `number`. It has no devices yet.
pub(super) fn link_directory(disk: &Path, dir: &DataDir, number: u32) -> Result<(), DataDirError> {
    let (home, link) = (disk.join(POOL_DIRECTORY), dir.pool(&format!("pool-{number}")));
    let linked = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&home)?;
        fs::File::open(disk)?.sync_all()?;
        symlink(&home, &link)?;
        link.parent().map_or(Ok(()), |pools| fs::File::open(pools)?.sync_all())
    };
    linked().map_err(failed(disk))
}

/// Undoes [`link_directory`] after a failed creation, so that no pool without devices remains.
pub(super) fn unlink_directory(dir: &DataDir, number: u32) {
    let link = dir.pool(&format!("pool-{number}"));
    if devices_in(&link).is_ok_and(|devices| devices.is_empty()) {
        _ = fs::remove_file(link);
    }
}

/// Makes a block device the first device of a pool that is being created.
pub(super) fn link_device(device: &Path, staged: &Path) -> Result<(), DataDirError> {
    let linked =
        symlink(device, staged).and_then(|()| staged.parent().map_or(Ok(()), |dir| fs::File::open(dir)?.sync_all()));
    linked.map_err(failed(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_known_by_any_path_while_it_is_not_mounted() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap();
        let dir = DataDir::new(&root.join("data")).unwrap();
        dir.create().unwrap();
        let (disk, alias) = (root.join("disk"), root.join("alias"));
        fs::create_dir(&disk).unwrap();
        symlink(&disk, &alias).unwrap();
        assert_eq!(absolute(&root.join("data/../alias")).unwrap(), alias);
        link_directory(&alias, &dir, 0).unwrap();
        fs::remove_dir(disk.join(POOL_DIRECTORY)).unwrap();
        assert_eq!(unused(&[disk], &dir, &dir.scan_pools().unwrap()).unwrap(), []);
    }

    #[test]
    fn only_a_pool_without_devices_is_unlinked() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(&temp.path().join("data")).unwrap();
        dir.create().unwrap();
        link_directory(temp.path(), &dir, 0).unwrap();
        unlink_directory(&dir, 0);
        assert!(dir.scan_pools().unwrap().is_empty());
        link_directory(temp.path(), &dir, 0).unwrap();
        fs::write(dir.pool("pool-0").join("disk-0.img"), "data").unwrap();
        unlink_directory(&dir, 0);
        assert_eq!(dir.scan_pools().unwrap().len(), 1);
    }

    #[test]
    fn a_pool_that_appears_during_a_creation_is_not_replaced() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(&temp.path().join("data")).unwrap();
        dir.create().unwrap();
        link_directory(temp.path(), &dir, 0).unwrap();
        fs::write(dir.begin_pool_in_place(0).unwrap(), "empty").unwrap();
        let device = dir.pool("pool-0").join("disk-0.img");
        fs::write(&device, "data").unwrap();
        assert!(dir.finish_pool_in_place(0).is_err() && dir.begin_pool_in_place(0).is_err());
        assert_eq!(fs::read(device).unwrap(), b"data");
    }
}
