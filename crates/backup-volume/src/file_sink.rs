//! A sparse raw image, as the destination of a restore or an export.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_backup::volume::{Checkpoint, Sink, SnapshotInfo, VolumeError};
use bytes::Bytes;
use rustix::fs::OFlags;
use tempfile::TempPath;

use crate::error::{Error, check_range};

const PREFIX: &str = "ballast-restore-";
const SUFFIX: &str = ".partial";

/// Writes `ballast-restore-*.partial` beside the image, with mode 0600, and renames it when it is
/// complete. Dropping the sink before that removes the file, unless it can be resumed.
#[derive(Debug)]
pub struct FileSink {
    path: PathBuf,
    size: u64,
    /// Dropped before the file, whose lock protects the name.
    partial: Mutex<Option<TempPath>>,
    file: Arc<File>,
    /// A resumable file has its checkpoint after the end of the image.
    is_resumable: bool,
    checkpoint: Option<Checkpoint>,
}

pub(crate) fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn failed(path: &Path, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::AlreadyExists => Error::Exists(path.to_owned()),
        _ => Error::File { path: path.to_owned(), error },
    }
}

fn check_absent(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The name is predictable, so the file must be this user's own, and no other restore may be using it.
fn open_partial(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let file = options.open(path)?;
    let is_locked = file.try_lock().is_ok();
    let metadata = file.metadata()?;
    if !is_locked || path.symlink_metadata()?.ino() != metadata.ino() {
        return Err(io::Error::other("another restore or export is writing it"));
    }
    // NFS can map the user to another, so what counts is the owner that a new file gets here.
    let is_foreign = metadata.uid() != tempfile::tempfile_in(directory(path))?.metadata()?.uid();
    if !metadata.is_file() || metadata.nlink() != 1 || is_foreign {
        return Err(io::Error::other("it is not this user's partial image; remove it"));
    }
    Ok(file)
}

impl FileSink {
    /// Starts an image of `size` bytes. It fails if anything exists at `path`, now or at the end.
    pub fn create(path: &Path, size: u64) -> Result<Self, Error> {
        let create = || {
            check_absent(path)?;
            let partial = tempfile::Builder::new().prefix(PREFIX).suffix(SUFFIX).tempfile_in(directory(path))?;
            partial.as_file().set_len(size)?;
            Ok(partial.into_parts())
        };
        let (file, partial) = create().map_err(|error| failed(path, error))?;
        let (partial, file) = (Mutex::new(Some(partial)), Arc::new(file));
        Ok(Self { path: path.to_owned(), size, partial, file, is_resumable: false, checkpoint: None })
    }

    /// Like [`Self::create`], but continues an unfinished restore of the same snapshot to the same path.
    pub fn resume(path: &Path, snapshot: &SnapshotInfo) -> Result<Self, Error> {
        Self::reopen(path, snapshot.size, |checkpoint| checkpoint.is_of(snapshot))
    }

    /// Like [`Self::create`], but reclaims the partial file of a killed attempt.
    pub(crate) fn restart(path: &Path, size: u64) -> Result<Self, Error> {
        Self::reopen(path, size, |_| false)
    }

    fn reopen(path: &Path, size: u64, is_usable: impl FnOnce(&Checkpoint) -> bool) -> Result<Self, Error> {
        check_absent(path).map_err(|error| failed(path, error))?;
        let name = crc32fast::hash(path.file_name().unwrap_or_default().as_bytes());
        let partial = directory(path).join(format!("{PREFIX}{name:08x}{SUFFIX}"));
        let open = || {
            let (file, mut stored) = (open_partial(&partial)?, [0; Checkpoint::LEN]);
            let stored = file.read_exact_at(&mut stored, size).ok().and_then(|()| Checkpoint::from_bytes(&stored));
            let checkpoint = stored.filter(is_usable);
            let mut partial = TempPath::try_from_path(&partial)?;
            partial.disable_cleanup(checkpoint.is_some());
            if checkpoint.is_none() {
                file.set_len(0)?;
                file.set_len(size)?;
            }
            Ok((file, partial, checkpoint))
        };
        let (file, partial, checkpoint) = open().map_err(|error| failed(&partial, error))?;
        let (partial, file) = (Mutex::new(Some(partial)), Arc::new(file));
        Ok(Self { path: path.to_owned(), size, partial, file, is_resumable: true, checkpoint })
    }

    /// Ends an unfinished restore. Returns the partial file if it is kept for another attempt.
    pub fn abandon(self) -> Option<PathBuf> {
        let partial = self.partial().as_deref().map(Path::to_owned);
        drop(self);
        partial.filter(|partial| partial.exists())
    }

    fn partial(&self) -> MutexGuard<'_, Option<TempPath>> {
        self.partial.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn blocking(&self, work: impl FnOnce(&File) -> io::Result<()> + Send + 'static) -> Result<(), VolumeError> {
        let file = Arc::clone(&self.file);
        Ok(tokio::task::spawn_blocking(move || work(&file)).await?.map_err(|error| failed(&self.path, error))?)
    }
}

impl Sink for FileSink {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        check_range(offset, data.len() as u64, self.size)?;
        self.blocking(move |file| file.write_all_at(&data, offset)).await
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint
    }

    async fn save_checkpoint(&self, checkpoint: Option<Checkpoint>) -> Result<(), VolumeError> {
        if !self.is_resumable {
            return Ok(());
        }
        let size = self.size;
        self.blocking(move |file| {
            file.sync_data()?;
            checkpoint
                .map_or_else(|| file.set_len(size), |checkpoint| file.write_all_at(&checkpoint.to_bytes(), size))?;
            file.sync_data()
        })
        .await?;
        self.partial().iter_mut().for_each(|partial| partial.disable_cleanup(checkpoint.is_some()));
        Ok(())
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        let partial = self.partial().take();
        let partial = partial.ok_or_else(|| Error::Invalid("the image was finished before".to_owned()))?;
        let (path, size) = (self.path.clone(), self.size);
        self.blocking(move |file| {
            file.set_len(size)?;
            file.sync_all()?;
            partial.persist_noclobber(&path).map_err(|error| error.error)?;
            File::open(directory(&path))?.sync_all()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn an_image_appears_only_when_it_is_complete() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("disk.img");
        drop(FileSink::create(&path, 12_288).unwrap());
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0);

        let sink = FileSink::create(&path, 12_288).unwrap();
        sink.write(4096, vec![7; 4096].into()).await.unwrap();
        assert!(sink.write(12_288, vec![7; 4096].into()).await.is_err());
        assert!(!path.exists());
        sink.finish().await.unwrap();
        assert_eq!(fs::read(&path).unwrap(), [[0; 4096], [7; 4096], [0; 4096]].concat());
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_partial_image_has_one_writer_and_is_never_a_link() {
        let temp = tempfile::tempdir().unwrap();
        let (path, text) = (temp.path().join("disk.img"), String::new);
        let (volume_id, volume_name, snapshot_id, snapshot_name) = (text(), text(), text(), text());
        let snapshot = SnapshotInfo { volume_id, volume_name, snapshot_id, snapshot_name, taken_ms: 0, size: 4096 };
        let sink = FileSink::resume(&path, &snapshot).unwrap();
        let partial = sink.partial().as_deref().unwrap().to_owned();
        assert!(FileSink::resume(&path, &snapshot).unwrap_err().to_string().contains("another restore"));
        assert_eq!(sink.abandon(), None, "it has no checkpoint");

        let precious = temp.path().join("precious");
        fs::write(&precious, "data").unwrap();
        for link in [std::os::unix::fs::symlink::<&Path, &Path>, fs::hard_link::<&Path, &Path>] {
            link(&precious, &partial).unwrap();
            assert!(FileSink::resume(&path, &snapshot).is_err());
            fs::remove_file(&partial).unwrap();
        }
        assert_eq!(fs::read(&precious).unwrap(), b"data");
    }

    #[tokio::test]
    async fn existing_file_is_never_overwritten() {
        let temp = tempfile::tempdir().unwrap();
        let (path, link) = (temp.path().join("disk.img"), temp.path().join("link"));
        std::os::unix::fs::symlink("nowhere", &link).unwrap();
        assert!(matches!(FileSink::create(&link, 4096), Err(Error::Exists(_))));

        let sink = FileSink::create(&path, 4096).unwrap();
        fs::write(&path, "precious").unwrap();
        assert!(sink.finish().await.unwrap_err().to_string().contains("already exists"));
        assert!(matches!(FileSink::create(&path, 4096), Err(Error::Exists(_))));
        assert_eq!(fs::read(&path).unwrap(), b"precious");
    }
}
