//! What the controller records on a CStorVolume, and the handles that refer to it.

use std::collections::BTreeMap;

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::class::csi::is_object_name;
use ballast_api::k8s::conditions::has_cause;
use ballast_api::k8s::labels::{REVERT_WRITING, REVERTING};
use ballast_api::k8s::records::{Record, SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::{CStorVolume, quantity};
use ballast_api::{Cause, SnapshotId, VolumeId};
use data_encoding::HEXLOWER;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tonic::Status;

pub(super) use ballast_api::k8s::attachments::{Publication, Published};

/// The CSI specification's limit for names.
const MAX_NAME: usize = 128;

/// The volume's snapshots by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Snapshots(pub(super) BTreeMap<String, SnapshotRecord>);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SnapshotRecord {
    pub(super) id: SnapshotId,
    pub(super) state: SnapshotState,
    /// The past second that it shows, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) second: Option<u64>,
    /// The snapshot's name is then the group's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) group: Option<Membership>,
    /// It is being deleted because its creation failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) discarded: bool,
}

impl SnapshotRecord {
    pub(super) fn creating(id: SnapshotId) -> Self {
        Self { id, state: SnapshotState::Creating, second: None, group: None, discarded: false }
    }

    pub(super) fn taken(&self) -> Option<Taken> {
        if let SnapshotState::Ready(taken) = self.state { Some(taken) } else { None }
    }
}

/// The same on all members of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    pub(super) attempt: uuid::Uuid,
    pub(super) size: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum SnapshotState {
    Creating,
    Ready(Taken),
    Deleting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Taken {
    pub(super) bytes: i64,
    pub(super) unix_ms: i64,
    /// Whether any pod had been given the volume by then.
    pub(super) used: bool,
}

impl Record for Snapshots {
    const KEY: &'static str = "openebs.io/snapshots";
}

/// The annotation of a volume that nodes open with LUKS.
pub(super) const LUKS: &str = "openebs.io/encrypted";

/// Prefix of the temporary snapshot behind a PVC clone; the clone's name follows.
pub(super) const CLONE_PREFIX: &str = "clone/";

pub(super) fn read<R: Record>(volume: &CStorVolume) -> Result<Option<R>, Status> {
    R::read(volume).map_err(|error| Status::internal(error.to_string()))
}

pub(super) fn read_or_empty<R: Record + Default>(volume: &CStorVolume) -> Result<R, Status> {
    Ok(read(volume)?.unwrap_or_default())
}

/// Whether the volume still exists from the caller's point of view.
pub(super) fn is_live(volume: &CStorVolume) -> bool {
    volume.metadata.deletion_timestamp.is_none() && !is_set(volume, SNAPSHOTS_ONLY)
}

/// Refuses a volume that holds only part of a backup.
pub(super) fn check_restored(volume: &CStorVolume) -> Result<(), Status> {
    if volume.annotations().contains_key(RESTORING) {
        let name = volume.name_any();
        let message = format!("volume {name} awaits the end of its VolumeRestore or the promotion of its standby");
        return Err(Status::failed_precondition(message));
    }
    Ok(())
}

/// Refuses a volume that no further node may use.
pub(super) fn check_attachable(volume: &CStorVolume) -> Result<(), Status> {
    let name = volume.name_any();
    if !is_live(volume) {
        return Err(Status::not_found(format!("volume {name:?} does not exist")));
    }
    check_restored(volume)?;
    let abandoned = volume.status.as_ref().filter(|status| has_cause(&status.conditions, Cause::RevertAbandoned));
    match (volume.annotations().get(REVERTING), abandoned) {
        (Some(_), Some(status)) => Err(Status::aborted(format!("volume {name} is not served: {}", status.message))),
        (Some(revert), None) => {
            Err(Status::aborted(format!("volume {name} is held by VolumeRevert {revert} until that completes")))
        }
        (None, _) => Ok(()),
    }
}

/// Refuses a volume whose present content is incomplete.
pub(super) fn check_present(volume: &CStorVolume) -> Result<(), Status> {
    if volume.annotations().contains_key(REVERT_WRITING) {
        return Err(Status::aborted(format!("a VolumeRevert is writing to volume {}", volume.name_any())));
    }
    check_restored(volume)
}

pub(super) fn is_formed(volume: &CStorVolume) -> bool {
    volume.status.as_ref().is_some_and(|status| status.formed)
}

pub(super) fn volume_id(volume: &CStorVolume) -> Result<VolumeId, Status> {
    let id = ballast_api::k8s::records::volume_id(volume);
    id.ok_or_else(|| Status::internal(format!("CStorVolume {} has no valid uid", volume.name_any())))
}

/// 0, which CSI defines as unknown, if the quantity is empty or malformed.
pub(super) fn bytes(capacity: &str) -> i64 {
    quantity::parse_bytes(capacity).ok().and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(0)
}

pub(super) fn check_name(name: &str) -> Result<&str, Status> {
    if name.is_empty() || name.len() > MAX_NAME {
        return Err(Status::invalid_argument(format!("name must have 1 to {MAX_NAME} bytes")));
    }
    Ok(name)
}

pub(super) fn check_snapshot_name(name: &str) -> Result<&str, Status> {
    if name.starts_with(CLONE_PREFIX) {
        return Err(Status::invalid_argument(format!("name must not start with {CLONE_PREFIX}")));
    }
    check_name(name)
}

/// The requested name if `<name>-target` is a valid DNS label, otherwise a digest of it.
pub(super) fn volume_handle(name: &str) -> String {
    if name.len() <= 56 && is_object_name(name) && name.starts_with(char::is_alphabetic) && !name.contains('.') {
        return name.to_owned();
    }
    format!("csi-{}", HEXLOWER.encode(&Sha256::digest(name)[..16]))
}

/// Splits `<volume>@<snapshot>`. Temporary snapshots have no handle.
pub(super) fn split_snapshot_handle(handle: &str) -> Option<(&str, &str)> {
    handle.split_once('@').filter(|(_, name)| !name.starts_with(CLONE_PREFIX))
}
