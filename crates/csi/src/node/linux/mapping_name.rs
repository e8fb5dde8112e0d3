//! The device-mapper names of encrypted volumes.

use crate::node::request::VolumeId;

const PREFIX: &str = "ballast-";

/// Includes the disk's name, because an earlier session's mapping lives until its last unmount.
pub(super) fn mapping(volume: &VolumeId, disk: &str) -> String {
    format!("{PREFIX}{}_{disk}", volume.as_str())
}

pub(super) fn is_mapping(name: &str) -> bool {
    name.starts_with(PREFIX)
        && name.rsplit_once('_').is_some_and(|(_, disk)| disk.starts_with("sd") || disk.starts_with("nvme"))
}
