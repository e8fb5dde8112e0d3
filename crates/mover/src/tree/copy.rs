//! Copies a file system. The walk creates every name, and workers fill the regular files.
//!
//! A copy resumes only from an unchanged source. Whatever it then finds after the checkpoint has the right name
//! and type, so each step accepts an existing file and writes it again.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Mode, OFlags, SeekFrom, Statx};
use rustix::io::Errno;

use super::attributes::{self, Inode};
use super::contents::{Contents, SPAN};
use super::links::{Links, Name};
use super::survey::survey;
use super::walk::{Entry, Visitor, kind, open, stat, walk};
use super::workspace::{Position, Workspace};
use crate::Summary;
use crate::error::{Context as _, Result};
use crate::report::Reporter;
use crate::workers::{self, CHUNK, Queue};

/// What an entry counts towards the next checkpoint, in bytes.
const ENTRY_COST: u64 = 4096;

/// Saves a checkpoint after about `interval` bytes.
pub(crate) fn copy(source: &Path, destination: &Path, interval: u64, reporter: &Reporter) -> Result<Summary> {
    let (from, mut to) = (File::open(source).to("open", source)?, File::open(destination).to("open", destination)?);
    let found = survey(&from, reporter)?;
    let (workspace, resume) = Workspace::open(destination, &to, &found)?;
    reporter.stage("Copying", found.bytes, found.entries);
    let work = |(file, range): Job, buffer: &mut [u8], _: &mut [u8]| {
        file.copy(&range, buffer)?;
        reporter.add(range.end - range.start, 0);
        Transfer::release(file)
    };
    let files = workers::run(work, |queue| {
        let links = Links::default();
        walk(&from, &mut Copier { queue, workspace, links, resume, interval, unsaved: 0, reporter }, &mut to)
    })?;
    fs::syncfs(&to).to("flush", destination)?;
    Ok(Summary { bytes: found.bytes, files, sector_sizes: None, caveats: found.caveats })
}

type Job = (Arc<Transfer>, Range<u64>);

struct Transfer {
    from: Contents,
    to: Contents,
    stat: Statx,
    path: PathBuf,
}

impl Transfer {
    fn copy(&self, range: &Range<u64>, buffer: &mut [u8]) -> Result<()> {
        for offset in range.clone().step_by(CHUNK) {
            let data = &mut buffer[..(range.end - offset).min(CHUNK as u64) as usize];
            self.from.read(data, offset).to("read", &self.path)?;
            self.to.write(data, offset).to("write", &self.path)?;
        }
        Ok(())
    }

    /// The last holder sets the attributes.
    fn release(this: Arc<Self>) -> Result<()> {
        let Some(file) = Arc::into_inner(this) else { return Ok(()) };
        attributes::copy(Inode::Open(&file.from.file), &file.stat, Inode::Open(&file.to.file), &file.path)
    }
}

struct Copier<'a> {
    queue: &'a Queue<'a, Job>,
    workspace: Workspace,
    links: Links,
    resume: Position,
    interval: u64,
    unsaved: u64,
    reporter: &'a Reporter,
}

impl Visitor for Copier<'_> {
    type Directory = File;

    fn enter(&mut self, entry: &Entry<'_>, parent: &mut File) -> Result<File> {
        if entry.ordinal > 0 {
            or_existing(fs::mkdirat(&*parent, entry.name, Mode::RWXU)).to("create", entry.path)?;
            self.reporter.add(0, 1);
        }
        open(parent, entry.name, OFlags::DIRECTORY).to("open the copy of", entry.path)
    }

    fn leave(&mut self, entry: &Entry<'_>, source: &File, directory: File) -> Result<()> {
        if entry.ordinal == 0 {
            // Removing the workspace changes the root's times, so it comes first.
            self.queue.drain()?;
            fs::syncfs(&directory).to("flush", entry.path)?;
            self.workspace.remove()?;
        }
        attributes::copy(Inode::Open(source), &entry.stat, Inode::Open(&directory), entry.path)
    }

    fn file(&mut self, entry: &Entry<'_>, parent: &mut File) -> Result<()> {
        self.reporter.add(0, 1);
        let name = self.links.meet(&entry.stat, entry.ordinal)?;
        if entry.ordinal < self.resume.ordinal {
            let is_counted = matches!(name, Name::Later { .. });
            self.reporter.add(if is_counted { 0 } else { entry.stat.stx_size.min(entry.stat.stx_blocks * 512) }, 0);
            return Ok(());
        }
        let offset = if entry.ordinal == self.resume.ordinal { self.resume.offset } else { 0 };
        self.advance(Position { ordinal: entry.ordinal, offset }, ENTRY_COST)?;
        if let Name::Later { tag, is_last } = name {
            return self.link(&held_name(tag), is_last, parent, entry.name).to("link", entry.path);
        }
        if kind(&entry.stat) == FileType::RegularFile {
            self.regular(entry, parent, offset)?;
        } else {
            special(entry, parent)?;
        }
        if matches!(name, Name::First) {
            let held = held_name(entry.ordinal);
            let linked = fs::linkat(&*parent, entry.name, &self.workspace.directory, &held, AtFlags::empty());
            // A new file is at the limit of links only if an interrupted copy gave it all its names.
            or_existing(if linked == Err(Errno::MLINK) { Ok(()) } else { linked }).to("link", entry.path)?;
        }
        Ok(())
    }
}

