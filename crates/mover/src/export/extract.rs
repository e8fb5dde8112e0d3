//! Extracts an archive in one pass. It remembers only the directories above the current member.
//!
//! GNU tar defers symbolic links to keep them from redirecting later members, which takes quadratic time. Here a
//! member's parent must be an unfinished directory of this extraction, and no member replaces another.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, linkat, makedev, mknodat, openat, syncfs};

use super::digests::LOST_AND_FOUND;
use super::error::Error;
use super::member::{Kind, Member};
use super::pax::{Reader, malformed};
use super::walk::is_reserved;
use crate::error::{self, Context as _};
use crate::report::Cause;
use crate::tree::attributes::{Attributes, Inode};

/// Replaces what `root` holds, durably. Returns the first attribute that could not be set, because a survey decides
/// the outcome. It calls `next` until the end of the input.
pub(super) async fn extract(
    root: &Path,
    next: impl AsyncFnMut() -> Result<Option<Bytes>, Error>,
) -> Result<Option<error::Error>, Error> {
    // Opened first, so that the sync reports every failed write.
    let directory = File::open(root).to("open", root)?;
    empty(root).to("empty", root)?;
    let mut reader = Reader::new(next);
    let mut tree = Extraction { root, unfinished: Vec::new(), link_directory: None, refused: None };
    match reader.next_member().await? {
        Some(Member { name, kind: Kind::Directory, attributes }) if name.is_empty() => {
            tree.unfinished.push((name, attributes));
        }
        _ => return Err(malformed()),
    }
    while let Some(Member { name, kind, attributes }) = reader.next_member().await? {
        tree.finish_directories(Some(split(&name)?.0))?;
        let path = tree.path(&name);
        let is_lost_and_found = name == LOST_AND_FOUND.as_bytes() && is_directory(&path);
        if is_lost_and_found && kind != Kind::Directory {
            fs::remove_dir(&path).to("remove", &path)?;
        }
        // Each file is private until it gets its attributes.
        match kind {
            Kind::Directory => {
                if !is_lost_and_found {
                    DirBuilder::new().mode(0o700).create(&path).to("create", &path)?;
                }
                tree.unfinished.push((name, attributes));
            }
            Kind::File { len, extents } => {
                let file = File::options().write(true).create_new(true).mode(0o600).open(&path).to("create", &path)?;
                reader.data(&extents, |offset, piece| Ok(file.write_all_at(piece, offset).to("write", &path)?)).await?;
                if extents.last().map_or(0, |last| last.end) < len {
                    file.set_len(len).to("write", &path)?;
                }
                tree.apply(&attributes, Inode::Open(&file), FileType::RegularFile, &path)?;
            }
            Kind::Link(first) => tree.link(&first, &path)?,
            Kind::Symlink(target) => {
                symlink(OsStr::from_bytes(&target), &path).to("create", &path)?;
                tree.apply(&attributes, Inode::Path(&path), FileType::Symlink, &path)?;
            }
            Kind::Special { kind, major, minor } => {
                mknodat(CWD, &path, kind, Mode::RUSR | Mode::WUSR, makedev(major, minor)).to("create", &path)?;
                tree.apply(&attributes, Inode::Path(&path), kind, &path)?;
            }
        }
    }
    tree.finish_directories(None)?;
    syncfs(&directory).to("flush", root)?;
    Ok(tree.refused)
}

struct Extraction<'a> {
    root: &'a Path,
    /// Their attributes come last, because a new file changes their time and would inherit their default ACL.
    unfinished: Vec<(Vec<u8>, Attributes)>,
    /// The directory of the latest hard link's first name.
    link_directory: Option<(Vec<u8>, OwnedFd)>,
    refused: Option<error::Error>,
}

impl Extraction<'_> {
    fn path(&self, name: &[u8]) -> PathBuf {
        self.root.join(OsStr::from_bytes(name))
    }

    /// Finishes those below `parent`, which must be unfinished, or else all.
    fn finish_directories(&mut self, parent: Option<&[u8]>) -> Result<(), Error> {
        while let Some((name, attributes)) = self.unfinished.pop_if(|(name, _)| Some(name.as_slice()) != parent) {
            let path = self.path(&name);
            self.apply(&attributes, Inode::Path(&path), FileType::Directory, &path)?;
        }
        if parent.is_some() && self.unfinished.is_empty() { Err(malformed()) } else { Ok(()) }
    }

    fn apply(&mut self, attributes: &Attributes, to: Inode<'_>, kind: FileType, path: &Path) -> error::Result<()> {
        attributes.apply(to, kind, path, |error| {
            if error.cause() == Cause::Full {
                return Err(error);
            }
            self.refused.get_or_insert(error);
            Ok(())
        })
    }

    fn link(&mut self, first: &[u8], path: &Path) -> Result<(), Error> {
        let (parent, name) = split(first)?;
        let directory = match self.link_directory.take() {
            Some((cached, directory)) if cached == parent => directory,
            _ => open_beneath(self.root, parent).to("link", path)?,
        };
        linkat(&directory, name, CWD, path, AtFlags::empty()).to("link", path)?;
        self.link_directory = Some((parent.to_vec(), directory));
        Ok(())
    }
}

/// A path's parent and last component. Refuses a path that leaves the root or enters a reserved directory.
fn split(path: &[u8]) -> Result<(&[u8], &[u8]), Error> {
    let mut last = path;
    for (index, component) in path.split(|byte| *byte == b'/').enumerate() {
        if matches!(component, b"" | b"." | b"..") || (index == 0 && is_reserved(component)) {
            return Err(malformed());
        }
        last = component;
    }
    Ok((&path[..(path.len() - last.len()).saturating_sub(1)], last))
}

/// Follows no symbolic link below `root`. `openat2` would need Linux 5.6.
fn open_beneath(root: &Path, directory: &[u8]) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut opened = openat(CWD, root, flags, Mode::empty())?;
    for component in Path::new(OsStr::from_bytes(directory)) {
        opened = openat(&opened, component, flags | OFlags::NOFOLLOW, Mode::empty())?;
    }
    Ok(opened)
}

fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
}

/// Removes what an earlier attempt has left.
fn empty(root: &Path) -> io::Result<()> {
    let remove = |entry: &fs::DirEntry| match entry.file_type()?.is_dir() {
        true => fs::remove_dir_all(entry.path()),
        false => fs::remove_file(entry.path()),
    };
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if entry.file_name() == LOST_AND_FOUND && entry.file_type()?.is_dir() {
            fs::read_dir(entry.path())?.try_for_each(|inner| remove(&inner?))?;
        } else if !is_reserved(entry.file_name().as_bytes()) {
            remove(&entry)?;
        }
    }
    Ok(())
}
