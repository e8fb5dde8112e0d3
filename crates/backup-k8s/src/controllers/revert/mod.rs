//! The controller of VolumeReverts.
//!
//! ```text
//! check the source -> wait for the detach -> hold -> snapshot "before" -> record the plan
//!     -> wait until the target is gone -> snapshot the base -> Job -> delete the base -> release
//! ```
//! A held volume cannot be attached. Once it has a plan, it also has no target, and is released only when
//! the copy is complete or [undone](undo). A finalizer keeps a deleted VolumeRevert until then.
//!
//! The Job writes the difference between the base and the source. The base is private, and is taken
//! when nothing else can write. A pod that starts after the release finds no base, and does nothing.

mod hold;
mod snapshots;
mod source;
mod undo;
mod work;

use std::sync::Arc;

use ballast_api::control::snapshot_request;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::records::Record as _;
use ballast_api::k8s::revert::{
    COMPLETED, FAILED, FINALIZER, PENDING, RUNNING, VolumeRevertStatus, WAITING_FOR_DETACH,
};
use ballast_api::k8s::{CStorVolume, VolumeRevert, labels};
use ballast_kubeutil::finalizer;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

pub(super) use self::hold::{check_not_a_source, check_unused, release_abandoned};
use self::snapshots::Role;
use super::context::Context;
use super::error::Error;
use super::jobs::{self, Observed};
use super::volumes::{self, Bound};
use super::{LATER, Next, SOON, velero};
use crate::job::object::Kind;
use crate::job::state::State;
use crate::model::revert::{self as record, Before, Plan, Stage, has_finalizer, is_active, is_held_by, is_incomplete};
use crate::model::{created, is_finished, rfc3339};

/// A forgotten revert must not discard data when a pod restarts days later.
const START_DEADLINE: SignedDuration = SignedDuration::from_hours(1);
/// A volume that cannot be undone must not block the deletion of its namespace for ever.
const CANCEL_DEADLINE: SignedDuration = SignedDuration::from_hours(24);
const CANCELLED: &str = "the VolumeRevert was deleted";

pub(super) async fn reconcile(watched: Arc<VolumeRevert>, context: Arc<Context>) -> Result<Next, Error> {
    let (api, name) = (context.beside::<VolumeRevert>(&*watched), watched.name_any());
    let fresh = if is_active(&watched) { api.get_opt(&name).await? } else { None };
    let Some(mut revert) = fresh.filter(is_active) else { return Ok(None) };
    if revert.is_finished() {
        return end(&context, &revert).await;
    }
    if !has_finalizer(&revert) {
        // This change causes the next reconciliation.
        finalizer::try_add(&api, &revert, FINALIZER).await?;
        return Ok(None);
    }
    let deleted = revert.metadata.deletion_timestamp.as_ref();
    let is_overdue = deleted.is_some_and(|time| context.services.now().duration_since(time.0) > CANCEL_DEADLINE);
    let mut status = revert.status.clone().unwrap_or_default();
    if status.phase.is_empty() {
        PENDING.clone_into(&mut status.phase);
    }
    let mut delay = SOON;
    match advance(&context, &revert, &mut status).await {
        Ok(()) => {}
        Err(error @ Error::Api(_)) => return Err(error),
        Err(Error::Waiting(reason)) if !is_overdue => status.message = reason,
        Err(Error::Blocked(reason)) if !is_overdue => {
            context.events.warning(&revert, "Blocked", &reason).await;
            (status.message, delay) = (reason, LATER);
        }
        Err(Error::Failed(reason) | Error::Waiting(reason) | Error::Blocked(reason)) => {
            (status.phase, status.message) = (FAILED.to_owned(), failure(&revert, &status, &reason));
        }
    }
    status.completion_time = is_finished(&status.phase).then(|| rfc3339(context.services.now()));
    let is_new_phase = revert.phase() != status.phase;
    context.save(&mut revert, &status).await?;
    let claim = &revert.spec.claim_name;
    match status.phase.as_str() {
        FAILED => context.events.warning(&revert, FAILED, &status.message).await,
        COMPLETED => context.events.normal(&revert, COMPLETED, &format!("PVC {claim} is ready")).await,
        WAITING_FOR_DETACH if is_new_phase => context.events.normal(&revert, &status.phase, &status.message).await,
        RUNNING if is_new_phase => context.events.normal(&revert, RUNNING, &format!("reverting PVC {claim}")).await,
        _ => {}
    }
    if !revert.is_finished() {
        return Ok(Some(delay));
    }
    end(&context, &revert).await
}

/// Releases the volume of a finished revert that has changed nothing, and removes the finalizer. The status
/// is saved first, because the release erases the only other record of that outcome.
async fn end(context: &Context, revert: &VolumeRevert) -> Result<Next, Error> {
    if revert.status.as_ref().is_some_and(|status| status.start_time.is_none())
        && let Some(volume) = hold::find(context, revert).await?
        && (!is_incomplete(&volume) || matches!(Plan::read(&volume), Ok(Some(Plan { stage: Stage::Undone(_), .. }))))
    {
        snapshots::delete(context, revert, Role::Before).await?;
        hold::apply(context, &volume, record::release(&volume, None, context.services.now())).await?;
    }
    finalizer::remove(&context.beside::<VolumeRevert>(revert), revert, FINALIZER).await?;
    context.sweep.notify_one();
    Ok(None)
}

