//! Reads a directory tree, without its sockets and the reserved names.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use ballast_backup::Digest;
use ballast_backup::volume::{BLOCK, MAX_IO};
use rustix::fs::{Advice, FileType, SeekFrom, major, minor};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::digests::{Attributes, Body, Digests, Fields, is_kept};
use super::error::Error;
use crate::RESERVED;
use crate::report::Reporter;

/// Linux's limit on a value, and on the list of a file's names.
const MAX_ATTRIBUTE: usize = 1 << 16;

/// Describes the files of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tree {
    /// Files, directories, links and special files.
    pub entries: u64,
    /// The space that they need in 4 KiB blocks, without holes. In bytes.
    pub space: u64,
    /// The digest of names, types, links and data.
    pub contents: String,
    /// The digest of owners, modes, modification times and extended attributes.
    pub attributes: String,
}

/// A digest of inode numbers and change times, which any write alters, and the bytes that the files occupy.
/// It reads no data.
pub(super) fn stamp(root: &Path, reporter: &Reporter) -> Result<(String, u64), Error> {
    reporter.stage("Listing files", 0, 0);
    let (mut stamp, mut bytes) = (Fields::default(), 0);
    walk(root, |_, name, found| {
        stamp.bytes(name.as_os_str().as_bytes());
        stamp.numbers([found.ino(), found.len()]);
        stamp.numbers([found.ctime(), found.ctime_nsec(), found.mtime(), found.mtime_nsec()].map(i64::cast_unsigned));
        bytes += found.blocks() * 512;
        reporter.add(0, 1);
        Ok(())
    })?;
    Ok((stamp.finish(), bytes))
}

/// Reads all data.
pub(super) fn survey(root: &Path, reporter: &Reporter) -> Result<Tree, Error> {
    reporter.stage("Reading files", 0, 0);
    let (mut digests, mut entries, mut space, mut buffer) = (Digests::default(), 0, 0, vec![0; MAX_IO as usize]);
    let mut first_names: HashMap<(u64, u64), Vec<u8>> = HashMap::new();
    walk(root, |path, name, found| {
        let (name, kind) = (name.as_os_str().as_bytes(), FileType::from_raw_mode(found.mode()));
        // tar stores each name of a special file as a file of its own.
        let is_linked = found.nlink() > 1 && matches!(kind, FileType::RegularFile | FileType::Symlink);
        let first_name = match is_linked.then(|| first_names.entry((found.dev(), found.ino()))) {
            Some(Entry::Occupied(first)) => Some(first.get().clone()),
            Some(Entry::Vacant(first)) => {
                first.insert(name.to_vec());
                None
            }
            None => None,
        };
        let (body, bytes) = match (first_name, kind) {
            (Some(first), _) => (Body::Link(first), 0),
            (None, FileType::RegularFile) => {
                let (digest, bytes) = read_file(path, found.len(), &mut buffer, reporter)?;
                (Body::File { len: found.len(), digest }, bytes)
            }
            (None, FileType::Symlink) => (Body::Symlink(fs::read_link(path)?.as_os_str().as_bytes().to_vec()), 0),
            (None, FileType::Directory) => (Body::Directory, BLOCK),
            (None, kind) => (Body::Special { kind, major: major(found.rdev()), minor: minor(found.rdev()) }, 0),
        };
        let mut extended = Vec::new();
        for name in attribute_names(path, &mut buffer)? {
            let len = rustix::fs::lgetxattr(path, &name, &mut buffer[..MAX_ATTRIBUTE])?;
            extended.push((name.as_bytes().to_vec(), buffer[..len].to_vec()));
        }
        let (owner, modified) = ((found.uid().into(), found.gid().into()), (found.mtime(), found.mtime_nsec() as u32));
        digests.add(name, &body, Attributes { owner, mode: found.mode(), modified, extended });
        (entries, space) = (entries + 1, space + bytes);
        reporter.add(0, 1);
        Ok(())
    })?;
    let (contents, attributes) = digests.finish();
    Ok(Tree { entries, space, contents, attributes })
}

/// Passes each entry's path, its name below `root`, and its metadata.
fn walk(root: &Path, mut visit: impl FnMut(&Path, &Path, &Metadata) -> io::Result<()>) -> Result<(), Error> {
    // For each open directory, the names that remain, last first.
    let mut open = vec![(PathBuf::new(), vec![OsString::new()])];
    while let Some((parent, names)) = open.last_mut() {
        let Some(name) = names.pop().map(|name| parent.join(name)) else {
            open.pop();
            continue;
        };
        if RESERVED.iter().any(|reserved| name == Path::new(reserved)) {
            continue;
        }
        let path = root.join(&name);
        let found = fs::symlink_metadata(&path).map_err(Error::at(&path))?;
        if !found.file_type().is_socket() {
            visit(&path, &name, &found).map_err(Error::at(&path))?;
        }
        if found.is_dir() {
            let names = fs::read_dir(&path).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
            let mut names: Vec<OsString> = names.map_err(Error::at(&path))?;
            names.sort_unstable_by(|one, other| other.cmp(one));
            open.push((name, names));
        }
    }
    Ok(())
}

/// The file's digest, and the bytes that are not in holes.
fn read_file(path: &Path, len: u64, buffer: &mut [u8], reporter: &Reporter) -> io::Result<(String, u64)> {
    let (file, mut digest, mut offset, mut space) = (File::open(path)?, Digest::default(), 0, 0);
    // What the volume has counts, not the cache.
    _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    while offset < len {
        let start = match rustix::fs::seek(&file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => break,
            found => found?,
        };
        let end = rustix::fs::seek(&file, SeekFrom::Hole(start))?.max(start + 1).next_multiple_of(BLOCK).min(len);
        offset = start - start % BLOCK;
        while offset < end {
            let chunk = &mut buffer[..MAX_IO.min(end - offset) as usize];
            file.read_exact_at(chunk, offset)?;
            digest.update(offset, chunk);
            reporter.add(chunk.len() as u64, 0);
            space += (chunk.len() as u64).next_multiple_of(BLOCK);
            offset += chunk.len() as u64;
        }
    }
    Ok((digest.finish(), space))
}

/// The names of the kept extended attributes. `buffer` has at least 64 KiB.
pub(super) fn attribute_names(path: &Path, buffer: &mut [u8]) -> io::Result<Vec<OsString>> {
    let len = match rustix::fs::llistxattr(path, &mut buffer[..MAX_ATTRIBUTE]) {
        Err(Errno::NOTSUP) => 0,
        len => len?,
    };
    let names = buffer[..len].split(|byte| *byte == 0).filter(|name| is_kept(name));
    Ok(names.map(|name| OsStr::from_bytes(name).to_owned()).collect())
}
