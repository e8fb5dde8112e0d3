//! The node disk manager: discovers a node's disks, reports which are free, and keeps their `BlockDevice` and `Disk`
//! objects up to date.
//!
//! ```text
//! tree      /sys, /run/udev, /proc  ->  Tree
//! device    Tree, config, contents  ->  devices to probe and report
//! content   device reads            ->  pool label, file system, partition table or blank
//! recognise devices, objects        ->  the object of each device
//! plan      devices, objects        ->  desired state and API writes
//! run       uevents, timers, watch  ->  API requests and wipes
//! ```
//! All decisions are pure functions: `device`, `recognise` and `plan` do no I/O.
//!
//! Storage is written in only two cases: to create sparse files, and to wipe a released device (`status.claimState` is
//! `Released`) that holds nothing but a pool.

pub mod config;
pub mod content;
pub mod device;
mod error;
mod options;
pub mod plan;
pub mod recognise;
mod report;
mod run;
mod scanner;
pub mod smart;
pub mod sparse;
pub mod tree;
pub mod uevent;

pub use error::NdmError;
pub use options::Options;
pub use report::{LeftOut, Report, ReportDevice, once};
pub use run::run;
pub use scanner::Scanner;
