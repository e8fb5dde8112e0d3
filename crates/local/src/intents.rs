//! Files that record unfinished reverts, searches and group snapshots, the volumes' protocols, and standbys.
//!
//! ```text
//! DIR/reverts/UUID          exists while the volume's revert is unfinished
//! DIR/searches/UUID         the id of the clone that a search of the volume is checking
//! DIR/groups/pending.json   the snapshots of unfinished or failed groups, and those that only start a clone
//! DIR/protocols/UUID        the volume's protocol, unless it is iSCSI
//! DIR/standbys/UUID         the group, source and stage of a volume that is or was a standby
//! ```
//! They are not in the registry, because losing that must not expose partial data or rename a volume.

use std::fs::{self, File};
use std::io;
use std::marker::PhantomData;
use std::path::PathBuf;

use ballast_api::control::SnapshotStatus;
use ballast_api::{Frontend, SnapshotId, VolumeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::backups::{create_directory, write_synced};
use crate::datadir::DataDir;
use crate::standby::StandbyRecord;

/// An unfinished revert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevertIntent {
    /// The name of the snapshot that has, or will have, the state before the revert.
    pub(crate) before: String,
    /// The arguments of `ballast volume revert` that select the latest source.
    pub(crate) source: String,
    /// When it began, in seconds since 1970.
    pub(crate) began_s: u64,
    /// The latest source. Older commands do not give it.
    #[serde(default)]
    pub(crate) held: Option<RevertSource>,
}

impl RevertIntent {
    /// Whether finishing or cancelling the revert needs this snapshot.
    pub(crate) fn needs(&self, snapshot: &str) -> bool {
        self.before == snapshot || matches!(&self.held, Some(RevertSource::Snapshot(name)) if name == snapshot)
    }
}

/// What a revert reads. It must not be deleted until the revert has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RevertSource {
    /// A snapshot of the volume, by name.
    Snapshot(String),
    /// A backup.
    Backup {
        /// The repository's URL.
        repository: String,
        /// The backup's name.
        name: String,
    },
}

impl RevertSource {
    /// The sources of all unfinished reverts. The cluster need not be running.
    pub fn held(dir: &DataDir) -> io::Result<Vec<Self>> {
        let names = match ballast_input::text::file_names(&dir.root().join("reverts")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let mut held = Vec::new();
        for volume in names.iter().filter_map(|name| name.parse().ok()) {
            held.extend(revert(dir, volume).read()?.and_then(|intent| intent.held));
        }
        Ok(held)
    }
}

/// A snapshot that must be deleted unless its whole group is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingSnapshot {
    pub(crate) volume: VolumeId,
    pub(crate) snapshot: SnapshotId,
    /// When it was requested, in seconds since 1970.
    pub(crate) requested_s: u64,
}

impl PendingSnapshot {
    pub(crate) fn is(&self, status: &SnapshotStatus) -> bool {
        status.snapshot[..] == self.snapshot.as_bytes()[..]
    }
}

/// A JSON file that is replaced atomically.
pub(crate) struct IntentFile<T> {
    root: PathBuf,
    directory: PathBuf,
    file: PathBuf,
    content: PhantomData<T>,
}

pub(crate) fn revert(dir: &DataDir, volume: VolumeId) -> IntentFile<RevertIntent> {
    IntentFile::new(dir, "reverts", &volume.to_string())
}

/// A damaged file names no clone.
pub(crate) fn search(dir: &DataDir, volume: VolumeId) -> IntentFile<Option<VolumeId>> {
    IntentFile::new(dir, "searches", &volume.to_string())
}

pub(crate) fn frontend(dir: &DataDir, volume: VolumeId) -> IntentFile<Frontend> {
    IntentFile::new(dir, "protocols", &volume.to_string())
}

/// A damaged file has no record.
pub(crate) fn standby(dir: &DataDir, volume: VolumeId) -> IntentFile<Option<StandbyRecord>> {
    IntentFile::new(dir, "standbys", &volume.to_string())
}

pub(crate) fn pending_snapshots(dir: &DataDir) -> IntentFile<Vec<PendingSnapshot>> {
    IntentFile::new(dir, "groups", "pending.json")
}

impl<T: Default + Serialize + DeserializeOwned + Send + 'static> IntentFile<T> {
    fn new(dir: &DataDir, directory: &str, name: &str) -> Self {
        let directory = dir.root().join(directory);
        Self { root: dir.root().to_owned(), file: directory.join(name), directory, content: PhantomData }
    }

    /// `None` if there is no file. A damaged file gives the default.
    pub(crate) fn read(&self) -> io::Result<Option<T>> {
        match fs::read(&self.file) {
            Ok(text) => Ok(Some(serde_json::from_slice(&text).unwrap_or_default())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// `None` removes the file. Durable on return. It runs off the supervisor's thread, because a flush may
    /// take long.
    pub(crate) async fn write(self, content: Option<T>) -> io::Result<()> {
        tokio::task::spawn_blocking(move || {
            let Some(content) = content else {
                return match fs::remove_file(&self.file) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    removed => removed.and_then(|()| File::open(&self.directory)?.sync_all()),
                };
            };
            create_directory(&self.directory)?;
            let new = self.file.with_extension("new");
            write_synced(&new, &serde_json::to_vec(&content)?)?;
            fs::rename(new, &self.file)?;
            File::open(&self.directory)?.sync_all()?;
            File::open(&self.root)?.sync_all()
        })
        .await?
    }
}

/// Seconds since 1970.
pub(crate) fn now_s() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}