impl Copier<'_> {
    /// Called before the work at `position`, which will write about `cost` bytes.
    fn advance(&mut self, position: Position, cost: u64) -> Result<()> {
        if self.unsaved >= self.interval {
            self.queue.drain()?;
            self.workspace.save(position)?;
            self.reporter.checkpoint(position.ordinal);
            self.unsaved = 0;
        }
        self.unsaved += cost;
        Ok(())
    }

    fn regular(&mut self, entry: &Entry<'_>, parent: &File, mut offset: u64) -> Result<()> {
        let (path, size) = (entry.path, entry.stat.stx_size);
        let from = Contents::open(entry.parent, entry.name, OFlags::RDONLY, size).to("open", path)?;
        let to =
            Contents::open(parent.as_fd(), entry.name, OFlags::WRONLY | OFlags::CREATE, size).to("create", path)?;
        let file = Arc::new(Transfer { from, to, stat: entry.stat, path: path.to_owned() });
        self.reporter.add(offset.min(entry.stat.stx_blocks * 512), 0);
        let mut written = 0;
        while offset < size {
            let start = file.from.next_data(offset, size).to("read", path)?;
            if start == size {
                break;
            }
            offset = fs::seek(&file.from.file, SeekFrom::Hole(start)).to("read", path)?.clamp(start + 1, size);
            if offset - start >= CHUNK as u64 {
                // ext4 runs direct writes in parallel only into allocated blocks. The writes report any error.
                _ = fs::fallocate(&file.to.file, FallocateFlags::empty(), start, offset - start);
            }
            for at in (start..offset).step_by(SPAN as usize) {
                written = offset.min(at + SPAN);
                self.advance(Position { ordinal: entry.ordinal, offset: at }, written - at)?;
                self.queue.push((Arc::clone(&file), at..written))?;
            }
        }
        if written < size {
            file.to.file.set_len(size).to("write", path)?;
        }
        Transfer::release(file)
    }

    /// The last name takes the place of the held one, so a file never has more links than its source.
    fn link(&self, held: &CStr, is_last: bool, parent: &File, name: &CStr) -> rustix::io::Result<()> {
        match stat(parent, name) {
            Err(Errno::NOENT) if is_last => fs::renameat(&self.workspace.directory, held, parent, name),
            Err(Errno::NOENT) => fs::linkat(&self.workspace.directory, held, parent, name, AtFlags::empty()),
            other => other.map(drop),
        }
    }
}

fn held_name(ordinal: u64) -> CString {
    CString::new(ordinal.to_string()).unwrap_or_default()
}

/// A symbolic link, FIFO, socket or device node.
fn special(entry: &Entry<'_>, parent: &File) -> Result<()> {
    let Entry { name, stat, path, .. } = entry;
    let created = if kind(stat) == FileType::Symlink {
        fs::symlinkat(fs::readlinkat(entry.parent, *name, Vec::new()).to("read", path)?, parent, *name)
    } else {
        fs::mknodat(
            parent,
            *name,
            kind(stat),
            Mode::RUSR | Mode::WUSR,
            fs::makedev(stat.stx_rdev_major, stat.stx_rdev_minor),
        )
    };
    or_existing(created).to("create", path)?;
    attributes::copy(Inode::Named(entry.parent, name), stat, Inode::Named(parent.as_fd(), name), path)
}

fn or_existing(created: rustix::io::Result<()>) -> rustix::io::Result<()> {
    if created == Err(Errno::EXIST) { Ok(()) } else { created }
}
