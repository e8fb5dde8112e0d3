//! Digests of a directory tree. They are the same for the tree, its archive and its restored copy.
//!
//! Entries come depth first, in the order of their names' bytes. `docs/internals/backup-format.md` specifies
//! the digests.

use ring::digest::{Context, SHA256};
use rustix::fs::FileType;

pub(super) const LOST_AND_FOUND: &str = "lost+found";
/// The extended attributes that are kept. Others, such as SELinux labels, belong to a node or a file system.
pub(super) const KEPT: [&str; 4] = ["user.", "trusted.", "security.capability", "system.posix_acl_"];
/// XFS shows its ACLs a second time under these names.
pub(super) const NOT_KEPT: &str = "trusted.SGI_";

pub(super) fn is_kept(attribute: &[u8]) -> bool {
    KEPT.iter().any(|prefix| attribute.starts_with(prefix.as_bytes())) && !attribute.starts_with(NOT_KEPT.as_bytes())
}

pub(super) enum Body {
    Directory,
    File {
        len: u64,
        digest: String,
    },
    Symlink(Vec<u8>),
    /// A further name of the file or symbolic link with this first name.
    Link(Vec<u8>),
    Special {
        kind: FileType,
        major: u32,
        minor: u32,
    },
}

#[derive(Default)]
pub(super) struct Attributes {
    pub(super) owner: (u64, u64),
    pub(super) mode: u32,
    /// Seconds and nanoseconds.
    pub(super) modified: (i64, u32),
    pub(super) extended: Vec<(Vec<u8>, Vec<u8>)>,
}

pub(super) struct Fields(Context);

impl Default for Fields {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Fields {
    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.numbers([bytes.len() as u64]);
        self.0.update(bytes);
    }

    pub(super) fn numbers<const N: usize>(&mut self, numbers: [u64; N]) {
        numbers.iter().for_each(|number| self.0.update(&number.to_le_bytes()));
    }

    pub(super) fn finish(self) -> String {
        data_encoding::HEXLOWER.encode(self.0.finish().as_ref())
    }
}

#[derive(Default)]
pub(super) struct Digests {
    contents: Fields,
    attributes: Fields,
}

impl Digests {
    /// `name` is the path below the root, and empty for the root.
    pub(super) fn add(&mut self, name: &[u8], body: &Body, mut attributes: Attributes) {
        // Whether it exists depends on the type of the file system.
        if matches!(body, Body::Directory) && name == LOST_AND_FOUND.as_bytes() {
            return;
        }
        let (contents, bits) = (&mut self.contents, |kind: FileType| u64::from(kind.as_raw_mode()));
        contents.bytes(name);
        match body {
            Body::Directory => contents.numbers([bits(FileType::Directory)]),
            Body::File { len, digest } => {
                contents.numbers([bits(FileType::RegularFile), *len]);
                contents.bytes(digest.as_bytes());
            }
            Body::Symlink(target) => {
                contents.numbers([bits(FileType::Symlink)]);
                contents.bytes(target);
                attributes.mode = 0;
            }
            Body::Link(first) => {
                contents.numbers([0]);
                return contents.bytes(first);
            }
            Body::Special { kind, major, minor } => contents.numbers([bits(*kind), (*major).into(), (*minor).into()]),
        }
        let Attributes { owner: (user, group), mode, modified: (seconds, nanoseconds), mut extended } = attributes;
        extended.retain(|(name, _)| is_kept(name));
        extended.sort_unstable();
        self.attributes.numbers([user, group, (mode & 0o7777).into(), seconds.cast_unsigned(), nanoseconds.into()]);
        self.attributes.numbers([extended.len() as u64]);
        extended.iter().flat_map(|(name, value)| [name, value]).for_each(|bytes| self.attributes.bytes(bytes));
    }

    /// The digests of the contents and of the attributes.
    pub(super) fn finish(self) -> (String, String) {
        (self.contents.finish(), self.attributes.finish())
    }
}
