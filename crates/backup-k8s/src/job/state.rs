//! What Jobs, workers and their pods say, and which may start or must go. Pure functions.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::{ContainerState, Pod};
use kube::ResourceExt as _;

use super::object::{KIND, Kind, NAMESPACE, VOLUME};
use super::worker::DIGEST;
use super::{PROGRESS, Report, SHIPPED};
use crate::model::created;

/// The most Jobs that run at a time in each queue: restores, reverts, verifications, and backups with purges.
const AT_A_TIME: usize = 4;
/// If a queue has not moved for this long, a namespace without a Job in it may exceed the limit.
const OVERTAKE_AFTER: SignedDuration = SignedDuration::from_mins(5);
const MAX_WITH_OVERTAKING: usize = 2 * AT_A_TIME;
/// A Job that is older than this and has no running pod does not count against the limit.
const START_GRACE: SignedDuration = SignedDuration::from_mins(2);
/// A Job fails if a pod has not started in this time.
const START_DEADLINE: SignedDuration = SignedDuration::from_mins(30);
/// A pod that outlasts its grace period by this much is taken to be on a dead node.
const STOP_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);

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

fn error(state: &ContainerState) -> Option<String> {
    let end = state.terminated.as_ref().filter(|end| end.exit_code != 0)?;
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

pub(crate) fn state(job: &Job, pods: &[Pod], now: Timestamp) -> State {
    let mut newest_first: Vec<&Pod> = pods.iter().collect();
    newest_first.sort_by_key(|pod| std::cmp::Reverse(created(*pod)));
    let last_error = newest_first.iter().find_map(|pod| error(container(pod)?));
    if let Some(failed) = condition(job, "Failed") {
        let message = last_error.or_else(|| failed.message.clone());
        return State::Failed(message.unwrap_or_else(|| format!("Job {} failed", job.name_any())));
    }
    let alive = newest_first.iter().find(|pod| !matches!(phase(pod), "Succeeded" | "Failed"));
    match (condition(job, "Complete"), alive) {
        (Some(_), None) => State::Succeeded,
        (Some(_), Some(pod)) => State::Active(format!("waiting for pod {} to terminate", pod.name_any())),
        (None, Some(pod)) if phase(pod) == "Pending" && now.duration_since(created(*pod)) > START_DEADLINE => {
            State::Failed(hindrance(pod).unwrap_or_else(|| format!("pod {} has not started", pod.name_any())))
        }
        (None, _) => {
            let retrying = || last_error.map(|error| format!("retrying after an error: {error}"));
            State::Active(alive.and_then(|pod| hindrance(pod)).or_else(retrying).unwrap_or_default())
        }
    }
}

/// The report of the pod that succeeded, unless that has been removed.
pub(crate) fn report(pods: &[Pod]) -> Option<Report> {
    let message = |pod| container(pod)?.terminated.as_ref().filter(|end| end.exit_code == 0)?.message.as_deref();
    serde_json::from_str(pods.iter().find_map(message)?).ok()
}

/// The last percentage in the end of a pod's log.
pub(crate) fn percent(log: &str) -> Option<i64> {
    let parse = |line: &str| line.strip_prefix(PROGRESS)?.strip_suffix('%')?.parse::<u8>().ok();
    log.lines().rev().find_map(parse).map(|percent| i64::from(percent.min(100)))
}

/// The last report in the end of a shipper's log.
pub(crate) fn shipped(log: &str) -> Option<ballast_standby::Report> {
    log.lines().rev().find_map(|line| serde_json::from_str(line.strip_prefix(SHIPPED)?).ok())
}

/// Whether to stop waiting for a worker's pod. The pools fence one that still runs.
pub(crate) fn has_stopped(pod: &Pod, now: Timestamp) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
        || pod.metadata.deletion_timestamp.as_ref().is_some_and(|due| now.duration_since(due.0) > STOP_TIMEOUT)
}

/// Why a worker's current order is not being carried out.
pub(crate) fn worker_problem(worker: &Deployment, pods: &[Pod]) -> Option<String> {
    let is_current = |pod: &&Pod| {
        pod.metadata.deletion_timestamp.is_none() && pod.annotations().get(DIGEST) == worker.annotations().get(DIGEST)
    };
    let Some(pod) = pods.iter().filter(is_current).max_by_key(|pod| created(*pod)) else {
        let mut conditions = worker.status.as_ref()?.conditions.iter().flatten();
        let refusal = conditions.find(|condition| condition.type_.as_deref() == Some("ReplicaFailure"))?;
        return Some(format!("Deployment {} has no pod: {}", worker.name_any(), refusal.message.as_ref()?));
    };
    if container(pod).is_some_and(|state| state.running.is_some()) {
        return None;
    }
    let previous = || error(pod.status.as_ref()?.container_statuses.as_ref()?.first()?.last_state.as_ref()?);
    let last_error = container(pod).and_then(error).or_else(previous);
    last_error.map(|error| format!("retrying after an error: {error}")).or_else(|| hindrance(pod))
}

