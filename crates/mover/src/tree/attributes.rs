//! Owners, modes, times and extended attributes, which include POSIX ACLs and file capabilities.

use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    self, AtFlags, CWD, FileType, Gid, Mode, OFlags, Statx, StatxFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::{Errno, Result as Call};

use super::walk::kind;
use crate::error::{Context as _, Error, Result};
use crate::namespaces::{Extended, Namespace};

const SET_ID_BITS: u32 = 0o6000;
const XFS_MAGIC: fs::FsWord = 0x5846_5342;
/// With this many free bytes, a lack of space does not explain why ext4 refuses an attribute.
const AMPLE_SPACE: u64 = 1 << 20;

/// Links and special files cannot be opened without side effects, so they are named.
#[derive(Clone, Copy)]
pub(crate) enum Inode<'a> {
    Open(&'a File),
    Named(BorrowedFd<'a>, &'a CStr),
    Path(&'a Path),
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

impl<'a> Inode<'a> {
    /// Calls the function that suits the inode. `named` must not follow a symbolic link.
    fn at<T>(self, open: impl FnOnce(&File) -> T, named: impl FnOnce(BorrowedFd<'a>, &Path) -> T) -> T {
        match self {
            Self::Open(file) => open(file),
            Self::Named(parent, name) => named(parent, Path::new(OsStr::from_bytes(name.to_bytes()))),
            Self::Path(path) => named(CWD, path),
        }
    }

    /// The same for calls that take no directory.
    fn by_path<T>(self, open: impl FnOnce(&File) -> T, named: impl FnOnce(&Path) -> T) -> T {
        match self {
            Self::Open(file) => open(file),
            Self::Named(parent, name) => named(&through_proc(parent, name)),
            Self::Path(path) => named(path),
        }
    }

    /// Of all extended attributes, including those that are not kept.
    pub(crate) fn attribute_names(self) -> Call<Vec<Vec<u8>>> {
        let list = self.by_path(
            |file| sized(|buffer| fs::flistxattr(file, buffer)),
            |path| sized(|buffer| fs::llistxattr(path, buffer)),
        );
        if list == Err(Errno::NOTSUP) {
            return Ok(Vec::new());
        }
        Ok(list?.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(Vec::from).collect())
    }

    pub(crate) fn kept_values(self, names: &[Vec<u8>]) -> Call<Extended> {
        let value = |name: &[u8]| {
            self.by_path(
                |file| sized(|buffer| fs::fgetxattr(file, name, buffer)),
                |path| sized(|buffer| fs::lgetxattr(path, name, buffer)),
            )
        };
        names.iter().filter(|name| Namespace::of(name).is_kept()).map(|name| Ok((name.clone(), value(name)?))).collect()
    }

    fn extended(self) -> Call<Extended> {
        self.kept_values(&self.attribute_names()?)
    }

    fn set_extended(self, name: &[u8], value: &[u8], path: &Path) -> Result<()> {
        let any = XattrFlags::empty();
        self.by_path(|file| fs::fsetxattr(file, name, value, any), |path| fs::lsetxattr(path, name, value, any))
            .map_err(|errno| self.refusal(errno, name, value.len(), path))
    }

    /// ext4 reports `ENOSPC` also when a file's attributes exceed their one block. XFS has no such limit.
    pub(super) fn refusal(self, errno: Errno, name: &[u8], len: usize, path: &Path) -> Error {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let volume =
            || self.at(|file| fs::fstatfs(file), |at, name| fs::fstatfs(fs::openat(at, name, flags, Mode::empty())?));
        let is_too_large = match errno {
            Errno::NOSPC => volume().is_ok_and(|volume| {
                volume.f_type != XFS_MAGIC && volume.f_bavail.saturating_mul(volume.f_bsize as u64) >= AMPLE_SPACE
            }),
            Errno::RANGE | Errno::TOOBIG => true,
            _ => false,
        };
        let (name, path) = (name.escape_ascii().to_string(), path.to_owned());
        match is_too_large {
            true => Error::AttributeTooLarge { name, len, path },
            false => Error::Attribute { name, path, source: errno.into() },
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    pub(crate) owner: (u32, u32),
    /// Without the type.
    pub(crate) mode: u32,
    /// Seconds and nanoseconds.
    pub(crate) modified: (i64, u32),
    /// An archive has none.
    pub(crate) accessed: Option<(i64, u32)>,
    /// Only those that are kept.
    pub(crate) extended: Extended,
}

impl Attributes {
    pub(crate) fn new(stat: &Statx, extended: Extended) -> Self {
        Self {
            owner: (stat.stx_uid, stat.stx_gid),
            mode: u32::from(stat.stx_mode) & 0o7777,
            modified: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
            accessed: Some((stat.stx_atime.tv_sec, stat.stx_atime.tv_nsec)),
            extended,
        }
    }

    /// Call this after the last write. The order matters: a write or a new owner clears capabilities and set-id bits.
    /// `refused` gets each attribute that cannot be set, and decides whether to continue.
    pub(crate) fn apply(
        &self,
        to: Inode<'_>,
        kind: FileType,
        path: &Path,
        mut refused: impl FnMut(Error) -> Result<()>,
    ) -> Result<()> {
        let (user, group) = (Some(Uid::from_raw(self.owner.0)), Some(Gid::from_raw(self.owner.1)));
        let owned = to.at(
            |file| fs::fchown(file, user, group),
            |at, name| fs::chownat(at, name, user, group, AtFlags::SYMLINK_NOFOLLOW),
        );
        owned.to("set the owner of", path).or_else(&mut refused)?;

        // An ACL may have been inherited.
        for name in to.attribute_names().to("read the extended attributes of the copy of", path)? {
            if Namespace::of(&name).is_kept() && !self.extended.contains_key(&name) {
                let name = name.as_slice();
                let removed = to.by_path(|file| fs::fremovexattr(file, name), |path| fs::lremovexattr(path, name));
                removed.to("remove an inherited attribute of", path).or_else(&mut refused)?;
            }
        }
        // With the wrong owner, a set-id program would run as root.
        let mut mode = if owned.is_ok() { self.mode } else { self.mode & !SET_ID_BITS };
        // Largest first, so that a small one does not waste the space in an ext4 inode.
        let mut extended: Vec<_> = self.extended.iter().collect();
        extended.sort_by_key(|(name, value)| std::cmp::Reverse(name.len() + value.len()));
        for (name, value) in extended {
            let set = to.set_extended(name, value, path);
            // Without its ACL, the mode would admit users whom the ACL denies.
            if set.is_err() && name == b"system.posix_acl_access" {
                mode &= !0o077;
            }
            set.or_else(&mut refused)?;
        }

        if kind != FileType::Symlink {
            let mode = Mode::from_raw_mode(mode);
            let set = to.at(|file| fs::fchmod(file, mode), |at, name| fs::chmodat(at, name, mode, AtFlags::empty()));
            set.to("set the mode of", path).or_else(&mut refused)?;
        }
        self.set_times(to, path).or_else(refused)
    }

    fn set_times(&self, to: Inode<'_>, path: &Path) -> Result<()> {
        let time = |(tv_sec, nanoseconds): (i64, u32)| Timespec { tv_sec, tv_nsec: nanoseconds.into() };
        let last_access = self.accessed.map_or(Timespec { tv_sec: 0, tv_nsec: fs::UTIME_OMIT }, time);
        let times = Timestamps { last_access, last_modification: time(self.modified) };
        to.at(|file| fs::futimens(file, &times), |at, name| fs::utimensat(at, name, &times, AtFlags::SYMLINK_NOFOLLOW))
            .to("set the times of", path)?;
        // Linux clamps a time to the file system's range without an error.
        if i32::try_from(self.modified.0).is_err() {
            let stat = to.at(
                |file| fs::statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::MTIME),
                |at, name| fs::statx(at, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::MTIME),
            );
            if stat.to("examine the copy of", path)?.stx_mtime.tv_sec != self.modified.0 {
                return Err(Error::TimeOutOfRange(path.to_owned()));
            }
        }
        Ok(())
    }
}

/// Call this after the last write.
pub(super) fn copy(from: Inode<'_>, stat: &Statx, to: Inode<'_>, path: &Path) -> Result<()> {
    let extended = from.extended().to("read the extended attributes of", path)?;
    Attributes::new(stat, extended).apply(to, kind(stat), path, Err)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_whose_acl_is_refused_admits_only_its_owner() {
        let file = tempfile::tempfile().unwrap();
        let mut stat = fs::statx(&file, c"", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS).unwrap();
        stat.stx_mode = 0o664;
        let attributes = Attributes::new(&stat, [(b"system.posix_acl_access".to_vec(), vec![9; 5])].into());
        attributes.apply(Inode::Open(&file), FileType::RegularFile, Path::new("file"), |_| Ok(())).unwrap();
        assert_eq!(fs::fstat(&file).unwrap().st_mode & 0o777, 0o600);
    }
}
