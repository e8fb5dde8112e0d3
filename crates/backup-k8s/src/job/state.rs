//! What Jobs and their pods say, and which may start or must go. Pure functions.

use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::{ContainerState, Pod};
use kube::ResourceExt as _;

use super::PROGRESS;
use super::object::{KIND, Kind, VOLUME};
use crate::model::created;

/// The most restores that run at a time, and also the most backups and purges.
const AT_A_TIME: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// With what hinders it, if anything.
    Active(String),
    /// None of its pods can still be running.
    Succeeded,
    Failed(String),
}

fn condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == type_ && condition.status == "True")
}

pub(crate) fn has_failed(job: &Job) -> bool {
    condition(job, "Failed").is_some()
}

pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

fn container(pod: &Pod) -> Option<&ContainerState> {
    pod.status.as_ref()?.container_statuses.as_ref()?.first()?.state.as_ref()
}

fn error(pod: &Pod) -> Option<String> {
    let end = container(pod)?.terminated.as_ref().filter(|end| end.exit_code != 0)?;
    let message = end.message.as_deref().map(str::trim).filter(|message| !message.is_empty());
    let reason = || format!("{} (exit code {})", end.reason.as_deref().unwrap_or("Error"), end.exit_code);
    Some(message.map_or_else(reason, str::to_owned))
}

/// Why a pod has not started.
fn hindrance(pod: &Pod) -> Option<String> {
    let unscheduled = || {
        let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
        conditions.find(|condition| condition.type_ == "PodScheduled" && condition.status == "False")?.message.clone()
    };
    let reason = container(pod).and_then(|state| state.waiting.as_ref()?.reason.clone()).or_else(unscheduled)?;
    Some(format!("pod {} has not started: {reason}", pod.name_any()))
}

pub(crate) fn state(job: &Job, pods: &[Pod]) -> State {
    let mut newest_first: Vec<&Pod> = pods.iter().collect();
    newest_first.sort_by_key(|pod| std::cmp::Reverse(created(*pod)));
    let last_error = newest_first.iter().find_map(|pod| error(pod));
    if let Some(failed) = condition(job, "Failed") {
        let message = last_error.or_else(|| failed.message.clone());
        return State::Failed(message.unwrap_or_else(|| format!("Job {} failed", job.name_any())));
    }
    let alive = newest_first.iter().find(|pod| !matches!(phase(pod), "Succeeded" | "Failed"));
    match (condition(job, "Complete"), alive) {
        (Some(_), None) => State::Succeeded,
        (Some(_), Some(pod)) => State::Active(format!("waiting for pod {} to terminate", pod.name_any())),
        (None, _) => {
            let retrying = || last_error.map(|error| format!("retrying after an error: {error}"));
            State::Active(alive.and_then(|pod| hindrance(pod)).or_else(retrying).unwrap_or_default())
        }
    }
}

/// The last percentage in the end of a pod's log.
pub(crate) fn percent(log: &str) -> Option<i64> {
    let parse = |line: &str| line.strip_prefix(PROGRESS)?.strip_suffix('%')?.parse::<u8>().ok();
    log.lines().rev().find_map(parse).map(|percent| i64::from(percent.min(100)))
}

/// Why a new Job must wait, given all that exist.
pub(crate) fn queued(kind: Kind, volume: &str, jobs: &[Job]) -> Option<String> {
    let has = |job: &Job, key: &str, value: &str| job.labels().get(key).is_some_and(|found| found == value);
    let active = || jobs.iter().filter(|job| !has_failed(job) && condition(job, "Complete").is_none());
    if let Some(job) = active().find(|job| has(job, VOLUME, volume)) {
        return Some(format!("waiting for Job {} of the same volume", job.name_any()));
    }
    let rivals = active().filter(|job| has(job, KIND, Kind::Restore.as_str()) == (kind == Kind::Restore));
    (rivals.count() >= AT_A_TIME).then(|| format!("queued: {AT_A_TIME} Jobs are running"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn job(kind: &str, volume: &str, condition: &str) -> Job {
        let status = json!({"conditions": [{"type": condition, "status": "True", "message": "limit reached"}]});
        from_value(json!({"metadata": {"name": "j", "labels": {KIND: kind, VOLUME: volume}}, "status": status}))
            .unwrap()
    }

    fn pod(phase: &str, state: Value) -> Pod {
        let container =
            json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        from_value(json!({"metadata": {"name": "p"}, "status": {"phase": phase, "containerStatuses": [container]}}))
            .unwrap()
    }

    #[test]
    fn a_job_has_succeeded_only_when_no_pod_can_write() {
        let (complete, done) =
            (job("restore", "v", "Complete"), pod("Succeeded", json!({"terminated": {"exitCode": 0}})));
        assert!(matches!(state(&complete, &[done.clone(), pod("Unknown", json!({}))]), State::Active(_)));
        assert_eq!(state(&complete, &[done]), State::Succeeded);
    }

    #[test]
    fn the_pod_explains_a_failure() {
        let failed = [pod("Failed", json!({"terminated": {"exitCode": 3, "message": "object x is missing\n"}}))];
        assert_eq!(state(&job("backup", "v", "Failed"), &failed), State::Failed("object x is missing".into()));
        assert_eq!(state(&job("backup", "v", "Failed"), &[]), State::Failed("limit reached".into()));
        let waiting = [pod("Pending", json!({"waiting": {"reason": "ErrImagePull"}}))];
        assert_eq!(
            state(&job("backup", "v", ""), &waiting),
            State::Active("pod p has not started: ErrImagePull".into())
        );
        assert_eq!(percent("progress: 7%\nprogress: 9%\nWARN slow\nprogress: 1"), Some(9));
    }

    #[test]
    fn backups_queue_but_do_not_delay_restores() {
        let mut jobs = ["a", "b", "c"].map(|volume| job("backup", volume, "")).to_vec();
        jobs.push(job("backup", "d", "Failed"));
        assert!(queued(Kind::Purge, "a", &jobs).is_some());
        assert_eq!(queued(Kind::Backup, "d", &jobs), None);
        jobs.push(job("purge", "e", ""));
        assert!(queued(Kind::Backup, "d", &jobs).is_some());
        assert_eq!(queued(Kind::Restore, "f", &jobs), None);
    }
}
