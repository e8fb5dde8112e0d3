//! The hosts of a volume.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A host that has attached a volume and has not logged out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The InitiatorName or the host NQN.
    pub name: String,
    /// Where it last connected from.
    pub address: Option<IpAddr>,
    /// Whether it uses the volume, or may.
    pub state: HostState,
}

/// The state of a host's attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostState {
    /// It has a session.
    Connected,
    /// It left without logging out, and may still have the volume mounted.
    Absent,
    /// It was absent when the volume got other contents. It may attach afresh, but not resume.
    Refused,
}
