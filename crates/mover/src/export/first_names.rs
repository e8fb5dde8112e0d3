//! Remembers the first path of each file with several hard links, until the walk has met its last.

use std::collections::BTreeMap;
use std::io;

use rustix::fs::Statx;

use super::packed::{GROUP, Packed};
use crate::tree::links::{Links, Name};

#[derive(Default)]
pub(super) struct FirstNames {
    /// Tagged with the number of the first path. Path `n` is in group `n / GROUP`.
    links: Links,
    next: u64,
    /// The paths of the incomplete group, and how many of them are still needed.
    newest: Vec<Vec<u8>>,
    newest_needed: usize,
    groups: BTreeMap<u64, Group>,
    packed_bytes: usize,
    /// The group that was read last, and its paths. Later names mostly come in the order of the first ones.
    cached: Option<u64>,
    cache: Vec<Vec<u8>>,
}

struct Group {
    paths: Packed,
    needed: usize,
}

impl FirstNames {
    /// The file's first path, unless that is `path`.
    pub(super) fn meet(&mut self, stat: &Statx, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.links.meet_unlimited(stat, self.next) {
            Name::Only => Ok(None),
            Name::First => self.push(path).map(|()| None),
            Name::Later { tag, is_last } => self.get(tag, is_last).map(Some),
        }
    }

    /// In bytes, without the two uncompressed groups.
    pub(super) fn memory(&self) -> usize {
        self.links.memory() + self.packed_bytes
    }

    fn push(&mut self, path: &[u8]) -> io::Result<()> {
        self.newest.push(path.to_vec());
        self.newest_needed += 1;
        if self.newest.len() == GROUP {
            let paths = Packed::new(&std::mem::take(&mut self.newest))?;
            self.packed_bytes += paths.memory();
            self.groups.insert(self.next / GROUP as u64, Group { paths, needed: self.newest_needed });
            self.newest_needed = 0;
        }
        self.next += 1;
        Ok(())
    }

    fn get(&mut self, tag: u64, is_last: bool) -> io::Result<Vec<u8>> {
        let (number, index) = (tag / GROUP as u64, (tag % GROUP as u64) as usize);
        let Some(group) = self.groups.get_mut(&number) else {
            assert_eq!(number, self.next / GROUP as u64, "a group outlives the files that need it");
            self.newest_needed -= usize::from(is_last);
            return Ok(self.newest[index].clone());
        };
        if self.cached != Some(number) {
            self.cache = group.paths.names()?;
            self.cached = Some(number);
        }
        group.needed -= usize::from(is_last);
        if group.needed == 0 {
            self.packed_bytes -= group.paths.memory();
            self.groups.remove(&number);
        }
        Ok(self.cache[index].clone())
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

    use super::*;

    #[test]
    fn long_paths_take_little_memory_and_are_freed_at_the_last_name() {
        const FILES: u64 = 5003;
        let mut stat = statx(CWD, "/", AtFlags::empty(), StatxFlags::BASIC_STATS).unwrap();
        stat.stx_nlink = 3;
        let path = |file: u64| format!("{}{file}.mail.example.org", "Maildir/".repeat(100)).into_bytes();
        let mut names = FirstNames::default();
        for file in 0..FILES {
            stat.stx_ino = file;
            assert_eq!(names.meet(&stat, &path(file)).unwrap(), None);
        }
        assert!(names.memory() < 80 * FILES as usize, "{}", names.memory());
        for file in (0..FILES).chain((0..FILES).map(|step| step * 997 % FILES)) {
            stat.stx_ino = file;
            assert_eq!(names.meet(&stat, b"later").unwrap(), Some(path(file)));
        }
        assert_eq!(names.memory(), 0);
    }
}
