//! Released items that Ballast no longer uses.

pub mod progress;
