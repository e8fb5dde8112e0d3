//! Connects backups to volumes: reads snapshots from pools, and writes restored volumes and images.

mod error;
mod file_sink;
mod replicas;
mod source;
mod volume_sink;

pub use error::Error;
pub use file_sink::FileSink;
pub use source::{PoolSource, Selector};
pub use volume_sink::VolumeSink;
