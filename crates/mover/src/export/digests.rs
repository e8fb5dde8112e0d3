//! Digests of a directory tree. They are the same for the tree, its archive and its restored copy.
//!
//! Entries come depth first, in the order of their names' bytes. `docs/internals/backup-format.md` specifies
//! the digests.

use ring::digest::{Context, SHA256};
use rustix::fs::FileType;

use crate::namespaces::{Extended, Namespace};
use crate::tree::attributes::Attributes;

pub(super) const LOST_AND_FOUND: &str = "lost+found";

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

/// See the fields of [`super::Tree`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Finished {
    pub(super) contents: String,
    pub(super) attributes: String,
    pub(super) security: Option<String>,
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

    fn extended(&mut self, extended: &Extended) {
        self.numbers([extended.len() as u64]);
        extended.iter().flat_map(|(name, value)| [name, value]).for_each(|bytes| self.bytes(bytes));
    }

    pub(super) fn finish(self) -> String {
        data_encoding::HEXLOWER.encode(self.0.finish().as_ref())
    }
}

#[derive(Default)]
pub(super) struct Digests {
    contents: Fields,
    attributes: Fields,
    security: Option<Fields>,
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
        let Attributes { owner: (user, group), mode, modified: (seconds, nanoseconds), extended, .. } = attributes;
        let (security, others): (Extended, Extended) =
            extended.into_iter().partition(|(name, _)| Namespace::of(name) == Namespace::Security);
        self.attributes.numbers([user.into(), group.into(), mode.into(), seconds.cast_unsigned(), nanoseconds.into()]);
        self.attributes.extended(&others);
        if !security.is_empty() {
            let fields = self.security.get_or_insert_default();
            fields.bytes(name);
            fields.extended(&security);
        }
    }

    pub(super) fn finish(self) -> Finished {
        Finished {
            contents: self.contents.finish(),
            attributes: self.attributes.finish(),
            security: self.security.map(Fields::finish),
        }
    }
}
