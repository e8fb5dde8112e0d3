//! An object store in memory that injects faults.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ballast_test_support::Rng;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::{settings, tuning};
use crate::Repository;
use crate::store::Store;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Fault {
    #[default]
    None,
    /// Request number `at` fails, after taking effect if `applied`. With `crash`, so do all later ones.
    Fail {
        at: u64,
        applied: bool,
        crash: bool,
    },
    ReadOnly,
    /// Writes to paths with this ending fail.
    Refuse(&'static str),
    /// Every request takes up to this many milliseconds.
    Slow(u64),
    /// Writes to this folder take ten minutes.
    Stall(&'static str),
}

#[derive(Debug)]
struct State {
    fault: Fault,
    requests: u64,
    rng: Rng,
}

/// One client's connection to a bucket.
#[derive(Clone, Debug)]
pub(super) struct Faulty {
    objects: Arc<InMemory>,
    encrypted: bool,
    state: Arc<Mutex<State>>,
    uploaded: Arc<AtomicU64>,
}

impl Faulty {
    pub(super) fn new(encrypted: bool) -> Self {
        Self::on(Arc::default(), encrypted, 0)
    }

    fn on(objects: Arc<InMemory>, encrypted: bool, seed: u64) -> Self {
        let state = State { fault: Fault::None, requests: 0, rng: Rng::new(seed) };
        Self { objects, encrypted, state: Arc::new(Mutex::new(state)), uploaded: Arc::default() }
    }

    /// Another connection to the same bucket.
    pub(super) fn client(&self, seed: u64) -> Self {
        Self::on(self.objects.clone(), self.encrypted, seed)
    }

    /// A copy of the bucket.
    pub(super) fn fork(&self) -> Self {
        Self::on(Arc::new(self.objects.fork()), self.encrypted, 0)
    }

    pub(super) fn store(&self) -> Store {
        Store::new(Arc::new(self.clone()), None)
    }

    pub(super) async fn try_open(&self) -> crate::Result<Repository> {
        Repository::on(self.store(), &settings("s3://test", self.encrypted), tuning(), true).await
    }

    pub(super) async fn open(&self) -> Repository {
        self.try_open().await.unwrap()
    }

    /// Returns the number of requests since the last call.
    pub(super) fn inject(&self, fault: Fault) -> u64 {
        let mut state = self.state.lock().unwrap();
        state.fault = fault;
        std::mem::take(&mut state.requests)
    }

    /// The bytes of all writes since the last call.
    pub(super) fn take_uploaded(&self) -> u64 {
        self.uploaded.swap(0, Ordering::Relaxed)
    }

    /// The objects whose paths start with `prefix`.
    pub(super) async fn contents(&self, prefix: &str) -> BTreeMap<String, Bytes> {
        let mut contents = BTreeMap::new();
        for meta in self.objects.list(None).try_collect::<Vec<_>>().await.unwrap() {
            if meta.location.as_ref().starts_with(prefix) {
                let bytes = self.objects.get(&meta.location).await.unwrap().bytes().await.unwrap();
                contents.insert(meta.location.to_string(), bytes);
            }
        }
        contents
    }

    pub(super) async fn pack_bytes(&self) -> u64 {
        self.contents("data/").await.values().map(|bytes| bytes.len() as u64).sum()
    }

    pub(super) async fn assert_empty(&self) {
        let mut paths: Vec<String> = self.contents("").await.into_keys().collect();
        // A lock that a fault left behind expires.
        paths.retain(|path| !path.starts_with("locks/"));
        assert_eq!(paths, ["repository.json"]);
    }

    async fn request<T>(&self, written: Option<&Path>, work: impl Future<Output = Result<T>>) -> Result<T> {
        let (fault, number, dice) = {
            let mut state = self.state.lock().unwrap();
            state.requests += 1;
            (state.fault, state.requests - 1, state.rng.next_u64())
        };
        let injected = || Err(object_store::Error::Generic { store: "test", source: "injected fault".into() });
        match fault {
            Fault::Fail { at, applied, crash } if number == at || (crash && number > at) => {
                if applied && number == at {
                    work.await.ok();
                }
                return injected();
            }
            Fault::ReadOnly if written.is_some() => return injected(),
            Fault::Refuse(end) if written.is_some_and(|path| path.as_ref().ends_with(end)) => return injected(),
            Fault::Slow(limit) => tokio::time::sleep(Duration::from_millis(dice % limit)).await,
            Fault::Stall(folder) if written.is_some_and(|path| path.as_ref().starts_with(folder)) => {
                tokio::time::sleep(Duration::from_secs(600)).await;
            }
            _ => {}
        }
        work.await
    }
}

impl fmt::Display for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faulty store")
    }
}

// The signatures are those that `async_trait` generates.
impl ObjectStore for Faulty {
    fn put_opts<'a: 'f, 'b: 'f, 'f>(
        &'a self,
        path: &'b Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> BoxFuture<'f, Result<PutResult>> {
        self.uploaded.fetch_add(payload.content_length() as u64, Ordering::Relaxed);
        Box::pin(self.request(Some(path), self.objects.put_opts(path, payload, options)))
    }

    fn get_opts<'a: 'f, 'b: 'f, 'f>(&'a self, path: &'b Path, options: GetOptions) -> BoxFuture<'f, Result<GetResult>> {
        Box::pin(self.request(None, self.objects.get_opts(path, options)))
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let deletions = paths.and_then(move |path| {
            let this = this.clone();
            async move {
                this.request(Some(&path), this.objects.delete(&path)).await?;
                Ok(path)
            }
        });
        deletions.boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (this, prefix) = (self.clone(), prefix.cloned());
        stream::once(async move { this.request(None, async { Ok(this.objects.list(prefix.as_ref())) }).await })
            .try_flatten()
            .boxed()
    }

    fn list_with_delimiter<'a: 'f, 'b: 'f, 'f>(
        &'a self,
        prefix: Option<&'b Path>,
    ) -> BoxFuture<'f, Result<ListResult>> {
        Box::pin(self.request(None, self.objects.list_with_delimiter(prefix)))
    }

    fn put_multipart_opts<'a: 'f, 'b: 'f, 'f>(
        &'a self,
        _: &'b Path,
        _: PutMultipartOptions,
    ) -> BoxFuture<'f, Result<Box<dyn MultipartUpload>>> {
        panic!("repositories use no multipart uploads")
    }

    fn copy_opts<'a: 'f, 'b: 'f, 'c: 'f, 'f>(
        &'a self,
        _: &'b Path,
        _: &'c Path,
        _: CopyOptions,
    ) -> BoxFuture<'f, Result<()>> {
        panic!("repositories use no copies")
    }
}
