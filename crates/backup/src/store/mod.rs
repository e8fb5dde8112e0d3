//! Objects in a bucket or directory, with retries, size limits and errors that name the object.

pub(crate) mod backend;
mod cloud;
mod directory;
pub(crate) mod lock;
mod metered;
mod retry;
pub(crate) mod s3;
pub(crate) mod tls;
mod transport;

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tokio::time::Instant;

pub(crate) use self::backend::Entry;
use self::backend::{Backend, Cause, Cursor, Failure, Listed, Payload, Reply};
use self::cloud::Cloud;
use self::directory::Directory;
use self::metered::Metered;
use self::retry::{Outage, Suspicion};
use self::s3::S3;
use crate::error::{Error, Result};
use crate::format::config::MAX_CONFIG;
use crate::format::layout::{CONFIG, Id};
use crate::settings::{Place, Provider, Settings, Tuning};

/// The only action for which "not found" means that an object is missing.
const READ: &str = "read";
/// Ends a listing whose pages go in a circle. Real ones have up to 1000 objects on a page.
const MAX_PAGES: u32 = 100_000;

/// Blocks on the file system, but sends no request. `create` creates a missing directory.
pub(crate) fn connect(settings: &Settings, tuning: &Tuning, create: bool) -> Result<Store> {
    let backend: Box<dyn Backend> = match &settings.location.place {
        Place::Bucket { provider: Provider::S3, bucket, prefix } => {
            Box::new(S3::new(settings, tuning, bucket, prefix)?)
        }
        Place::Bucket { provider: Provider::Google, bucket, prefix } => {
            Box::new(Cloud::google(settings, tuning, bucket, prefix)?)
        }
        Place::Bucket { provider: Provider::Azure, bucket, prefix } => {
            Box::new(Cloud::azure(settings, tuning, bucket, prefix)?)
        }
        Place::Directory(path) => Box::new(Directory::open(path, create)?),
    };
    Ok(Store::new(Arc::new(Metered { backend, meter: settings.meter.clone() }), settings.retry_for))
}

#[derive(Clone)]
pub(crate) struct Store {
    backend: Arc<dyn Backend>,
    outage: Arc<Mutex<Outage>>,
}

impl Store {
    pub(crate) fn new(backend: Arc<dyn Backend>, retry_for: Option<Duration>) -> Self {
        Self { backend, outage: Arc::new(Mutex::new(Outage::new(retry_for))) }
    }

    /// Whether the user wants operations to outlast outages.
    pub(crate) fn retries(&self) -> bool {
        locked(&self.outage).is_retried()
    }

    pub(crate) fn keeps_versions(&self) -> bool {
        self.backend.keeps_versions()
    }

    /// See [`Backend::may_be_unmounted`].
    pub(crate) fn may_be_unmounted(&self) -> bool {
        self.backend.may_be_unmounted()
    }

    /// Reads a whole object of at most `limit` bytes.
    pub(crate) async fn get(&self, path: &str, limit: usize) -> Result<Bytes> {
        match self.read(path, None, limit).await? {
            (bytes, size) if size <= limit as u64 => Ok(bytes),
            _ => Err(Error::corrupt(path, format!("larger than {limit} bytes"))),
        }
    }

    /// Reads the part of `range` that exists, and returns it with the object's size.
    pub(crate) async fn get_range(&self, path: &str, range: Range<u64>) -> Result<(Bytes, u64)> {
        self.read(path, Some(range.start), (range.end - range.start) as usize).await
    }

    /// Creates or replaces an object atomically and durably.
    pub(crate) async fn put(&self, path: &str, payload: impl Into<Payload> + Send) -> Result<()> {
        let payload = payload.into();
        self.retry(|| self.backend.put(path, &payload, false)).await.map_err(failed("write", path))
    }

    /// Writes an object unless it exists. Some stores ignore the condition, so without a lock this can
    /// still overwrite a concurrent write.
    pub(crate) async fn put_if_absent(&self, path: &str, bytes: Bytes) -> Result<()> {
        match self.get_range(path, 0..1).await {
            Err(Error::Missing { .. }) => {}
            Err(Error::Corrupt { .. }) => return Ok(()),
            result => return result.map(drop),
        }
        let payload = bytes.into();
        match self.retry(|| self.backend.put(path, &payload, true)).await {
            Err(Failure { cause: Cause::Exists, .. }) => Ok(()),
            result => result.map_err(failed("write", path)),
        }
    }

