//! The metadata store: an ordered map of keys to values that changes in atomic, durable steps.
//!
//! It is a copy-on-write B+ tree in which each pointer holds the checksum of its page.
//! docs/internals/metadata.md explains why the pool has its own store. `format/root.rs` defines the keys and
//! values, and `format/tree.rs` the tree's encoding.
//!
//! ```text
//! store   current head --+--> tree    reads one state -----------------------> pages   verifies, repairs
//!                        +--> merge   builds the next --> writer   allocates and writes pages
//! ```

mod bitmap;
mod budget;
mod capacity;
#[cfg(test)]
mod damage_tests;
mod merge;
mod pace;
mod pages;
mod store;
#[cfg(test)]
mod tests;
mod tree;
mod upgrade;
mod verify;
mod writer;

pub(crate) use budget::{Budget, Compacted};
pub(crate) use capacity::{MetaUsage, data_for, region_len, stored_bytes_for};
pub(crate) use pace::{Pace, Stopwatch};
pub(crate) use pages::Pages;
pub(crate) use store::TreeStore;
pub(crate) use upgrade::OldStore;
#[cfg(feature = "sim")]
pub(crate) use verify::PageUse;
pub(crate) use verify::Scrubbed;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use crate::alloc::{RegionImage, encode_region};
use crate::device::PoolDevice;
use crate::error::Result;
use crate::format::leaf::{Births, Leaf};

/// A change to one key.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Put(Vec<u8>, Vec<u8>),
    /// A map leaf. It is encoded only when it is merged, because a commit may have many.
    PutLeaf(Vec<u8>, Arc<Leaf>, Arc<Births>),
    /// The bitmap of a region, which is also encoded lazily.
    PutRegion(Vec<u8>, RegionImage),
    Delete(Vec<u8>),
}

impl Change {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Put(key, _) | Self::PutLeaf(key, ..) | Self::PutRegion(key, _) | Self::Delete(key) => key,
        }
    }

    /// The new value; `None` for a deletion.
    fn value(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Put(_, value) => Some(Cow::Borrowed(value)),
            Self::PutLeaf(_, leaf, births) => Some(Cow::Owned(leaf.encode(births))),
            Self::PutRegion(_, image) => Some(Cow::Owned(encode_region(image))),
            Self::Delete(_) => None,
        }
    }
}

/// A key and its value.
pub(crate) type Pair = (Vec<u8>, Vec<u8>);

/// Read access to the metadata store.
///
/// A value that is damaged beyond repair reads as empty, which no decoder accepts. The caller
/// decides what is lost with it, and still gets the other values of a range.
pub(crate) trait MetaRead {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;
    /// The first pairs with `from <= key < to`, at most `limit`.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>>;
    /// The last pair with `from <= key < to`.
    fn last(&self, from: &[u8], to: &[u8]) -> Result<Option<Pair>>;
    /// Like [`MetaRead::scan`], but returns only the keys.
    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Vec<u8>>>;
    /// Runs `read` on one consistent state, regardless of concurrent commits.
    fn read_consistent(&self, read: &mut dyn FnMut(&dyn MetaRead) -> Result<()>) -> Result<()>;
}

/// What a pool needs of its metadata store.
pub(crate) trait MetaStore: MetaRead + Send + Sync {
    /// Runs `read` on a state whose reads fail instead of blocking on a device. Does nothing if the
    /// store is closed.
    fn read_nonblocking(&self, read: &mut dyn FnMut(&dyn MetaRead));
    /// Applies all changes atomically. They are durable on return.
    fn commit(&self, changes: Vec<Change>) -> Result<()>;
    /// Verifies every copy of the next few pages on the media, starting at key `from`, and repairs
    /// what it can.
    fn scrub(&self, from: &[u8]) -> Result<Scrubbed>;
    /// Checks the store's bitmap and counts, and returns the inconsistencies.
    fn check(&self) -> Result<Vec<String>>;
    /// The byte offset and the use of each page.
    #[cfg(feature = "sim")]
    fn census(&self) -> Result<Vec<(u64, PageUse)>>;
    /// The byte ranges of the devices that it has used.
    fn space(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)>;
    /// Like [`MetaStore::space`], including the space that is preallocated in sparse files.
    fn written(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)>;
    /// Its usage and capacity.
    fn usage(&self) -> MetaUsage;
    /// The throttle for its commits.
    fn pace(&self) -> &Pace;
    /// Stops all device access permanently, so that the pool can be reopened while old handles
    /// exist.
    fn close(&self);
}

/// The pairs that [`for_each`] holds in memory at once.
const BATCH_PAIRS: usize = 1024;

/// Visits all pairs with `from <= key < to`.
pub(crate) fn for_each(
    meta: &dyn MetaStore,
    from: &[u8],
    to: &[u8],
    mut each: impl FnMut(Pair) -> Result<()>,
) -> Result<()> {
    let mut from = from.to_vec();
    loop {
        let pairs = meta.scan(&from, to, BATCH_PAIRS)?;
        let Some((last, _)) = pairs.last().filter(|_| pairs.len() == BATCH_PAIRS) else {
            return pairs.into_iter().try_for_each(each);
        };
        from.clone_from(last);
        from.push(0);
        pairs.into_iter().try_for_each(&mut each)?;
    }
}
