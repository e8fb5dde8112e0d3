//! The directory `.ballast-import`, which exists on the destination until a copy is complete.
//!
//! It holds the checkpoint, and a link to each file that has more names to come, named by the ordinal of its first.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::{fstatvfs, syncfs};
use serde::{Deserialize, Serialize};

use super::survey::Survey;
use crate::RESERVED;
use crate::error::{Context as _, Error, Result};

const NAME: &str = RESERVED[1];
const CHECKPOINT: &str = "checkpoint";

/// Everything before this offset of this entry is durable.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) ordinal: u64,
    pub(super) offset: u64,
}

pub(super) struct Workspace {
    pub(super) directory: File,
    path: PathBuf,
    fingerprint: u64,
}

impl Workspace {
    /// Continues a copy of the very same source. Otherwise it empties the destination.
    pub(super) fn open(destination: &Path, root: &File, source: &Survey) -> Result<(Self, Position)> {
        let path = destination.join(NAME);
        let saved = fs::read(path.join(CHECKPOINT))
            .ok()
            .and_then(|bytes| serde_json::from_slice::<(u64, Position)>(&bytes).ok());
        let position =
            saved.filter(|(fingerprint, _)| *fingerprint == source.fingerprint).map(|(_, position)| position);
        if position.is_none() {
            // The checkpoint must not outlive the files that it describes.
            remove(&path)?;
            root.sync_all().to("flush", destination)?;
            empty(destination)?;
            syncfs(root).to("flush", destination)?;
            check_space(root, destination, source)?;
            fs::create_dir(&path).to("create", &path)?;
        }
        let directory = File::open(&path).to("open", &path)?;
        Ok((Self { directory, path, fingerprint: source.fingerprint }, position.unwrap_or_default()))
    }

    pub(super) fn save(&self, position: Position) -> Result<()> {
        let write = || -> io::Result<()> {
            syncfs(&self.directory)?;
            let new = self.path.join("new");
            let mut file = File::create(&new)?;
            file.write_all(&serde_json::to_vec(&(self.fingerprint, position))?)?;
            file.sync_all()?;
            fs::rename(new, self.path.join(CHECKPOINT))?;
            self.directory.sync_all()
        };
        write().to("write a checkpoint to", &self.path)
    }

    pub(super) fn remove(&self) -> Result<()> {
        // The checkpoint goes first, because a resumed copy relies on the links.
        remove(&self.path.join(CHECKPOINT))?;
        remove(&self.path)
    }
}

fn remove(path: &Path) -> Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
    .to("remove", path)
}

/// Also removes `lost+found`, which the copy has only if the source does. e2fsck creates it when it needs it.
fn empty(destination: &Path) -> Result<()> {
    for entry in fs::read_dir(destination).to("list", destination)? {
        let entry = entry.to("list", destination)?;
        if !RESERVED.iter().any(|reserved| entry.file_name() == *reserved) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Fails early if the source cannot fit. Metadata is not counted, so a later write may still find the volume full.
fn check_space(root: &File, destination: &Path, source: &Survey) -> Result<()> {
    let space = fstatvfs(root).to("measure", destination)?;
    let available = space.f_bfree.saturating_mul(space.f_frsize);
    if source.bytes > available {
        return Err(Error::TooSmall { needed: source.bytes, available, unit: "bytes" });
    }
    if space.f_files > 0 && source.inodes > space.f_ffree + 1 {
        return Err(Error::TooSmall { needed: source.inodes, available: space.f_ffree, unit: "inodes" });
    }
    Ok(())
}
