//! Types, encodings, settings and decisions. This layer does no I/O.

pub mod codec;
pub(crate) mod doubt;
pub(crate) mod held_commit;
pub(crate) mod idle;
pub(crate) mod lag;
pub mod membership;
pub(crate) mod pacing;
#[cfg(feature = "sim")]
pub mod planted;
pub(crate) mod read_errors;
pub(crate) mod recovery;
pub(crate) mod reservation;
pub(crate) mod retention;
pub(crate) mod rewind;
mod runtime;
pub(crate) mod settings;
pub(crate) mod slowness;
pub(crate) mod term_ends;
pub(crate) mod types;
pub(crate) mod verdict;
pub mod volume;
