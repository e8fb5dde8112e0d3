//! The next step of an import, as a function of the cluster's objects. No I/O.
//!
//! Invariants:
//! - From `Copying` on, the old volume is retained and belongs to a temporary claim. The kubelet mounts a volume
//!   only for the claim in its `claimRef`, so no application can make the copy stale.
//! - The PVC is deleted only after the copy is verified, retained and reserved for its name. A claim that a
//!   controller creates in the gap therefore gets the copy, and not an empty volume.
//! - A pod mounts the new volume only once it is known to have been created for this import.
//! - Pods are deleted only after their claims, so a delayed command cannot start a copy over a verified one.

use ballast_mover::report::{Cause, Failure};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;

use super::check::{replaceable, unused};
use super::objects::{DELETE, PLACEHOLDER, RETAIN, is_bound, is_deleted, is_for, policy, saved, volume_of};
use super::problem::Problem;
use super::record::{Phase, Record};
use crate::mover::handover::reused_volume;
use crate::mover::managers;
use crate::mover::state::{State, state};

pub(super) struct World {
    pub(super) old: PersistentVolume,
    pub(super) record: Record,
    pub(super) new: Option<PersistentVolume>,
    /// Whichever claim has the PVC's name now.
    pub(super) claim: Option<PersistentVolumeClaim>,
    pub(super) staging: Option<PersistentVolumeClaim>,
    pub(super) source: Option<PersistentVolumeClaim>,
    pub(super) movers: Vec<Pod>,
    /// The pods that name the PVC.
    pub(super) users: Vec<Pod>,
    /// A node that either volume is attached to. Only read before a pod is started.
    pub(super) attached_to: Option<String>,
}

