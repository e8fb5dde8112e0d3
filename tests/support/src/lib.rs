//! Code that the tests of several crates share.

mod rng;
mod seaweedfs;

pub use rng::Rng;
pub use seaweedfs::SeaweedFs;
