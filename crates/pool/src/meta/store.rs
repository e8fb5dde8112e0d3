//! The store: its current head, its readers, and commits.
//!
//! A commit writes only to free pages, flushes, overwrites the second newest head, and flushes
//! again. A crash therefore leaves either the old state or the new one, and opening needs no
//! repair.
//!
//! Readers never wait for a commit, because they keep the head that they started with. The pages
//! that a commit retires are freed by the next commit, which first waits for those readers.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, PoolId};

use super::bitmap::Bitmap;
use super::merge::merge;
use super::pages::Pages;
use super::tree::{Nodes, Tree};
use super::writer::{HighWater, Writer};
use super::{Change, MetaRead, MetaStore, MetaUsage, Pace, Pair, Scrubbed};
use crate::device::PoolDevice;
use crate::error::{PoolError, Result};
use crate::format::tree::{Counts, HEAD_OFFSETS, Head, Paged};

/// The interval for polling whether old readers have finished. They have already had a whole
/// checkpoint's time.
const READER_POLL: Duration = Duration::from_micros(200);

/// Nodes that are kept in memory: 8 to 32 MiB, by the size of the regions.
fn node_cache(pages: &Pages) -> Nodes {
    Nodes::new((pages.count() as usize / 1024).clamp(1800, 7200))
}

/// The copy-on-write B+ tree that implements [`MetaStore`].
pub(crate) struct TreeStore {
    /// The device that holds the heads.
    device: Arc<PoolDevice>,
    pages: Pages,
    nodes: Nodes,
    pace: Arc<Pace>,
    high_water: Arc<HighWater>,
    /// Locked only briefly. The head is `None` once the store is closed.
    latest: Mutex<(Option<Arc<Head>>, MetaUsage)>,
    /// Held during a commit.
    committer: Mutex<Committer>,
}

struct Committer {
    writer: Writer,
    /// The head before the latest.
    previous: Option<Arc<Head>>,
    /// After a failed commit it is unknown which head is current, and therefore which pages are
    /// free.
    has_failed: bool,
}

/// The pool's newest head among all copies on all legs.
pub(super) fn newest_head(device: &PoolDevice, pool: PoolId) -> Result<Option<Head>> {
    let mut heads = Vec::new();
    for slot in HEAD_OFFSETS {
        let (mut error, known) = (None, heads.len());
        for (at, leg) in slot.into_iter().flat_map(|at| (0..device.copies()).map(move |leg| (at, leg))) {
            let mut block = vec![0; BLOCK_SIZE];
            match device.read_copy(leg, at, &mut block) {
                Ok(()) => heads.push(Head::decode(&block).filter(|head| head.pool == pool)),
                Err(failed) => error = Some(failed),
            }
        }
        if let Some(error) = error.filter(|_| heads.len() == known) {
            return Err(error);
        }
    }
    let heads: Vec<Head> = heads.into_iter().flatten().collect();
    let Some(newest) = heads.iter().max_by_key(|head| head.generation) else { return Ok(None) };
    // A head is never torn, so the other slot was damaged. It may have held a newer head, and the
    // journal that follows this one may be gone. Until the first opening a slot may be empty, but
    // all heads then describe the same state.
    if newest.generation > Head::FIRST + 1 && heads.iter().all(|head| head.offsets() == newest.offsets()) {
        return Err(PoolError::Meta { why: String::from("all copies of one of its two heads are damaged") });
    }
    Ok(Some(newest.clone()))
}

fn wait_for_readers(head: Option<Arc<Head>>) {
    let Some(mut head) = head else { return };
    while Arc::get_mut(&mut head).is_none() {
        std::thread::sleep(READER_POLL);
    }
}

impl TreeStore {
    /// Creates an empty store, which becomes durable with its first commit.
    pub(crate) fn create(device: &Arc<PoolDevice>, pool: PoolId, pages: Pages) -> Result<Self> {
        let (counts, bitmap) = (Counts::default(), Paged::default());
        Self::at(device, Head { pool, generation: 0, end: 0, preallocated: 0, counts, root: None, bitmap }, pages)
    }

    /// Opens a pool's store. `device` is the pool's device 0.
    pub(crate) fn open(device: &Arc<PoolDevice>, pool: PoolId, pages: Pages) -> Result<Self> {
        let missing = || PoolError::Meta { why: String::from("it has no head") };
        let store = Self::at(device, newest_head(device, pool)?.ok_or_else(missing)?, pages)?;
        // After a crash, this head may be on only one leg or only in the device's cache, and a
        // resilvering leg may have a newer one. Two empty commits make both slots equal on all legs
        // before anything depends on them.
        HEAD_OFFSETS.iter().try_for_each(|_| store.commit(Vec::new()))?;
        Ok(store)
    }

