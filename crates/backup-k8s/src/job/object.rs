//! The Job for a task. A pure builder.

use std::time::Duration;

use ballast_api::k8s::backup::extended::{VolumeBackupLocation, VolumeBackupLocationSpec};
use ballast_api::k8s::config::VolumeSettings;
use ballast_kubeutil::decode::from_value;
use k8s_openapi::api::batch::v1::Job;
use kube::{Resource as _, ResourceExt as _};
use serde::ser::Error as _;
use serde_json::json;

use super::{Action, Order, PERMANENT_FAILURE};
use crate::model::Options;
use crate::services::claim_url::{ClaimUrl, MOUNT};

/// Selects all Jobs and their pods.
pub(crate) const SELECTOR: &str = "app=ballast-backup";
/// Labels: the [`Kind`], the uid and namespace of the object that it serves, and the CStorVolume.
pub(crate) const KIND: &str = "openebs.io/backup-task";
pub(crate) const OWNER: &str = "openebs.io/backup-owner";
pub(crate) const NAMESPACE: &str = "openebs.io/backup-namespace";
/// The operator reads it too: it moves no replica of a volume that has an unfinished Job.
pub(crate) const VOLUME: &str = "openebs.io/backup-volume";
/// Annotation on a verification: the value of `spec.verify` that it serves.
pub(crate) const REQUEST: &str = "openebs.io/verify";

/// Azure's webhook gives a workload identity only to pods with this label.
const AZURE_IDENTITY: &str = "azure.workload.identity/use";

const SECRET_DIR: &str = "/etc/ballast/location";
const TLS_DIR: &str = "/etc/ballast/tls";
const NOBODY: i64 = 65534;
const RETRIES: i32 = 4;
/// A last resort, which leaves time for the first backup of a large volume.
const DEADLINE_SECONDS: i64 = 7 * 24 * 3600;
/// A failed purge starts again once Kubernetes has removed its Job.
const PURGE_RETRY_SECONDS: i32 = 300;
/// How long a listing may take, and how long its result then waits to be collected.
pub(crate) const LIST_DEADLINE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Backup,
    Restore,
    Purge,
    List,
    Verify,
    Revert,
    /// Never a Job; see [`super::worker`].
    Worker,
}

impl Kind {
    pub(crate) fn of(action: &Action) -> Self {
        match action {
            Action::Backup { .. } => Self::Backup,
            Action::Restore { .. } => Self::Restore,
            Action::Purge | Action::Expire { .. } => Self::Purge,
            Action::List { .. } => Self::List,
            Action::Verify => Self::Verify,
            Action::Revert { .. } | Action::Undo { .. } => Self::Revert,
            Action::Ship { .. } | Action::Follow { .. } | Action::Promote { .. } => Self::Worker,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Purge => "purge",
            Self::List => "list",
            Self::Verify => "verify",
            Self::Revert => "revert",
            Self::Worker => "worker",
        }
    }

    pub(crate) fn job_name(self, owner: &str) -> String {
        format!("{}-{owner}", self.as_str())
    }
}

pub(crate) struct NewJob<'a> {
    pub(crate) location: Option<&'a VolumeBackupLocationSpec>,
    /// Places the pod like the volume's target, unless the location says otherwise.
    pub(crate) target: Option<&'a VolumeSettings>,
    /// The backup's name in the location.
    pub(crate) name: &'a str,
    pub(crate) action: Action,
    /// A uid. An owner reference cannot cross namespaces.
    pub(crate) owner: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) volume: &'a str,
    /// Whether to mount the certificate of the volume's target, which opens no other volume.
    pub(crate) tls: bool,
}

