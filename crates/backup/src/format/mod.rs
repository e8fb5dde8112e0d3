//! Encoders and decoders of the repository format, without I/O. Decoders treat their input as untrusted.

pub(crate) mod catalog;
pub(crate) mod codec;
pub(crate) mod config;
pub(crate) mod journal;
pub(crate) mod layout;
pub(crate) mod pack;
pub(crate) mod records;
pub(crate) mod stray;

/// The repository format that this release writes, and the newest that it reads.
pub const FORMAT_VERSION: u64 = 1;

/// Why stored bytes were refused. The caller knows which object they came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(pub(crate) &'static str);
