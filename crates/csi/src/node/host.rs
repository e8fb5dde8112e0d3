//! What the node plugin observes and changes on its node. All calls block.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_api::Frontend;
use ballast_share::handle::SERVER_USER_PREFIX;

use super::error::Result;
use super::mount_options::MountOptions;
use super::request::{Passphrase, VolumeId};
use super::superblock::Probe;
use crate::attachment::{Attachment, CHAP_USER_PREFIX};
use crate::capability::FsType;

/// How long NVMe I/O waits for a path before it fails. It equals open-iscsi's default `replacement_timeout`.
pub(super) const PATH_TIMEOUT: Duration = Duration::from_secs(120);

/// The kernel's connection to a volume: an iSCSI session, or all NVMe controllers of one host NQN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Session {
    pub volume: VolumeId,
    pub link: Link,
    /// The CHAP user, which identifies the attachment.
    pub user: String,
    /// I/O can reach the serving target.
    pub logged_in: bool,
    /// Absent until the kernel's scan has finished.
    pub disk: Option<Disk>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Iscsi {
        id: u32,
    },
    Nvme {
        /// A port of the Service has no controller, not even a reconnecting one.
        lacks_path: bool,
        /// Only a standby is connected. The kernel then queues I/O beyond [`PATH_TIMEOUT`].
        only_standby: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    /// Kernel name, such as `sda` or `nvme0n1`. Valid only during the current operation.
    pub name: String,
    pub serial: String,
    pub bytes: u64,
    /// SCSI error handling has given up on the disk.
    pub offline: bool,
    /// Device-mapper or RAID device stacked on the disk.
    pub holder: Option<Holder>,
    /// Kernel name of the loop device that serves read-only raw block publications.
    pub view: Option<String>,
    /// Set while an encrypted volume is open. `name`, `bytes`, `holder` and `view` then describe its
    /// dm-crypt device, and this the target's disk below.
    pub ciphertext: Option<Ciphertext>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ciphertext {
    pub name: String,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub name: String,
    pub multipath: bool,
}

/// A mount below the kubelet directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mount {
    pub path: PathBuf,
    pub source: Source,
    /// `None` for a bound device node, and for file systems that the driver does not support.
    pub file_system: Option<FsType>,
    pub read_only: bool,
    /// The mount is writable, but the kernel has made its file system read-only.
    pub aborted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A block device, by kernel name.
    Device(String),
    /// A file system whose disk has been removed, by device number.
    RemovedDisk(String),
    /// A bound device node that has been removed.
    RemovedNode,
    /// An NFS export, by host name. The driver passes the volume's name for that.
    Nfs(String),
    Other,
}

/// In-tree volumes have the same IQN prefix, and any CHAP user that an administrator chose. Only the
/// controller's names are a prefix followed by a UUID.
pub(super) fn is_csi_user(user: &str) -> bool {
    let id = user.strip_prefix(SERVER_USER_PREFIX).or_else(|| user.strip_prefix(CHAP_USER_PREFIX));
    id.is_some_and(|id| uuid::Uuid::try_parse(id).is_ok())
}

impl Session {
    pub(super) fn is_csi(&self) -> bool {
        is_csi_user(&self.user)
    }

    /// Whether both are observations of one session.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (&self.link, &other.link) {
            (Link::Nvme { .. }, Link::Nvme { .. }) => self.volume == other.volume && self.user == other.user,
            (own, theirs) => own == theirs,
        }
    }
}

impl Disk {
    /// The size of the target's disk, including any LUKS header.
    pub(super) fn volume_bytes(&self) -> u64 {
        self.ciphertext.as_ref().map_or(self.bytes, |below| below.bytes)
    }

    pub(super) fn is_read_only_at(&self, mount: &Mount) -> bool {
        match mount.file_system {
            Some(_) => mount.read_only,
            None => matches!(&mount.source, Source::Device(name) if Some(name) == self.view.as_ref()),
        }
    }

    pub(super) fn backs(&self, mount: &Mount) -> bool {
        matches!(&mount.source, Source::Device(name) if *name == self.name || Some(name) == self.view.as_ref())
    }
}

impl Mount {
    pub(super) fn lost_its_disk(&self) -> bool {
        matches!(self.source, Source::RemovedDisk(_) | Source::RemovedNode)
    }
}

/// Bytes or inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub total: u64,
    pub used: u64,
    pub available: u64,
}

