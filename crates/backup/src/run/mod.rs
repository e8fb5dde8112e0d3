//! Writes and reads runs of packs in bounded memory.

pub(crate) mod batch;
pub(crate) mod claims;
pub(crate) mod reader;
pub(crate) mod scan;
pub(crate) mod writer;

use std::collections::HashMap;

use futures_util::TryStreamExt;

use crate::error::{Error, Result};
use crate::format::codec::Codec;
use crate::format::layout::{self, Id};
use crate::format::records::Run;
use crate::store::Store;

/// The packs of one volume.
#[derive(Clone)]
pub(crate) struct Packs {
    pub(crate) store: Store,
    pub(crate) codec: Codec,
    pub(crate) volume: Id,
}

impl Packs {
    pub(crate) fn path(&self, run: Id, number: u32) -> String {
        layout::pack(self.volume, run, number)
    }

    /// Checks with one listing that the runs' packs exist and have the right total size.
    pub(crate) async fn check_present(&self, runs: &[Run]) -> Result<()> {
        if runs.is_empty() {
            return Ok(());
        }
        let mut found: HashMap<Id, (Run, u32, u64)> = runs.iter().map(|run| (run.id, (*run, 0, 0))).collect();
        let mut entries = self.store.list(&layout::packs(self.volume));
        while let Some(entry) = entries.try_next().await? {
            if let Some((id, number)) = layout::parse_pack(&entry.name)
                && let Some((run, packs, bytes)) = found.get_mut(&id)
                && number < run.packs
            {
                *packs += 1;
                *bytes = bytes.saturating_add(entry.size);
            }
        }
        for (run, packs, bytes) in found.into_values() {
            if (packs, bytes) != (run.packs, run.bytes) {
                // Finds the pack to blame.
                for number in 0..run.packs {
                    self.open(run.id, number).await?;
                }
                return Err(Error::corrupt(&self.path(run.id, 0), "its run is listed with the wrong size"));
            }
        }
        Ok(())
    }
}
