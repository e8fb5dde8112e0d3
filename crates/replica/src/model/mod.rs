//! Types, encodings, settings and decisions. This layer does no I/O.

pub mod codec;
pub(crate) mod idle;
pub(crate) mod lag;
pub mod membership;
#[cfg(feature = "sim")]
pub mod planted;
pub(crate) mod retention;
pub mod settings;
pub(crate) mod types;
pub mod volume;