/// A frozen file system. It thaws by itself when this is dropped, or after [`crate::freeze::LIMIT`].
pub(super) trait Frozen: Send {
    /// Fails if the file system did not stay frozen until now.
    fn thaw(self: Box<Self>) -> Result<()>;
}

pub(super) trait Host: Send + Sync {
    /// Fails if the node is known to lack what the protocol needs.
    fn check_initiator(&self, protocol: Frontend) -> Result<()>;
    /// Sessions to one volume, or to all, over any protocol.
    fn sessions(&self, volume: Option<&VolumeId>) -> Result<Vec<Session>>;
    /// The volume must have no session: its queued writes would be sent with the new credentials.
    fn login(&self, attachment: &Attachment) -> Result<()>;
    /// Connects the paths that the session lacks, with its own credentials.
    fn restore_paths(&self, session: &Session) -> Result<()>;
    fn logout(&self, session: &Session) -> Result<()>;
    /// IQNs of the node records that this driver created.
    fn node_records(&self) -> Result<Vec<String>>;
    fn delete_node_record(&self, iqn: &str) -> Result<()>;

    /// A new disk appears in sysfs shortly before it can be opened.
    fn can_open(&self, disk: &Disk) -> bool;
    /// Reads the start of the disk, bypassing the page cache.
    fn probe(&self, disk: &Disk) -> Result<Probe>;
    fn rescan(&self, session: &Session, disk: &Disk) -> Result<()>;
    /// Writes back the disk's page cache.
    fn flush(&self, disk: &Disk) -> Result<()>;
    /// Creates a read-only loop device and returns its kernel name.
    fn create_view(&self, disk: &Disk) -> Result<String>;
    fn resize_view(&self, view: &str) -> Result<()>;
    fn delete_view(&self, view: &str) -> Result<()>;

    /// Writes a LUKS header with a new key.
    fn encrypt(&self, disk: &Disk, passphrase: &Passphrase) -> Result<()>;
    fn unlock(&self, volume: &VolumeId, disk: &Disk, passphrase: &Passphrase) -> Result<()>;
    /// Extends the dm-crypt device to the end of the target's disk.
    fn resize_unlocked(&self, volume: &VolumeId, below: &Ciphertext) -> Result<()>;
    /// Removes the volume's dm-crypt devices, if any, as soon as they are unused.
    fn lock(&self, volume: &VolumeId) -> Result<()>;

    /// `zeroed` promises that the disk has never been written.
    fn format(&self, disk: &Disk, file_system: FsType, zeroed: bool) -> Result<()>;
    /// Makes the repairs that are safe without an operator.
    fn fsck(&self, disk: &Disk, file_system: FsType) -> Result<()>;
    /// Grows the file system mounted at `path` to the size of the disk.
    fn grow(&self, disk: &Disk, file_system: FsType, path: &Path) -> Result<()>;

    /// Discards the free blocks of the file system at `path`, from byte `start` to `start + length` or to its end.
    fn trim(&self, disk: &Disk, path: &Path, start: u64, length: Option<u64>) -> Result<()>;

    /// Returns when the file system at `path` is clean on its disk and accepts no writes.
    fn freeze(&self, disk: &Disk, path: &Path) -> Result<Box<dyn Frozen>>;
    /// Thaws what an earlier plugin may have left frozen.
    fn thaw_abandoned(&self);

    /// In mount order.
    fn mounts(&self) -> Result<Vec<Mount>>;
    fn mount(&self, disk: &Disk, file_system: FsType, path: &Path, options: &MountOptions) -> Result<()>;
    fn mount_nfs(&self, volume: &VolumeId, server: IpAddr, path: &Path, options: &MountOptions) -> Result<()>;
    /// Fails the requests that wait for the server of this NFS mount. The mount stays.
    fn abort_nfs(&self, path: &Path) -> Result<()>;
    fn bind_directory(&self, source: &Path, target: &Path, options: &MountOptions) -> Result<()>;
    fn bind_device(&self, name: &str, target: &Path) -> Result<()>;
    /// Writes back the file system mounted at `path`.
    fn sync(&self, path: &Path) -> Result<()>;
    fn unmount(&self, path: &Path) -> Result<()>;
    /// Removes an empty file or directory, if it exists.
    fn remove_mount_point(&self, path: &Path) -> Result<()>;
    /// Whether the file system has stopped after an error, which the mount table may not show.
    fn is_shut_down(&self, mount: &Mount) -> bool;
    /// Bytes, then inodes.
    fn usage(&self, path: &Path) -> Result<(Usage, Usage)>;

    fn sleep(&self, duration: Duration);
}
