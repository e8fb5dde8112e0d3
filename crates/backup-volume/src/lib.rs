//! Connects backups to volumes: reads snapshots from pools, writes restored volumes and images, and
//! reverts volumes in place. It also copies raw images into new volumes, and out of snapshots.

mod error;
mod export;
mod file_sink;
mod headroom;
mod image;
mod replicas;
mod revert;
mod source;
mod volume_sink;

pub use error::Error;
pub use export::{Destination, ExportError};
pub use file_sink::FileSink;
pub use headroom::Headroom;
pub use image::{Image, ImageError};
pub use revert::{Overwrite, Revert};
pub use source::{PoolSource, Selector};
pub use volume_sink::VolumeSink;