impl NewJob<'_> {
    pub(crate) fn build(&self, options: &Options) -> serde_json::Result<Job> {
        let kind = Kind::of(&self.action);
        let settings = self.location.and_then(|location| location.job.clone()).unwrap_or_default();
        let mut labels = json!({
            "app": "ballast-backup",
            "app.kubernetes.io/managed-by": "ballast-operator",
            KIND: kind.as_str(),
            OWNER: self.owner,
            NAMESPACE: self.namespace,
            VOLUME: self.volume,
        });
        let (mut volumes, mut mounts, mut environment) = (Vec::new(), Vec::new(), Vec::new());
        let mut security = None;
        if let Some(location) = self.location {
            volumes.push(match location.secret_name.as_str() {
                "" => json!({"name": "location", "emptyDir": {}}),
                secret => json!({"name": "location", "secret": {"secretName": secret}}),
            });
            mounts.push(json!({"name": "location", "mountPath": SECRET_DIR, "readOnly": true}));
            if let Some(url) = ClaimUrl::parse(&location.url).map_err(serde_json::Error::custom)? {
                volumes.push(json!({"name": "repository", "persistentVolumeClaim": {"claimName": url.claim}}));
                mounts.push(json!({"name": "repository", "mountPath": MOUNT}));
                // A new file system belongs to root. containerd refuses a sandbox with a group but no user.
                security = Some(json!({
                    "runAsUser": NOBODY, "runAsGroup": NOBODY,
                    "fsGroup": NOBODY, "fsGroupChangePolicy": "OnRootMismatch",
                }));
            }
        }
        let role = self.location.and_then(|location| location.role.as_ref());
        if role.is_some() && self.location.is_some_and(|location| location.url.starts_with("az://")) {
            labels[AZURE_IDENTITY] = json!("true");
        }
        let account = role.map(|role| &role.service_account_name).or(options.service_account.as_ref());
        if self.tls {
            volumes.push(json!({"name": "tls", "secret": {"secretName": format!("{}-target-tls", self.volume)}}));
            mounts.push(json!({"name": "tls", "mountPath": TLS_DIR, "readOnly": true}));
            environment.push(json!({"name": "BALLAST_TLS_DIR", "value": TLS_DIR}));
        }
        // The kubelet expands $(NAME) in arguments, and $$ to $.
        let order =
            Order { address: self.location.map(Into::into), name: self.name.to_owned(), action: self.action.clone() };
        let task = serde_json::to_string(&order)?.replace('$', "$$");
        let resources = json!({"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "1Gi"}});
        let container = json!({
            "name": kind.as_str(),
            "image": options.image,
            "imagePullPolicy": options.image_pull_policy,
            "args": ["backup-job", "--secret-dir", SECRET_DIR, "--task", task],
            "env": environment,
            "resources": settings.resources.map_or(resources, |given| json!(given)),
            "securityContext": {
                "runAsUser": NOBODY,
                "runAsNonRoot": true,
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "volumeMounts": mounts,
        });
        let pod = json!({
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "serviceAccountName": account,
            "securityContext": security,
            "tolerations": settings.tolerations.as_ref().or(self.target.map(|target| &target.tolerations)),
            "nodeSelector": settings.node_selector.as_ref().or(self.target.map(|target| &target.node_selector)),
            "containers": [container],
            "volumes": volumes,
        });
        // With a failure policy, Kubernetes replaces a pod only after it has terminated.
        let rules = json!([
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [PERMANENT_FAILURE]}},
        ]);
        from_value(json!({
            "metadata": {"name": kind.job_name(self.owner), "namespace": options.namespace, "labels": labels},
            "spec": {
                "backoffLimit": RETRIES,
                "activeDeadlineSeconds": settings.active_deadline_seconds.unwrap_or(DEADLINE_SECONDS),
                "podFailurePolicy": {"rules": rules},
                "ttlSecondsAfterFinished": (kind == Kind::Purge).then_some(PURGE_RETRY_SECONDS),
                "template": {"metadata": {"labels": labels}, "spec": pod},
            },
        }))
    }
}

/// The Job that lists a location on a PVC. It belongs to the location, so the sweeper and the queues ignore it.
pub(crate) fn list(
    location: &VolumeBackupLocation,
    prefix: Option<String>,
    options: &Options,
) -> serde_json::Result<Job> {
    let new = NewJob {
        location: Some(&location.spec),
        target: None,
        name: "",
        action: Action::List { prefix },
        owner: &location.uid().unwrap_or_default(),
        namespace: &options.namespace,
        volume: "",
        tls: false,
    };
    let mut job = new.build(options)?;
    job.labels_mut().retain(|key, _| key != OWNER && key != VOLUME);
    job.owner_references_mut().extend(location.owner_ref(&()));
    let spec = job.spec.get_or_insert_default();
    spec.backoff_limit = Some(0);
    spec.active_deadline_seconds = Some(LIST_DEADLINE.as_secs() as i64);
    spec.ttl_seconds_after_finished = Some(LIST_DEADLINE.as_secs() as i32);
    Ok(job)
}