    /// Succeeds if the object does not exist.
    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        match self.retry(|| self.backend.delete(path)).await {
            Err(Failure { cause: Cause::Missing, .. }) => Ok(()),
            result => result.map_err(failed("delete", path)),
        }
    }

    pub(crate) async fn delete_all(&self, paths: Vec<String>) -> Result<()> {
        let deletions = stream::iter(paths).map(|path| async move { self.delete(&path).await });
        deletions.buffer_unordered(16).try_collect().await
    }

    /// Lists everything below `folder`, in any order. A listing that may be incomplete ends with an error.
    pub(crate) fn list(&self, folder: &str) -> BoxStream<'static, Result<Entry>> {
        self.pages(folder, Listed::Objects)
    }

    /// The names of the folders in `folder`.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        self.pages(folder, Listed::Folders).map_ok(|entry| entry.name).try_collect().await
    }

    /// See [`Backend::sync`].
    pub(crate) async fn sync(&self, folder: &str) -> Result<()> {
        self.backend.sync(folder).await.map_err(failed("sync", folder))
    }

    /// See [`Backend::remove_temporary_files`].
    pub(crate) async fn remove_temporary_files(&self, folder: &str) -> Result<()> {
        self.backend.remove_temporary_files(folder).await.map_err(failed("clean", folder))
    }

    pub(crate) async fn free_bytes(&self) -> Option<u64> {
        self.backend.free_bytes().await.ok()?
    }

    fn pages(&self, folder: &str, what: Listed) -> BoxStream<'static, Result<Entry>> {
        let (store, folder) = (self.clone(), folder.to_owned());
        let pages = stream::try_unfold(Some((None::<Cursor>, 0)), move |next| {
            let (store, folder) = (store.clone(), folder.clone());
            async move {
                let Some((cursor, number)) = next else { return Ok(None) };
                let page = match number < MAX_PAGES {
                    true => store.retry(|| store.backend.list(&folder, what, cursor.as_ref())).await,
                    false => Err(Cause::Other.because("the listing does not end")),
                };
                let page = page.map_err(failed("list", &folder))?;
                Ok(Some((stream::iter(page.entries).map(Ok), page.next.map(|next| (Some(next), number + 1)))))
            }
        });
        pages.try_flatten().boxed()
    }

    /// Tells an unreadable object from an outage by a control read of `repository.json`.
    async fn read(&self, path: &str, offset: Option<u64>, len: usize) -> Result<(Bytes, u64)> {
        let (mut since, mut suspicion) = (None, Suspicion::default());
        loop {
            let result = match (self.backend.get(path, offset, len).await, offset) {
                (Err(Failure { cause: Cause::OutOfRange, .. }), Some(offset)) => Ok((Bytes::new(), offset)),
                (result, _) => result,
            };
            let failure = match result {
                Ok(read) => {
                    locked(&self.outage).on_success();
                    return Ok(read);
                }
                Err(failure) => failure,
            };
            let since = *since.get_or_insert_with(Instant::now);
            let is_suspect = path != CONFIG && matches!(failure.cause, Cause::Unavailable | Cause::Media);
            if is_suspect && self.backend.get(CONFIG, None, MAX_CONFIG).await.is_ok() {
                let pause = locked(&self.outage).on_lone_failure(failure.cause, &mut suspicion, Instant::now());
                let damage = || Error::corrupt(path, format!("unreadable: {}", printable(&failure.reason)));
                tokio::time::sleep(jittered(pause.ok_or_else(damage)?)).await;
            } else {
                suspicion = Suspicion::default();
                self.pause_after(failure, since).await.map_err(failed(READ, path))?;
            }
        }
    }

    async fn retry<'a, T>(&self, request: impl Fn() -> Reply<'a, T>) -> Result<T, Failure> {
        let mut since = None;
        loop {
            match request().await {
                Ok(value) => {
                    locked(&self.outage).on_success();
                    return Ok(value);
                }
                Err(failure) => self.pause_after(failure, *since.get_or_insert_with(Instant::now)).await?,
            }
        }
    }

    /// Fails if the request is not to be repeated. `since` is the time of its first failure.
    async fn pause_after(&self, failure: Failure, since: Instant) -> Result<(), Failure> {
        let retry = locked(&self.outage).on_failure(failure.cause, since, Instant::now());
        let Some(retry) = retry else { return Err(failure) };
        if let Some(left) = retry.warning {
            let reason = printable(&failure.reason);
            tracing::warn!(reason, "the repository is unavailable; retrying for up to {} s", left.as_secs());
        }
        tokio::time::sleep(jittered(retry.pause)).await;
        Ok(())
    }
}

/// Runs CPU-heavy or blocking work off the runtime's threads.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(Error::internal)?
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Between half and one and a half times `pause`.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(0.5 + f64::from(Id::random().0[0]) / 255.0)
}

/// A server's response may be long and contain anything.
fn printable(reason: &str) -> String {
    reason.chars().take(1000).map(|each| if each.is_control() { ' ' } else { each }).collect()
}

fn failed(action: &'static str, path: &str) -> impl FnOnce(Failure) -> Error {
    move |Failure { cause, reason }| {
        let (object, reason) = (path.to_owned(), printable(&reason));
        match cause {
            Cause::Missing if action == READ => Error::Missing { object },
            Cause::NoBucket => Error::Invalid("the bucket does not exist; create it first".to_owned()),
            Cause::Denied => Error::Denied { object, reason },
            Cause::Full => Error::Full { object, reason },
            _ => Error::Store { action, object, reason },
        }
    }
}
