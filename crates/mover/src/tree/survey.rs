//! A first walk of the source, for its size, its caveats and its fingerprint.

use std::fs::File;
use std::hash::{Hash as _, Hasher as _};

use rustix::fs::FileType;
use twox_hash::XxHash3_64;

use super::attributes::Inode;
use super::walk::{Entry, Visitor, kind, walk};
use crate::caveats::Caveats;
use crate::error::{Context as _, Result};
use crate::report::Reporter;

#[derive(Default)]
pub(super) struct Survey {
    /// Without holes, and with each hard-linked file once.
    pub(super) bytes: u64,
    pub(super) entries: u64,
    /// A lower bound: files with several names are not counted.
    pub(super) inodes: u64,
    /// Changes with any file's change time, and with the order of the walk.
    pub(super) fingerprint: u64,
    pub(super) caveats: Caveats,
}

struct Surveyor<'a> {
    found: Survey,
    hasher: XxHash3_64,
    reporter: &'a Reporter,
}

pub(super) fn survey(root: &File, reporter: &Reporter) -> Result<Survey> {
    reporter.stage("Scanning", 0, 0);
    let found = Survey { caveats: Caveats::of_this_process(), ..Survey::default() };
    let mut surveyor = Surveyor { found, hasher: XxHash3_64::new(), reporter };
    let entries = walk(root, &mut surveyor, &mut ())?;
    Ok(Survey { entries, fingerprint: surveyor.hasher.finish(), ..surveyor.found })
}

impl Visitor for Surveyor<'_> {
    type Directory = ();

    fn enter(&mut self, entry: &Entry<'_>, parent: &mut ()) -> Result<()> {
        self.file(entry, parent)
    }

    fn leave(&mut self, entry: &Entry<'_>, _: &File, (): ()) -> Result<()> {
        entry.ordinal.hash(&mut self.hasher);
        Ok(())
    }

    fn file(&mut self, entry: &Entry<'_>, (): &mut ()) -> Result<()> {
        let stat = &entry.stat;
        let times = [stat.stx_ctime, stat.stx_mtime].map(|time| (time.tv_sec, time.tv_nsec));
        (entry.name, stat.stx_ino, stat.stx_mode, stat.stx_nlink, stat.stx_size, times).hash(&mut self.hasher);
        let names = if kind(stat) == FileType::Directory { 1 } else { u64::from(stat.stx_nlink.max(1)) };
        let size = if kind(stat) == FileType::RegularFile { stat.stx_size } else { 0 };
        let bytes = size.min(stat.stx_blocks.saturating_mul(512)) / names;
        self.found.bytes = self.found.bytes.saturating_add(bytes);
        self.found.inodes += u64::from(names == 1);
        let attributes = Inode::Named(entry.parent, entry.name).attribute_names();
        self.found.caveats.count(stat, &attributes.to("read the extended attributes of", entry.path)?);
        self.reporter.add(bytes, 1);
        Ok(())
    }
}
