//! Walks a tree in the order of an archive: depth first, by the bytes of the names, without the reserved names.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Statx, StatxFlags, statx};

use super::error::Error;
use super::first_names::FirstNames;
use super::listing::Listing;
use crate::RESERVED;
use crate::tree::kind;

/// Bytes for hard links and open directories in the first walk of an export.
pub(super) const ADMISSION_MEMORY: usize = 512 << 20;
/// The same for every other walk. The pod has 1 GiB.
pub(super) const MAX_MEMORY: usize = 768 << 20;
const _: () = assert!(ADMISSION_MEMORY < MAX_MEMORY, "whatever was exported must fit when it is restored");

pub(super) struct Entry<'a> {
    pub(super) path: &'a Path,
    /// The path below the root, and empty for the root.
    pub(super) name: &'a [u8],
    pub(super) stat: Statx,
    /// Set for a further name of a file or symbolic link. Each name of a special file is a file of its own.
    pub(super) first_name: Option<Vec<u8>>,
}

/// Fails if it would need more than `limit` bytes of memory.
pub(super) fn walk(
    root: &Path,
    limit: usize,
    mut visit: impl FnMut(Entry<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut first_names = FirstNames::default();
    let mut open = OpenDirectories::default();
    let mut next = Some(PathBuf::new());
    while let Some(relative) = next {
        let (path, name) = (root.join(&relative), relative.as_os_str().as_bytes());
        let stat = statx(CWD, &path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS).map_err(Error::at(&path))?;
        let first_name = match kind(&stat) {
            FileType::RegularFile | FileType::Symlink => first_names.meet(&stat, name).map_err(Error::at(&path))?,
            _ => None,
        };
        let too_many = || Error::TooManyNames { path: path.clone(), limit };
        let available = limit.checked_sub(first_names.memory() + open.memory).ok_or_else(too_many)?;
        visit(Entry { path: &path, name, stat, first_name })?;
        if kind(&stat) == FileType::Directory {
            let names = fs::read_dir(&path).map_err(Error::at(&path))?.map(|entry| Ok(entry?.file_name().into_vec()));
            let listing = Listing::sort(names, available).map_err(Error::at(&path))?.ok_or_else(too_many)?;
            open.memory += listing.memory();
            open.stack.push((relative, listing));
        }
        next = open.next_path().map_err(Error::at(root))?;
    }
    Ok(())
}

#[derive(Default)]
struct OpenDirectories {
    stack: Vec<(PathBuf, Listing)>,
    memory: usize,
}

impl OpenDirectories {
    fn next_path(&mut self) -> std::io::Result<Option<PathBuf>> {
        while let Some((parent, listing)) = self.stack.last_mut() {
            match listing.pop()? {
                Some(name) if parent.as_os_str().is_empty() && is_reserved(&name) => {}
                Some(name) => return Ok(Some(parent.join(OsStr::from_bytes(&name)))),
                None => {
                    self.memory -= listing.memory();
                    self.stack.pop();
                }
            }
        }
        Ok(None)
    }
}

pub(super) fn is_reserved(name: &[u8]) -> bool {
    RESERVED.iter().any(|reserved| reserved.as_bytes() == name)
}
