//! The catalog: a cache of which volume and snapshot each manifest and pending record belongs to.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::layout::Id;
use super::records::Record;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The summary holds only while the record is listed with this version.
    pub(crate) version: String,
    pub(crate) volume: Id,
    pub(crate) snapshot_id: String,
    pub(crate) size: u64,
    pub(crate) taken_ms: u64,
    /// When the backup was completed, or its latest attempt started.
    pub(crate) written_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    /// By path.
    pub(crate) records: BTreeMap<String, Summary>,
}

impl Record for Catalog {
    /// About 200,000 backups.
    const MAX_JSON: usize = 64 << 20;

    fn is_valid(&self, _: &str) -> bool {
        self.records.keys().all(|path| super::layout::parse_record(path).is_some())
    }
}
