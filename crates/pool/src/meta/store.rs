//! The store: which state counts, who reads which, and the step from one to the next.
//!
//! A commit writes only to pages that are free, flushes, writes the next head over the one before the last, and flushes again. So a crash leaves
//! the old state or the new one, and opening has nothing to repair.
//!
//! Readers wait for no commit: they hold the head that they began with. What a commit retires is free when the next one begins, which waits until
//! those readers have gone.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, PoolId};

use super::bitmap::Bitmap;
use super::merge::merge;
use super::pages::Pages;
use super::tree::{Nodes, Tree};
use super::writer::{Reach, Writer};
use super::{Change, MetaRead, MetaRoom, MetaStore, Pace, Pair, Scrubbed};
use crate::device::PoolDevice;
use crate::error::{PoolError, Result};
use crate::format::tree::{Counts, HEAD_OFFSETS, Head, Paged};

/// How often it is looked whether readers have gone. They have had a whole checkpoint's time for that.
const READERS: Duration = Duration::from_micros(200);

/// Nodes that are kept in memory: 8 to 32 MiB, by the size of the regions.
fn node_cache(pages: &Pages) -> Nodes {
    Nodes::new((pages.count() as usize / 1024).clamp(1800, 7200))
}

/// See the module.
pub(crate) struct TreeStore {
    /// Has the heads.
    device: Arc<PoolDevice>,
    pages: Pages,
    nodes: Nodes,
    pace: Arc<Pace>,
    reach: Arc<Reach>,
    /// Held for moments only. No head once it is closed.
    latest: Mutex<(Option<Arc<Head>>, MetaRoom)>,
    /// Held during a commit.
    committer: Mutex<Committer>,
}

struct Committer {
    writer: Writer,
    /// The head before the latest.
    before: Option<Arc<Head>>,
    /// After a commit that failed nobody knows which head counts, and so which pages are free.
    has_failed: bool,
}

/// The newest head of a pool that any copy on any side has.
pub(super) fn newest_head(device: &PoolDevice, pool: PoolId) -> Result<Option<Head>> {
    let mut heads = Vec::new();
    for slot in HEAD_OFFSETS {
        let (mut error, known) = (None, heads.len());
        for (at, side) in slot.into_iter().flat_map(|at| (0..device.copies()).map(move |side| (at, side))) {
            let mut block = vec![0; BLOCK_SIZE];
            match device.read_copy(side, at, &mut block) {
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
    // A head is never torn, so the other slot was damaged. It may have had a newer one, and the journal behind this one may be gone. Up to
    // the first opening a slot may be empty, and all heads say the same.
    if newest.generation > Head::FIRST + 1 && heads.iter().all(|head| head.offsets() == newest.offsets()) {
        return Err(PoolError::Meta { why: String::from("all copies of one of its two heads are damaged") });
    }
    Ok(Some(newest.clone()))
}

fn wait_for_readers(head: Option<Arc<Head>>) {
    let Some(mut head) = head else { return };
    while Arc::get_mut(&mut head).is_none() {
        std::thread::sleep(READERS);
    }
}

impl TreeStore {
    /// A store without keys, which is on the media with its first commit.
    pub(crate) fn create(device: &Arc<PoolDevice>, pool: PoolId, pages: Pages) -> Result<Self> {
        let (counts, bitmap) = (Counts::default(), Paged::default());
        Self::at(device, Head { pool, generation: 0, end: 0, prepared: 0, counts, root: None, bitmap }, pages)
    }

    /// Opens the store of a pool, whose device 0 this is.
    pub(crate) fn open(device: &Arc<PoolDevice>, pool: PoolId, pages: Pages) -> Result<Self> {
        let missing = || PoolError::Meta { why: String::from("it has no head") };
        let store = Self::at(device, newest_head(device, pool)?.ok_or_else(missing)?, pages)?;
        // After a crash this head may be on one side only, or in the device's cache, and a side that is being filled may have a newer one. The
        // next two, one in each slot, say the same everywhere before anything is built on it.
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
            reach: Arc::clone(&writer.reach),
            latest: Mutex::new((Some(Arc::new(head)), MetaRoom::default())),
            committer: Mutex::new(Committer { writer, before: None, has_failed: false }),
        })
    }

    fn latest(&self) -> MutexGuard<'_, (Option<Arc<Head>>, MetaRoom)> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn committer(&self) -> MutexGuard<'_, Committer> {
        self.pace.hurry_while(|| self.committer.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Looks at the latest state.
    pub(super) fn read<T>(&self, look: impl FnOnce(Tree<'_>, &Head) -> Result<T>) -> Result<T> {
        let head = self.latest().0.clone().ok_or(PoolError::Closed)?;
        look(Tree { pages: &self.pages, nodes: &self.nodes, root: head.root, may_wait: true }, &head)
    }

    /// Leaves these pages alone.
    pub(super) fn spare(&self, pages: &Bitmap) {
        self.committer().writer.spare(pages);
    }

    /// Makes changes that are durable with the first commit. Only before that: it uses pages again that a head would need.
    pub(super) fn stage(&self, changes: Vec<Change>) -> Result<()> {
        self.advance(changes, |writer, _| writer.write_out())
    }

    fn advance(&self, changes: Vec<Change>, store: impl FnOnce(&mut Writer, &mut Head) -> Result<()>) -> Result<()> {
        let Committer { writer, before, has_failed } = &mut *self.committer();
        let next = self.read(|tree, head| {
            if std::mem::replace(has_failed, true) {
                return Err(PoolError::Meta { why: String::from("an earlier commit has failed") });
            }
            wait_for_readers(before.take());
            writer.release().iter().for_each(|page| drop(self.nodes.remove(page)));
            let mut next = head.clone();
            if !changes.is_empty() {
                next.root = merge(&tree, writer, &mut next.counts, changes)?;
            }
            store(writer, &mut next)?;
            Ok(next)
        })?;
        *has_failed = false;
        let room = MetaRoom::of(next.counts, self.pages.copies(), writer.total);
        *before = std::mem::replace(&mut *self.latest(), (Some(Arc::new(next)), room)).0;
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

    fn at_once(&self, read: &mut dyn FnMut(&dyn MetaRead) -> Result<()>) -> Result<()> {
        self.read(|tree, _| read(&tree))
    }
}

impl MetaStore for TreeStore {
    fn without_waiting(&self, read: &mut dyn FnMut(&dyn MetaRead)) {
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

    fn check(&self) -> Result<Vec<String>> {
        self.read(|tree, head| super::verify::check(&tree, head))
    }

    fn space(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)> {
        self.pages.first(self.reach.used.load(Ordering::SeqCst))
    }

    fn written(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)> {
        self.pages.first(self.reach.used.load(Ordering::SeqCst).max(self.reach.prepared.load(Ordering::SeqCst)))
    }

    fn room(&self) -> MetaRoom {
        self.latest().1
    }

    fn pace(&self) -> &Pace {
        &self.pace
    }

    fn close(&self) {
        let mut committer = self.committer();
        let latest = self.latest().0.take();
        // Readers write, when they repair.
        wait_for_readers(latest);
        wait_for_readers(committer.before.take());
        self.nodes.clear();
    }
}
