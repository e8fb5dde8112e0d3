//! Reads a StorageClass. The provisioners and `kubectl ballast doctor` share these parsers.

pub mod csi;
pub mod in_tree;
