//! Compares a copy of a file system with its source: names, attributes, links and every byte.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Advice, FileType, OFlags, Statx, fadvise, readlinkat};
use rustix::io::Errno;

use super::attributes::{Inode, compare_extended, compare_stats};
use super::contents::{Contents, SPAN};
use super::links::{Links, Name};
use super::walk::{Entry, Visitor, for_each_name, kind, open, stat, walk};
use crate::Summary;
use crate::error::{Context as _, Error, Result};
use crate::report::Reporter;
use crate::workers::{self, CHUNK, Queue};

pub(crate) fn verify(source: &Path, destination: &Path, reporter: &Reporter) -> Result<Summary> {
    let (from, to) = (File::open(source).to("open", source)?, File::open(destination).to("open", destination)?);
    reporter.stage("Verifying", 0, 0);
    let work = |(pair, range): Job, first: &mut [u8], second: &mut [u8]| {
        pair.compare(&range, first, second)?;
        reporter.add(range.end - range.start, 0);
        Ok(())
    };
    workers::run(work, |queue| {
        let mut verifier = Verifier { queue, links: Links::default(), unlinked: BTreeMap::new(), bytes: 0, reporter };
        let files = walk(&from, &mut verifier, &mut Copied { directory: to, entries: 0 })?;
        if !verifier.unlinked.is_empty() {
            return Err(Error::differs(Path::new("/"), "hard links"));
        }
        Ok(Summary { bytes: verifier.bytes, files, ..Summary::default() })
    })
}

type Job = (Arc<Pair>, Range<u64>);

struct Pair {
    old: Contents,
    new: Contents,
    path: PathBuf,
}

impl Pair {
    fn compare(&self, range: &Range<u64>, first: &mut [u8], second: &mut [u8]) -> Result<()> {
        for offset in range.clone().step_by(CHUNK) {
            let length = (range.end - offset).min(CHUNK as u64) as usize;
            self.old.read(&mut first[..length], offset).to("read", &self.path)?;
            self.new.read(&mut second[..length], offset).to("read the copy of", &self.path)?;
            if first[..length] != second[..length] {
                return Err(Error::differs(&self.path, format_args!("contents after byte {offset}")));
            }
        }
        Ok(())
    }
}

struct Copied {
    directory: File,
    /// How many of the source's names were found in it.
    entries: u64,
}

struct Verifier<'a> {
    queue: &'a Queue<'a, Job>,
    /// Tagged with the inode of the copy.
    links: Links,
    /// The names still to come of each copy whose number of links is not its source's. That is right only if the
    /// source is a directory with links from outside.
    unlinked: BTreeMap<u64, u32>,
    bytes: u64,
    reporter: &'a Reporter,
}

impl Visitor for Verifier<'_> {
    type Directory = Copied;

    fn enter(&mut self, entry: &Entry<'_>, parent: &mut Copied) -> Result<Copied> {
        self.find(entry, parent)?;
        let directory = open(&parent.directory, entry.name, OFlags::DIRECTORY).to("open the copy of", entry.path)?;
        Ok(Copied { directory, entries: 0 })
    }

    fn leave(&mut self, entry: &Entry<'_>, source: &File, copied: Copied) -> Result<()> {
        let mut entries = 0;
        for_each_name(&copied.directory, entry.path, entry.ordinal == 0, |_| {
            entries += 1;
            Ok(())
        })?;
        if entries != copied.entries {
            return Err(Error::differs(entry.path, "number of files"));
        }
        compare_extended(Inode::Open(source), Inode::Open(&copied.directory), entry.path)
    }

    fn file(&mut self, entry: &Entry<'_>, parent: &mut Copied) -> Result<()> {
        let (new, Entry { name, path, .. }) = (self.find(entry, parent)?, entry);
        if self.is_later_name(entry, &new)? {
            return Ok(());
        }
        if kind(&new) == FileType::RegularFile {
            return self.regular(entry, &parent.directory);
        }
        let directories = [entry.parent, parent.directory.as_fd()];
        if kind(&new) == FileType::Symlink {
            let [old, new] = directories.map(|directory| readlinkat(directory, *name, Vec::new()).to("read", path));
            if old? != new? {
                return Err(Error::differs(path, "link target"));
            }
        }
        compare_extended(Inode::Named(directories[0], name), Inode::Named(directories[1], name), path)
    }
}

impl Verifier<'_> {
    fn find(&self, entry: &Entry<'_>, parent: &mut Copied) -> Result<Statx> {
        let new = match stat(&parent.directory, entry.name) {
            Err(Errno::NOENT) => return Err(Error::differs(entry.path.parent().unwrap_or(entry.path), "names")),
            other => other.to("examine the copy of", entry.path)?,
        };
        parent.entries += 1;
        self.reporter.add(0, u64::from(entry.ordinal > 0));
        compare_stats(&entry.stat, &new, entry.path).map(|()| new)
    }

    /// Checks that two names share a copy exactly if they share a source.
    fn is_later_name(&mut self, entry: &Entry<'_>, new: &Statx) -> Result<bool> {
        let name = self.links.meet(&entry.stat, new.stx_ino)?;
        let is_later = matches!(name, Name::Later { .. });
        if new.stx_nlink > entry.stat.stx_nlink.max(1) || matches!(name, Name::Later { tag, .. } if tag != new.stx_ino)
        {
            return Err(Error::differs(entry.path, "hard links"));
        }
        if 1 < new.stx_nlink && new.stx_nlink < entry.stat.stx_nlink {
            let missing = self.unlinked.entry(new.stx_ino).or_insert(new.stx_nlink);
            if !is_later && *missing != new.stx_nlink {
                return Err(Error::differs(entry.path, "hard links"));
            }
            *missing -= 1;
            if *missing == 0 {
                self.unlinked.remove(&new.stx_ino);
            }
        }
        Ok(is_later)
    }

    fn regular(&mut self, entry: &Entry<'_>, parent: &File) -> Result<()> {
        let (path, size) = (entry.path, entry.stat.stx_size);
        let old = Contents::open(entry.parent, entry.name, OFlags::RDONLY, size).to("open", path)?;
        let new = Contents::open(parent.as_fd(), entry.name, OFlags::RDONLY, size).to("open the copy of", path)?;
        compare_extended(Inode::Open(&old.file), Inode::Open(&new.file), path)?;
        // The copy must be read from its volume, even if that has stayed mounted.
        _ = fadvise(&new.file, 0, None, Advice::DontNeed);
        let pair = Arc::new(Pair { old, new, path: path.to_owned() });
        let mut offset = 0;
        while offset < size {
            // Only what is a hole in both files is skipped.
            let [old, new] = [&pair.old, &pair.new].map(|file| file.next_data(offset, size).to("read", path));
            let start = old?.min(new?);
            offset = size.min(start.saturating_add(SPAN));
            if start < offset {
                self.bytes += offset - start;
                self.queue.push((Arc::clone(&pair), start..offset))?;
            }
        }
        Ok(())
    }
}
