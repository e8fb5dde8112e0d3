//! Pools of format versions 1 to 4 have their metadata in redb. The first opening copies them into a tree, in the same regions.
//!
//! 1. Everything is read once, before the labels say the new version. That tells which pages the old store needs, and whether the tree fits
//!    beside them. If anything is wrong, the old program can go on with the pool.
//! 2. The tree is written to other pages. After a crash all begins anew: the old store is as it was.
//! 3. Its first head makes it count. Then the superblock forgets the old store, so that damaged heads cannot bring that back.

mod backend;
#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use super::room::has_ditto;
use super::store::newest_head;
use super::{Change, MetaRoom, MetaStore, Pages, TreeStore};
use crate::device::{PoolDevice, SuperblockStore};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::superblock::Superblock;
use crate::format::tree::{Counts, Entry, MAX_INLINE};
use backend::Backend;

/// No key is in both.
const TABLES: [TableDefinition<'_, &[u8], &[u8]>; 2] = [TableDefinition::new("ballast"), TableDefinition::new("small")];
/// Pairs that are in memory at once.
const PORTION: usize = 1024;
const CACHE_BYTES: usize = 8 << 20;
const PROGRESS: Duration = Duration::from_secs(10);

fn error(why: impl std::fmt::Display) -> PoolError {
    PoolError::Meta { why: format!("it is of an earlier version, and cannot be converted: {why}") }
}

/// redb panics at some damaged pages.
fn guarded<T>(run: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(error("it is damaged")))
}

/// A store of an earlier version that can be converted.
pub(crate) struct OldStore {
    db: Database,
    backend: Backend,
}

/// redb would go on reading while it is closed, pages that are the tree's by then.
impl Drop for OldStore {
    fn drop(&mut self) {
        self.backend.shut();
    }
}

impl OldStore {
    /// Step 1, if the pool with this device 0 has such a store. Writes nothing.
    pub(crate) fn find(device: &PoolDevice, superblock: &Superblock, pages: &Pages) -> Result<Option<Self>> {
        if superblock.meta_len == 0 || newest_head(device, superblock.pool)?.is_some() {
            return Ok(None);
        }
        tracing::info!("converting the pool's metadata from an earlier format");
        let backend = Backend::new(pages, superblock.meta_len);
        let open = || Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(backend.clone());
        let old = Self { db: guarded(|| open().map_err(error))?, backend };
        let mut counts = Counts::default();
        old.each("read", |key, value| {
            let own = if value.len() > MAX_INLINE { (value.len() as u64).div_ceil(BLOCK) } else { 0 };
            // A page is named with 16 bytes at most.
            let body = if own > 0 { &value[..16 * own as usize] } else { value };
            counts.values += own * if has_ditto(key, counts.values, pages.count()) { pages.copies() } else { 1 };
            counts.entries += Entry { key, is_paged: own > 0, body }.len() as u64;
            Ok(())
        })?;
        let room = MetaRoom::of(counts, pages.copies(), pages.count());
        let free = (u64::from(pages.count()) - old.backend.needed().iter().count() as u64) * BLOCK;
        // A pool that took no writes afterwards would hold up its volumes, and there would be no way back.
        let most = free.saturating_sub(room.step).min(room.enough());
        if room.stored > most {
            return Err(PoolError::TooFullToUpgrade { needed: room.stored, room: most });
        }
        Ok(Some(old))
    }

    /// Step 2, and the first head.
    pub(crate) fn convert(self, supers: &SuperblockStore, pages: &Pages) -> Result<()> {
        self.backend.settle()?;
        let store = TreeStore::create(&supers.device, supers.get().pool, pages.clone())?;
        store.spare(&self.backend.needed());
        let mut changes = Vec::new();
        self.each("copied", |key, value| {
            changes.push(Change::Put(key.to_vec(), value.to_vec()));
            if changes.len() < PORTION { Ok(()) } else { store.stage(std::mem::take(&mut changes)) }
        })?;
        store.commit(changes)
    }

    /// The end of step 3, when the tree was opened.
    pub(crate) fn forget(supers: &[Arc<SuperblockStore>]) -> Result<()> {
        for store in supers.iter().filter(|store| store.get().meta_len > 0) {
            // In both slots.
            (0..2).try_for_each(|_| store.update(|superblock| superblock.meta_len = 0))?;
        }
        Ok(())
    }

    /// Shows all pairs in the order of their keys, so that the tree only grows at its end.
    fn each(&self, done: &str, mut look: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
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
            let (mut pairs, mut told) = (0_u64, Instant::now());
            while let Some(lowest) = (0..fronts.len()).min_by_key(|nth| fronts[*nth].0.0.value()) {
                let ((key, value), mut rest) = fronts.swap_remove(lowest);
                look(key.value(), value.value())?;
                fronts.extend(rest.next().transpose().map_err(error)?.map(|pair| (pair, rest)));
                pairs += 1;
                if told.elapsed() >= PROGRESS {
                    tracing::info!("converting metadata: {pairs} of {total} values {done}");
                    told = Instant::now();
                }
            }
            Ok(())
        })
    }
}
