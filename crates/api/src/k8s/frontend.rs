//! The protocol of a CStorVolume.
//!
//! The setting `Protocol` is the request, and `spec.iqn` records the protocol in effect. The attachments are in the
//! same object, so a write of [`next_name`] with the object's resource version cannot race with an attach.

use kube::ResourceExt as _;

use super::attachments::Published;
use super::config::{Config, ConfigError, PROTOCOL};
use super::labels;
use super::records::{REQUIRE_ATTACHMENT, Record as _, is_set};
use super::volume::CStorVolume;
use crate::Frontend;

/// Why a volume keeps its protocol although its settings name another.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Obstacle {
    /// A node uses the current protocol.
    #[error("the protocol changes to {0} when the volume is detached")]
    Attached(Frontend),
    /// Its PersistentVolume names an IQN.
    #[error("in-tree volumes use iSCSI; NVMe/TCP needs a volume of the CSI driver")]
    InTree,
    /// The setting cannot be read.
    #[error("the protocol is unchanged: {0}")]
    Invalid(#[from] ConfigError),
}

/// The protocol in effect.
pub fn current(volume: &CStorVolume) -> Frontend {
    volume.spec.iqn.as_deref().map(Frontend::of_name).unwrap_or_default()
}

/// The IQN or NQN in effect.
pub fn current_name(volume: &CStorVolume) -> String {
    current(volume).qualify(&volume.name_any())
}

/// The protocol of the volume's settings, if it may take effect now.
pub fn next(volume: &CStorVolume) -> Result<Frontend, Obstacle> {
    let settings = volume.annotations().get(labels::CONFIG).map_or("", String::as_str);
    // Saves parsing YAML in every reconciliation of most volumes.
    if current(volume) == Frontend::Iscsi && !settings.contains(PROTOCOL) {
        return Ok(Frontend::Iscsi);
    }
    let wanted = Config::parse(settings)?.protocol()?;
    if wanted == current(volume) {
        return Ok(wanted);
    }
    // A migrated volume has the record from its first attachment on.
    let is_csi = is_set(volume, REQUIRE_ATTACHMENT) || volume.annotations().contains_key(Published::KEY);
    if wanted != Frontend::Iscsi && !is_csi {
        return Err(Obstacle::InTree);
    }
    let is_detached = Published::read(volume).is_ok_and(|record| record.unwrap_or_default().nodes.is_empty());
    if is_detached { Ok(wanted) } else { Err(Obstacle::Attached(wanted)) }
}

/// What `spec.iqn` should hold.
pub fn next_name(volume: &CStorVolume) -> String {
    next(volume).unwrap_or_else(|_| current(volume)).qualify(&volume.name_any())
}