    fn at(device: &Arc<PoolDevice>, head: Head, pages: Pages) -> Result<Self> {
        let (nodes, pace) = (node_cache(&pages), Arc::default());
        let tree = Tree { pages: &pages, nodes: &nodes, root: head.root, may_wait: true };
        let writer = Writer::load(&tree, &head, Arc::clone(&pace))?;
        Ok(Self {
            device: Arc::clone(device),
            pages,
            nodes,
            pace,
            high_water: Arc::clone(&writer.high_water),
            latest: Mutex::new((Some(Arc::new(head)), MetaUsage::default())),
            committer: Mutex::new(Committer { writer, previous: None, has_failed: false }),
        })
    }

    fn latest(&self) -> MutexGuard<'_, (Option<Arc<Head>>, MetaUsage)> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn committer(&self) -> MutexGuard<'_, Committer> {
        self.pace.unthrottled(|| self.committer.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs `visit` on the latest state.
    pub(super) fn read<T>(&self, visit: impl FnOnce(Tree<'_>, &Head) -> Result<T>) -> Result<T> {
        let head = self.latest().0.clone().ok_or(PoolError::Closed)?;
        visit(Tree { pages: &self.pages, nodes: &self.nodes, root: head.root, may_wait: true }, &head)
    }

    /// Keeps these pages from being allocated.
    pub(super) fn reserve(&self, pages: &Bitmap) {
        self.committer().writer.reserve(pages);
    }

    /// Applies changes that become durable with the first commit. It may only be called before that
    /// commit, because it reuses pages that a stored head would need.
    pub(super) fn stage(&self, changes: Vec<Change>) -> Result<()> {
        self.advance(changes, |writer, _| writer.write_out())
    }

    fn advance(&self, changes: Vec<Change>, store: impl FnOnce(&mut Writer, &mut Head) -> Result<()>) -> Result<()> {
        let Committer { writer, previous, has_failed } = &mut *self.committer();
        let next = self.read(|tree, head| {
            if std::mem::replace(has_failed, true) {
                return Err(PoolError::Meta { why: String::from("an earlier commit has failed") });
            }
            wait_for_readers(previous.take());
            writer.release().iter().for_each(|page| drop(self.nodes.remove(page)));
            let mut next = head.clone();
            if !changes.is_empty() {
                next.root = merge(&tree, writer, &mut next.counts, changes)?;
            }
            store(writer, &mut next)?;
            Ok(next)
        })?;
        *has_failed = false;
        let usage = MetaUsage::of(next.counts, self.pages.copies(), writer.total);
        *previous = std::mem::replace(&mut *self.latest(), (Some(Arc::new(next)), usage)).0;
        Ok(())
    }
}

impl MetaRead for TreeStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.read(|tree, _| tree.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>> {
        self.read(|tree, _| tree.scan(from, to, limit))
    }

    fn last(&self, from: &[u8], to: &[u8]) -> Result<Option<Pair>> {
        self.read(|tree, _| tree.last(from, to))
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Vec<u8>>> {
        self.read(|tree, _| tree.keys(from, to, limit))
    }

    fn read_consistent(&self, read: &mut dyn FnMut(&dyn MetaRead) -> Result<()>) -> Result<()> {
        self.read(|tree, _| read(&tree))
    }
}

impl MetaStore for TreeStore {
    fn read_nonblocking(&self, read: &mut dyn FnMut(&dyn MetaRead)) {
        let _ = self.read(|tree, _| {
            read(&Tree { may_wait: false, ..tree });
            Ok(())
        });
    }

    fn commit(&self, changes: Vec<Change>) -> Result<()> {
        self.advance(changes, |writer, head| writer.commit(head, &self.device))
    }

    fn scrub(&self, from: &[u8]) -> Result<Scrubbed> {
        self.read(|tree, head| super::verify::scrub(&tree, head, from))
    }

    #[cfg(feature = "sim")]
    fn census(&self) -> Result<Vec<(u64, super::PageUse)>> {
        self.read(|tree, head| super::verify::census(&tree, head))
    }

    fn check(&self) -> Result<Vec<String>> {
        self.read(|tree, head| super::verify::check(&tree, head))
    }

    fn space(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)> {
        self.pages.first(self.high_water.used.load(Ordering::SeqCst))
    }

    fn written(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)> {
        self.pages
            .first(self.high_water.used.load(Ordering::SeqCst).max(self.high_water.preallocated.load(Ordering::SeqCst)))
    }

    fn usage(&self) -> MetaUsage {
        self.latest().1
    }

    fn pace(&self) -> &Pace {
        &self.pace
    }

    fn close(&self) {
        let mut committer = self.committer();
        let latest = self.latest().0.take();
        // Readers write when they repair a page.
        wait_for_readers(latest);
        wait_for_readers(committer.previous.take());
        self.nodes.clear();
    }
}
