//! The public handles. They validate arguments, find a volume's slot, and call the layers below.

mod append;
#[cfg(feature = "sim")]
mod census;
mod defrag;
mod description;
mod devices;
mod digest;
mod export;
mod install;
#[cfg(test)]
mod invariant_tests;
mod leaf_repair;
mod log_size;
mod manual;
mod open;
mod overwrite;
mod pool;
pub mod rebuild;
mod recovery;
mod repair;
mod replace;
mod replica;
mod replicas;
#[cfg(feature = "sim")]
mod scale;
mod scan;
mod scrub;
mod snapshot;
mod snapshot_reader;
mod stats;
#[cfg(test)]
pub(crate) mod testing;

pub use append::DeferredAppend;
#[cfg(feature = "sim")]
pub use census::{BlockKind, StoredBlock};
pub use defrag::Fragmentation;
#[cfg(feature = "sim")]
pub use defrag::Relocation;
pub use digest::MapDigest;
pub use export::Exporter;
pub use install::Installer;
pub use open::Opener;
pub use pool::{Admission, Pool};
pub use replica::Replica;
pub use scan::{BlockScan, Scanned};
pub use snapshot::SnapshotView;
pub use snapshot_reader::{ChangePage, ChangedRange, SnapshotReadError, SnapshotReader};
