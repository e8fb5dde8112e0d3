//! A depth-first walk in the file system's own order.

use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Statx, StatxFlags, openat, statx};

use crate::RESERVED;
use crate::error::{Context as _, Error, Result};

const MAX_DEPTH: usize = 1000;

pub(super) struct Entry<'a> {
    pub(super) parent: BorrowedFd<'a>,
    pub(super) name: &'a CStr,
    pub(super) stat: Statx,
    /// From the root of the volume, for messages.
    pub(super) path: &'a Path,
    /// The position in the walk. The root is 0.
    pub(super) ordinal: u64,
}

pub(super) trait Visitor {
    /// What the visitor holds for each open directory.
    type Directory;

    fn enter(&mut self, entry: &Entry<'_>, parent: &mut Self::Directory) -> Result<Self::Directory>;
    fn leave(&mut self, entry: &Entry<'_>, source: &File, directory: Self::Directory) -> Result<()>;
    /// Anything but a directory.
    fn file(&mut self, entry: &Entry<'_>, parent: &mut Self::Directory) -> Result<()>;
}

/// Visits `root` as the entry `.` of `outer`. Returns the number of entries below it.
pub(super) fn walk<V: Visitor>(root: &File, visitor: &mut V, outer: &mut V::Directory) -> Result<u64> {
    let mut walk = Walk { visitor, visited: 0 };
    walk.visit(root.as_fd(), c".", Path::new("/"), outer, 0)?;
    Ok(walk.visited - 1)
}

struct Walk<'a, V> {
    visitor: &'a mut V,
    visited: u64,
}

impl<V: Visitor> Walk<'_, V> {
    fn visit(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &CStr,
        path: &Path,
        outer: &mut V::Directory,
        depth: usize,
    ) -> Result<()> {
        let entry = Entry { parent, name, stat: stat(parent, name).to("examine", path)?, path, ordinal: self.visited };
        self.visited += 1;
        if kind(&entry.stat) != FileType::Directory {
            return self.visitor.file(&entry, outer);
        }
        if depth > MAX_DEPTH {
            return Err(Error::TooDeep { path: path.to_owned(), limit: MAX_DEPTH });
        }
        let source = open(parent, name, OFlags::DIRECTORY).to("open", path)?;
        let mut directory = self.visitor.enter(&entry, outer)?;
        for_each_name(&source, path, depth == 0, |name| {
            let child: PathBuf = path.join(OsStr::from_bytes(name.to_bytes()));
            self.visit(source.as_fd(), name, &child, &mut directory, depth + 1)
        })?;
        self.visitor.leave(&entry, &source, directory)
    }
}

pub(super) fn for_each_name(
    directory: &File,
    path: &Path,
    is_root: bool,
    mut each: impl FnMut(&CStr) -> Result<()>,
) -> Result<()> {
    for found in Dir::read_from(directory).to("list", path)? {
        let found = found.to("list", path)?;
        let name = found.file_name().to_bytes();
        let is_reserved = is_root && RESERVED.iter().any(|reserved| reserved.as_bytes() == name);
        if !is_reserved && name != b"." && name != b".." {
            each(found.file_name())?;
        }
    }
    Ok(())
}

pub(super) fn stat(parent: impl AsFd, name: &CStr) -> rustix::io::Result<Statx> {
    statx(parent, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS)
}

pub(crate) fn kind(stat: &Statx) -> FileType {
    FileType::from_raw_mode(stat.stx_mode.into())
}

/// Read-only, unless `flags` say otherwise. A file that is created is private until it gets its attributes.
pub(super) fn open(parent: impl AsFd, name: &CStr, flags: OFlags) -> rustix::io::Result<File> {
    openat(parent, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR).map(File::from)
}
