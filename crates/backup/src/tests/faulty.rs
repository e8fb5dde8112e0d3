//! An object store in memory that injects faults.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use ballast_test_support::Rng;
use bytes::Bytes;
use tokio::time::Instant;

use super::{settings, tuning};
use crate::Repository;
use crate::format::layout::Id;
use crate::store::Store;
use crate::store::backend::{Backend, Cause, Cursor, Entry, Failure, Listed, Page, Payload, Reply};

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
    /// Writes and deletions of paths with this ending are acknowledged and lost.
    Lose(&'static str),
    /// Listings leave out paths with this ending.
    Unlisted(&'static str),
    /// Paths with this ending are listed, but not found.
    Unreadable(&'static str),
    /// Reads of paths with this ending fail for this many seconds, except those of a pack's index.
    ReadsFail {
        end: &'static str,
        cause: Cause,
        seconds: u64,
    },
    /// Every request takes up to this many milliseconds.
    Slow(u64),
    /// Reads take 10 ms, and writes fail.
    SlowReader,
    /// Writes take as long as at this many bytes per second.
    Rate(u64),
    /// Writes to this folder take ten minutes.
    Stall(&'static str),
    /// The server is unavailable for this many seconds, starting with request number `at`.
    Outage {
        at: u64,
        seconds: u64,
    },
    /// Writes fail if the bucket would exceed this size.
    Quota(u64),
}

#[derive(Debug)]
struct State {
    fault: Fault,
    requests: u64,
    down_since: Option<Instant>,
    rng: Rng,
}

type Objects = BTreeMap<String, (Bytes, Entry)>;

/// One client's connection to a bucket that ignores the conditions of writes.
#[derive(Clone, Debug)]
pub(super) struct Faulty {
    objects: Arc<Mutex<Objects>>,
    encrypted: bool,
    state: Arc<Mutex<State>>,
    uploaded: Arc<AtomicU64>,
}

impl Faulty {
    pub(super) fn new(encrypted: bool) -> Self {
        Self::on(Arc::default(), encrypted, 0)
    }

    fn on(objects: Arc<Mutex<Objects>>, encrypted: bool, seed: u64) -> Self {
        let state = State { fault: Fault::None, requests: 0, down_since: None, rng: Rng::new(seed) };
        Self { objects, encrypted, state: Arc::new(Mutex::new(state)), uploaded: Arc::default() }
    }

    /// Another connection to the same bucket.
    pub(super) fn client(&self, seed: u64) -> Self {
        Self::on(self.objects.clone(), self.encrypted, seed)
    }

    /// A copy of the bucket.
    pub(super) fn fork(&self) -> Self {
        Self::on(Arc::new(Mutex::new(self.objects.lock().unwrap().clone())), self.encrypted, 0)
    }

    /// It does not retry.
    pub(super) fn store(&self) -> Store {
        Store::new(Arc::new(self.clone()), Some(Duration::ZERO))
    }

    pub(super) async fn try_open(&self) -> crate::Result<Repository> {
        Repository::on(self.store(), &settings("s3://test", self.encrypted), tuning(), true).await
    }

    pub(super) async fn open(&self) -> Repository {
        self.try_open().await.unwrap()
    }

    /// With the default retries.
    pub(super) async fn open_retrying(&self) -> Repository {
        let store = Store::new(Arc::new(self.clone()), None);
        Repository::on(store, &settings("s3://test", self.encrypted), tuning(), true).await.unwrap()
    }

    /// Returns the number of requests since the last call.
    pub(super) fn inject(&self, fault: Fault) -> u64 {
        let mut state = self.state.lock().unwrap();
        (state.fault, state.down_since) = (fault, None);
        std::mem::take(&mut state.requests)
    }

    /// The bytes of all writes since the last call.
    pub(super) fn take_uploaded(&self) -> u64 {
        self.uploaded.swap(0, Ordering::Relaxed)
    }

    /// The objects whose paths start with `prefix`.
    pub(super) fn contents(&self, prefix: &str) -> BTreeMap<String, Bytes> {
        let objects = self.objects.lock().unwrap();
        objects
            .iter()
            .filter(|(path, _)| path.starts_with(prefix))
            .map(|(path, it)| (path.clone(), it.0.clone()))
            .collect()
    }

    pub(super) fn bytes_in(&self, prefix: &str) -> u64 {
        self.contents(prefix).values().map(|bytes| bytes.len() as u64).sum()
    }

    pub(super) fn assert_empty(&self) {
        let mut paths: Vec<String> = self.contents("").into_keys().collect();
        // A lock that a fault left behind expires.
        paths.retain(|path| !path.starts_with("locks/"));
        assert_eq!(paths, ["repository.json"]);
    }

    /// `written` has the path and size of a write or deletion.
    async fn request<T>(
        &self,
        written: Option<(&str, u64)>,
        work: impl FnOnce(&mut Objects, Fault) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (fault, number, dice) = {
            let mut state = self.state.lock().unwrap();
            state.requests += 1;
            (state.fault, state.requests - 1, state.rng.next_u64())
        };
        let work = || work(&mut self.objects.lock().unwrap(), fault);
        let injected = || Err(Cause::Other.because("injected fault"));
        match (fault, written) {
            (Fault::Fail { at, applied, crash }, _) if number == at || (crash && number > at) => {
                if applied && number == at {
                    work().ok();
                }
                return injected();
            }
            (Fault::Outage { at, seconds }, _) if number >= at => {
                let since = *self.state.lock().unwrap().down_since.get_or_insert_with(Instant::now);
                if since.elapsed().as_secs() < seconds {
                    return Err(Cause::Unavailable.because("injected outage"));
                }
            }
            (Fault::ReadOnly | Fault::SlowReader, Some(_)) => return injected(),
            (Fault::SlowReader, None) => tokio::time::sleep(Duration::from_millis(10)).await,
            (Fault::Refuse(end), Some((path, _))) if path.ends_with(end) => return injected(),
            (Fault::Slow(limit), _) => tokio::time::sleep(Duration::from_millis(dice % limit)).await,
            (Fault::Rate(rate), Some((_, size))) => tokio::time::sleep(Duration::from_millis(size * 1000 / rate)).await,
            (Fault::Stall(folder), Some((path, _))) if path.starts_with(folder) => {
                tokio::time::sleep(Duration::from_secs(600)).await;
            }
            _ => {}
        }
        work()
    }
}

impl Backend for Faulty {
    fn get<'a>(&'a self, path: &'a str, offset: Option<u64>, len: usize) -> Reply<'a, (Bytes, u64)> {
        Box::pin(self.request(None, move |objects, fault| {
            if let Fault::ReadsFail { end, cause, seconds } = fault
                && path.ends_with(end)
                && offset != Some(0)
                && self.state.lock().unwrap().down_since.get_or_insert_with(Instant::now).elapsed().as_secs() < seconds
            {
                return Err(cause.because("injected read error"));
            }
            let found = objects.get(path).filter(|_| !matches!(fault, Fault::Unreadable(end) if path.ends_with(end)));
            let (bytes, _) = found.ok_or_else(|| Cause::Missing.because("no such key"))?;
            let start = bytes.len().min(offset.unwrap_or(0) as usize);
            Ok((bytes.slice(start..bytes.len().min(start + len)), bytes.len() as u64))
        }))
    }

    fn put<'a>(&'a self, path: &'a str, payload: &'a Payload, _: bool) -> Reply<'a, ()> {
        let size = payload.len() as u64;
        self.uploaded.fetch_add(size, Ordering::Relaxed);
        Box::pin(self.request(Some((path, size)), move |objects, fault| {
            match fault {
                Fault::Lose(end) if path.ends_with(end) => return Ok(()),
                Fault::Quota(quota) if objects.values().map(|it| it.1.size).sum::<u64>() + size > quota => {
                    return Err(Cause::Full.because("injected quota"));
                }
                _ => {}
            }
            let modified_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
            let entry = Entry { name: String::new(), size, modified_ms, tag: Id::random().to_string() };
            objects.insert(path.to_owned(), (payload.0.concat().into(), entry));
            Ok(())
        }))
    }

    fn delete<'a>(&'a self, path: &'a str) -> Reply<'a, ()> {
        Box::pin(self.request(Some((path, 0)), move |objects, fault| {
            if !matches!(fault, Fault::Lose(end) if path.ends_with(end)) {
                objects.remove(path);
            }
            Ok(())
        }))
    }

    fn list<'a>(&'a self, folder: &'a str, what: Listed, _: Option<&'a Cursor>) -> Reply<'a, Page> {
        Box::pin(self.request(None, move |objects, fault| {
            let prefix = format!("{folder}/");
            let listed = |(path, (_, entry)): (&String, &(Bytes, Entry))| {
                let name = path
                    .strip_prefix(&prefix)
                    .filter(|_| !matches!(fault, Fault::Unlisted(end) if path.ends_with(end)))?;
                Some(match what {
                    Listed::Objects => Entry { name: name.to_owned(), ..entry.clone() },
                    Listed::Folders => Entry { name: name.split_once('/')?.0.to_owned(), ..Entry::default() },
                })
            };
            let mut entries: Vec<Entry> = objects.iter().filter_map(listed).collect();
            entries.dedup();
            Ok(Page { entries, next: None })
        }))
    }
}
