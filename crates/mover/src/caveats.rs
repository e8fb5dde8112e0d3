//! Counts what a copy leaves out, and what a later restore will need, while the source still exists.

use rustix::fs::{FileType, Statx, StatxAttributes};
use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};

use crate::namespaces::{Extended, Namespace, stored_size};

const EXT4_MAX_ATTRIBUTE_BYTES: u64 = 4096;
const EXT4_MAX_LINKS: u32 = 65_000;
const XFS_MAX_SYMLINK_BYTES: u64 = 1023;

/// What the user must know before deleting the source. Exports store it, so its fields are part of their format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Caveats {
    trusted_hidden: bool,
    selinux_labels: u64,
    foreign_attributes: u64,
    flags: u64,
    sockets: u64,
    special_links: u64,
    need_privilege: u64,
    need_xfs: u64,
    need_ext4: u64,
}

impl Caveats {
    /// One line for the user per caveat. The lines hold no file names.
    pub fn warnings(&self) -> Vec<String> {
        let counted = [
            (self.selinux_labels, "SELinux labels (security.selinux) are not kept"),
            (
                self.foreign_attributes,
                "attributes specific to the old file system, such as NFSv4 ACLs (system.nfs4_acl), are not kept",
            ),
            (self.flags, "the chattr flags immutable, append-only and no-dump are not kept"),
            (self.sockets, "sockets are not kept"),
            (self.special_links, "hard links between FIFOs or device nodes become separate files"),
            (self.need_privilege, "the restore needs --privileged for security.* or trusted.* attributes"),
            (self.need_xfs, "the restore needs an xfs class for over 4 KiB of attributes or over 65,000 hard links"),
            (
                self.need_ext4,
                "the restore needs an ext4 class for times after January 2038 or link targets over 1,023 bytes",
            ),
        ];
        let mut lines = Vec::new();
        for (count, text) in counted {
            match count {
                0 => {}
                1 => lines.push(format!("{text} (1 file)")),
                _ => lines.push(format!("{text} ({count} files)")),
            }
        }
        if self.trusted_hidden {
            lines.push(String::from("trusted.* attributes, if there are any, are not kept without --privileged"));
        }
        lines
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Linux omits `trusted.*` from listings without an error, so only the process's capabilities tell.
    pub(crate) fn of_this_process() -> Self {
        let is_privileged = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN));
        Self { trusted_hidden: !is_privileged, ..Self::default() }
    }

    /// Counts what neither an import nor an export keeps. `names` are those of all the file's extended attributes.
    pub(crate) fn count(&mut self, stat: &Statx, names: &[Vec<u8>]) {
        let has = |namespace| names.iter().any(|name| Namespace::of(name) == namespace);
        let flags = StatxAttributes::IMMUTABLE | StatxAttributes::APPEND | StatxAttributes::NODUMP;
        self.selinux_labels += u64::from(has(Namespace::Selinux));
        self.foreign_attributes += u64::from(has(Namespace::Foreign));
        self.flags += u64::from(stat.stx_attributes.intersects(flags));
    }

    /// Counts what applies only to an export. An import meets the limits of its destination at once.
    pub(crate) fn count_for_export(&mut self, stat: &Statx, kept: &Extended) {
        let kind = FileType::from_raw_mode(stat.stx_mode.into());
        if kind == FileType::Socket {
            self.sockets += 1;
            return;
        }
        let is_special = !matches!(kind, FileType::Directory | FileType::RegularFile | FileType::Symlink);
        let has_many_links = kind != FileType::Directory && stat.stx_nlink > EXT4_MAX_LINKS;
        let has_long_target = kind == FileType::Symlink && stat.stx_size > XFS_MAX_SYMLINK_BYTES;
        self.special_links += u64::from(is_special && stat.stx_nlink > 1);
        self.need_privilege += u64::from(kept.keys().any(|name| Namespace::of(name) != Namespace::Ordinary));
        self.need_xfs += u64::from(has_many_links || stored_size(kept) > EXT4_MAX_ATTRIBUTE_BYTES);
        self.need_ext4 += u64::from(has_long_target || stat.stx_mtime.tv_sec > i32::MAX.into());
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

    use super::*;

    #[test]
    fn every_attribute_is_kept_or_has_a_warning() {
        let mut stat = statx(CWD, "/", AtFlags::empty(), StatxFlags::BASIC_STATS).unwrap();
        stat.stx_attributes = StatxAttributes::empty();
        let kept = ["user.a", "trusted.a", "security.NTACL", "security.ima", "system.posix_acl_default"];
        for name in kept.into_iter().chain(["security.selinux", "system.nfs4_acl", "btrfs.compression"]) {
            let mut caveats = Caveats::default();
            caveats.count(&stat, &[name.into()]);
            assert_eq!(Namespace::of(name.as_bytes()).is_kept(), kept.contains(&name), "{name}");
            assert_eq!(caveats.warnings().is_empty(), kept.contains(&name), "{name}");
        }
    }

    #[test]
    fn export_counts_what_its_restore_needs() {
        let mut stat = statx(CWD, "/", AtFlags::empty(), StatxFlags::BASIC_STATS).unwrap();
        stat.stx_mtime.tv_sec = 1 << 31;
        let mut caveats = Caveats::default();
        caveats.count_for_export(&stat, &[(b"security.NTACL".to_vec(), vec![1; 6000])].into());
        assert_eq!(caveats, Caveats { need_privilege: 1, need_xfs: 1, need_ext4: 1, ..Caveats::default() });
    }
}
