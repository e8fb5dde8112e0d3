//! The steps of a self-test. Each passes only once the writer has had a write acknowledged after it.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::labels::{LEADER_AVOIDS, PERSISTENT_VOLUME, TARGET};
use ballast_api::k8s::volume::CStorVolumeStatus;
use ballast_kubeutil::decode::from_value;
use ballast_mover::internal::acknowledged;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::objects::EXPANDED_SIZE;
use super::report::{Report, Step};
use super::scratch::{Poll, Scratch};
use crate::error::Error;
use crate::mover::state::{State, progress, state, warning};

/// Each names a pod and its PVC.
const WRITER: &str = "writer";
const CLONE: &str = "clone";

/// Stops at the first failure, which belongs to the report's last step.
pub(super) async fn run(scratch: &Scratch, report: &mut Report<'_>) -> Result<(), Error> {
    report.begin(Step::Create);
    scratch.create().await?;
    scratch.start(WRITER, None, &[]).await?;
    let mut writes = writes_after(scratch, 0).await?;
    let claim: PersistentVolumeClaim = scratch.get(&scratch.api(), WRITER).await?;
    let volume = Volume { scratch, name: claim.spec.and_then(|spec| spec.volume_name).unwrap_or_default() };
    volume.until_healthy("is not healthy", |_| true).await?;
    report.describe(&node(scratch).await?);
    report.pass();

    for step in [Step::RestartTarget, Step::ChangeLeader, Step::Snapshot] {
        report.begin(step);
        let skipped = match step {
            Step::RestartTarget => volume.restart_target().await?,
            Step::ChangeLeader => volume.change_leader().await?,
            _ => snapshot(scratch, writes).await?,
        };
        if let Some(Skipped(why)) = skipped {
            report.skip(why);
            continue;
        }
        // The count in the log may predate the step's end, but the next one does not.
        let later = writes_after(scratch, writes_after(scratch, 0).await?).await?;
        report.pass_with(writes..later);
        writes = later;
    }

    report.begin(Step::Expand);
    let patch = json!({"spec": {"resources": {"requests": {"storage": EXPANDED_SIZE}}}});
    scratch.cluster.merge(&scratch.api::<PersistentVolumeClaim>(), WRITER, &patch).await?;
    let mut polls = 0_u32;
    let written = scratch
        .wait(async || {
            // Otherwise the kubelet notices the request only at its next periodic sync.
            polls += 1;
            let nudge = json!({"metadata": {"annotations": {"openebs.io/resync": (polls / 3).to_string()}}});
            scratch.cluster.merge(&scratch.api::<Pod>(), WRITER, &nudge).await?;
            outcome(scratch, WRITER, "the file system has not grown").await
        })
        .await?;
    report.pass_with(writes..u64::MAX);
    report.measured(from_value(written)?);
    Ok(())
}

/// Why a step does not apply.
struct Skipped(&'static str);

struct Volume<'a> {
    scratch: &'a Scratch,
    name: String,
}

impl Volume<'_> {
    fn api(&self) -> Api<CStorVolume> {
        self.scratch.cluster.within(&self.scratch.ballast_namespace)
    }

    async fn until_healthy(
        &self,
        otherwise: &str,
        is_reached: impl Fn(&CStorVolumeStatus) -> bool,
    ) -> Result<CStorVolume, Error> {
        let poll = async || {
            let volume = self.scratch.get(&self.api(), &self.name).await?;
            let status = volume.status.clone().unwrap_or_default();
            let is_done = status.phase == "Healthy" && status.leader.is_some() && is_reached(&status);
            let why = || format!("the volume {otherwise}; it is {}. {}", status.phase, status.message);
            Ok(is_done.then_some(volume).ok_or_else(why))
        };
        self.scratch.wait(poll).await
    }

    async fn restart_target(&self) -> Result<Option<Skipped>, Error> {
        let cluster = &self.scratch.cluster;
        let before = self.until_healthy("is not healthy", |_| true).await?.status.unwrap_or_default().epoch;
        let pods = cluster.within::<Pod>(&self.scratch.ballast_namespace);
        let selector = format!("{TARGET}=cstor-target,{PERSISTENT_VOLUME}={}", self.name);
        let old = cluster.list(&pods, &selector, |_| true).await?;
        for pod in &old {
            cluster.delete(&pods, pod).await?;
        }
        // The epoch alone proves nothing, because a change of leader raises it too.
        let are_gone = async || {
            let left = cluster.list(&pods, &selector, |pod| old.iter().any(|old| old.uid() == pod.uid())).await?;
            Ok(left.is_empty().then_some(()).ok_or_else(|| String::from("the old target has not stopped")))
        };
        self.scratch.wait(are_gone).await?;
        self.until_healthy("has no new target", |status| status.epoch > before).await.map(|_| None)
    }

    async fn change_leader(&self) -> Result<Option<Skipped>, Error> {
        let volume = self.until_healthy("is not healthy", |_| true).await?;
        if volume.spec.replication_factor < 2 {
            return Ok(Some(Skipped("The volume has only one replica.")));
        }
        let before = volume.status.unwrap_or_default().leader;
        let request = json!({"metadata": {"annotations": {LEADER_AVOIDS: before}}});
        self.scratch.cluster.merge(&self.api(), &self.name, &request).await?;
        self.until_healthy("has no new leader", |status| status.leader != before).await.map(|_| None)
    }
}

