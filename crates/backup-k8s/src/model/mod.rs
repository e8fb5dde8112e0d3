//! Decisions, without I/O.

pub(crate) mod access;
pub(crate) mod claim;
pub(crate) mod latest;
pub(crate) mod metadata;
pub(crate) mod names;
pub(crate) mod origin;
pub(crate) mod populate;
pub(crate) mod revert;
pub(crate) mod schedule;
pub(crate) mod snapshots;

use ballast_api::k8s::backup::extended::VolumeBackup;
use jiff::Timestamp;
use kube::Resource;

pub(crate) const PENDING: &str = "Pending";
pub(crate) const RUNNING: &str = "Running";
pub(crate) const COMPLETED: &str = "Completed";
pub(crate) const FAILED: &str = "Failed";
pub(crate) const PURGING: &str = "Purging";
pub(crate) const UNAVAILABLE: &str = "Unavailable";

/// Settings of the controllers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// Ballast's namespace, which holds locations, volumes and Jobs.
    pub namespace: String,
    /// Image of the Jobs.
    pub image: String,
    /// Pull policy of that image.
    pub image_pull_policy: String,
    /// ServiceAccount of the Jobs, which need no access to the API.
    pub service_account: Option<String>,
    /// Name of this process in events.
    pub identity: String,
}

impl Options {
    /// The required settings; the others have defaults.
    pub fn new(namespace: &str, image: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            image: image.to_owned(),
            image_pull_policy: String::from("IfNotPresent"),
            service_account: None,
            identity: String::from("operator"),
        }
    }
}

pub(crate) fn is_finished(phase: &str) -> bool {
    matches!(phase, COMPLETED | FAILED)
}

pub(crate) fn phase_of(backup: &VolumeBackup) -> &str {
    backup.status.as_ref().map_or("", |status| &status.phase)
}

/// Whether the backup still has data to upload.
pub(crate) fn is_in_progress(backup: &VolumeBackup) -> bool {
    !is_finished(phase_of(backup)) && !is_purged(backup)
}

/// A purge that has begun continues even if `spec.purge` is cleared, because the data may be gone.
pub(crate) fn is_purged(backup: &VolumeBackup) -> bool {
    backup.spec.purge || phase_of(backup) == PURGING
}

/// The value of `spec.verify`, if the backup is complete and has not been verified for it yet.
pub(crate) fn pending_verification(backup: &VolumeBackup) -> Option<&str> {
    let served = backup.status.as_ref()?.verification.as_ref().map(|verification| verification.request.as_str());
    let request = backup.spec.verify.as_deref().filter(|request| !request.is_empty() && Some(*request) != served);
    request.filter(|_| phase_of(backup) == COMPLETED && !is_purged(backup))
}

pub(crate) fn created(object: &impl Resource) -> Timestamp {
    object.meta().creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default()
}

/// RFC 3339, to the second.
pub(crate) fn rfc3339(time: Timestamp) -> String {
    format!("{time:.0}")
}
