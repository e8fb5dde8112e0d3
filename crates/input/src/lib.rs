//! Reads input as people type it. Every reader of a file, manifest, Secret or variable uses these rules:
//!
//! * A byte order mark, letter case, separators and stray spaces do not change the result.
//! * An unknown key gets a warning with the nearest known name.
//! * An unknown key that looks like a safety setting is an error, so that a typo cannot turn the setting off.
//! * A file has a size limit.

pub mod json;
mod keys;
mod log;
mod names;
pub mod number;
mod scalar;
#[cfg(test)]
mod tests;
pub mod text;
pub mod time;
mod words;

pub use keys::{KeyError, Keys, Warnings};
pub use log::WarningLog;
pub use names::{fold, nearest, quoted, similarity};
pub use words::resembles;
