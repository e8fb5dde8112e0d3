//! The metadata store: an ordered map of keys to values that changes in atomic, durable steps.
//!
//! It is a copy-on-write B+ tree in which every page is checked by whoever names it; docs/metadata.md says why it is the pool's own. Keys and values
//! are those of `format/root.rs`, the tree's bytes those of `format/tree.rs`.
//!
//! ```text
//! store   which state counts --+--> tree    reads one ----------------------------> pages   checked, repaired
//!                              +--> merge   makes the next --> writer  free pages, the way to the devices
//! ```

mod bitmap;
mod budget;
#[cfg(test)]
mod damage_tests;
mod merge;
mod pace;
mod pages;
mod room;
mod store;
#[cfg(test)]
mod tests;
mod tree;
mod upgrade;
mod verify;
mod writer;

pub(crate) use budget::Budget;
pub(crate) use pace::{Begun, Pace};
pub(crate) use pages::Pages;
pub(crate) use room::{MetaRoom, data_for, region_len, room_for};
pub(crate) use store::TreeStore;
pub(crate) use upgrade::OldStore;
pub(crate) use verify::Scrubbed;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use crate::alloc::{RegionImage, encode_region};
use crate::device::PoolDevice;
use crate::error::Result;
use crate::format::leaf::{Births, Leaf};

/// One change.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Put(Vec<u8>, Vec<u8>),
    /// A map leaf, encoded only when it is its turn: there may be many.
    PutLeaf(Vec<u8>, Arc<Leaf>, Arc<Births>),
    /// The bitmap of a region, likewise.
    PutRegion(Vec<u8>, RegionImage),
    Delete(Vec<u8>),
}

impl Change {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Put(key, _) | Self::PutLeaf(key, ..) | Self::PutRegion(key, _) | Self::Delete(key) => key,
        }
    }

    /// The new value; `None` of a deletion.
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

/// Reading the metadata store.
///
/// A value whose pages are damaged beyond repair reads as empty, which no decoder takes: the caller knows what is lost with it, and gets the others
/// of a range all the same.
pub(crate) trait MetaRead {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;
    /// The first pairs with `from <= key < to`, at most `limit`.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>>;
    /// The last pair with `from <= key < to`.
    fn last(&self, from: &[u8], to: &[u8]) -> Result<Option<Pair>>;
    /// The keys alone of what [`MetaRead::scan`] finds.
    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Vec<u8>>>;
    /// Reads several times from one state, whatever is committed meanwhile.
    fn at_once(&self, read: &mut dyn FnMut(&dyn MetaRead) -> Result<()>) -> Result<()>;
}

/// What a pool needs of its metadata store.
pub(crate) trait MetaStore: MetaRead + Send + Sync {
    /// Shows a state whose reads fail where they would wait for a device; none when the store is closed. For threads that must not wait.
    fn without_waiting(&self, read: &mut dyn FnMut(&dyn MetaRead));
    /// Makes all changes, or none; they are durable on return.
    fn commit(&self, changes: Vec<Change>) -> Result<()>;
    /// Reads all copies of some pages from the media, those of the keys from this one on, and repairs what it can.
    fn scrub(&self, from: &[u8]) -> Result<Scrubbed>;
    /// What is wrong with its own bookkeeping.
    fn check(&self) -> Result<Vec<String>>;
    /// Where it is on the devices.
    fn space(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)>;
    /// The same, with what is prepared for it in sparse files.
    fn written(&self) -> Vec<(Arc<PoolDevice>, Range<u64>)>;
    /// How full it is.
    fn room(&self) -> MetaRoom;
    /// How fast it works.
    fn pace(&self) -> &Pace;
    /// Lets go of the device, for good: the pool may be opened again while handles to this one still exist.
    fn close(&self);
}

/// Pairs that are in memory at once when all of a range are gone through.
const PORTION: usize = 1024;

/// Goes through all pairs with `from <= key < to`.
pub(crate) fn for_each(
    meta: &dyn MetaStore,
    from: &[u8],
    to: &[u8],
    mut each: impl FnMut(Pair) -> Result<()>,
) -> Result<()> {
    let mut from = from.to_vec();
    loop {
        let pairs = meta.scan(&from, to, PORTION)?;
        let Some((last, _)) = pairs.last().filter(|_| pairs.len() == PORTION) else {
            return pairs.into_iter().try_for_each(each);
        };
        from.clone_from(last);
        from.push(0);
        pairs.into_iter().try_for_each(&mut each)?;
    }
}
