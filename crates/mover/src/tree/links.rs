//! Recognises the later names of a file with several hard links. A file is forgotten at its last name.

use std::collections::BTreeMap;

use rustix::fs::Statx;

use crate::error::{Error, Result};

/// Of files with names still to come.
const MAX_OPEN: usize = 2_000_000;
/// The memory for each of them, in a B-tree of half-full nodes.
const BYTES_EACH: usize = 60;

pub(crate) enum Name {
    Only,
    First,
    /// `tag` is the one that was given for the first name.
    Later {
        tag: u64,
        is_last: bool,
    },
}

#[derive(Default)]
pub(crate) struct Links {
    /// By device, then by inode: the tag, and the number of names still to come.
    open: BTreeMap<(u32, u32), BTreeMap<u64, (u64, u32)>>,
    count: usize,
}

impl Links {
    pub(super) fn meet(&mut self, stat: &Statx, tag: u64) -> Result<Name> {
        let name = self.meet_unlimited(stat, tag);
        if self.count > MAX_OPEN { Err(Error::TooManyLinks(MAX_OPEN)) } else { Ok(name) }
    }

    /// In bytes.
    pub(crate) fn memory(&self) -> usize {
        self.count * BYTES_EACH
    }

    /// For a caller that limits [`Self::memory`].
    pub(crate) fn meet_unlimited(&mut self, stat: &Statx, tag: u64) -> Name {
        if stat.stx_nlink <= 1 {
            return Name::Only;
        }
        let inodes = self.open.entry((stat.stx_dev_major, stat.stx_dev_minor)).or_default();
        if let Some((tag, missing)) = inodes.get_mut(&stat.stx_ino) {
            *missing -= 1;
            let (tag, is_last) = (*tag, *missing == 0);
            if is_last {
                inodes.remove(&stat.stx_ino);
                self.count -= 1;
            }
            return Name::Later { tag, is_last };
        }
        inodes.insert(stat.stx_ino, (tag, stat.stx_nlink - 1));
        self.count += 1;
        Name::First
    }
}
