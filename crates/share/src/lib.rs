//! ReadWriteMany and ReadOnlyMany file volumes.
//!
//! One pod per volume mounts it like any other pod, and exports it with nfs-ganesha. The CSI driver
//! mounts that export on each node where the volume is published.
//!
//! ```text
//! node plugin --login--> :2050 \
//!                               gate --127.x.y.z--> nfs-ganesha --> ext4 or XFS --> iSCSI
//! NFS client ----------> :2049 /
//! ```
//!
//! The address from which a node reaches a pod depends on the network plugin, and can change when the
//! pod moves. So a node proves its address with a [`login`], and the gate forwards its connections
//! from a loopback address that stays the same. nfs-ganesha's recovery records depend on that address.

pub mod handle;
pub mod login;
pub mod probe;
pub mod records;
pub mod server;

/// The server's NFS port.
pub const NFS_PORT: u16 = 2049;
/// The server's port for a [`login`] or a [`probe`].
pub const LOGIN_PORT: u16 = 2050;
/// The directory at the root of the volume that holds the server's state.
pub const STATE_DIRECTORY: &str = ".ballast-nfs";
