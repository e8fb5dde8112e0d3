//! Exports replicated volumes over iSCSI. The client of a volume's Raft group is in
//! [`ballast_client`].

pub mod serve;

pub use crate::compat::volume::*;
