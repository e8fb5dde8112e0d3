//! Carries out the steps of the plan until it has finished, and shows each one.

use std::time::Duration;

use ballast_mover::report::{Cause, Progress};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::api::Target;
use super::args::Import;
use super::check;
use super::objects::{self, POD_FLAGS, rebind};
use super::plan::{Step, World};
use super::problem::Problem;
use super::record::{Phase, Record};
use crate::error::Error;
use crate::mover::cluster::POLL;
use crate::mover::handover::rename_claim;
use crate::mover::managers;
use crate::mover::state::{self, State};
use crate::text::units::duration;

/// An import takes about 20.
const MAX_STEPS: u32 = 200;
/// Of pods that were killed, in one run of the command.
const MAX_RESTARTS: u32 = 3;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Driver<'a> {
    target: &'a Target,
    args: &'a Import,
    image: &'a str,
    say: &'a dyn Fn(&str),
    shown: String,
    progress: Option<Progress>,
    progressed_at: Instant,
    saved_at: Instant,
    restarts: u32,
    may_replace_pod: bool,
}

impl<'a> Driver<'a> {
    pub(super) fn new(target: &'a Target, args: &'a Import, image: &'a str, say: &'a dyn Fn(&str)) -> Self {
        let (shown, now) = (String::new(), Instant::now());
        Self {
            target,
            args,
            image,
            say,
            shown,
            progress: None,
            progressed_at: now,
            saved_at: now,
            restarts: 0,
            may_replace_pod: true,
        }
    }

    /// The objects at the end, or `None` if the import was aborted.
    pub(super) async fn run(&mut self, old: &str) -> Result<Option<World>, Error> {
        let mut steps = 0;
        while let Some(world) = self.target.observe(old).await? {
            let pause = match world.next() {
                // The objects may have been read while another command was changing them.
                Err(_) if steps < MAX_STEPS && self.is_outdated(&world).await? => {
                    steps += 1;
                    continue;
                }
                Err(problem) => return Err(problem.into()),
                Ok(Step::Finished) => return Ok(Some(world)),
                Ok(Step::Follow(pod)) => self.follow(&world, pod).await.map(|()| 2 * POLL)?,
                Ok(Step::Wait(what, claim)) => {
                    let warning = match claim {
                        Some(claim) => state::warning(&self.target.cluster, claim).await,
                        None => None,
                    };
                    self.show(format!("Waiting for {what}{}", suffix(warning)));
                    POLL
                }
                Ok(_) if steps >= MAX_STEPS => return Err(Problem::Undone.into()),
                Ok(step) => {
                    self.take(&world, step).await?;
                    (steps, self.progressed_at) = (steps + 1, Instant::now());
                    continue;
                }
            };
            if self.progressed_at.elapsed().as_secs() >= self.args.timeout {
                return Err(Problem::Stalled { time: duration(self.args.timeout), last: self.shown.clone() }.into());
            }
            sleep(pause).await;
        }
        Ok(None)
    }

    async fn is_outdated(&self, world: &World) -> Result<bool, Error> {
        let now = self.target.volume(&world.old.name_any()).await?;
        Ok(now.and_then(|old| old.resource_version()) != world.old.resource_version())
    }

    fn show(&mut self, line: String) {
        if line != self.shown {
            (self.say)(&line);
            self.shown = line;
        }
    }

    async fn follow(&mut self, world: &World, pod: &Pod) -> Result<(), Error> {
        let (target, record, name) = (self.target, &world.record, pod.name_any());
        // Only at first, or two commands with different flags would replace each other's pods.
        let may_replace = std::mem::take(&mut self.may_replace_pod);
        if let State::Blocked(why) = state::state(pod) {
            let is_pending = pod.status.as_ref().is_none_or(|status| status.phase.as_deref() == Some("Pending"));
            if may_replace
                && is_pending
                && pod.annotations().get(POD_FLAGS) != Some(&objects::pod_flags(self.image, &self.args.pod))
            {
                self.show(format!("Replacing pod {name}, which was created with other flags"));
                return target.cluster.delete(&target.pods(), pod).await;
            }
            let warning = match world.staging.as_ref().filter(|staging| !objects::is_bound(staging)) {
                Some(staging) => state::warning(&target.cluster, staging).await,
                None => None,
            };
            let warning =
                warning.or(state::warning(&target.cluster, pod).await).filter(|warning| !why.contains(warning));
            self.show(format!("Waiting for pod {name}: {why}{}", suffix(warning)));
            return Ok(());
        }
        let Some(mut progress) = state::progress(&target.cluster, pod).await else {
            self.show(format!("Pod {name} is running; its log shows no progress"));
            return Ok(());
        };
        if record.phase == Phase::Verifying {
            (progress.total_bytes, progress.total_files) = (record.copied.bytes, record.copied.files);
        }
        self.show(state::progress_line(&progress));
        // The pod's log is lost with its node.
        if record.is_block()
            && progress.checkpoint > record.checkpoint
            && self.saved_at.elapsed() >= CHECKPOINT_INTERVAL
        {
            target
                .save(&world.old, Some(&Record { checkpoint: progress.checkpoint, ..record.clone() }), json!({}))
                .await?;
            self.saved_at = Instant::now();
        }
        if self.progress.as_ref() != Some(&progress) {
            (self.progress, self.progressed_at) = (Some(progress), Instant::now());
        }
        Ok(())
    }

