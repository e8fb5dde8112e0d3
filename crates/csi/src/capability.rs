//! Validation of volume capabilities and required request fields.

use ballast_api::k8s::class::csi::fs_type;
use tonic::Status;

use crate::proto::VolumeCapability;
use crate::proto::volume_capability::AccessType;
use crate::proto::volume_capability::access_mode::Mode;

/// The volume context key that names the file system when the capability does not.
pub(crate) const FS_TYPE: &str = "fsType";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FsType {
    #[default]
    Ext4,
    Xfs,
}

impl FsType {
    /// An empty name means that the caller has no preference.
    pub(crate) fn parse(name: &str) -> Result<Option<Self>, Status> {
        let name = fs_type(name)?;
        Ok([Self::Ext4, Self::Xfs].into_iter().find(|known| Some(known.name()) == name))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Block,
    Mount { fs_type: Option<FsType>, flags: Vec<String> },
}

/// A capability that the driver supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Capability {
    pub(crate) access: Access,
    pub(crate) mode: Mode,
}

impl Capability {
    pub(crate) fn parse(capability: Option<&VolumeCapability>) -> Result<Self, Status> {
        let capability = capability.ok_or_else(|| missing("volume_capability"))?;
        let access = match capability.access_type.as_ref().ok_or_else(|| missing("volume_capability.access_type"))? {
            AccessType::Block(_) => Access::Block,
            AccessType::Mount(mount) => {
                Access::Mount { fs_type: FsType::parse(&mount.fs_type)?, flags: mount.mount_flags.clone() }
            }
        };
        let parsed = Self { access, mode: capability.access_mode.map_or(Mode::Unknown, |mode| mode.mode()) };
        let problem = match parsed.mode {
            Mode::Unknown => "is required",
            Mode::MultiNodeSingleWriter => "MULTI_NODE_SINGLE_WRITER is not supported",
            _ => return Ok(parsed),
        };
        Err(Status::invalid_argument(format!("volume_capability.access_mode {problem}")))
    }

    pub(crate) fn multi_node(&self) -> bool {
        matches!(self.mode, Mode::MultiNodeMultiWriter | Mode::MultiNodeReaderOnly)
    }

    /// A file system on several nodes is served over NFS.
    pub(crate) fn is_shared(&self) -> bool {
        self.multi_node() && self.access != Access::Block
    }

    pub(crate) fn read_only(&self) -> bool {
        matches!(self.mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly)
    }
}

pub(crate) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is required"))
}

pub(crate) fn required<'a>(field: &str, value: &'a str) -> Result<&'a str, Status> {
    if value.is_empty() { Err(missing(field)) } else { Ok(value) }
}
