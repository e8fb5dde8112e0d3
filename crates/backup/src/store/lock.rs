//! Leases on the backups of one volume.
//!
//! A process writes its lock and then lists the others, so of two rivals at least one sees the
//! other. Ages are differences between the store's own timestamps, so clients' clocks may disagree.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::pin::pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use futures_util::TryStreamExt;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Entry, Store};
use crate::error::{Error, Result};
use crate::format::layout::{Id, LOCKS};
use crate::report::{OnProgress, Phase, Progress};

const BODY: &str = "Ballast backup lock\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Held by a backup, restore or verification: nothing may be removed.
    Use,
    /// Held for a whole deletion, including its compaction. It only keeps other deletions out.
    Delete,
    /// Held by a deletion while it changes manifests and removes packs.
    Sweep,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Use => "use",
            Self::Delete => "delete",
            Self::Sweep => "sweep",
        }
    }

    fn conflicts_with(self, other: Self) -> bool {
        matches!(
            (self, other),
            (Self::Use, Self::Sweep) | (Self::Sweep, Self::Use | Self::Sweep) | (Self::Delete, Self::Delete)
        )
    }
}

/// Identifies the boot, PID namespace and user of this process. Processes with the same id can see
/// each other in `/proc`.
static HOST: LazyLock<Id> = LazyLock::new(|| {
    let identify = || {
        let visible = std::fs::read_link("/proc/self").ok()?.to_str()? == std::process::id().to_string();
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
        let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
        let user = std::fs::metadata("/proc/self").ok()?.uid();
        let text = format!("{boot} {name} {} {user}", namespace.display());
        visible.then(|| Id::from_digest(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref()))
    };
    identify().unwrap_or_else(Id::random)
});

/// The locks that this process holds.
static HELD: Mutex<BTreeSet<Id>> = Mutex::new(BTreeSet::new());

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Everything about a lock is in its name.
#[derive(Clone, Copy)]
struct Name {
    volume: Id,
    kind: Kind,
    host: Id,
    pid: u32,
    id: Id,
}

impl Name {
    fn path(&self) -> String {
        format!("{LOCKS}/{}.{}.{}.{}.{}", self.volume, self.kind.name(), self.host, self.pid, self.id)
    }

    fn parse(file: &str) -> Option<Self> {
        let [volume, kind, host, pid, id] = file.split('.').collect::<Vec<_>>()[..] else { return None };
        Some(Self {
            volume: Id::parse(volume)?,
            kind: [Kind::Use, Kind::Delete, Kind::Sweep].into_iter().find(|each| each.name() == kind)?,
            host: Id::parse(host)?,
            pid: pid.parse().ok()?,
            id: Id::parse(id)?,
        })
    }

    /// Whether its holder is known to be gone, which saves waiting for the expiry.
    fn is_abandoned(&self) -> bool {
        self.host == *HOST
            && match self.pid == std::process::id() {
                true => !locked(&HELD).contains(&self.id),
                false => matches!(std::fs::exists(format!("/proc/{}", self.pid)), Ok(false)),
            }
    }
}

/// When the last successful write of a lock began. The monotonic clock stops while the machine is
/// suspended, and the wall clock may be set back, so both are checked.
#[derive(Clone, Copy)]
struct Renewed(Instant, SystemTime);

impl Renewed {
    fn now() -> Self {
        Self(Instant::now(), SystemTime::now())
    }

    /// The last third of the expiry is a margin for requests in flight.
    fn is_valid(self, expiry: Duration) -> bool {
        self.0.elapsed().max(self.1.elapsed().unwrap_or_default()) < expiry * 2 / 3
    }
}

/// A lock that is renewed until it is released or dropped.
pub(crate) struct Lease {
    store: Store,
    name: Name,
    expiry: Duration,
    renewed: Arc<Mutex<Renewed>>,
    renewer: Option<JoinHandle<()>>,
}

