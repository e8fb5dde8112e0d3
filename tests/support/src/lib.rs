//! Code that the tests of several crates share.

mod azurite;
mod minio;
mod rng;
mod s3;
mod seaweedfs;
mod seeds;
pub mod situations;

pub use azurite::Azurite;
pub use minio::Minio;
pub use rng::Rng;
pub use seaweedfs::SeaweedFs;
pub use seeds::seed_share;
