//! Returns a partly reverted volume to its base.
//!
//! ```text
//! stop the copy -> Job: fence it -> roll back to the base -> Job: unmark the volume
//! ```
//! Only the operator may roll back, and only a Job may open the volume. The base is deleted before the
//! volume is released, so a rollback that arrives late has no effect.

use ballast_api::control::snapshot_request;
use ballast_api::k8s::{CStorVolume, VolumeRevert};
use ballast_planner::internal::revert::{Undo, undo};
use kube::ResourceExt as _;

use super::work;
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::{jobs, volumes};
use crate::job::object::Kind;
use crate::job::state::{State, has_failed};
use crate::job::{Action, UndoStep};

/// Takes the next step, and is `Waiting` until the volume is as it was. `reason` is why the copy was given up.
pub(super) async fn advance(
    context: &Context,
    revert: &VolumeRevert,
    volume: &CStorVolume,
    reason: &str,
) -> Result<(), Error> {
    let undoing = |note| format!("undoing the revert ({reason}): {note}");
    next_step(context, revert, volume).await.map_err(|error| match error {
        Error::Waiting(note) => Error::Waiting(undoing(note)),
        Error::Blocked(note) => Error::Blocked(undoing(note)),
        Error::Failed(cause) => Error::Failed(format!("{reason}. Undoing the revert failed: {cause}")),
        Error::Api(_) => error,
    })
}

async fn next_step(context: &Context, revert: &VolumeRevert, volume: &CStorVolume) -> Result<(), Error> {
    let uid = revert.uid().unwrap_or_default();
    // A Job that has failed stays, for its logs.
    if let Some(copy) = jobs::observe(context, Kind::Revert, &uid).await?
        && !has_failed(&copy.job)
    {
        jobs::delete(context, &copy.job).await?;
        return Err(Error::Waiting(format!("waiting for Job {} to stop", copy.job.name_any())));
    }
    if is_done(context, &uid, UndoStep::Unmark).await? {
        return Ok(());
    }
    let is_fenced = is_done(context, &uid, UndoStep::Fence).await?;
    let _only_one = context.revert_start.lock().await;
    work::check_ready(context, revert, volume).await?;
    let step = if !is_fenced {
        UndoStep::Fence
    } else if is_base_newest(context, revert, volume).await? {
        work::change_base(context, revert, volume, snapshot_request::Action::Rollback).await?;
        UndoStep::Unmark
    } else {
        UndoStep::CopyBack
    };
    let action = Action::Undo { volume: volumes::replicas(context, volume).await?, base: work::base(revert)?, step };
    work::start_job(context, revert, volume, action, None).await?;
    Err(waiting_for(&uid, step))
}

fn waiting_for(uid: &str, step: UndoStep) -> Error {
    Error::Waiting(format!("waiting for Job {}", Kind::Revert.job_name(&step.owner(uid))))
}

/// `false` if the step has no Job, and `Waiting` while that runs.
async fn is_done(context: &Context, uid: &str, step: UndoStep) -> Result<bool, Error> {
    match jobs::observe(context, Kind::Revert, &step.owner(uid)).await?.map(|observed| observed.state) {
        None => Ok(false),
        Some(State::Succeeded) => Ok(true),
        Some(State::Failed(cause)) => Err(Error::Failed(cause)),
        Some(State::Active(note)) if note.is_empty() => Err(waiting_for(uid, step)),
        Some(State::Active(note)) => Err(Error::Waiting(note)),
    }
}

/// Whether a rollback would delete no snapshot. None is started while the volume has a plan, but a request
/// from before that may have reached the pools after the base.
async fn is_base_newest(context: &Context, revert: &VolumeRevert, volume: &CStorVolume) -> Result<bool, Error> {
    let (id, base) = (volumes::id(volume)?.to_bytes(), work::base(revert)?.to_bytes());
    let replicas = context.services.pool_status(&volumes::leader(context, volume).await?).await?.replicas;
    let leader = replicas.iter().find(|replica| replica.volume == id && replica.is_leader());
    let leader = leader.ok_or_else(|| Error::Waiting(String::from("the volume's leader has changed")))?;
    let mut newer = leader.snapshots.iter().skip_while(|held| held.snapshot != base);
    Ok(newer.next().is_some() && undo(newer.map(|held| held.name.as_str())) == Undo::RollBack)
}
