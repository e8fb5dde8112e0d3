//! The manifest of a mover pod. Doc comments on arguments are the `--help` text.

use ballast_kubeutil::decode::from_value;
use ballast_overview::kubernetes::{COMPONENT, PART_OF};
use clap::Args;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::error::Error;
use crate::values::object_name;

pub(super) const CONTAINER: &str = "mover";
/// Enough to read every file. The `baseline` Pod Security level allows it.
pub(crate) const READ: &[&str] = &["DAC_OVERRIDE"];
/// Enough to create every kind of file with any owner, mode and capability. Also within `baseline`.
pub(crate) const WRITE: &[&str] = &["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP"];

// A doc comment here would replace the commands' own in `--help`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct PodArgs {
    /// Ballast's image, for the pods that move the data [default: that of the operator, if it is installed]
    #[arg(long, value_name = "IMAGE")]
    pub(crate) image: Option<String>,
    /// Secret in the PVC's namespace for pulling the image
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub(crate) image_pull_secret: Option<String>,
    /// Run those pods on this node, and tolerate its NoSchedule taints
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub(crate) node: Option<String>,
    /// Run them privileged, which SELinux and trusted.* or security.* extended attributes require
    #[arg(long)]
    pub(crate) privileged: bool,
}

impl PodArgs {
    /// `--image`, or that of the only operator. `namespace` is Ballast's, if the user gave it.
    pub(crate) async fn find_image(&self, cluster: &Cluster, namespace: Option<&str>) -> Result<Option<String>, Error> {
        if self.image.is_some() {
            return Ok(self.image.clone());
        }
        let api = namespace.map_or_else(|| cluster.all(), |namespace| cluster.within(namespace));
        let operators = cluster.list(&api, &format!("{PART_OF},{COMPONENT}=operator"), |_| true).await?;
        let only = <[Deployment; 1]>::try_from(operators).ok();
        let containers = only.and_then(|[operator]| operator.spec.template.spec).map(|pod| pod.containers);
        Ok(containers
            .into_iter()
            .flatten()
            .find(|container| container.name == "operator")
            .and_then(|found| found.image))
    }
}

/// A claim in a mover pod.
pub(crate) struct Mount<'a> {
    pub(crate) claim: &'a str,
    /// Of the directory or the device.
    pub(crate) path: &'a str,
    pub(crate) block: bool,
    /// Also keeps the kubelet from changing the volume's group and SELinux labels.
    pub(crate) read_only: bool,
}

/// A pod that runs `ballast mover ARGS` once. The caller adds labels, an owner and any environment.
pub(crate) struct Mover<'a> {
    pub(crate) name: &'a str,
    pub(crate) image: &'a str,
    pub(crate) args: &'a [String],
    pub(crate) mounts: &'a [Mount<'a>],
    pub(crate) capabilities: &'a [&'a str],
    pub(crate) options: &'a PodArgs,
}

impl Mover<'_> {
    pub(crate) fn manifest(&self) -> Result<Pod, Error> {
        let (mut volumes, mut mounts, mut devices) = (Vec::new(), Vec::new(), Vec::new());
        for (index, mount) in self.mounts.iter().enumerate() {
            let (name, claim) =
                (format!("claim-{index}"), json!({"claimName": mount.claim, "readOnly": mount.read_only}));
            volumes.push(json!({"name": name, "persistentVolumeClaim": claim}));
            if mount.block {
                devices.push(json!({"name": name, "devicePath": mount.path}));
            } else {
                mounts.push(json!({"name": name, "mountPath": mount.path, "readOnly": mount.read_only}));
            }
        }
        let security = if self.options.privileged {
            json!({"privileged": true, "readOnlyRootFilesystem": true})
        } else {
            json!({
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"], "add": self.capabilities},
            })
        };
        // The kubelet would expand $(NAME).
        let args = self.args.iter().map(|arg| arg.replace('$', "$$"));
        let mut spec = json!({
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            // A mover can be killed at any moment.
            "terminationGracePeriodSeconds": 1,
            "securityContext": {"runAsUser": 0, "runAsGroup": 0, "seccompProfile": {"type": "RuntimeDefault"}},
            "imagePullSecrets": self.options.image_pull_secret.as_ref().map(|name| json!([{"name": name}])),
            "volumes": volumes,
            "containers": [{
                "name": CONTAINER,
                "image": self.image,
                "args": std::iter::once(String::from("mover")).chain(args).collect::<Value>(),
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "securityContext": security,
                "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"cpu": "2", "memory": "256Mi"}},
                "volumeMounts": mounts,
                "volumeDevices": devices,
            }],
        });
        if let Some(node) = &self.options.node {
            // With nodeName the scheduler would not bind a WaitForFirstConsumer claim.
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
            let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
            spec["affinity"] = json!({"nodeAffinity": required});
            spec["tolerations"] = json!([{"operator": "Exists", "effect": "NoSchedule"}]);
        }
        // A service mesh's proxy would keep the pod running for ever.
        let annotations = json!({"sidecar.istio.io/inject": "false", "linkerd.io/inject": "disabled"});
        Ok(from_value(json!({"metadata": {"name": self.name, "annotations": annotations}, "spec": spec}))?)
    }
}
