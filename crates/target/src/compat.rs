//! Released paths of items that are defined in `ballast-client`.

pub use ballast_client::{BlockDevice, DeviceError, Extent, Geometry};

/// The CHAP users that may log in to a device. Re-exported from [`ballast_client`].
pub mod attachments {
    pub use ballast_client::{Attachments, AttachmentsError};
}

/// The device that the SCSI layer serves. Re-exported from [`ballast_client`].
pub mod block_device {
    pub use ballast_client::{ATOMIC, BlockDevice, DeviceError, Extent, Geometry, LOGICAL_BLOCK};
}

pub(crate) mod latency {
    pub use ballast_client::{Exchange, leader_answered, traced};
}

pub(crate) mod volume {
    pub use ballast_client::{RaftVolume, VolumeOptions, VolumeState, VolumeStats};
}
