//! Plans the desired state of the API objects and the writes that reach it, without I/O.

mod desired;
mod writes;

pub use desired::{Desired, desired, label_health};
pub use writes::{Release, Wipes, Write, farewell, releases, writes};

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::{BlockDevice, Disk};

/// This node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The name of its Node object.
    pub name: String,
    /// Its `kubernetes.io/hostname` label, which is used to schedule pods.
    pub hostname: String,
}

/// The observed API objects.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// Every `BlockDevice` in the namespace. Those of other nodes are included because devices can move.
    pub devices: BTreeMap<String, BlockDevice>,
    /// Every `Disk`, by name.
    pub disks: BTreeMap<String, Disk>,
}

/// The result of a device scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// Block devices and sparse files.
    pub devices: Vec<crate::device::Device>,
    /// Whether some devices are still waiting for udev. If so, no device may be declared missing.
    pub unsettled: bool,
    /// Descriptions of SMART faults, by device path.
    pub health: BTreeMap<String, String>,
}

/// False if an administrator has labelled the object as unmanaged, in which case it must not be modified.
fn is_managed(object: &BlockDevice) -> bool {
    use ballast_api::k8s::labels::NDM_MANAGED;
    let label = object.metadata.labels.iter().flatten().find(|(key, _)| *key == NDM_MANAGED);
    label.is_none_or(|(_, value)| value != "false")
}

/// Whether the device's pool has released it.
pub(crate) fn is_released(object: &BlockDevice) -> bool {
    object.status.as_ref().is_some_and(|status| status.claim_state == "Released")
}

/// The names of nodes that are known to be down or deleted.
pub type Gone = BTreeSet<String>;