/// Why a new Job must wait, given all that exist.
pub(crate) fn queued(kind: Kind, (namespace, volume): (&str, &str), jobs: &[Job], now: Timestamp) -> Option<String> {
    let has = |job: &Job, key: &str, value: &str| job.labels().get(key).is_some_and(|found| found == value);
    let is = |job: &Job, kind: Kind| has(job, KIND, kind.as_str());
    let age = |job: &Job| now.duration_since(created(job));
    let active = || jobs.iter().filter(|job| !has_failed(job) && condition(job, "Complete").is_none());
    // A volume's name comes from a status that users may be able to write, so it counts only in their namespace.
    let is_own = |job: &Job| has(job, NAMESPACE, namespace) || !job.labels().contains_key(NAMESPACE);
    let can_share = |job: &Job| match kind {
        Kind::Backup => is(job, Kind::Verify) || is(job, Kind::Revert),
        Kind::Verify => is(job, Kind::Backup) || is(job, Kind::Revert),
        Kind::Revert => is(job, Kind::Backup) || is(job, Kind::Verify),
        Kind::List | Kind::Restore | Kind::Purge | Kind::Worker => false,
    };
    if let Some(job) = active().find(|job| has(job, VOLUME, volume) && is_own(job) && !can_share(job)) {
        return Some(format!("waiting for Job {} of the same volume", job.name_any()));
    }

    let shares_queue = |job: &Job| match kind {
        Kind::Backup | Kind::Purge => is(job, Kind::Backup) || is(job, Kind::Purge),
        Kind::List | Kind::Restore | Kind::Verify | Kind::Revert | Kind::Worker => is(job, kind),
    };
    let is_running =
        |job: &Job| job.status.as_ref().and_then(|status| status.ready) > Some(0) || age(job) < START_GRACE;
    let rivals: Vec<&Job> = active().filter(|job| shares_queue(job) && is_running(job)).collect();
    let may_overtake = rivals.iter().all(|job| !has(job, NAMESPACE, namespace) && age(job) > OVERTAKE_AFTER);
    let limit = if may_overtake { MAX_WITH_OVERTAKING } else { AT_A_TIME };
    (rivals.len() >= limit).then(|| format!("queued: {} Jobs are running", rivals.len()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Objects without a creation time count as created at the epoch.
    fn minutes(count: i64) -> Timestamp {
        Timestamp::UNIX_EPOCH + SignedDuration::from_mins(count)
    }

    fn state(job: &Job, pods: &[Pod]) -> State {
        super::state(job, pods, minutes(1))
    }

    fn queued(kind: Kind, volume: &str, jobs: &[Job]) -> Option<String> {
        super::queued(kind, ("shop", volume), jobs, minutes(1))
    }

    fn job(kind: &str, volume: &str, condition: &str) -> Job {
        let status = json!({"conditions": [{"type": condition, "status": "True", "message": "limit reached"}]});
        from_value(json!({"metadata": {"name": "j", "labels": {KIND: kind, VOLUME: volume, NAMESPACE: "shop"}}, "status": status}))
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
    fn a_worker_is_explained_by_the_pod_of_its_current_order() {
        let mut crashed = json!(pod("Running", json!({"waiting": {"reason": "CrashLoopBackOff"}})));
        crashed["status"]["containerStatuses"][0]["lastState"] =
            json!({"terminated": {"exitCode": 3, "message": "not a standby"}});
        let pods: [Pod; 1] = [from_value(crashed).unwrap()];
        let mut worker = Deployment::default();
        assert_eq!(worker_problem(&worker, &pods).unwrap(), "retrying after an error: not a standby");
        worker.annotations_mut().insert(DIGEST.into(), "newer".into());
        assert_eq!(worker_problem(&worker, &pods), None);
        let log = "shipped: {\"instant_ms\":1}\nshipped: {\"instant_ms\":2}\nWARN slow\nshipped: {\"inst";
        assert_eq!(shipped(log).unwrap().instant_ms, Some(2));
    }

    #[test]
    fn a_pod_on_a_dead_node_does_not_delay_a_stop_for_ever() {
        let mut pod = pod("Running", json!({"running": {}}));
        assert!(!has_stopped(&pod, minutes(2)));
        pod.metadata.deletion_timestamp = from_value(json!("1970-01-01T00:01:00Z")).unwrap();
        assert_eq!([1, 2].map(|at| has_stopped(&pod, minutes(at))), [false, true]);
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

    #[test]
    fn jobs_that_cannot_start_or_run_for_long_do_not_block_other_namespaces() {
        let mut jobs = ["a", "b", "c", "d"].map(|volume| job("backup", volume, ""));
        let waits =
            |jobs: &[Job], namespace, at| super::queued(Kind::Backup, (namespace, "e"), jobs, minutes(at)).is_some();
        assert_eq!([waits(&jobs, "shop", 1), waits(&jobs, "shop", 3)], [true, false]);
        jobs.iter_mut().for_each(|job| job.status.get_or_insert_default().ready = Some(1));
        assert_eq!([waits(&jobs, "blog", 3), waits(&jobs, "blog", 6), waits(&jobs, "shop", 6)], [true, false, true]);

        let stuck = [pod("Pending", json!({"waiting": {"reason": "ContainerCreating"}}))];
        assert!(
            matches!(super::state(&jobs[0], &stuck, minutes(31)), State::Failed(why) if why.contains("not started"))
        );
    }
}
