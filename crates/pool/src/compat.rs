//! The released names of methods that have been renamed.

use std::path::Path;
use std::sync::Arc;

use ballast_api::Lba;
use bytes::Bytes;

use crate::{Device, History, Installer, LogMark, Pool, PoolError, Replica};

impl Pool {
    /// An alias of [`Pool::replace_leg`].
    pub fn replace_side(&self, device: usize, side: usize, path: &Path) -> Result<(), PoolError> {
        self.replace_leg(device, side, path)
    }

    /// An alias of [`Pool::replace_leg_on`].
    pub fn replace_side_on(&self, device: usize, side: usize, new: Arc<dyn Device>) -> Result<(), PoolError> {
        self.replace_leg_on(device, side, new)
    }
}

impl Replica {
    /// An alias of [`Replica::repair_block`].
    pub async fn mend(&self, lba: Lba, data: Bytes) -> Result<bool, PoolError> {
        self.repair_block(lba, data).await
    }

    /// An alias of [`Replica::has_space_now`].
    pub fn has_room_now(&self, blocks: u64) -> bool {
        self.has_space_now(blocks)
    }

    /// An alias of [`Replica::awaits_full_rebuild`].
    pub fn awaits_image(&self, next: u64) -> bool {
        self.awaits_full_rebuild(next)
    }

    /// An alias of [`Replica::cache_payload`].
    pub fn remember(&self, lba: Lba, index: u64, payload: &Bytes) {
        self.cache_payload(lba, index, payload);
    }

    /// An alias of [`Replica::gc_progress`].
    pub fn clearing(&self) -> Option<u8> {
        self.gc_progress()
    }
}

impl Installer {
    /// An alias of [`Installer::next_round`].
    pub fn go_on(&mut self, at: LogMark, state: Bytes, history: &History) -> Result<(), PoolError> {
        self.next_round(at, state, history)
    }
}
