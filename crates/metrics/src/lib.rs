//! Prometheus metrics of pools, the operator and the CSI driver. `docs/reference/metrics.md` lists the series.
//!
//! An [`Exporter`] renders the text of one process; the caller serves it. Most series are computed
//! at each scrape, by pure functions of a status that exists anyway. They cost nothing on the I/O
//! path, and a series ends with the object that it describes.

pub mod calls;
#[cfg(feature = "kubernetes")]
pub mod cluster;
mod exporter;
pub mod pool;
mod samples;
#[cfg(test)]
#[cfg(feature = "kubernetes")]
mod tests;

pub use exporter::{Exporter, Leadership};
pub use samples::Samples;
