//! Keeps and updates the superblock of one device.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use ballast_api::BLOCK_SIZE;

use crate::device::mirror::DirectRead;
use crate::device::{PoolDevice, Purpose};
use crate::error::{PoolError, Result};
use crate::format::label::{Found, LABEL_OFFSETS, Label};
use crate::format::superblock::{SUPERBLOCK_OFFSETS, Superblock};

/// The current superblock of one device.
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

    /// Checks that the medium is still the one that the pool has been writing to. A mirror leg that
    /// fails the check is taken out. Any other device is faulted, and the result is an error.
    pub(crate) fn verify_medium(&self) -> Result<()> {
        let (expected, device) = (self.state.lock().unwrap_or_else(PoisonError::into_inner), &self.device);
        let _operation = device.in_flight.begin();
        let fault = match device.mirror() {
            Some(mirror) => mirror
                .examine_legs(|is_deleted, read| examine(&expected, is_deleted, read).map(str::to_owned))
                .err()
                .map(|error| error.to_string()),
            None => {
                let read = |offset: u64, buf: &mut [u8]| device.raw().read_direct_at(offset, buf);
                examine(&expected, device.raw().is_deleted(), &read).map(|why| format!("{}: {why}", device.name))
            }
        };
        let Some(reason) = fault else { return Ok(()) };
        device.fault(&reason);
        Err(PoolError::faulted(reason))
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

/// What has happened to a medium, if anything. One damaged copy of a structure is no fault, and neither
/// is an unreadable block: the pool's own I/O deals with those.
fn examine(expected: &Superblock, is_deleted: bool, read: &DirectRead<'_>) -> Option<&'static str> {
    if is_deleted {
        return Some("its file was deleted or replaced");
    }
    let block = |offset: u64| {
        let mut bytes = vec![0; BLOCK_SIZE];
        match read(offset, &mut bytes) {
            // A file that was truncated.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Some(Vec::new()),
            result => result.ok().map(|()| bytes),
        }
    };
    let is_label = |bytes: Vec<u8>| matches!(Label::decode(&bytes), Found::Label(label) if label.pool == expected.pool);
    if LABEL_OFFSETS.into_iter().all(|offset| block(offset).is_some_and(|bytes| !is_label(bytes))) {
        return Some("its labels were wiped or overwritten");
    }
    let is_current = match Superblock::decode(&block(expected.offset())?) {
        Some(found) => found.generation == expected.generation && found.incarnation == expected.incarnation,
        None => {
            let other = SUPERBLOCK_OFFSETS.into_iter().find(|offset| *offset != expected.offset())?;
            Superblock::decode(&block(other)?).is_some_and(|found| found.generation + 1 == expected.generation)
        }
    };
    (!is_current).then_some("its contents were reverted, or changed by another program")
}
