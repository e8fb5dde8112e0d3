//! What a mover pod is doing, and why it is not running.

use ballast_mover::report::{Cause, Failure, Progress, read_outcome};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::{ListParams, LogParams};
use kube::{Api, ResourceExt as _};
use tokio::time::timeout;

use super::cluster::Cluster;
use super::pod::CONTAINER;
use crate::text::units::size;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Not running yet, or no longer heard from, and why.
    Blocked(String),
    Running,
    /// With the mover's result.
    Succeeded(serde_json::Value),
    /// The mover's process has ended.
    Failed(Failure),
}

pub(crate) fn state(pod: &Pod) -> State {
    let status = pod.status.clone().unwrap_or_default();
    let container = status.container_statuses.iter().flatten().find(|container| container.name == CONTAINER);
    let container = container.and_then(|container| container.state.clone()).unwrap_or_default();
    let words = |parts: [&Option<String>; 2]| {
        parts.into_iter().flatten().map(|part| part.trim()).collect::<Vec<_>>().join(": ")
    };
    if let Some(end) = container.terminated {
        return match end.message.as_deref().and_then(read_outcome) {
            Some(Ok(result)) if end.exit_code == 0 => State::Succeeded(result),
            Some(Err(failure)) => State::Failed(failure),
            // 128 is a container that could not start; higher codes are signals and lost nodes.
            _ if end.exit_code > 128 => {
                let why = words([&status.reason, &end.reason]);
                State::Failed(Failure::new(Cause::Interrupted, format!("killed with status {} ({why})", end.exit_code)))
            }
            _ => {
                let why = words([&end.reason, &end.message]);
                State::Failed(Failure::new(Cause::Other, format!("exit status {}: {why}", end.exit_code)))
            }
        };
    }
    if status.phase.as_deref() == Some("Failed") {
        return State::Failed(Failure::new(Cause::Interrupted, words([&status.reason, &status.message])));
    }
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or("its node");
    if pod.metadata.deletion_timestamp.is_some() {
        return State::Blocked(format!("it is being deleted, which {node} must confirm"));
    }
    let unmet =
        |kind: &str| status.conditions.iter().flatten().find(|each| each.type_ == kind && each.status != "True");
    if container.running.is_some() {
        return unmet("Ready").map_or(State::Running, |_| State::Blocked(format!("it is not ready on {node}")));
    }
    State::Blocked(match (container.waiting, unmet("PodScheduled")) {
        (Some(waiting), _) => words([&waiting.reason, &waiting.message]),
        (None, Some(condition)) => words([&condition.reason, &condition.message]),
        (None, None) => String::from("Pending"),
    })
}

/// The pod's latest progress. `None` if its log cannot be read, which must not stop a command.
pub(crate) async fn progress(cluster: &Cluster, pod: &Pod) -> Option<Progress> {
    let api: Api<Pod> = cluster.within(&pod.namespace()?);
    let container = Some(CONTAINER.to_owned());
    let params = LogParams { container, tail_lines: Some(5), limit_bytes: Some(1 << 16), ..LogParams::default() };
    Progress::last_in(&timeout(cluster.request_timeout, api.logs(&pod.name_any(), &params)).await.ok()?.ok()?)
}

/// The message of an object's latest warning. Failed mounts and failed provisioning appear only there.
pub(crate) async fn warning(cluster: &Cluster, object: &impl kube::Resource) -> Option<String> {
    let api: Api<Event> = cluster.within(&object.namespace()?);
    let params = ListParams::default().fields(&format!("involvedObject.uid={},type=Warning", object.uid()?)).limit(100);
    let events = timeout(cluster.request_timeout, api.list(&params)).await.ok()?.ok()?.items;
    events.into_iter().max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0))?.message
}

/// Such as `Copying: 42%, 1.2Gi of 2.9Gi, 310 of 1204 files`.
pub(crate) fn progress_line(progress: &Progress) -> String {
    let mut parts = Vec::new();
    let done = size(Some(progress.bytes));
    match (u128::from(progress.bytes) * 100).checked_div(u128::from(progress.total_bytes)) {
        Some(percent) => parts.push(format!("{}%, {done} of {}", percent.min(100), size(Some(progress.total_bytes)))),
        None => parts.push(done),
    }
    match (progress.files, progress.total_files) {
        (0, 0) => {}
        (files, 0) => parts.push(format!("{files} files")),
        (files, total) => parts.push(format!("{files} of {total} files")),
    }
    format!("{}: {}", progress.stage, parts.join(", "))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with_container(container: Value) -> State {
        let status = json!({"name": CONTAINER, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": container});
        state(&serde_json::from_value(json!({"status": {"containerStatuses": [status]}})).unwrap())
    }

    #[test]
    fn only_a_reported_result_is_a_success() {
        let ended =
            |code: i32, message: &str| with_container(json!({"terminated": {"exitCode": code, "message": message}}));
        let cause = |state| if let State::Failed(failure) = state { Some(failure.cause) } else { None };
        assert_eq!(ended(0, r#"{"Ok":7}"#), State::Succeeded(json!(7)));
        assert_eq!(cause(ended(0, "")), Some(Cause::Other));
        assert_eq!(cause(ended(137, r#"{"Ok":7}"#)), Some(Cause::Interrupted));
        assert_eq!(cause(ended(1, r#"{"Err":{"cause":"Full","message":""}}"#)), Some(Cause::Full));
    }

    #[test]
    fn a_blocked_pod_names_its_reason() {
        let waiting = with_container(json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}}));
        assert_eq!(waiting, State::Blocked(String::from("ErrImagePull: not found")));
        let condition =
            json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "taint"});
        let pod = serde_json::from_value(json!({"status": {"conditions": [condition]}})).unwrap();
        assert_eq!(state(&pod), State::Blocked(String::from("Unschedulable: taint")));
    }
}