pub(super) enum Step<'a> {
    CreateStaging,
    /// Binds the old volume to the temporary claim.
    Fence(Box<Record>),
    CreateSource,
    StartPod,
    Follow(&'a Pod),
    /// Records that the pod failed.
    Retry(Box<Record>, &'a Pod, Failure),
    Save(Box<Record>),
    /// Retains the new volume, and reserves it for the PVC's name.
    Reserve(&'a PersistentVolume),
    SetPolicy(&'a PersistentVolume, &'a str),
    DeleteClaim(&'a PersistentVolumeClaim),
    DeletePod(&'a Pod),
    CreateClaim,
    RestoreManagers(&'a PersistentVolumeClaim),
    /// Returns the old volume to the PVC with this UID, or reserves it for the name.
    Unfence(Option<String>),
    /// Removes the record, and sets the old volume's reclaim policy.
    Forget(Option<&'a str>),
    /// What for, and a claim whose events may explain it.
    Wait(String, Option<&'a PersistentVolumeClaim>),
    Finished,
}

impl World {
    pub(super) fn next(&self) -> Result<Step<'_>, Problem> {
        match self.record.phase {
            Phase::Preparing => self.prepare(),
            Phase::Copying | Phase::Verifying => self.transfer(),
            Phase::Swapping => self.swap(),
            Phase::Done => Ok(self.clean_up().unwrap_or(Step::Finished)),
            Phase::Aborting => Ok(self.abort()),
        }
    }

    pub(super) fn mover(&self) -> Option<&Pod> {
        self.movers.iter().find(|pod| pod.name_any() == self.record.pod_name())
    }

    fn original(&self) -> Option<&PersistentVolumeClaim> {
        self.claim.as_ref().filter(|claim| claim.uid() == self.record.claim.uid())
    }

    fn belongs_to(&self, volume: &PersistentVolume, claim: &str) -> bool {
        is_for(volume, &self.record.namespace(), claim)
    }

    fn reused(&self) -> Option<&str> {
        self.staging.as_ref().and_then(reused_volume)
    }

    fn wait_for_users(&self) -> Result<Option<Step<'_>>, Problem> {
        unused(&self.users)?;
        Ok(self.users.first().map(|pod| Step::Wait(format!("pod {} to terminate", pod.name_any()), None)))
    }

    fn prepare(&self) -> Result<Step<'_>, Problem> {
        let record = &self.record;
        if self.original().is_none_or(is_deleted) || !self.belongs_to(&self.old, &record.name()) {
            return Err(Problem::Disturbed(String::from("the PVC")));
        }
        let Some(staging) = &self.staging else { return Ok(Step::CreateStaging) };
        if is_deleted(staging) || !(is_bound(staging) || record.binds_late) {
            return Ok(Step::Wait(String::from("the new volume"), Some(staging)));
        }
        let fenced = Record {
            staging_uid: staging.uid(),
            old_policy: policy(&self.old).to_owned(),
            ..record.at(Phase::Copying)
        };
        Ok(self.wait_for_users()?.unwrap_or(Step::Fence(Box::new(fenced))))
    }

    fn transfer(&self) -> Result<Step<'_>, Problem> {
        let record = &self.record;
        if self.staging.as_ref().is_none_or(|staging| staging.uid() != record.staging_uid || is_deleted(staging)) {
            return Err(Problem::Disturbed(format!("PVC {}", record.staging_name())));
        }
        if !self.belongs_to(&self.old, &record.source_name()) || is_deleted(&self.old) {
            return Err(Problem::Disturbed(format!("PersistentVolume {}", self.old.name_any())));
        }
        let Some(source) = &self.source else { return Ok(Step::CreateSource) };
        if !is_bound(source) {
            return Ok(Step::Wait(format!("PVC {} to bind", source.name_any()), Some(source)));
        }
        let Some(pod) = self.mover() else {
            if let Some(volume) = self.reused() {
                return Err(Problem::ReusedVolume(volume.to_owned()));
            }
            // A pod may have mounted the old volume just before the fence. A fresh mount also has no cached data.
            let detach = |node| Step::Wait(format!("the volumes to be detached from {node}"), None);
            return Ok(self.wait_for_users()?.or(self.attached_to.as_ref().map(detach)).unwrap_or(Step::StartPod));
        };
        if pod.annotations().contains_key(PLACEHOLDER) {
            let has_served = self.new.is_some() && !is_deleted(pod);
            return Ok(if has_served { Step::DeletePod(pod) } else { Step::Follow(pod) });
        }
        match state(pod) {
            State::Blocked(_) | State::Running => Ok(Step::Follow(pod)),
            State::Failed(failure) => {
                let mut next = Record { attempt: record.attempt + 1, ..record.clone() };
                if failure.cause == Cause::Mismatch {
                    (next.phase, next.checkpoint) = (Phase::Copying, 0);
                }
                Ok(Step::Retry(Box::new(next), pod, failure))
            }
            State::Succeeded(summary) if record.phase == Phase::Copying => {
                let copied = serde_json::from_value(summary).unwrap_or_default();
                Ok(Step::Save(Box::new(Record { copied, ..record.at(Phase::Verifying) })))
            }
            State::Succeeded(_) => self.commit(),
        }
    }

    fn commit(&self) -> Result<Step<'_>, Problem> {
        let new = self.new.as_ref().ok_or_else(|| Problem::Disturbed(String::from("the new volume")))?;
        let mut next = self.record.at(Phase::Swapping);
        (next.new_volume, next.new_policy) = (Some(new.name_any()), Some(policy(new).to_owned()));
        if let Some(original) = self.original() {
            replaceable(original)?;
            next.claim = saved(original);
            next.managers = Some(managers::saved(original));
        } else if let Some(volume) = self.claim.as_ref().and_then(volume_of) {
            return Err(Problem::Recreated(volume.to_owned()));
        }
        Ok(self.wait_for_users()?.unwrap_or(Step::Save(Box::new(next))))
    }

    fn swap(&self) -> Result<Step<'_>, Problem> {
        let (record, lost) = (&self.record, || Problem::Disturbed(String::from("the new volume")));
        let new = self.new.as_ref().filter(|new| !is_deleted(*new)).ok_or_else(lost)?;
        if !self.belongs_to(new, &record.name()) {
            return self.belongs_to(new, &record.staging_name()).then_some(Step::Reserve(new)).ok_or_else(lost);
        }
        if let Some(step) = self.clean_up() {
            return Ok(step);
        }
        if let Some(original) = self.original() {
            if !is_deleted(original) {
                return Ok(Step::DeleteClaim(original));
            }
            return Ok(self.wait_for_users()?.unwrap_or(Step::Wait(String::from("the old PVC to be deleted"), None)));
        }
        let Some(claim) = &self.claim else { return Ok(Step::CreateClaim) };
        if let Some(other) = volume_of(claim).filter(|name| *name != new.name_any()) {
            return Err(Problem::Recreated(other.to_owned()));
        }
        if !is_bound(claim) || is_deleted(claim) {
            return Ok(Step::Wait(String::from("the new PVC to bind"), Some(claim)));
        }
        if record.managers.is_some() && !managers::are_restored(claim) {
            return Ok(Step::RestoreManagers(claim));
        }
        Ok(match record.new_policy.as_deref().filter(|wanted| *wanted != policy(new)) {
            Some(wanted) => Step::SetPolicy(new, wanted),
            None => Step::Save(Box::new(record.at(Phase::Done))),
        })
    }

    fn abort(&self) -> Step<'_> {
        let record = &self.record;
        // A class that retains its volumes would leave the partial copy behind. A reused volume is not ours to delete.
        let wanted = if self.reused().is_some() { RETAIN } else { DELETE };
        if let Some(new) =
            self.new.as_ref().filter(|new| policy(new) != wanted && self.belongs_to(new, &record.staging_name()))
        {
            return Step::SetPolicy(new, wanted);
        }
        if let Some(step) = self.clean_up() {
            return step;
        }
        let original = self.original().filter(|claim| !is_deleted(*claim));
        if self.belongs_to(&self.old, &record.source_name()) {
            return Step::Unfence(original.and_then(|claim| claim.uid()));
        }
        match original.filter(|_| self.belongs_to(&self.old, &record.name())) {
            Some(claim) if !is_bound(claim) => Step::Wait(String::from("the PVC to bind again"), None),
            Some(_) => Step::Forget(Some(&record.old_policy)),
            None => Step::Forget(None),
        }
    }

    /// `None` once the temporary objects are gone.
    fn clean_up(&self) -> Option<Step<'_>> {
        let mut claims = self.staging.iter().chain(&self.source);
        if let Some(claim) = claims.clone().find(|claim| !is_deleted(*claim)) {
            return Some(Step::DeleteClaim(claim));
        }
        if let Some(pod) = self.movers.iter().find(|pod| !is_deleted(*pod)) {
            return Some(Step::DeletePod(pod));
        }
        let pod = self.movers.first().map(|pod| format!("pod {} to terminate", pod.name_any()));
        let what = pod.or_else(|| claims.next().map(|claim| format!("PVC {} to be deleted", claim.name_any())))?;
        Some(Step::Wait(what, None))
    }
}
