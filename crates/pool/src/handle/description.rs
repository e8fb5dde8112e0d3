//! The control plane's description of each volume. It is opaque to the pool, and no checkpoint involves it.

use ballast_api::VolumeId;

use super::Pool;
use crate::error::PoolError;
use crate::meta::Change;

const PREFIX: u8 = b'N';
const MAX_BYTES: usize = 256 << 10;

fn key(volume: VolumeId) -> Vec<u8> {
    [&[PREFIX][..], volume.as_bytes()].concat()
}

impl Pool {
    /// What [`Self::set_description`] has stored. It is empty if there is none, or if it is damaged. Blocks.
    #[doc(hidden)]
    pub fn description(&self, volume: VolumeId) -> Result<Vec<u8>, PoolError> {
        self.replica(volume)?;
        Ok(self.engine().meta.get(&key(volume))?.unwrap_or_default())
    }

    /// Stores the description of a volume durably, and removes those whose replicas have been deleted. Blocks.
    #[doc(hidden)]
    pub fn set_description(&self, volume: VolumeId, description: Vec<u8>) -> Result<(), PoolError> {
        if description.len() > MAX_BYTES {
            return Err(PoolError::invalid(format!("a description of {} bytes", description.len())));
        }
        self.replica(volume)?;
        let engine = self.engine();
        let stored = engine.meta.keys(&[PREFIX], &[PREFIX + 1], usize::MAX)?;
        // A checkpoint must find the space that the budget has promised it.
        let _no_checkpoint = engine.exclude_checkpoints();
        let mut changes = vec![];
        {
            let mut state = engine.state();
            state.check()?;
            state.admit_description(description.len())?;
            let is_stale = |key: &Vec<u8>| {
                !VolumeId::from_slice(&key[1..]).is_ok_and(|other| state.replicas().of(other).is_some())
            };
            changes
                .extend(stored.into_iter().filter(|other| *other != key(volume)).filter(is_stale).map(Change::Delete));
        }
        changes.push(Change::Put(key(volume), description));
        changes.sort_by(|a, b| a.key().cmp(b.key()));
        // After a failure the store's state is unknown.
        engine.meta.commit(changes).inspect_err(|error| engine.fault(&format!("a description was not saved: {error}")))
    }
}
