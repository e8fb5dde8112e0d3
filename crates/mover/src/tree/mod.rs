//! Copies and compares file systems.
//!
//! Directories are streamed, so memory does not grow with the number of files, except for hard links. Every call is
//! relative to an open directory and follows no symbolic link, so paths may be of any length and cannot lead outside.

pub(crate) mod attributes;
mod contents;
mod copy;
pub(crate) mod links;
mod survey;
#[cfg(test)]
mod tests;
mod verify;
mod walk;
mod workspace;

pub(crate) use self::copy::copy;
pub(crate) use self::verify::verify;
pub(crate) use self::walk::kind;
