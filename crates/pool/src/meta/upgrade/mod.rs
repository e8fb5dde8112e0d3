//! Converts the redb metadata of format versions 1 to 4 into a tree in the same regions, when the
//! pool is first opened.
//!
//! 1. Everything is read once, before the labels get the new version. This finds the pages that the
//!    old store needs, and whether the tree fits beside them. After any failure, the old release
//!    can still use the pool.
//! 2. The tree is written to other pages. A crash leaves the old store intact, and the conversion
//!    restarts.
//! 3. The tree's first head makes it current. The superblock then drops the old store, so that
//!    damaged heads cannot bring it back.

mod backend;
#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use super::capacity::has_ditto;
use super::store::newest_head;
use super::{Change, MetaStore, MetaUsage, Pages, TreeStore};
use crate::device::{PoolDevice, SuperblockStore};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::superblock::Superblock;
use crate::format::tree::{Counts, Entry, MAX_INLINE};
use backend::Backend;

/// No key is in both tables.
const TABLES: [TableDefinition<'_, &[u8], &[u8]>; 2] = [TableDefinition::new("ballast"), TableDefinition::new("small")];
/// Pairs that are in memory at once.
const BATCH_PAIRS: usize = 1024;
const CACHE_BYTES: usize = 8 << 20;
const PROGRESS: Duration = Duration::from_secs(10);

fn error(why: impl std::fmt::Display) -> PoolError {
    PoolError::Meta { why: format!("it is of an earlier version, and cannot be converted: {why}") }
}

/// Turns a panic into an error, because redb panics on some damaged pages.
fn guarded<T>(run: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(error("it is damaged")))
}

/// A store of an earlier version that can be converted.
pub(crate) struct OldStore {
    db: Database,
    backend: Backend,
}

/// Closing redb would read pages that belong to the tree by then.
impl Drop for OldStore {
    fn drop(&mut self) {
        self.backend.disable_reads();
    }
}

impl OldStore {
    /// Performs step 1 if the pool has an old store. `device` is the pool's device 0. Writes
    /// nothing.
    pub(crate) fn find(device: &PoolDevice, superblock: &Superblock, pages: &Pages) -> Result<Option<Self>> {
        if superblock.meta_len == 0 || newest_head(device, superblock.pool)?.is_some() {
            return Ok(None);
        }
        tracing::info!("converting the pool's metadata from an earlier format");
        let backend = Backend::new(pages, superblock.meta_len);
        let open = || Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(backend.clone());
        let old = Self { db: guarded(|| open().map_err(error))?, backend };
        let mut counts = Counts::default();
        old.for_each_pair("read", |key, value| {
            let own = if value.len() > MAX_INLINE { (value.len() as u64).div_ceil(BLOCK) } else { 0 };
            // A page pointer takes at most 16 bytes.
            let body = if own > 0 { &value[..16 * own as usize] } else { value };
            counts.values += own * if has_ditto(key, counts.values, pages.count()) { pages.copies() } else { 1 };
            counts.entries += Entry { key, is_paged: own > 0, body }.len() as u64;
            Ok(())
        })?;
        let usage = MetaUsage::of(counts, pages.copies(), pages.count());
        let free = (u64::from(pages.count()) - old.backend.needed().iter().count() as u64) * BLOCK;
        // A pool that refused writes after the conversion would stall its volumes, and there is no
        // downgrade.
        let most = free.saturating_sub(usage.step).min(usage.soft_limit());
        if usage.stored > most {
            return Err(PoolError::TooFullToUpgrade { needed: usage.stored, room: most });
        }
        Ok(Some(old))
    }

    /// Performs step 2, and writes the first head.
    pub(crate) fn convert(self, supers: &SuperblockStore, pages: &Pages) -> Result<()> {
        self.backend.settle()?;
        let store = TreeStore::create(&supers.device, supers.get().pool, pages.clone())?;
        store.reserve(&self.backend.needed());
        let mut changes = Vec::new();
        self.for_each_pair("copied", |key, value| {
            changes.push(Change::Put(key.to_vec(), value.to_vec()));
            if changes.len() < BATCH_PAIRS { Ok(()) } else { store.stage(std::mem::take(&mut changes)) }
        })?;
        store.commit(changes)
    }

    /// Completes step 3, after the tree has been opened.
    pub(crate) fn forget(supers: &[Arc<SuperblockStore>]) -> Result<()> {
        for store in supers.iter().filter(|store| store.get().meta_len > 0) {
            // Write both slots.
            (0..2).try_for_each(|_| store.update(|superblock| superblock.meta_len = 0))?;
        }
        Ok(())
    }

    /// Visits all pairs in key order, so that the tree only grows at its end.
    fn for_each_pair(&self, done: &str, mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        guarded(|| {
            let txn = self.db.begin_read().map_err(error)?;
            let tables = TABLES.into_iter().map(|name| txn.open_table(name));
            let tables = tables.filter(|table| !matches!(table, Err(TableError::TableDoesNotExist(_))));
            let tables: Vec<_> = tables.collect::<Result<_, _>>().map_err(error)?;
            let (mut fronts, mut total) = (Vec::new(), 0);
            for table in &tables {
                total += redb::ReadableTableMetadata::len(table).map_err(error)?;
                let mut rest = table.iter().map_err(error)?;
                fronts.extend(rest.next().transpose().map_err(error)?.map(|pair| (pair, rest)));
            }
            let (mut pairs, mut last_report) = (0_u64, Instant::now());
            while let Some(lowest) = (0..fronts.len()).min_by_key(|nth| fronts[*nth].0.0.value()) {
                let ((key, value), mut rest) = fronts.swap_remove(lowest);
                visit(key.value(), value.value())?;
                fronts.extend(rest.next().transpose().map_err(error)?.map(|pair| (pair, rest)));
                pairs += 1;
                if last_report.elapsed() >= PROGRESS {
                    tracing::info!("converting metadata: {pairs} of {total} values {done}");
                    last_report = Instant::now();
                }
            }
            Ok(())
        })
    }
}
