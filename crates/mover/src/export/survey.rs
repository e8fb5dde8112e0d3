//! Describes a directory tree, independently of its archive.

use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use ballast_backup::Digest;
use ballast_backup::volume::{BLOCK, MAX_IO};
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

use super::archive::REVISION;
use super::digests::{Body, Digests, Fields, Finished};
use super::error::Error;
use super::source::{self, Data};
use super::walk::{Entry, MAX_MEMORY, walk};
use crate::caveats::Caveats;
use crate::namespaces::stored_size;
use crate::report::Reporter;
use crate::tree::attributes::Attributes;
use crate::tree::kind;

/// ext4 keeps a link target or extended attributes of up to these sizes in the inode, and larger ones in a block.
const INLINE_TARGET: u64 = 59;
const INLINE_ATTRIBUTES: u64 = 124;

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
    /// The digest of the `security.*` attributes other than capabilities, which `attributes` leaves out. `None` if the
    /// export holds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security: Option<String>,
    /// What the export leaves out, and what its restore needs.
    #[serde(default, skip_serializing_if = "Caveats::is_empty")]
    pub caveats: Caveats,
}

impl Tree {
    pub(super) fn digests(&self) -> Finished {
        Finished {
            contents: self.contents.clone(),
            attributes: self.attributes.clone(),
            security: self.security.clone(),
        }
    }
}

/// A digest of inode numbers and change times, which any write alters, and the bytes that the files occupy.
/// It reads no data.
pub(super) fn stamp(root: &Path, memory: usize, reporter: &Reporter) -> Result<(String, u64), Error> {
    reporter.stage("Listing files", 0, 0);
    let (mut stamp, mut bytes) = (Fields::default(), 0);
    stamp.numbers([REVISION]);
    walk(root, memory, |Entry { name, stat, first_name, .. }| {
        if kind(&stat) == FileType::Socket {
            return Ok(());
        }
        stamp.bytes(name);
        stamp.numbers([stat.stx_ino, stat.stx_size]);
        for time in [stat.stx_ctime, stat.stx_mtime] {
            stamp.numbers([time.tv_sec.cast_unsigned(), time.tv_nsec.into()]);
        }
        if first_name.is_none() {
            bytes += stat.stx_blocks * 512;
        }
        reporter.add(0, 1);
        Ok(())
    })?;
    Ok((stamp.finish(), bytes))
}

/// Reads all data.
pub(super) fn survey(root: &Path, reporter: &Reporter) -> Result<Tree, Error> {
    reporter.stage("Reading files", 0, 0);
    let (mut digests, mut entries, mut space, mut buffer) = (Digests::default(), 0, 0, vec![0; MAX_IO as usize]);
    let mut caveats = Caveats::of_this_process();
    walk(root, MAX_MEMORY, |entry| {
        if let Some(first) = entry.first_name {
            digests.add(entry.name, &Body::Link(first), Attributes::default());
        } else {
            let (attributes, names) = source::attributes(&entry)?;
            caveats.count(&entry.stat, &names);
            caveats.count_for_export(&entry.stat, &attributes.extended);
            if kind(&entry.stat) == FileType::Socket {
                return Ok(());
            }
            let (body, bytes) = read(&entry, &mut buffer, reporter)?;
            space += bytes + space_outside_inode(stored_size(&attributes.extended), INLINE_ATTRIBUTES);
            digests.add(entry.name, &body, attributes);
        }
        entries += 1;
        reporter.add(0, 1);
        Ok(())
    })?;
    let Finished { contents, attributes, security } = digests.finish();
    Ok(Tree { entries, space, contents, attributes, security, caveats })
}

fn space_outside_inode(len: u64, inline: u64) -> u64 {
    if len > inline { len.next_multiple_of(BLOCK) } else { 0 }
}

/// The entry's body, and the space that it needs.
fn read(entry: &Entry<'_>, buffer: &mut [u8], reporter: &Reporter) -> Result<(Body, u64), Error> {
    let Entry { path, stat, .. } = entry;
    Ok(match kind(stat) {
        FileType::RegularFile => {
            let (data, mut digest, mut offset, mut space) = (Data::open(entry)?, Digest::default(), 0, 0);
            while let Some(extent) = data.next_extent(offset)? {
                data.read(&extent, buffer, |offset, piece| {
                    digest.update(offset, piece);
                    reporter.add(piece.len() as u64, 0);
                    Ok(())
                })?;
                space += (extent.end - extent.start).next_multiple_of(BLOCK);
                offset = extent.end;
            }
            (Body::File { len: stat.stx_size, digest: digest.finish() }, space)
        }
        FileType::Symlink => {
            let target = std::fs::read_link(path).map_err(Error::at(path))?;
            (Body::Symlink(target.into_os_string().into_vec()), space_outside_inode(stat.stx_size, INLINE_TARGET))
        }
        FileType::Directory => (Body::Directory, BLOCK),
        kind => (Body::Special { kind, major: stat.stx_rdev_major, minor: stat.stx_rdev_minor }, 0),
    })
}