    async fn take(&mut self, world: &World, step: Step<'_>) -> Result<(), Error> {
        let (target, World { old, record, .. }) = (self.target, world);
        let (cluster, claims, name) = (&target.cluster, target.claims(), &target.name);
        self.show(title(world, &step));
        match step {
            Step::CreateStaging => {
                target.check_no_unclaimed_volume(&record.class).await?;
                cluster.create(&claims, &objects::staging_claim(record)?, false).await
            }
            Step::Fence(next) => {
                target.admit(&claims, &objects::source_claim(record, old)).await?;
                target.save(old, Some(&next), rebind(&record.source_name(), None)).await.map(drop)
            }
            Step::CreateSource => cluster.create(&claims, &objects::source_claim(record, old), false).await,
            Step::StartPod => {
                check::located(old, self.args.pod.node.as_deref())?;
                let mut pod = objects::pod(record, world.staging.as_ref(), self.image, &self.args.pod)?;
                if world.new.is_none() {
                    target.check_no_unclaimed_volume(&record.class).await?;
                    pod = objects::placeholder(pod);
                }
                cluster.create(&target.pods(), &pod, false).await
            }
            Step::Retry(mut next, pod, failure) => {
                if record.is_block() && record.phase == Phase::Copying {
                    let last = state::progress(cluster, pod).await.unwrap_or_default();
                    next.checkpoint = next.checkpoint.max(last.checkpoint);
                }
                let is_killed = failure.cause == Cause::Interrupted;
                self.restarts += u32::from(target.save(old, Some(&next), json!({})).await?);
                if is_killed && self.restarts <= MAX_RESTARTS {
                    return Ok(());
                }
                Err(Problem::Mover { pod: pod.name_any(), failure }.into())
            }
            Step::Save(next) => {
                if let (Phase::Swapping, Some(volume)) = (next.phase, &next.new_volume) {
                    rename_claim(cluster, volume, name).await?;
                }
                target.save(old, Some(&next), json!({})).await.map(drop)
            }
            Step::Reserve(new) => {
                let mut spec = rebind(name, None);
                spec["accessModes"] = json!(record.claim.spec.as_ref().map(|spec| &spec.access_modes));
                target.patch(new, json!({"spec": spec})).await.map(drop)
            }
            Step::SetPolicy(volume, policy) => {
                target.patch(volume, json!({"spec": {"persistentVolumeReclaimPolicy": policy}})).await.map(drop)
            }
            Step::DeleteClaim(claim) => cluster.delete(&claims, claim).await,
            Step::DeletePod(pod) => cluster.delete(&target.pods(), pod).await,
            Step::CreateClaim => cluster.create(&claims, &objects::final_claim(record), false).await,
            Step::RestoreManagers(claim) => {
                let saved = record.managers.as_deref().unwrap_or_default();
                if let Some(warning) = managers::restore(cluster, claim, saved).await? {
                    self.show(format!("Warning: {warning}"));
                }
                // The step must not repeat if the API server has refused or ignored the entries.
                target.save(old, Some(&Record { managers: None, ..record.clone() }), json!({})).await.map(drop)
            }
            Step::Unfence(uid) => target.patch(old, json!({"spec": rebind(name, uid)})).await.map(drop),
            Step::Forget(policy) => {
                let policy = policy.unwrap_or(objects::policy(old));
                target.save(old, None, json!({"persistentVolumeReclaimPolicy": policy})).await.map(drop)
            }
            Step::Follow(_) | Step::Wait(..) | Step::Finished => Ok(()),
        }
    }
}

fn suffix(warning: Option<String>) -> String {
    warning.map(|warning| format!(" ({warning})")).unwrap_or_default()
}

fn title(world: &World, step: &Step<'_>) -> String {
    let (record, old) = (&world.record, world.old.name_any());
    match step {
        Step::CreateStaging => format!("Creating PVC {} for the new volume", record.staging_name()),
        Step::Fence(_) => format!("Taking PersistentVolume {old} from the PVC, so that no pod can change it"),
        Step::CreateSource => format!("Creating PVC {} for the old volume", record.source_name()),
        Step::StartPod if world.new.is_none() => format!("Scheduling pod {} to get the new volume", record.pod_name()),
        Step::StartPod => format!("Starting pod {}", record.pod_name()),
        Step::Retry(_, pod, failure) if failure.cause == Cause::Interrupted => {
            format!("Pod {} was interrupted: {failure}", pod.name_any())
        }
        Step::Retry(_, pod, _) => format!("Pod {} has failed", pod.name_any()),
        Step::Save(next) if next.phase == Phase::Verifying => String::from("The copy is complete"),
        Step::Save(next) if next.phase == Phase::Swapping => String::from("The copy is verified"),
        Step::Reserve(new) => format!("Reserving PersistentVolume {} for the PVC", new.name_any()),
        Step::SetPolicy(volume, policy) => format!("Setting the reclaim policy of {} to {policy}", volume.name_any()),
        Step::DeleteClaim(claim) => format!("Deleting PVC {}", claim.name_any()),
        Step::DeletePod(pod) => format!("Deleting pod {}", pod.name_any()),
        Step::CreateClaim => format!("Creating PVC {} on the new volume", record.name()),
        Step::RestoreManagers(_) => String::from("Restoring the PVC's field managers"),
        Step::Unfence(_) => format!("Returning PersistentVolume {old} to the PVC"),
        Step::Save(_) | Step::Forget(_) | Step::Follow(_) | Step::Wait(..) | Step::Finished => {
            String::from("Finishing")
        }
    }
}
