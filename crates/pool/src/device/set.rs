//! The devices of an open pool. The set only grows, and reading it takes no lock.

use std::ops::Index;
use std::sync::Arc;

use super::append_only::AppendOnly;
use super::{PoolDevice, SuperblockStore};
use crate::error::Result;
use crate::format::label::Layout;

/// Labels count devices in one byte.
pub(crate) const MAX_DEVICES: usize = 200;

struct Member {
    device: Arc<PoolDevice>,
    layout: Layout,
    superblock: Arc<SuperblockStore>,
}

/// Indexed by the device number in a block address.
pub(crate) struct DeviceSet(AppendOnly<Member>);

impl DeviceSet {
    pub(crate) fn new(layouts: Vec<Layout>, superblocks: Vec<Arc<SuperblockStore>>) -> Self {
        let set = Self(AppendOnly::new(Vec::new(), MAX_DEVICES));
        layouts.into_iter().zip(superblocks).for_each(|(layout, superblock)| set.push(layout, superblock));
        set
    }

    /// Only one thread may call this at a time, and it has checked [`MAX_DEVICES`].
    pub(crate) fn push(&self, layout: Layout, superblock: Arc<SuperblockStore>) {
        self.0.push(Member { device: Arc::clone(&superblock.device), layout, superblock });
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, number: usize) -> Option<&Arc<PoolDevice>> {
        self.0.get(number).map(|member| &member.device)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<PoolDevice>> {
        self.0.iter().map(|member| &member.device)
    }

    pub(crate) fn to_vec(&self) -> Vec<Arc<PoolDevice>> {
        self.iter().cloned().collect()
    }

    pub(crate) fn layout(&self, number: usize) -> &Layout {
        &self.0[number].layout
    }

    pub(crate) fn superblock(&self, number: usize) -> &SuperblockStore {
        &self.0[number].superblock
    }

    pub(crate) fn superblocks(&self) -> impl Iterator<Item = &Arc<SuperblockStore>> {
        self.0.iter().map(|member| &member.superblock)
    }

    /// Whether a device is a sparse file, whose space must be preallocated.
    pub(crate) fn is_sparse(&self, number: usize) -> bool {
        self[number].raw().needs_preparation()
    }

    pub(crate) fn has_sparse(&self) -> bool {
        (0..self.len()).any(|number| self.is_sparse(number))
    }

    pub(crate) fn flush(&self) -> Result<()> {
        self.iter().try_for_each(|device| device.flush())
    }
}

impl Index<usize> for DeviceSet {
    type Output = Arc<PoolDevice>;

    fn index(&self, number: usize) -> &Self::Output {
        &self.0[number].device
    }
}
