//! Which extended attributes are copied. Import and export follow the same rules.

use std::collections::BTreeMap;

/// Extended attributes by name.
pub(crate) type Extended = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Namespace {
    /// `user.*`, POSIX ACLs and file capabilities, which an unprivileged pod can write.
    Ordinary,
    /// Listing and writing need `CAP_SYS_ADMIN`.
    Trusted,
    /// Such as Samba's `security.NTACL`. Writing needs `CAP_SYS_ADMIN`.
    Security,
    /// The kubelet sets this label for each pod.
    Selinux,
    /// XFS shows its POSIX ACLs a second time as `trusted.SGI_*`.
    Alias,
    /// Specific to a type of file system, such as `system.nfs4_acl`. Neither ext4 nor XFS stores it.
    Foreign,
}

impl Namespace {
    pub(crate) fn of(name: &[u8]) -> Self {
        // The first match counts.
        const PREFIXES: [(&[u8], Namespace); 6] = [
            (b"user.", Namespace::Ordinary),
            (b"system.posix_acl_", Namespace::Ordinary),
            (b"security.capability", Namespace::Ordinary),
            (b"security.", Namespace::Security),
            (b"trusted.SGI_", Namespace::Alias),
            (b"trusted.", Namespace::Trusted),
        ];
        if name == b"security.selinux" {
            return Self::Selinux;
        }
        PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix)).map_or(Self::Foreign, |(_, found)| *found)
    }

    pub(crate) fn is_kept(self) -> bool {
        matches!(self, Self::Ordinary | Self::Trusted | Self::Security)
    }
}

/// An upper bound of the bytes that ext4 needs for one file's attributes (`fs/ext4/xattr.h`).
pub(crate) fn stored_size(extended: &Extended) -> u64 {
    const HEADER: usize = 36;
    const ENTRY: usize = 16;
    let sizes = extended.iter().map(|(name, value)| name.len().next_multiple_of(4) + value.len().next_multiple_of(4));
    (HEADER + ENTRY * extended.len() + sizes.sum::<usize>()) as u64
}
