//! Code that the tests of several crates share.

mod minio;
mod rng;
mod s3;
mod seaweedfs;

pub use minio::Minio;
pub use rng::Rng;
pub use seaweedfs::SeaweedFs;
