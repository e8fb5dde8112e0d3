//! Owners, modes, times and extended attributes, which include POSIX ACLs and file capabilities.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, Statx, StatxTimestamp, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::{Errno, Result as Call};

use super::walk::kind;
use crate::error::{Context as _, Error, Result};

/// Links and special files cannot be opened without side effects, so they are named.
#[derive(Clone, Copy)]
pub(super) enum Inode<'a> {
    Open(&'a File),
    Named(BorrowedFd<'a>, &'a CStr),
}

/// Linux has calls for extended attributes that are relative to a directory only since 6.13.
fn through_proc(parent: BorrowedFd<'_>, name: &CStr) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(OsStr::from_bytes(name.to_bytes()))
}

/// Calls `read` with a small buffer, and if need be with the largest that Linux fills (xattr(7)).
fn sized(read: impl Fn(&mut [u8]) -> Call<usize>) -> Call<Vec<u8>> {
    let with = |capacity| {
        let mut bytes = vec![0; capacity];
        read(&mut bytes).map(|length| bytes[..length].to_vec())
    };
    with(256).or_else(|error| if error == Errno::RANGE { with(64 << 10) } else { Err(error) })
}

/// The rest belongs to one kind of file system, or to the node: the kubelet sets SELinux labels for each pod.
fn is_portable(name: &[u8]) -> bool {
    let kept: [&[u8]; 4] = [b"user.", b"trusted.", b"security.", b"system.posix_acl_"];
    kept.iter().any(|prefix| name.starts_with(prefix))
        && name != b"security.selinux"
        && !name.starts_with(b"trusted.SGI_")
}

impl Inode<'_> {
    fn extended(self) -> Call<BTreeMap<Vec<u8>, Vec<u8>>> {
        let names = match sized(|buffer| match self {
            Self::Open(file) => fs::flistxattr(file, buffer),
            Self::Named(parent, name) => fs::llistxattr(through_proc(parent, name), buffer),
        }) {
            Err(Errno::NOTSUP) => Vec::new(),
            other => other?,
        };
        let value = |key: &[u8]| {
            sized(|buffer| match self {
                Self::Open(file) => fs::fgetxattr(file, key, buffer),
                Self::Named(parent, name) => fs::lgetxattr(through_proc(parent, name), key, buffer),
            })
        };
        names
            .split(|byte| *byte == 0)
            .filter(|key| is_portable(key))
            .map(|key| Ok((key.to_vec(), value(key)?)))
            .collect()
    }

    fn set_extended(self, key: &[u8], value: Option<&[u8]>) -> Call<()> {
        let any = XattrFlags::empty();
        match (self, value) {
            (Self::Open(file), Some(value)) => fs::fsetxattr(file, key, value, any),
            (Self::Open(file), None) => fs::fremovexattr(file, key),
            (Self::Named(parent, name), Some(value)) => fs::lsetxattr(through_proc(parent, name), key, value, any),
            (Self::Named(parent, name), None) => fs::lremovexattr(through_proc(parent, name), key),
        }
    }
}

/// Call this after the last write. The order matters: a write or a new owner clears capabilities and set-id bits.
pub(super) fn copy(from: Inode<'_>, stat: &Statx, to: Inode<'_>, path: &Path) -> Result<()> {
    let (owner, group) = (Some(Uid::from_raw(stat.stx_uid)), Some(Gid::from_raw(stat.stx_gid)));
    match to {
        Inode::Open(file) => fs::fchown(file, owner, group),
        Inode::Named(parent, name) => fs::chownat(parent, name, owner, group, AtFlags::SYMLINK_NOFOLLOW),
    }
    .to("set the owner of", path)?;

    let wanted = from.extended().to("read the extended attributes of", path)?;
    // An ACL may have been inherited.
    let present = to.extended().to("read the extended attributes of the copy of", path)?;
    let removed = present.keys().filter(|key| !wanted.contains_key(*key)).map(|key| (key, None));
    for (key, value) in removed.chain(wanted.iter().map(|(key, value)| (key, Some(value.as_slice())))) {
        to.set_extended(key, value).to("set the extended attributes of", path)?;
    }

    let mode = Mode::from_raw_mode(stat.stx_mode.into());
    match to {
        Inode::Open(file) => fs::fchmod(file, mode),
        Inode::Named(..) if kind(stat) == FileType::Symlink => Ok(()),
        Inode::Named(parent, name) => fs::chmodat(parent, name, mode, AtFlags::empty()),
    }
    .to("set the mode of", path)?;

    let time = |time: StatxTimestamp| Timespec { tv_sec: time.tv_sec, tv_nsec: time.tv_nsec.into() };
    let times = Timestamps { last_access: time(stat.stx_atime), last_modification: time(stat.stx_mtime) };
    match to {
        Inode::Open(file) => fs::futimens(file, &times),
        Inode::Named(parent, name) => fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW),
    }
    .to("set the times of", path)
}

/// Access times are left out, because reading may change them.
pub(super) fn compare_stats(old: &Statx, new: &Statx, path: &Path) -> Result<()> {
    let modified = |stat: &Statx| (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec);
    let device = |stat: &Statx| (stat.stx_rdev_major, stat.stx_rdev_minor);
    let differences = [
        (kind(old) != kind(new), "type"),
        (kind(old) == FileType::RegularFile && old.stx_size != new.stx_size, "size"),
        (kind(old) != FileType::Symlink && old.stx_mode != new.stx_mode, "mode"),
        ((old.stx_uid, old.stx_gid) != (new.stx_uid, new.stx_gid), "owner"),
        (modified(old) != modified(new), "modification time"),
        (device(old) != device(new), "device number"),
    ];
    differences.iter().find(|(differs, _)| *differs).map_or(Ok(()), |(_, what)| Err(Error::differs(path, what)))
}

pub(super) fn compare_extended(old: Inode<'_>, new: Inode<'_>, path: &Path) -> Result<()> {
    let read = |inode: Inode<'_>| inode.extended().to("read the extended attributes of", path);
    if read(old)? == read(new)? { Ok(()) } else { Err(Error::differs(path, "extended attributes")) }
}