fn failure(revert: &VolumeRevert, status: &VolumeRevertStatus, reason: &str) -> String {
    if status.start_time.is_none() {
        // The window may have moved on, or yielded to a full pool, so this can be the second's only copy.
        let kept = status.source_snapshot_name.as_ref();
        let kept = kept.map(|name| format!("; VolumeSnapshot {name} keeps the requested second for another attempt"));
        return format!("{reason}. This revert has changed nothing{}", kept.unwrap_or_default());
    }
    let before = status.before_snapshot_name.as_ref();
    format!(
        "{reason}. PVC {} may be partly reverted, and cannot be used until another VolumeRevert has completed{}",
        revert.spec.claim_name,
        before.map(|name| format!("; VolumeSnapshot {name} has its earlier state")).unwrap_or_default()
    )
}

async fn advance(context: &Context, revert: &VolumeRevert, status: &mut VolumeRevertStatus) -> Result<(), Error> {
    if let Some(volume) = hold::find(context, revert).await?
        && let Some(plan) = read_plan(&volume)?
    {
        RUNNING.clone_into(&mut status.phase);
        status.volume = volume.name_any();
        status.before_snapshot_name = plan.before.as_ref().map(|before| before.name.clone());
        status.start_time.get_or_insert_with(|| rfc3339(context.services.now()));
        return follow_plan(context, revert, status, volume, plan).await;
    }
    match jobs::observe(context, Kind::Revert, &revert.uid().unwrap_or_default()).await? {
        None if status.start_time.is_none() => {}
        job => {
            find_volume(context, revert, status).await?;
            let Some(Observed { state: State::Succeeded, report: Some(report), .. }) = job else {
                return Err(Error::Failed(format!("CStorVolume {} is no longer held for this revert", status.volume)));
            };
            // An interrupted call has released the volume already.
            return match report.cancelled {
                Some(reason) => Err(unchanged(revert, status, reason)),
                None => complete(context, revert, status).await,
            };
        }
    }
    check_wanted(revert)?;
    velero::check_not_restored(revert)?;
    if context.services.now().duration_since(created(revert)) > START_DEADLINE {
        let reason = if status.message.is_empty() { "the operator was not running" } else { &status.message };
        return Err(Error::Failed(format!("not started within an hour: {reason}")));
    }
    let (claim, bound) = find_volume(context, revert, status).await?;
    prepare(context, revert, status, &claim, bound).await?;
    (status.phase, status.message) = (RUNNING.to_owned(), String::new());
    Ok(())
}

fn check_wanted(revert: &VolumeRevert) -> Result<(), Error> {
    if revert.metadata.deletion_timestamp.is_some() { Err(Error::Failed(CANCELLED.to_owned())) } else { Ok(()) }
}

fn unchanged(revert: &VolumeRevert, status: &mut VolumeRevertStatus, reason: String) -> Error {
    status.start_time = None;
    status.percent = 0;
    status.before_snapshot_name.take_if(|name| *name == Role::Before.name(revert));
    Error::Failed(reason)
}

/// Moves through the stages until one has to wait. No stage leads to an earlier one.
async fn follow_plan(
    context: &Context,
    revert: &VolumeRevert,
    status: &mut VolumeRevertStatus,
    mut volume: CStorVolume,
    mut plan: Plan,
) -> Result<(), Error> {
    loop {
        let next = match plan.stage.clone() {
            Stage::Prepared | Stage::Copying => match copy(context, revert, status, &mut volume, &mut plan).await {
                Err(Error::Failed(reason)) if plan.can_undo => plan.stage.after_failure(reason),
                result => result?,
            },
            Stage::Undoing(reason) => {
                undo::advance(context, revert, &volume, &reason).await?;
                Stage::Undone(reason)
            }
            Stage::Undone(reason) => {
                work::change_base(context, revert, &volume, snapshot_request::Action::Delete).await?;
                return Err(unchanged(revert, status, reason));
            }
            Stage::Copied => {
                work::change_base(context, revert, &volume, snapshot_request::Action::Delete).await?;
                let release = record::release(&volume, Some(&plan.content), context.services.now());
                hold::apply(context, &volume, release).await?;
                return complete(context, revert, status).await;
            }
        };
        hold::set_stage(context, revert, &mut volume, &mut plan, next).await?;
    }
}