impl Lease {
    /// Waits for conflicting locks for at most `wait`.
    pub(crate) async fn acquire(
        store: &Store,
        volume: Id,
        kind: Kind,
        expiry: Duration,
        wait: Duration,
        progress: OnProgress<'_>,
    ) -> Result<Self> {
        let began = Instant::now();
        let mut kept = None;
        let mut pause = expiry / 600;
        loop {
            let lease = match kept.take() {
                Some(lease) => lease,
                None => Self::write(store, volume, kind, expiry).await?,
            };
            let rival = match lease.rival().await {
                Ok(None) => return Ok(lease),
                Ok(Some(rival)) => rival,
                Err(error) => {
                    lease.release().await;
                    return Err(error);
                }
            };
            let give_up = began.elapsed() >= wait;
            // Users stay and deletions step back, so the two cannot starve each other in lockstep.
            if kind == Kind::Use && !give_up {
                kept = Some(lease);
            } else {
                lease.release().await;
            }
            if give_up {
                return Err(Error::Locked(rival));
            }
            progress(Progress { phase: Phase::Waiting, done: 0, total: 0, transferred_bytes: 0 });
            tokio::time::sleep(pause.mul_f64(0.5 + f64::from(Id::random().0[0]) / 255.0)).await;
            pause = (pause * 2).min(expiry / 30);
        }
    }

    async fn write(store: &Store, volume: Id, kind: Kind, expiry: Duration) -> Result<Self> {
        let name = Name { volume, kind, host: *HOST, pid: std::process::id(), id: Id::random() };
        locked(&HELD).insert(name.id);
        let renewed = Arc::new(Mutex::new(Renewed::now()));
        let mut lease = Self { store: store.clone(), name, expiry, renewed: renewed.clone(), renewer: None };
        store.put(&name.path(), BODY).await?;
        lease.renewer = Some(tokio::spawn(renew(store.clone(), name.path(), expiry, renewed)));
        Ok(lease)
    }

    /// Returns the path of a live lock that conflicts with this one, and removes dead locks.
    async fn rival(&self) -> Result<Option<String>> {
        let entries: Vec<Entry> = self.store.list(LOCKS).try_collect().await?;
        let locks: Vec<(Name, i64)> =
            entries.iter().filter_map(|entry| Some((Name::parse(&entry.name)?, entry.modified_ms))).collect();
        let now = locks.iter().find(|(name, _)| name.id == self.name.id).ok_or(Error::LockLost)?.1;
        let (mut dead, mut settle, mut rival) = (Vec::new(), false, None);
        for (name, modified) in locks {
            if name.id == self.name.id {
                continue;
            }
            if now.saturating_sub(modified) > self.expiry.as_millis() as i64 {
                dead.push(name.path());
            } else if name.volume == self.name.volume && self.name.kind.conflicts_with(name.kind) {
                if name.is_abandoned() {
                    dead.push(name.path());
                    settle = true;
                } else {
                    rival = Some(name.path());
                }
            }
        }
        if settle {
            // The store may still be working on the holder's last requests.
            tokio::time::sleep(self.expiry / 30).await;
        }
        if let Err(error) = self.store.delete_all(dead).await {
            tracing::debug!(%error, "cannot remove a dead lock");
        }
        Ok(rival)
    }

    /// Runs `work`, but never polls it once the lease may have expired.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = pin!(work);
        let mut ticks = tokio::time::interval(self.expiry / 60);
        std::future::poll_fn(|context| {
            if !locked(&self.renewed).is_valid(self.expiry) {
                return Poll::Ready(Err(Error::LockLost));
            }
            while ticks.poll_tick(context).is_ready() {}
            work.as_mut().poll(context)
        })
        .await
    }

    /// A lock that cannot be removed expires.
    pub(crate) async fn release(mut self) {
        if let Some(renewer) = self.renewer.take() {
            renewer.abort();
        }
        let path = self.name.path();
        if !matches!(tokio::time::timeout(self.expiry / 12, self.store.delete(&path)).await, Ok(Ok(()))) {
            tracing::debug!(path, "cannot remove a lock");
        }
    }
}

impl Drop for Lease {
    /// The lock of a cancelled operation stays, as after a crash: its requests may still be in flight.
    fn drop(&mut self) {
        if let Some(renewer) = &self.renewer {
            renewer.abort();
        }
        locked(&HELD).remove(&self.name.id);
    }
}

async fn renew(store: Store, path: String, expiry: Duration, renewed: Arc<Mutex<Renewed>>) {
    loop {
        tokio::time::sleep(expiry / 12).await;
        let began = Renewed::now();
        if !locked(&renewed).is_valid(expiry) {
            return;
        }
        let written = matches!(tokio::time::timeout(expiry / 3, store.put(&path, BODY)).await, Ok(Ok(())));
        let mut last = locked(&renewed);
        // After a lapse, somebody else may have acted, so the lease stays lost.
        if written && last.is_valid(expiry) {
            *last = began;
        }
    }
}
