//! The controllers of CStorPoolClusters, StoragePoolClaims and CStorPools.
pub(crate) mod budget;
pub(crate) mod claim;
pub(crate) mod cluster;
pub(crate) mod conditions;
mod deletions;
pub(crate) mod device;
pub(crate) mod devices;
mod foreign;
pub(crate) mod layout;
pub mod mirrors;
mod moved;
pub mod objects;
mod outage;
pub(crate) mod pool;
mod replicas;
pub mod select;
pub mod status;
