//! What the data directory records about backups and restores.
//!
//! ```text
//! DIR/backups/history.json   completed backups, for display; the repository is the authority
//! DIR/backups/NAME.lock      held while a command backs up, restores or reverts the volume NAME
//! DIR/backups/NAME.TASK.lock held during a search, shipping, following, a drill or a promotion
//! DIR/backups/UUID.followed  the repository options of a standby volume's last follower
//! DIR/backups/UUID.TAG.shipped the last report of the volume's shipper to one repository
//! DIR/restores/UUID          exists while the volume's restore is incomplete; holds the backup's name, or `standby:`
//! ```
//! The restore markers are not in the registry, because losing that must not expose a partial volume.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use ballast_api::VolumeId;
use rustix::fs::{FlockOperation, OFlags, flock};
use serde::{Deserialize, Serialize};

use crate::datadir::DataDir;
use crate::names::VolumeName;

/// The history keeps this many of the latest backups.
const HISTORY: usize = 1000;

/// A completed backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[serde(default)]
pub struct BackupRecord {
    /// Its name in the repository.
    pub name: String,
    /// The volume's name.
    pub volume: String,
    /// The volume's UUID.
    pub volume_id: String,
    /// The repository's URL, without credentials.
    pub repository: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// When the snapshot was taken, in milliseconds since 1970.
    pub taken_ms: u64,
    /// When the backup completed, in milliseconds since 1970.
    pub completed_ms: u64,
    /// The volume's size.
    pub size_bytes: u64,
    /// Bytes read from the volume, without blocks of zeroes.
    pub data_bytes: u64,
    /// Bytes stored, after compression.
    pub uploaded_bytes: u64,
    /// Whether it read only the changes since an earlier backup.
    pub incremental: bool,
    /// Whether its last verification found damage.
    pub damaged: bool,
}

impl BackupRecord {
    fn is(&self, repository: &str, name: &str) -> bool {
        self.repository.trim_end_matches('/') == repository.trim_end_matches('/') && self.name == name
    }
}

fn backups(dir: &DataDir) -> PathBuf {
    dir.root().join("backups")
}

fn history_file(dir: &DataDir) -> PathBuf {
    backups(dir).join("history.json")
}

