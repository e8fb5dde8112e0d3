//! Validated forms of the kubelet's requests.

use std::collections::HashMap;
use std::path::PathBuf;

use ballast_api::Frontend;
use ballast_api::k8s::class::csi::ENCRYPTED;
use ballast_api::k8s::labels::IQN_PREFIX;
use ballast_share::handle::{self, is_server_user};
use tonic::Status;

use super::error::Fault;
use super::mount_options::MountOptions;
use super::paths::KubeletDir;
use crate::attachment::{Attachment, Grant};
use crate::capability::{Access, Capability, FS_TYPE, FsType, required};
use crate::proto::volume_capability::access_mode::Mode;
use crate::proto::{NodePublishVolumeRequest, NodeStageVolumeRequest, VolumeCapability};

/// The CSI specification's limit for strings.
const MAX_ID_BYTES: usize = 128;
/// Fits into a pipe, so writing it cannot block.
const MAX_PASSPHRASE_BYTES: usize = 4096;

/// The name of a CStorVolume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VolumeId(String);

impl VolumeId {
    /// Accepts either handle of a shared volume.
    pub(super) fn parse(id: &str) -> Result<Self, Status> {
        let (id, _) = handle::split(id);
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        if required("volume_id", id)?.len() > MAX_ID_BYTES || id.starts_with('.') || !id.bytes().all(allowed) {
            let rule = format!("1 to {MAX_ID_BYTES} letters, digits, dots and hyphens");
            return Err(Status::not_found(format!("volume_id is not the name of a volume ({rule})")));
        }
        Ok(Self(id.to_owned()))
    }

    /// The volume that an IQN or NQN names.
    pub(super) fn from_target(name: &str) -> Option<Self> {
        Self::parse(name.strip_prefix(Frontend::of_name(name).prefix())?).ok()
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Derived from the name, so that a volume can be unstaged after its object is deleted.
    pub(super) fn iqn(&self) -> String {
        format!("{IQN_PREFIX}{}", self.0)
    }
}

/// A LUKS passphrase. It has no `Debug`, which keeps it out of logs.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Passphrase(String);

impl Passphrase {
    pub(super) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Clone)]
pub(super) struct Stage {
    pub volume: VolumeId,
    pub attachment: Attachment,
    pub path: PathBuf,
    /// `None` for raw block, where nothing is mounted at `path`.
    pub file_system: Option<FsType>,
    pub options: MountOptions,
    pub encrypted: bool,
    pub passphrase: Option<Passphrase>,
}

#[derive(Clone)]
pub(super) struct Publish {
    pub stage: Stage,
    pub target: PathBuf,
    pub read_only: bool,
    /// ReadWriteOncePod.
    pub exclusive: bool,
}

/// A request to mount a shared volume from its server.
#[derive(Clone)]
pub(super) struct Share {
    pub volume: VolumeId,
    pub grant: Grant,
    /// The staging path.
    pub path: PathBuf,
    pub options: MountOptions,
}

impl Share {
    /// The capability's access mode is only the first of the PersistentVolume's, so the grant decides.
    pub(super) fn new(
        volume_id: &str,
        grant: Grant,
        path: PathBuf,
        capability: Option<&VolumeCapability>,
    ) -> Result<Self, Status> {
        let Access::Mount { flags, .. } = Capability::parse(capability)?.access else {
            return Err(Fault::argument("volume_capability", "must be a mount, as the volume was published").into());
        };
        let options = MountOptions::parse(&flags)?.for_nfs_client()?.or_read_only(grant.read_only);
        Ok(Self { volume: VolumeId::parse(volume_id)?, grant, path, options })
    }
}

impl Stage {
    pub(super) fn parse(request: &NodeStageVolumeRequest, kubelet: &KubeletDir) -> Result<Self, Status> {
        let volume = VolumeId::parse(&request.volume_id)?;
        let capability = Capability::parse(request.volume_capability.as_ref())?;
        let path = kubelet.resolve("staging_target_path", &request.staging_target_path)?;
        Self::new(volume, path, &capability, &request.publish_context, &request.volume_context, &request.secrets)
    }

    fn new(
        volume: VolumeId,
        path: PathBuf,
        capability: &Capability,
        publish_context: &HashMap<String, String>,
        volume_context: &HashMap<String, String>,
        secrets: &HashMap<String, String>,
    ) -> Result<Self, Status> {
        let attachment = Attachment::from_context(publish_context)?;
        let target = attachment.protocol().qualify(volume.as_str());
        if attachment.target != target {
            return Err(Fault::argument("publish_context.iqn", format!("must be {target}")).into());
        }
        let (file_system, flags) = match &capability.access {
            Access::Block => (None, &[][..]),
            Access::Mount { fs_type, flags } => {
                let of_class = FsType::parse(volume_context.get(FS_TYPE).map_or("", String::as_str))?;
                (Some(fs_type.or(of_class).unwrap_or_default()), &flags[..])
            }
        };
        let options = MountOptions::parse(flags)?.or_read_only(capability.read_only() || attachment.read_only);
        let options = if is_server_user(&attachment.chap_user) { options.for_nfs_server(file_system) } else { options };
        let encrypted = volume_context.get(ENCRYPTED).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
        let passphrase = secrets.get("passphrase").filter(|text| !text.is_empty());
        if passphrase.is_some_and(|text| text.len() > MAX_PASSPHRASE_BYTES) {
            let problem = format!("must have at most {MAX_PASSPHRASE_BYTES} bytes");
            return Err(Fault::argument("secrets.passphrase", problem).into());
        }
        // A misspelt parameter must not put plaintext on the pools.
        if passphrase.is_some() && !encrypted {
            let problem = "is set, but the volume was created without the StorageClass parameter `encrypted`";
            return Err(Fault::argument("secrets.passphrase", problem).into());
        }
        let passphrase = passphrase.map(|text| Passphrase::new(text));
        Ok(Self { volume, attachment, path, file_system, options, encrypted, passphrase })
    }
}

/// The staging path and the target path.
pub(super) fn publish_paths(
    request: &NodePublishVolumeRequest,
    kubelet: &KubeletDir,
) -> Result<(PathBuf, PathBuf), Status> {
    let target = kubelet.resolve("target_path", &request.target_path)?;
    if request.staging_target_path.is_empty() {
        return Err(Status::failed_precondition("staging_target_path is required"));
    }
    let path = kubelet.resolve("staging_target_path", &request.staging_target_path)?;
    if target.starts_with(&path) || path.starts_with(&target) {
        return Err(Fault::argument("target_path", "must not overlap staging_target_path").into());
    }
    Ok((path, target))
}

impl Publish {
    pub(super) fn parse(request: &NodePublishVolumeRequest, kubelet: &KubeletDir) -> Result<Self, Status> {
        let volume = VolumeId::parse(&request.volume_id)?;
        let capability = Capability::parse(request.volume_capability.as_ref())?;
        let (path, target) = publish_paths(request, kubelet)?;
        let stage =
            Stage::new(volume, path, &capability, &request.publish_context, &request.volume_context, &request.secrets)?;
        let read_only = request.readonly || stage.options.is_read_only();
        Ok(Self { stage, target, read_only, exclusive: capability.mode == Mode::SingleNodeSingleWriter })
    }
}
