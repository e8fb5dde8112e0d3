//! Leases on the backups of one volume.
//!
//! A process writes its lock and then lists the others, so of two rivals at least one sees the
//! other. Ages are differences between the store's own timestamps, so clients' clocks may disagree.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::pin::pin;
use std::sync::{Arc, LazyLock, Mutex};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::TryStreamExt;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Entry, Store, jittered, locked};
use crate::error::{Error, Result};
use crate::format::layout::{Id, LOCKS};
use crate::report::{OnProgress, Phase, Progress};

/// S3 refuses requests from a client whose clock is further off than this.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Held by a backup, restore or verification: nothing may be removed.
    Use,
    /// Held for a whole deletion, including its compaction. It only keeps other deletions out.
    Delete,
    /// Held by a deletion while it changes manifests and removes packs.
    Sweep,
    /// Held while an object is written that must not be replaced. It locks a path instead of a volume.
    Commit,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Use => "use",
            Self::Delete => "delete",
            Self::Sweep => "sweep",
            Self::Commit => "commit",
        }
    }

    fn conflicts_with(self, other: Self) -> bool {
        matches!(
            (self, other),
            (Self::Use, Self::Sweep)
                | (Self::Sweep, Self::Use | Self::Sweep)
                | (Self::Delete, Self::Delete)
                | (Self::Commit, Self::Commit)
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
        visible.then(|| Id::of(text.as_bytes()))
    };
    identify().unwrap_or_else(Id::random)
});

/// The locks that this process holds.
static HELD: Mutex<BTreeSet<Id>> = Mutex::new(BTreeSet::new());

/// Everything about a lock is in its name. The object is empty, so that it fits in a full repository.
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
            kind: [Kind::Use, Kind::Delete, Kind::Sweep, Kind::Commit].into_iter().find(|each| each.name() == kind)?,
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

/// When each lock with a date in the future was first seen with that date. The store's clock has gone back, so only the
/// lack of a renewal shows that its holder is dead.
type Postdated = BTreeMap<(Id, i64), Instant>;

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
        let (mut kept, mut postdated) = (None, Postdated::new());
        let mut pause = expiry / 600;
        loop {
            let lease = match kept.take() {
                Some(lease) => lease,
                None => Self::write(store, volume, kind, expiry).await?,
            };
            let rival = match lease.rival(&mut postdated).await {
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
            tokio::time::sleep(jittered(pause)).await;
            pause = (pause * 2).min(expiry / 30);
        }
    }

    async fn write(store: &Store, volume: Id, kind: Kind, expiry: Duration) -> Result<Self> {
        let name = Name { volume, kind, host: *HOST, pid: std::process::id(), id: Id::random() };
        locked(&HELD).insert(name.id);
        let renewed = Arc::new(Mutex::new(Renewed::now()));
        let mut lease = Self { store: store.clone(), name, expiry, renewed: renewed.clone(), renewer: None };
        store.put(&name.path(), Bytes::new()).await?;
        // A write that has waited for the end of an outage is too old to count.
        if !locked(&renewed).is_valid(expiry / 2) {
            *locked(&renewed) = Renewed::now();
            store.put(&name.path(), Bytes::new()).await?;
        }
        lease.renewer = Some(tokio::spawn(renew(store.clone(), name, expiry, renewed)));
        Ok(lease)
    }

    /// Returns the path of a live lock that conflicts with this one, and removes dead locks.
    async fn rival(&self, postdated: &mut Postdated) -> Result<Option<String>> {
        let entries: Vec<Entry> = self.store.list(LOCKS).try_collect().await?;
        let locks: Vec<(Name, i64)> =
            entries.iter().filter_map(|entry| Some((Name::parse(&entry.name)?, entry.modified_ms))).collect();
        let now = locks.iter().find(|(name, _)| name.id == self.name.id).ok_or(Error::LockLost)?.1;
        let (mut dead, mut settle, mut rival) = (Vec::new(), false, None);
        for (name, modified) in locks {
            if name.id == self.name.id {
                continue;
            }
            let is_unrenewed = modified > now
                && postdated.entry((name.id, modified)).or_insert_with(Instant::now).elapsed() > self.expiry;
            if is_unrenewed || now.saturating_sub(modified) > self.expiry.as_millis() as i64 {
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

async fn renew(store: Store, name: Name, expiry: Duration, renewed: Arc<Mutex<Renewed>>) {
    loop {
        tokio::time::sleep(expiry / 12).await;
        let began = Renewed::now();
        // A restore goes on after a lapse, and still wants to keep deletions away.
        if name.kind != Kind::Use && !locked(&renewed).is_valid(expiry) {
            return;
        }
        let written =
            matches!(tokio::time::timeout(expiry / 3, store.put(&name.path(), Bytes::new())).await, Ok(Ok(())));
        let mut last = locked(&renewed);
        // After a lapse, another process may have acted, so the lease stays lost.
        if written && last.is_valid(expiry) {
            *last = began;
        }
    }
}

/// Writes an object that must never be replaced, and reads it back. Returns `false` if another object has
/// the path. A lock keeps other writers out, because not every store has conditional writes.
pub(crate) async fn put_once(store: &Store, path: &str, bytes: Bytes, expiry: Duration) -> Result<bool> {
    let lease = Lease::acquire(store, Id::of(path.as_bytes()), Kind::Commit, expiry, 2 * expiry, &|_| {}).await?;
    let written = lease.guard(store.put_if_absent(path, bytes.clone())).await;
    lease.release().await;
    written?;
    match store.get_range(path, 0..bytes.len() as u64).await {
        Ok((stored, size)) => Ok(stored == bytes && size == bytes.len() as u64),
        Err(Error::Missing { object }) => {
            Err(Error::Store { action: "write", object, reason: "the store acknowledged it, but lacks it".to_owned() })
        }
        Err(error) => Err(error),
    }
}

/// Waits for at most `wait` until no process holds a lock on the volume, without writing anything.
pub(crate) async fn wait_until_unlocked(store: &Store, volume: Id, expiry: Duration, wait: Duration) -> Result<()> {
    let (mut seen, mut since, began) = (Vec::new(), Instant::now(), Instant::now());
    loop {
        let oldest_ms = (SystemTime::now() - expiry - MAX_CLOCK_SKEW).duration_since(SystemTime::UNIX_EPOCH);
        let oldest_ms = oldest_ms.map_or(0, |time| time.as_millis() as i64);
        let mut locks: Vec<Entry> = store.list(LOCKS).try_collect().await?;
        locks.retain(|entry| {
            let name = Name::parse(&entry.name).filter(|name| name.volume == volume);
            entry.modified_ms >= oldest_ms && name.is_some_and(|name| !name.is_abandoned())
        });
        if locks != seen {
            (seen, since) = (locks, Instant::now());
        }
        match seen.first() {
            // Without a timestamp of our own, a lock has expired once it has been seen unchanged for long enough.
            Some(lock) if since.elapsed() <= expiry && began.elapsed() >= wait => {
                return Err(Error::Locked(format!("{LOCKS}/{}", lock.name)));
            }
            Some(_) if since.elapsed() <= expiry => tokio::time::sleep(expiry / 30).await,
            _ => return Ok(()),
        }
    }
}
