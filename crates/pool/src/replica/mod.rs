//! The operations on one replica that need I/O. They identify it by its slot.

pub(crate) mod accounting;
pub(crate) mod apply;
pub(crate) mod damaged_leaves;
pub(crate) mod install;
pub(crate) mod leaf_repair;
pub(crate) mod read;
pub(crate) mod relocate;
pub(crate) mod repair;
pub(crate) mod version;
