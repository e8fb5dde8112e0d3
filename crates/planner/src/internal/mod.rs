//! Decisions that only Ballast's own crates call. They carry no compatibility promise.

pub mod salvage;
