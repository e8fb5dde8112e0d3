//! CStorPoolCluster support. Each one is translated into a StoragePoolClaim of the same name.
//!
//! The claim and pool controllers create, change and delete the pools. An invalid edit never reaches the
//! claim, so the pools keep following the last valid spec.

pub(crate) mod controller;
mod report;
mod translate;
