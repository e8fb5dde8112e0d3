//! Limits the volumes whose I/O counters are read, for a source that needs a connection for each.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_overview::model::Volume;

const MAX_FIRST: usize = 200;
const MAX_VIEWED: usize = 16;

/// The first volumes of the overview, and those whose pages were viewed last. Clones share the selection.
#[derive(Clone, Debug, Default)]
pub struct Sampling(Arc<Mutex<Selection>>);

#[derive(Debug, Default)]
struct Selection {
    first: BTreeSet<String>,
    /// Newest first.
    viewed: VecDeque<String>,
}

impl Sampling {
    /// Whether the next sample should have the volume of this name.
    pub fn includes(&self, volume: &str) -> bool {
        let selection = self.selection();
        selection.first.contains(volume) || selection.viewed.iter().any(|name| name == volume)
    }

    pub(crate) fn set_volumes(&self, volumes: &[Volume]) {
        self.selection().first = volumes.iter().take(MAX_FIRST).map(|volume| volume.name.clone()).collect();
    }

    pub(crate) fn record_view(&self, volume: &str) {
        let viewed = &mut self.selection().viewed;
        viewed.retain(|name| name != volume);
        viewed.push_front(volume.to_owned());
        viewed.truncate(MAX_VIEWED);
    }

    fn selection(&self) -> MutexGuard<'_, Selection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