/// `Waiting` until the Job has ended. Returns the stage that follows.
async fn copy(
    context: &Context,
    revert: &VolumeRevert,
    status: &mut VolumeRevertStatus,
    volume: &mut CStorVolume,
    plan: &mut Plan,
) -> Result<Stage, Error> {
    check_wanted(revert)?;
    find_volume(context, revert, status).await?;
    let note = match jobs::observe(context, Kind::Revert, &revert.uid().unwrap_or_default()).await? {
        Some(Observed { state: State::Succeeded, report: Some(report), .. }) => {
            return Ok(report.cancelled.map_or(Stage::Copied, Stage::Undone));
        }
        Some(Observed { state: State::Succeeded, job, .. }) => {
            jobs::delete(context, &job).await?;
            String::from("repeating the Job, whose pod was removed before its result was read")
        }
        Some(Observed { state: State::Failed(reason), .. }) => return Err(Error::Failed(reason)),
        Some(Observed { state: State::Active(note), percent, .. }) => {
            status.percent = percent.unwrap_or(status.percent);
            note
        }
        None => {
            work::start_copy(context, revert, volume, plan).await?;
            String::new()
        }
    };
    Err(Error::Waiting(note))
}

fn read_plan(volume: &CStorVolume) -> Result<Option<Plan>, Error> {
    let plan = Plan::read(volume).map_err(|error| Error::Blocked(error.to_string()))?;
    Ok(plan.filter(|_| is_incomplete(volume)))
}

/// The PVC and its volume, which must be the recorded one if there is one.
async fn find_volume(
    context: &Context,
    revert: &VolumeRevert,
    status: &mut VolumeRevertStatus,
) -> Result<(PersistentVolumeClaim, Bound), Error> {
    let name = &revert.spec.claim_name;
    let claim = context.beside::<PersistentVolumeClaim>(revert).get_opt(name).await?;
    let claim = claim.ok_or_else(|| Error::Failed(format!("PVC {name} does not exist in this namespace")))?;
    let bound = volumes::bound(context, &claim).await?;
    if !status.volume.is_empty() && status.volume != bound.volume.name_any() {
        return Err(Error::Failed(format!("PVC {name} was replaced by another one")));
    }
    if bound.persistent.spec.as_ref().is_none_or(|spec| spec.csi.is_none()) {
        return Err(Error::Failed(format!(
            "PVC {name} has an in-tree iSCSI volume, whose attachment Ballast cannot prevent; migrate it to CSI first"
        )));
    }
    if bound.volume.annotations().contains_key(RESTORING) {
        return Err(Error::Failed(format!("PVC {name} has not been restored completely")));
    }
    status.volume = bound.volume.name_any();
    Ok((claim, bound))
}

/// Everything up to the plan. No step here changes the volume's data.
async fn prepare(
    context: &Context,
    revert: &VolumeRevert,
    status: &mut VolumeRevertStatus,
    claim: &PersistentVolumeClaim,
    mut bound: Bound,
) -> Result<(), Error> {
    // A bad request must fail before anyone stops an application for it.
    if status.phase == PENDING {
        source::resolve(context, revert, status, claim, &bound).await?;
        snapshots::class(context, revert).await?;
    }
    if !is_held_by(&bound.volume, revert) {
        hold::check_turn(context, revert, &bound.volume).await?;
        if !bound.volume.annotations().contains_key(labels::REVERTING) {
            WAITING_FOR_DETACH.clone_into(&mut status.phase);
            hold::check_detached(context, claim, &bound).await?;
        }
        // An incomplete volume changes its holder and its plan in one write.
        if !is_incomplete(&bound.volume) {
            bound.volume = hold::apply(context, &bound.volume, record::hold(&bound.volume, revert, None)).await?;
        }
    }
    RUNNING.clone_into(&mut status.phase);
    let before = if is_incomplete(&bound.volume) {
        // The sweeper stops the Job of a deleted revert.
        context.sweep.notify_one();
        read_plan(&bound.volume)?.and_then(|plan| plan.before)
    } else {
        let id = snapshots::ensure(context, revert, Role::Before, &bound.volume, None).await?.id;
        Some(Before { name: Role::Before.name(revert), id })
    };
    let (source, content) = source::resolve(context, revert, status, claim, &bound).await?;
    let epoch = bound.volume.status.as_ref().map_or(0, |status| status.epoch.cast_unsigned());
    let can_undo = !is_incomplete(&bound.volume);
    let plan = Plan { source, content: content.to_owned(), before, epoch, can_undo, stage: Stage::Prepared };
    hold::apply(context, &bound.volume, record::hold(&bound.volume, revert, Some((&plan, context.services.now()))))
        .await
        .map(drop)
}

/// The last step, after the release of a reverted volume.
async fn complete(context: &Context, revert: &VolumeRevert, status: &mut VolumeRevertStatus) -> Result<(), Error> {
    if revert.spec.time.is_some() {
        snapshots::delete(context, revert, Role::Source).await?;
        status.source_snapshot_name = None;
    }
    // Whoever cancelled too late wants the earlier state back.
    if revert.spec.keep_before == Some(false) && revert.metadata.deletion_timestamp.is_none() {
        snapshots::delete(context, revert, Role::Before).await?;
        status.before_snapshot_name.take_if(|name| *name == Role::Before.name(revert));
    }
    (status.phase, status.message, status.percent) = (COMPLETED.to_owned(), String::new(), 100);
    Ok(())
}
