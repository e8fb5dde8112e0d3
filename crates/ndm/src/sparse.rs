//! Sparse files that stand in for disks, for clusters without free disks.
//!
//! An existing file may hold a pool, so it is never resized, and is not deleted when the configured count drops. It is
//! recreated only after its pool has released it.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use ballast_pool::PoolError;

use crate::content::Content;
use crate::device::{Device, Hardware};

/// The minimum file size in bytes, which is also the size in cStor's manifests.
pub const MIN_SIZE: u64 = 1 << 30;
const SUFFIX: &str = "-ndm-sparse.img";

/// An error managing sparse files.
#[derive(Debug, thiserror::Error)]
pub enum SparseError {
    /// An I/O operation on the directory or a file failed.
    #[error("{path}: {source}. Check that the node's directory for sparse files is mounted there and is writable")]
    Io {
        /// The directory or file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A released file or device cannot be wiped.
    #[error(transparent)]
    Pool(#[from] PoolError),
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> SparseError {
    let path = path.to_owned();
    move |source| SparseError::Io { path, source }
}

/// Creates any of the first `count` files that are missing.
pub fn prepare(dir: &Path, size: u64, count: u32) -> Result<(), SparseError> {
    std::fs::create_dir_all(dir).map_err(io_error(dir))?;
    for number in 0..count {
        let path = dir.join(format!("{number}{SUFFIX}"));
        if path.exists() {
            continue;
        }
        create_empty(&path, size.max(MIN_SIZE))?;
        tracing::info!(path = %path.display(), size = size.max(MIN_SIZE), "created a sparse file");
    }
    Ok(())
}

/// Atomically creates or replaces `path` with an empty sparse file of `size` bytes.
fn create_empty(path: &Path, size: u64) -> Result<(), SparseError> {
    let temporary = path.with_extension("new");
    let write_and_rename = || -> io::Result<()> {
        let file = OpenOptions::new().write(true).create(true).truncate(true).open(&temporary)?;
        file.set_len(size)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        // Make the rename durable too.
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    };
    write_and_rename().map_err(io_error(path))
}

/// The existing sparse files, ordered by number.
pub fn list(dir: &Path) -> Result<Vec<PathBuf>, SparseError> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io_error(dir))? {
        let path = entry.map_err(io_error(dir))?.path();
        let number = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(SUFFIX));
        if let Some(number) = number.and_then(|number| number.parse::<u32>().ok())
            && path.is_file()
        {
            files.push((number, path));
        }
    }
    files.sort();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

/// Describes a sparse file as a device.
pub fn device(path: &Path, size: u64, content: &Content) -> Device {
    let label = match content {
        Content::Pool(label) => Some(label.clone()),
        _ => None,
    };
    let refusal = crate::device::content_refusal(content);
    Device {
        kind: "sparse",
        path: path.display().to_string(),
        size,
        logical_sector: 512,
        physical_sector: 4096,
        hardware_sector: 512,
        drive_type: "",
        hardware: Hardware::default(),
        by_id: Vec::new(),
        by_path: Vec::new(),
        fs_type: refusal.as_ref().map(|refusal| refusal.word.to_owned()).unwrap_or_default(),
        mount_point: String::new(),
        partitioned: matches!(content, Content::PartitionTable { .. }),
        parent: None,
        blank: *content == Content::Blank,
        readable: !matches!(content, Content::Unreadable(_)),
        keys: Vec::new(),
        label,
        refusal,
    }
}

/// Replaces a released file with an empty one of the same size. Fails if a process has the pool open, or if the file
/// holds anything other than a pool.
pub fn recreate(path: &Path) -> Result<(), SparseError> {
    let name = path.display().to_string();
    let old = OpenOptions::new().read(true).write(true).open(path).map_err(io_error(path))?;
    match old.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(PoolError::Locked { device: name, owner: String::from("another process") }.into());
        }
        Err(TryLockError::Error(source)) => return Err(SparseError::Io { path: path.to_owned(), source }),
    }
    match crate::content::read(path) {
        Content::Pool(_) | Content::PoolOfOtherVersion(_) | Content::Blank => {}
        other => return Err(PoolError::ForeignDevice { device: name, found: format!("{other:?}") }.into()),
    }
    let size = old.metadata().map_err(io_error(path))?.len();
    // The old file stays locked until the rename, after which any open gets the new file.
    create_empty(path, size)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use ballast_pool::{DeviceConfig, OpenOptions as PoolOptions, Pool, PoolConfig};

    use super::*;

    #[test]
    fn existing_files_are_never_resized_or_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("made/by/us");
        prepare(&dir, 5 << 20, 2).unwrap();
        let files = list(&dir).unwrap();
        assert_eq!(files, [dir.join("0-ndm-sparse.img"), dir.join("1-ndm-sparse.img")]);
        let meta = files[0].metadata().unwrap();
        assert_eq!((meta.len(), meta.blocks()), (MIN_SIZE, 0), "the floor, and nothing allocated");
        // Existing files keep their size, and a lower count deletes none.
        File::options().write(true).open(&files[1]).unwrap().set_len(3 << 30).unwrap();
        prepare(&dir, 2 << 30, 1).unwrap();
        prepare(&dir, 2 << 30, 3).unwrap();
        let sizes: Vec<u64> = list(&dir).unwrap().iter().map(|file| file.metadata().unwrap().len()).collect();
        assert_eq!(sizes, [1 << 30, 3 << 30, 2 << 30]);
        for other in ["x-ndm-sparse.img", "0-ndm-sparse.new", "note.txt"] {
            std::fs::write(dir.join(other), "x").unwrap();
        }
        assert_eq!(list(&dir).unwrap().len(), 3);
        assert!(prepare(&dir.join("note.txt/below"), 1, 1).is_err());
    }

    #[test]
    fn released_file_is_recreated_unless_locked_or_foreign() {
        let dir = tempfile::tempdir().unwrap();
        prepare(dir.path(), 0, 1).unwrap();
        let path = dir.path().join("0-ndm-sparse.img");
        let devices = vec![DeviceConfig { path: path.clone(), size: None }];
        Pool::create(&PoolConfig { name: "p".into(), devices, ..PoolConfig::default() }).unwrap();
        let pool = Pool::open(std::slice::from_ref(&path), PoolOptions::default()).unwrap();
        assert!(matches!(recreate(&path), Err(SparseError::Pool(PoolError::Locked { .. }))));
        pool.close().unwrap();
        assert!(path.metadata().unwrap().blocks() > 0);
        recreate(&path).unwrap();
        let meta = path.metadata().unwrap();
        assert_eq!((meta.len(), meta.blocks()), (MIN_SIZE, 0));
        std::fs::write(&path, b"XFSB and somebody's data").unwrap();
        assert!(matches!(recreate(&path), Err(SparseError::Pool(PoolError::ForeignDevice { .. }))));
        assert_eq!(std::fs::read(&path).unwrap(), b"XFSB and somebody's data");
    }
}
