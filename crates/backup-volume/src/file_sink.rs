//! A sparse raw image, as the destination of a restore.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ballast_backup::volume::{Sink, VolumeError};
use bytes::Bytes;
use tempfile::TempPath;

use crate::error::{Error, check_range};

/// Writes `ballast-restore-*.partial` beside the image, with mode 0600, and renames it when it is
/// complete. Dropping the sink before that removes the file.
#[derive(Debug)]
pub struct FileSink {
    path: PathBuf,
    size: u64,
    file: Arc<File>,
    partial: Mutex<Option<TempPath>>,
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn failed(path: &Path, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::AlreadyExists => Error::Exists(path.to_owned()),
        _ => Error::File { path: path.to_owned(), error },
    }
}

impl FileSink {
    /// Starts an image of `size` bytes. It fails if anything exists at `path`, now or at the end.
    pub fn create(path: &Path, size: u64) -> Result<Self, Error> {
        let create = || {
            match path.symlink_metadata() {
                Ok(_) => return Err(io::ErrorKind::AlreadyExists.into()),
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Err(_) => {}
            }
            let mut builder = tempfile::Builder::new();
            let partial = builder.prefix("ballast-restore-").suffix(".partial").tempfile_in(directory(path))?;
            partial.as_file().set_len(size)?;
            Ok(partial.into_parts())
        };
        let (file, partial) = create().map_err(|error| failed(path, error))?;
        Ok(Self { path: path.to_owned(), size, file: Arc::new(file), partial: Mutex::new(Some(partial)) })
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

    async fn finish(&self) -> Result<(), VolumeError> {
        let partial = self.partial.lock().unwrap_or_else(PoisonError::into_inner).take();
        let partial = partial.ok_or_else(|| Error::Invalid("the image was finished before".to_owned()))?;
        let path = self.path.clone();
        self.blocking(move |file| {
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

    #[tokio::test]
    async fn nothing_is_overwritten() {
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
