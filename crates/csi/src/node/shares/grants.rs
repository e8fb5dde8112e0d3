//! Stores the grants of mounted volumes, because the kubelet does not repeat them to a new plugin.
//!
//! They are not synced: a reboot ends the mounts too.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use crate::attachment::Grant;
use crate::node::request::VolumeId;

pub(super) struct Grants {
    directory: PathBuf,
}

impl Grants {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Removes the files that it cannot read.
    pub(super) fn load(&self) -> Vec<(VolumeId, Grant)> {
        let mut grants = Vec::new();
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let volume = entry.file_name().to_str().and_then(|name| VolumeId::parse(name).ok());
            let grant = fs::read(entry.path()).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            match volume.zip(grant) {
                Some(found) => grants.push(found),
                None => _ = fs::remove_file(entry.path()),
            }
        }
        grants
    }

    pub(super) fn store(&self, volume: &VolumeId, grant: &Grant) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        // No volume's name starts with a dot.
        let new = self.directory.join(format!(".{}", volume.as_str()));
        fs::write(&new, serde_json::to_vec(grant)?)?;
        fs::rename(new, self.directory.join(volume.as_str()))
    }

    pub(super) fn remove(&self, volume: &VolumeId) -> io::Result<()> {
        fs::remove_file(self.directory.join(volume.as_str()))
    }
}
