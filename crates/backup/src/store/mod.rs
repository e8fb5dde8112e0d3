//! Objects in a bucket or directory, with size limits and errors that name the object.

mod connect;
pub(crate) mod lock;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetResult, ObjectStore, ObjectStoreExt, PutMode, PutPayload};

use crate::error::{Error, Result};

pub(crate) use connect::connect;

/// An object in a listing.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// Its path without the listed folder.
    pub(crate) name: String,
    pub(crate) size: u64,
    /// By the store's clock.
    pub(crate) modified_ms: i64,
}

#[derive(Clone)]
pub(crate) struct Store {
    objects: Arc<dyn ObjectStore>,
    /// Set for a directory, which needs some care that `object_store` does not take.
    directory: Option<PathBuf>,
}

impl Store {
    pub(crate) fn new(objects: Arc<dyn ObjectStore>, directory: Option<PathBuf>) -> Self {
        Self { objects, directory }
    }

    /// Reads a whole object of at most `limit` bytes.
    pub(crate) async fn get(&self, path: &str, limit: usize) -> Result<Bytes> {
        let response = self.objects.get(&Path::from(path)).await.map_err(|error| read_error(path, error))?;
        body(path, response, limit).await
    }

    /// Reads the part of `range` that exists, and returns it with the object's size.
    pub(crate) async fn get_range(&self, path: &str, range: Range<u64>) -> Result<(Bytes, u64)> {
        let location = Path::from(path);
        let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
        match self.objects.get_opts(&location, options).await.map_err(|error| read_error(path, error)) {
            Ok(response) => {
                let size = response.meta.size;
                Ok((body(path, response, (range.end - range.start) as usize).await?, size))
            }
            // A range beyond the end has no error of its own.
            Err(error @ Error::Store { .. }) => match self.objects.head(&location).await {
                Ok(meta) if meta.size <= range.start => Ok((Bytes::new(), meta.size)),
                _ => Err(error),
            },
            Err(error) => Err(error),
        }
    }

    /// Creates or replaces an object atomically and durably.
    pub(crate) async fn put(&self, path: &str, payload: impl Into<PutPayload> + Send) -> Result<()> {
        self.objects
            .put(&Path::from(path), payload.into())
            .await
            .map(drop)
            .map_err(|error| failed("write", path, error))
    }

    /// Returns false if the object exists. That may be the result of a retry of this very request.
    pub(crate) async fn put_new(&self, path: &str, bytes: Vec<u8>) -> Result<bool> {
        match self.objects.put_opts(&Path::from(path), bytes.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(failed("write", path, error)),
        }
    }

    /// Succeeds if the object does not exist.
    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        match self.objects.delete(&Path::from(path)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed("delete", path, error)),
        }
    }

    pub(crate) async fn delete_all(&self, paths: Vec<String>) -> Result<()> {
        let deletions = stream::iter(paths).map(|path| async move { self.delete(&path).await });
        deletions.buffer_unordered(16).try_collect().await
    }

    /// Lists everything below `folder`, in any order.
    pub(crate) fn list(&self, folder: &str) -> BoxStream<'static, Result<Entry>> {
        let prefix = format!("{folder}/");
        let entries = self.objects.list(Some(&Path::from(folder))).map(move |entry| match entry {
            Ok(meta) => Ok(Entry {
                name: meta.location.as_ref().strip_prefix(&prefix).unwrap_or_default().to_owned(),
                size: meta.size,
                modified_ms: meta.last_modified.timestamp_millis(),
            }),
            Err(error) => Err(failed("list", &prefix, error)),
        });
        entries.boxed()
    }

    /// The names of the folders in `folder`.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let listing = self.objects.list_with_delimiter(Some(&Path::from(folder))).await;
        let folders = listing.map_err(|error| failed("list", folder, error))?.common_prefixes;
        Ok(folders.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// Makes the deletions and renames in `folder` durable, also those of a process that was killed.
    pub(crate) async fn sync(&self, folder: &str) -> Result<()> {
        self.in_directory("sync", folder, |path| std::fs::File::open(path)?.sync_all()).await
    }

    /// Removes the temporary files, named `NAME#N`, that killed writers left in `folder` and that
    /// listings hide. Nobody may be writing there.
    pub(crate) async fn remove_temporary_files(&self, folder: &str) -> Result<()> {
        self.in_directory("clean", folder, |path| {
            for entry in std::fs::read_dir(&path)? {
                let entry = entry?;
                let name = entry.file_name();
                let parts = name.to_str().and_then(|name| name.split_once('#'));
                if parts.is_some_and(|(_, number)| number.parse::<u32>().is_ok()) {
                    std::fs::remove_file(entry.path())?;
                }
            }
            // This succeeds only if the folder is empty.
            std::fs::remove_dir(&path).ok();
            Ok(())
        })
        .await
    }

    async fn in_directory(
        &self,
        action: &'static str,
        folder: &str,
        work: fn(PathBuf) -> std::io::Result<()>,
    ) -> Result<()> {
        let Some(path) = self.directory.as_ref().map(|root| root.join(folder)) else { return Ok(()) };
        match blocking(move || Ok(work(path))).await? {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::Store { action, object: folder.to_owned(), reason: error.to_string() })
            }
            _ => Ok(()),
        }
    }
}

/// Runs CPU-heavy or blocking work off the runtime's threads.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(Error::internal)?
}

async fn body(path: &str, response: GetResult, limit: usize) -> Result<Bytes> {
    let too_large = || Error::corrupt(path, format!("larger than {limit} bytes"));
    let expected = response.range.end.saturating_sub(response.range.start);
    if expected > limit as u64 {
        return Err(too_large());
    }
    if matches!(response.payload, object_store::GetResultPayload::File(..)) {
        return response.bytes().await.map_err(|error| read_error(path, error));
    }
    let mut bytes = Vec::with_capacity(expected as usize);
    let mut chunks = response.into_stream();
    while let Some(chunk) = chunks.try_next().await.map_err(|error| read_error(path, error))? {
        if bytes.len() + chunk.len() > limit {
            return Err(too_large());
        }
        bytes.extend_from_slice(&chunk);
    }
    if bytes.len() as u64 != expected {
        return Err(Error::Store { action: "read", object: path.to_owned(), reason: "incomplete response".to_owned() });
    }
    Ok(bytes.into())
}

fn read_error(path: &str, error: object_store::Error) -> Error {
    match error {
        object_store::Error::NotFound { .. } => Error::Missing { object: path.to_owned() },
        error => failed("read", path, error),
    }
}

fn failed(action: &'static str, path: &str, error: object_store::Error) -> Error {
    // The innermost cause, such as "Connection refused", is often missing from the outer message.
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let (mut reason, cause) = (error.to_string(), cause.to_string());
    if !reason.contains(&cause) {
        reason = format!("{reason}: {cause}");
    }
    // An S3 error document says it better than the text around it.
    let element = |name: &str| Some(reason.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    match (element("Code"), element("Message")) {
        (Some("NoSuchBucket"), _) => return Error::Invalid("the bucket does not exist; create it first".to_owned()),
        (Some(code), Some(message)) => reason = format!("{code}: {message}"),
        _ => {}
    }
    // The server's response may be long and contain anything.
    let reason = reason.chars().take(1000).map(|each| if each.is_control() { ' ' } else { each }).collect();
    match error {
        object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => {
            Error::Denied { object: path.to_owned(), reason }
        }
        _ => Error::Store { action, object: path.to_owned(), reason },
    }
}
