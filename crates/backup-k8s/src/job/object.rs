//! The Job for a task. A pure builder.

use k8s_openapi::api::batch::v1::Job;
use serde_json::json;

use super::{PERMANENT_FAILURE, Task, Work};
use crate::model::Options;

/// Selects all Jobs and their pods.
pub(crate) const SELECTOR: &str = "app=ballast-backup";
/// Labels: the [`Kind`], the uid of the VolumeBackup or VolumeRestore, and the CStorVolume.
pub(crate) const KIND: &str = "openebs.io/backup-task";
pub(crate) const OWNER: &str = "openebs.io/backup-owner";
pub(crate) const VOLUME: &str = "openebs.io/backup-volume";

const SECRET_DIR: &str = "/etc/ballast/location";
const TLS_DIR: &str = "/etc/ballast/tls";
const NOBODY: i64 = 65534;
const RETRIES: i32 = 4;
/// A failed purge starts again once Kubernetes has removed its Job.
const PURGE_RETRY_SECONDS: i32 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Backup,
    Restore,
    Purge,
}

impl Kind {
    pub(crate) fn of(work: &Work) -> Self {
        match work {
            Work::Backup { .. } => Self::Backup,
            Work::Restore { .. } => Self::Restore,
            Work::Purge => Self::Purge,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Purge => "purge",
        }
    }

    pub(crate) fn job_name(self, owner: &str) -> String {
        format!("{}-{owner}", self.as_str())
    }
}

pub(crate) struct NewJob<'a> {
    pub(crate) task: Task,
    /// A uid. An owner reference cannot cross namespaces.
    pub(crate) owner: &'a str,
    pub(crate) volume: &'a str,
    pub(crate) secret: &'a str,
    /// Whether to mount the certificate of the volume's target, which opens no other volume.
    pub(crate) tls: bool,
}

impl NewJob<'_> {
    pub(crate) fn build(&self, options: &Options) -> serde_json::Result<Job> {
        let kind = Kind::of(&self.task.work);
        let labels = json!({
            "app": "ballast-backup",
            "app.kubernetes.io/managed-by": "ballast-operator",
            KIND: kind.as_str(),
            OWNER: self.owner,
            VOLUME: self.volume,
        });
        let mut volumes = vec![json!({"name": "location", "secret": {"secretName": self.secret}})];
        let mut mounts = vec![json!({"name": "location", "mountPath": SECRET_DIR, "readOnly": true})];
        let mut environment = Vec::new();
        if self.tls {
            volumes.push(json!({"name": "tls", "secret": {"secretName": format!("{}-target-tls", self.volume)}}));
            mounts.push(json!({"name": "tls", "mountPath": TLS_DIR, "readOnly": true}));
            environment.push(json!({"name": "BALLAST_TLS_DIR", "value": TLS_DIR}));
        }
        // The kubelet expands $(NAME) in arguments, and $$ to $.
        let task = serde_json::to_string(&self.task)?.replace('$', "$$");
        let container = json!({
            "name": kind.as_str(),
            "image": options.image,
            "imagePullPolicy": options.image_pull_policy,
            "args": ["backup-job", "--secret-dir", SECRET_DIR, "--task", task],
            "env": environment,
            "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "1Gi"}},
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
            "serviceAccountName": options.service_account,
            "containers": [container],
            "volumes": volumes,
        });
        // With a failure policy, Kubernetes replaces a pod only after it has terminated.
        let rules = json!([
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [PERMANENT_FAILURE]}},
        ]);
        serde_json::from_value(json!({
            "metadata": {"name": kind.job_name(self.owner), "namespace": options.namespace, "labels": labels},
            "spec": {
                "backoffLimit": RETRIES,
                "podFailurePolicy": {"rules": rules},
                "ttlSecondsAfterFinished": (kind == Kind::Purge).then_some(PURGE_RETRY_SECONDS),
                "template": {"metadata": {"labels": labels}, "spec": pod},
            },
        }))
    }
}
