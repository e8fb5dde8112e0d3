//! Writes and reads runs of packs in bounded memory.

pub(crate) mod batch;
pub(crate) mod claims;
pub(crate) mod ranges;
pub(crate) mod reader;
pub(crate) mod scan;
mod survey;
pub(crate) mod writer;

use std::sync::Arc;

use crate::format::codec::Codec;
use crate::format::layout::{self, Id};
use crate::format::records::{Skipped, is_skipped};
use crate::store::Store;

/// The packs of one volume or journal.
#[derive(Clone)]
pub(crate) struct Packs {
    pub(crate) store: Store,
    pub(crate) codec: Codec,
    pub(crate) volume: Id,
    /// `volume` is the id of a journal.
    is_journal: bool,
    skipped: Arc<[Skipped]>,
}

impl Packs {
    pub(crate) fn new(store: Store, codec: Codec, volume: Id) -> Self {
        Self { store, codec, volume, is_journal: false, skipped: Arc::default() }
    }

    pub(crate) fn of_journal(self) -> Self {
        Self { is_journal: true, ..self }
    }

    /// A view in which runs lack these packs.
    pub(crate) fn skipping(&self, skipped: &[Skipped]) -> Self {
        Self { skipped: skipped.into(), ..self.clone() }
    }

    pub(crate) fn skips(&self, run: Id, number: u32) -> bool {
        is_skipped(&self.skipped, run, number)
    }

    pub(crate) fn path(&self, run: Id, number: u32) -> String {
        if self.is_journal {
            layout::journal_pack(self.volume, run, number)
        } else {
            layout::pack(self.volume, run, number)
        }
    }
}