/// The latest backups that were created and not deleted through this data directory, oldest first.
pub fn history(dir: &DataDir) -> io::Result<Vec<BackupRecord>> {
    match fs::read(history_file(dir)) {
        Ok(text) => serde_json::from_slice(&text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Adds a backup to the history, or replaces the record with the same repository and name.
pub fn record(dir: &DataDir, backup: BackupRecord) -> io::Result<()> {
    change_history(dir, |all| {
        all.retain(|known| known.repository != backup.repository || known.name != backup.name);
        all.push(backup);
        all.drain(..all.len().saturating_sub(HISTORY));
    })
}

/// Removes a backup from the history, if there is one.
pub fn forget(dir: &DataDir, repository: &str, name: &str) -> io::Result<()> {
    if !history_file(dir).exists() {
        return Ok(());
    }
    change_history(dir, |all| all.retain(|known| !known.is(repository, name)))
}

/// Records for each of these backups whether it is damaged, if the history has it.
#[doc(hidden)]
pub fn note_verdicts(dir: &DataDir, repository: &str, verdicts: &[(&str, bool)]) -> io::Result<()> {
    let verdict = |known: &BackupRecord| verdicts.iter().find(|(name, _)| known.is(repository, name)).map(|it| it.1);
    if history(dir)?.iter().all(|known| verdict(known).is_none_or(|damaged| damaged == known.damaged)) {
        return Ok(());
    }
    change_history(dir, |all| all.iter_mut().for_each(|known| known.damaged = verdict(known).unwrap_or(known.damaged)))
}

fn followed_file(dir: &DataDir, volume: VolumeId) -> PathBuf {
    backups(dir).join(format!("{volume}.followed"))
}

/// Stores how a standby volume's follower reaches its repository. `None` forgets that.
#[doc(hidden)]
pub fn set_followed(dir: &DataDir, volume: VolumeId, options: Option<&[u8]>) -> io::Result<()> {
    let path = followed_file(dir, volume);
    let Some(options) = options else { return fs::remove_file(path) };
    create_directory(&backups(dir))?;
    write_synced(&path, options)
}

/// See [`set_followed`].
#[doc(hidden)]
pub fn followed(dir: &DataDir, volume: VolumeId) -> io::Result<Vec<u8>> {
    fs::read(followed_file(dir, volume))
}

/// Stores the last report of a volume's shipper, for display. It is not flushed.
#[doc(hidden)]
pub fn set_shipped(dir: &DataDir, volume: VolumeId, repository_tag: &str, report: &[u8]) -> io::Result<()> {
    let path = backups(dir).join(format!("{volume}.{repository_tag}.shipped"));
    let new = path.with_extension("new");
    open_or_create(&new, OpenOptions::new().write(true).truncate(true))?.write_all(report)?;
    fs::rename(new, path)
}

/// The files of [`set_shipped`], each with its repository's tag.
#[doc(hidden)]
pub fn shipped(dir: &DataDir, volume: VolumeId) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = match fs::read_dir(backups(dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let prefix = format!("{volume}.");
    let tag = |name: &str| Some(name.strip_prefix(&prefix)?.strip_suffix(".shipped")?.to_owned());
    Ok(entries.iter().filter_map(|entry| Some((tag(entry.file_name().to_str()?)?, entry.path()))).collect())
}

fn change_history(dir: &DataDir, change: impl FnOnce(&mut Vec<BackupRecord>)) -> io::Result<()> {
    // No volume name has a dot.
    let lock = open_lock(dir, "history.json")?;
    flock(&lock, FlockOperation::LockExclusive)?;
    let mut all = match history(dir) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!(%error, "the backup history is damaged; starting a new one");
            Vec::new()
        }
        read => read?,
    };
    change(&mut all);
    let (path, new) = (history_file(dir), backups(dir).join("history.json.new"));
    write_synced(&new, &serde_json::to_vec(&all)?)?;
    fs::rename(new, path)
}

/// A short, stable tag for a repository's address, to tell its snapshots from those of others.
pub fn repository_tag(address: &str) -> String {
    format!("{:08x}", crc32fast::hash(address.as_bytes()))
}

/// Held while a volume is backed up, restored or reverted. The kernel releases it when the process ends.
#[derive(Debug)]
pub struct VolumeLock {
    _file: File,
}

/// Locks a volume name. `None`: another command holds the lock.
pub fn try_lock(dir: &DataDir, volume: &VolumeName) -> io::Result<Option<VolumeLock>> {
    try_lock_file(open_lock(dir, volume.as_str())?, FlockOperation::NonBlockingLockExclusive)
}

/// Like [`try_lock`], but it excludes only other searches of the volume's history.
pub fn try_lock_search(dir: &DataDir, volume: &VolumeName) -> io::Result<Option<VolumeLock>> {
    try_lock_task(dir, volume, "search")
}

/// Like [`try_lock`], but it excludes only commands with the same `task`, which is part of a file's name.
pub fn try_lock_task(dir: &DataDir, volume: &VolumeName, task: &str) -> io::Result<Option<VolumeLock>> {
    try_lock_file(open_lock(dir, &format!("{volume}.{task}"))?, FlockOperation::NonBlockingLockExclusive)
}

/// A shared lock, which conflicts only with [`try_lock_task`].
pub fn try_share_task(dir: &DataDir, volume: &VolumeName, task: &str) -> io::Result<Option<VolumeLock>> {
    try_lock_file(open_lock(dir, &format!("{volume}.{task}"))?, FlockOperation::NonBlockingLockShared)
}

fn try_lock_file(file: File, operation: FlockOperation) -> io::Result<Option<VolumeLock>> {
    match flock(&file, operation) {
        Ok(()) => Ok(Some(VolumeLock { _file: file })),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

fn open_lock(dir: &DataDir, name: &str) -> io::Result<File> {
    create_directory(&backups(dir))?;
    open_or_create(&backups(dir).join(format!("{name}.lock")), OpenOptions::new().append(true))
}

/// Gives something new to the owner of its directory, so that a command of root does not lock the service's user out.
fn inherit_owner(new: &File, path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| rustix::process::geteuid().is_root()) else { return Ok(()) };
    let parent = fs::metadata(parent)?;
    match std::os::unix::fs::fchown(new, Some(parent.uid()), Some(parent.gid())) {
        // Some file systems have no owners, or do not trust root.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        result => result,
    }
}

/// Only a file that this call has created changes its owner, because the directory's owner could plant a link.
fn open_or_create(path: &Path, options: &OpenOptions) -> io::Result<File> {
    match options.clone().create_new(true).open(path) {
        Ok(file) => inherit_owner(&file, path).map(|()| file),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.open(path),
        Err(error) => Err(error),
    }
}

pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => {
            let flags = (OFlags::DIRECTORY | OFlags::NOFOLLOW).bits().cast_signed();
            inherit_owner(&OpenOptions::new().read(true).custom_flags(flags).open(path)?, path)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

pub(crate) fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = open_or_create(path, OpenOptions::new().write(true).truncate(true))?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Whether the volume holds an incomplete restore of the backup with this name.
pub fn is_restoring(dir: &DataDir, volume: VolumeId, backup: &str) -> bool {
    fs::read(RestoreMarker::of(dir, volume).file).is_ok_and(|name| name == backup.as_bytes())
}

/// Whether the volume is known to be a standby.
pub fn is_standby(dir: &DataDir, volume: VolumeId) -> bool {
    is_restoring(dir, volume, STANDBY)
}

/// The marker of a standby volume.
pub(crate) const STANDBY: &str = "standby:";

/// Starts the marker of an image's import, followed by its path. No backup's name has a colon.
pub(crate) const IMAGE_PREFIX: &str = "image:";

/// The file that keeps a volume from being served until its restore is complete.
pub(crate) struct RestoreMarker {
    root: PathBuf,
    directory: PathBuf,
    file: PathBuf,
}

impl RestoreMarker {
    pub(crate) fn of(dir: &DataDir, volume: VolumeId) -> Self {
        let directory = dir.root().join("restores");
        Self { root: dir.root().to_owned(), file: directory.join(volume.to_string()), directory }
    }

    /// Durable on return.
    pub(crate) fn set(&self, backup: &str) -> io::Result<()> {
        create_directory(&self.directory)?;
        write_synced(&self.file, backup.as_bytes())?;
        File::open(&self.directory)?.sync_all()?;
        File::open(&self.root)?.sync_all()
    }

    /// Durable on return. Succeeds if it was not set.
    pub(crate) fn clear(&self) -> io::Result<()> {
        match fs::remove_file(&self.file) {
            Ok(()) => File::open(&self.directory)?.sync_all(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// After an error the state is unknown, so the volume must be neither served nor replaced.
    pub(crate) fn is_set(&self) -> io::Result<bool> {
        self.file.try_exists()
    }

    pub(crate) fn is_standby(&self) -> io::Result<bool> {
        match fs::read(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            content => Ok(content? == STANDBY.as_bytes()),
        }
    }

    /// The name of the backup, for messages.
    pub(crate) fn backup(&self) -> String {
        fs::read_to_string(&self.file).unwrap_or_default().escape_debug().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(repository: &str, name: &str) -> BackupRecord {
        BackupRecord { repository: repository.into(), name: name.into(), ..BackupRecord::default() }
    }

    #[test]
    fn the_history_has_each_backup_once() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        forget(&dir, "s3://a", "one").unwrap();
        assert!(!backups(&dir).exists());
        for (repository, name) in [("s3://a", "one"), ("s3://b", "one"), ("s3://a", "two"), ("s3://a", "two")] {
            record(&dir, backup(repository, name)).unwrap();
        }
        forget(&dir, "s3://a", "one").unwrap();
        assert_eq!(history(&dir).unwrap(), [backup("s3://b", "one"), backup("s3://a", "two")]);

        fs::write(history_file(&dir), "[{").unwrap();
        assert!(history(&dir).is_err());
        record(&dir, backup("s3://a", "three")).unwrap();
        assert_eq!(history(&dir).unwrap(), [backup("s3://a", "three")]);
    }

    #[test]
    fn a_verdict_lasts_until_the_next_one() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        ["s3://a", "s3://b"].into_iter().for_each(|repository| record(&dir, backup(repository, "one")).unwrap());
        for is_damaged in [true, false] {
            note_verdicts(&dir, "s3://a/", &[("one", is_damaged), ("unknown", true)]).unwrap();
            assert_eq!(Vec::from_iter(history(&dir).unwrap().iter().map(|known| known.damaged)), [is_damaged, false]);
        }
    }

    #[test]
    fn what_root_creates_belongs_to_the_owner_of_the_data_directory() {
        let temp = tempfile::tempdir().unwrap();
        if std::os::unix::fs::chown(temp.path(), Some(65534), None).is_err() {
            return println!("SKIPPED: it needs root");
        }
        let dir = DataDir::new(temp.path()).unwrap();
        record(&dir, backup("s3://a", "one")).unwrap();
        let files = fs::read_dir(backups(&dir)).unwrap().map(|entry| entry.unwrap().path()).chain([backups(&dir)]);
        assert_eq!(Vec::from_iter(files.map(|path| fs::metadata(path).unwrap().uid())), [65534; 3]);
    }

    #[test]
    fn a_volume_has_one_lock() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        let lock = |name: &str| try_lock(&dir, &name.parse().unwrap()).unwrap();
        let held = lock("one");
        assert!(held.is_some() && lock("one").is_none() && lock("two").is_some());
    }
}