/// Checks that a clone of a new snapshot shows one instant, with at least the first `writes` writes.
async fn snapshot(scratch: &Scratch, writes: u64) -> Result<Option<Skipped>, Error> {
    if !scratch.request_snapshot(WRITER).await? {
        return Ok(Some(Skipped("The cluster lacks the CRDs of VolumeSnapshots.")));
    }
    scratch
        .wait(async || {
            let status = scratch.snapshot_status().await?;
            let why = status["error"]["message"].as_str().unwrap_or("is the snapshot controller running?");
            Ok((status["readyToUse"] == true).then_some(()).ok_or_else(|| format!("the snapshot is not ready: {why}")))
        })
        .await?;
    scratch.start(CLONE, Some(&scratch.name), &[format!("--check={writes}")]).await?;
    scratch.wait(async || outcome(scratch, CLONE, "the check of the clone has not ended").await).await.map(|_| None)
}

/// Waits until the writer reports more than `count` acknowledged writes, and returns their number.
async fn writes_after(scratch: &Scratch, count: u64) -> Result<u64, Error> {
    let poll = async || {
        let pod: Pod = scratch.get(&scratch.api(), WRITER).await?;
        let Err(why) = judge(scratch, &pod, "the writer's log shows no new write").await? else {
            return Err(Error::SelfTest(String::from("the writer has ended early")));
        };
        let now = progress(&scratch.cluster, &pod).await.as_ref().and_then(acknowledged);
        Ok(now.filter(|now| *now > count).ok_or(why))
    };
    scratch.wait(poll).await
}

async fn outcome(scratch: &Scratch, name: &str, if_running: &str) -> Result<Poll<Value>, Error> {
    judge(scratch, &scratch.get(&scratch.api(), name).await?, if_running).await
}

/// A pod's result, or why it has none yet. Fails if the pod has failed.
async fn judge(scratch: &Scratch, pod: &Pod, if_running: &str) -> Result<Poll<Value>, Error> {
    let name = pod.name_any();
    Ok(match state(pod) {
        State::Succeeded(result) => Ok(result),
        State::Failed(failure) => return Err(Error::SelfTest(format!("pod {name} has failed: {failure}"))),
        State::Running => Err(if_running.to_owned()),
        State::Blocked(why) => {
            let claim: PersistentVolumeClaim = scratch.get(&scratch.api(), &name).await?;
            let warnings = [warning(&scratch.cluster, &claim).await, warning(&scratch.cluster, pod).await];
            let reasons: Vec<String> = [Some(why)].into_iter().chain(warnings).flatten().collect();
            Err(format!("pod {name} does not run: {}", reasons.join("; ")))
        }
    })
}

/// The writer's node.
async fn node(scratch: &Scratch) -> Result<Node, Error> {
    let pod: Pod = scratch.get(&scratch.api(), WRITER).await?;
    scratch.get(&scratch.cluster.all(), &pod.spec.and_then(|spec| spec.node_name).unwrap_or_default()).await
}
