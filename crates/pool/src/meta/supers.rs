//! The superblock of a device, as the pool keeps and changes it.

use std::sync::{Arc, Mutex, PoisonError};

use crate::error::Result;
use crate::format::superblock::Superblock;
use crate::io::{PoolDevice, Purpose};

/// The superblock of one device, and how to change it.
#[derive(Debug)]
pub(crate) struct SuperStore {
    pub(crate) device: Arc<PoolDevice>,
    state: Mutex<Superblock>,
}

impl SuperStore {
    pub(crate) fn new(device: Arc<PoolDevice>, state: Superblock) -> Self {
        Self { device, state: Mutex::new(state) }
    }

    pub(crate) fn get(&self) -> Superblock {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).clone()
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
