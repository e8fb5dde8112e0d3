//! Keeps and updates the superblock of one device.

use std::sync::{Arc, Mutex, PoisonError};

use crate::device::{PoolDevice, Purpose};
use crate::error::Result;
use crate::format::superblock::Superblock;

/// The superblock of one device, and how to change it.
#[derive(Debug)]
pub(crate) struct SuperblockStore {
    pub(crate) device: Arc<PoolDevice>,
    state: Mutex<Superblock>,
}

impl SuperblockStore {
    pub(crate) fn new(device: Arc<PoolDevice>, state: Superblock) -> Self {
        Self { device, state: Mutex::new(state) }
    }

    pub(crate) fn get(&self) -> Superblock {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Writes the superblock again after the pool is opened or closed, so that both slots record that. It then
    /// survives damage to one slot, and a mirror leg restored from an old copy is two behind, which no crash causes.
    pub(crate) fn rewrite(&self) -> Result<()> {
        self.update(|_| {})
    }

    /// Changes the superblock; durable on return.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Superblock)) -> Result<()> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = state.clone();
        change(&mut next);
        next.generation += 1;
        self.device.write_at(next.offset(), &next.encode(), Purpose::Superblock)?;
        self.device.flush()?;
        *state = next;
        Ok(())
    }
}
