//! Finds out why Kubernetes does not run the pod of a pool or target.
//!
//! The operator itself sees only a refused connection. The cause is in the Deployment's
//! ReplicaFailure condition if the pod could not be created, and otherwise in the pod's status.

use ballast_api::Cause;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::Api;
use kube::api::ListParams;

use crate::context::Context;

/// Characters of a quoted message. With its surroundings it must fit the 1,024 bytes of an event.
const MAX_QUOTED: usize = 600;

/// Why a pod does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacle {
    pub(crate) cause: Cause,
    /// Starts with "its", and has no final period.
    pub(crate) message: String,
}

impl Obstacle {
    fn quoting(cause: Cause, summary: &str, message: Option<&str>) -> Self {
        // In a status, backticks mark the commands to run.
        let quoted: String = message.unwrap_or_default().replace('`', "'").chars().take(MAX_QUOTED).collect();
        let message = match quoted.trim().trim_end_matches('.') {
            "" => summary.to_owned(),
            quoted => format!("{summary}: {quoted}"),
        };
        Self { cause, message }
    }
}

/// Selects a Deployment's pods from the API server's cache, which may be slightly stale. A consistent list
/// can read every pod of the namespace from etcd.
pub(crate) fn selected_by(deployment: &Deployment) -> ListParams {
    let labels = deployment.spec.selector.match_labels.iter().flatten();
    let selector: Vec<String> = labels.map(|(key, value)| format!("{key}={value}")).collect();
    ListParams::default().labels(&selector.join(",")).match_any()
}

/// The obstacle to one of the pods of this Deployment. It may list pods, so call it only for a
/// process that is known to be missing.
pub(crate) async fn obstacle(deployment: &str, context: &Context) -> Option<Obstacle> {
    let deployment = context.unpacked(&context.deployments, deployment)?;
    let selected = selected_by(&deployment);
    if let Some(first) = refusal(&deployment) {
        let message = latest_refusal(&selected, context).await.unwrap_or(first);
        return Some(Obstacle::quoting(Cause::PodRefused, "its pod cannot be created", Some(&message)));
    }
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &context.options.namespace);
    match pods.list(&selected).await {
        Ok(pods) => pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).find_map(of_pod),
        Err(error) => {
            tracing::warn!(deployment = deployment.metadata.name, %error, "cannot list the pods");
            None
        }
    }
}

/// The obstacle to a Deployment's second pod, while another one serves.
pub(crate) async fn standby_obstacle(deployment: &str, context: &Context) -> Option<Obstacle> {
    let cached = context.unpacked(&context.deployments, deployment)?;
    let (wanted, ready) = (cached.spec.replicas?, cached.status.as_ref()?.ready_replicas.unwrap_or(0));
    if wanted > 1 && ready < wanted { obstacle(deployment, context).await } else { None }
}

/// The obstacle to the pod that is to replace a Deployment's only one.
pub(crate) async fn replacement_obstacle(deployment: &str, context: &Context) -> Option<Obstacle> {
    let cached = context.unpacked(&context.deployments, deployment)?;
    let is_waiting = cached.spec.replicas? == 1 && cached.status.as_ref()?.unavailable_replicas? > 0;
    if is_waiting { obstacle(deployment, context).await } else { None }
}

fn refusal(deployment: &Deployment) -> Option<String> {
    let failure = deployment.status.as_ref()?.conditions.iter().flatten().find(|condition| {
        condition.type_.as_deref() == Some("ReplicaFailure")
            && condition.status.as_deref() == Some("True")
            && condition.reason.as_deref() == Some("FailedCreate")
    })?;
    Some(failure.message.clone().unwrap_or_default())
}

/// A Deployment keeps the message of its first refusal, even after a restart that fails for another
/// reason. Its newest ReplicaSet has the later one. `None` also if ReplicaSets cannot be listed.
async fn latest_refusal(selected: &ListParams, context: &Context) -> Option<String> {
    let sets: Api<ReplicaSet> = Api::namespaced(context.client.clone(), &context.options.namespace);
    let sets =
        sets.list(selected).await.inspect_err(|error| tracing::debug!(%error, "cannot list ReplicaSets")).ok()?;
    let conditions = sets.into_iter().filter_map(|set| set.status?.conditions).flatten();
    let refusals = conditions.filter(|condition| condition.reason.as_deref() == Some("FailedCreate"));
    refusals.max_by_key(|condition| condition.last_transition_time.clone())?.message
}

fn of_pod(pod: &Pod) -> Option<Obstacle> {
    // An evicted pod stays listed beside its replacement.
    let status =
        pod.status.as_ref().filter(|status| !matches!(status.phase.as_deref(), Some("Failed" | "Succeeded")))?;
    let mut conditions = status.conditions.iter().flatten();
    if let Some(condition) = conditions.find(|found| found.type_ == "PodScheduled" && found.status == "False") {
        let message = condition.message.as_deref();
        return Some(Obstacle::quoting(Cause::PodUnschedulable, "its pod cannot be scheduled", message));
    }
    // An admission webhook may have added init containers.
    status.init_container_statuses.iter().chain(&status.container_statuses).flatten().find_map(of_container)
}

/// The reasons are those of the kubelet's `images` and `kuberuntime` packages.
fn of_container(container: &ContainerStatus) -> Option<Obstacle> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let message = waiting.message.as_deref();
    Some(match waiting.reason.as_deref()? {
        "ContainerCreating" | "PodInitializing" => return None,
        "ErrImagePull"
        | "ImagePullBackOff"
        | "ErrImageNeverPull"
        | "InvalidImageName"
        | "ImageInspectError"
        | "RegistryUnavailable"
        | "SignatureValidationFailed" => {
            let summary = format!("its pod cannot pull the image {}", container.image);
            Obstacle::quoting(Cause::ImageUnavailable, &summary, message)
        }
        "CrashLoopBackOff" => {
            let last = container.last_state.as_ref().and_then(|state| state.terminated.as_ref());
            let exit =
                last.map(|last| format!("{}, exit code {}", last.reason.as_deref().unwrap_or("Error"), last.exit_code));
            Obstacle::quoting(Cause::ContainerFailing, "its container keeps exiting", exit.as_deref())
        }
        reason => Obstacle::quoting(Cause::ContainerFailing, "its container cannot start", message.or(Some(reason))),
    })
}
