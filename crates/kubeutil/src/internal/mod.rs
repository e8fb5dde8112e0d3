//! Items that Ballast's other crates share. They carry no compatibility promise.

pub mod contents;
pub mod definition;
pub mod reclaim;
