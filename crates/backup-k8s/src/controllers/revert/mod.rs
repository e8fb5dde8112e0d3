//! The controller of VolumeReverts.
//!
//! ```text
//! check the source -> wait for the detach -> hold -> snapshot "before" -> record the plan
//!     -> wait until the target is gone -> snapshot the base -> Job -> delete the base -> release
//! ```
//! A held volume cannot be attached. Once it has a plan, it also has no target, and only a revert
//! whose Job has succeeded releases it. The sweeper releases a volume that was abandoned before that.
//!
//! The Job writes the difference between the base and the source. The base is private, and is taken
//! when nothing else can write. A pod that starts after the release finds no base, and does nothing.

mod hold;
mod snapshots;
mod source;

use std::collections::BTreeMap;
use std::sync::Arc;

use ballast_api::SnapshotId;
use ballast_api::control::snapshot_request;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::records::Record as _;
use ballast_api::k8s::revert::{COMPLETED, FAILED, PENDING, RUNNING, VolumeRevertStatus, WAITING_FOR_DETACH};
use ballast_api::k8s::{CStorVolume, VolumeRevert, labels};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

pub(super) use self::hold::release_abandoned;
use self::snapshots::Role;
use super::context::Context;
use super::error::Error;
use super::jobs::{self, Observed};
use super::volumes::{self, Bound};
use super::{LATER, Next, SOON};
use crate::job::object::{Kind, NewJob};
use crate::job::state::State;
use crate::job::{Action, Report};
use crate::model::revert::{self as record, Before, Plan, Source, is_held_by, is_incomplete};
use crate::model::{created, is_finished, rfc3339};

/// A forgotten revert must not discard data when a pod restarts days later.
const START_DEADLINE: SignedDuration = SignedDuration::from_hours(1);

pub(super) async fn reconcile(watched: Arc<VolumeRevert>, context: Arc<Context>) -> Result<Next, Error> {
    let fresh = if watched.is_finished() { None } else { context.fresh(&*watched).await? };
    let Some(mut revert) = fresh.filter(|revert| !revert.is_finished()) else { return Ok(None) };
    let mut status = revert.status.clone().unwrap_or_default();
    if status.phase.is_empty() {
        PENDING.clone_into(&mut status.phase);
    }
    let mut delay = SOON;
    match advance(&context, &revert, &mut status).await {
        Ok(()) => {}
        Err(error @ Error::Api(_)) => return Err(error),
        Err(Error::Waiting(reason)) => status.message = reason,
        Err(Error::Blocked(reason)) => {
            context.events.warning(&revert, "Blocked", &reason).await;
            (status.message, delay) = (reason, LATER);
        }
        Err(Error::Failed(reason)) => {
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
    context.sweep.notify_one();
    Ok(None)
}

fn failure(revert: &VolumeRevert, status: &VolumeRevertStatus, reason: &str) -> String {
    if status.start_time.is_none() {
        return format!("{reason}. This revert has changed nothing");
    }
    let before = status.before_snapshot_name.as_ref();
    format!(
        "{reason}. PVC {} may be partly reverted, and cannot be used until another VolumeRevert has completed{}",
        revert.spec.claim_name,
        before.map(|name| format!("; VolumeSnapshot {name} has its earlier state")).unwrap_or_default()
    )
}

async fn advance(context: &Context, revert: &VolumeRevert, status: &mut VolumeRevertStatus) -> Result<(), Error> {
    let found = find_volume(context, revert, status).await;
    let plan = match &found {
        Ok((_, Bound { volume, .. })) if is_held_by(volume, revert) => read_plan(volume)?,
        _ => None,
    };
    if let Some(plan) = &plan {
        RUNNING.clone_into(&mut status.phase);
        status.before_snapshot_name = plan.before.as_ref().map(|before| before.name.clone());
        status.start_time.get_or_insert_with(|| rfc3339(context.services.now()));
    }
    let is_late = context.services.now().duration_since(created(revert)) > START_DEADLINE;
    if is_late && status.start_time.is_none() && !matches!(found, Err(Error::Api(_))) {
        let reason = if status.message.is_empty() { "the operator was not running" } else { &status.message };
        return Err(Error::Failed(format!("not started within an hour: {reason}")));
    }
    let (claim, bound) = found?;
    match (jobs::observe(context, Kind::Revert, &revert.uid().unwrap_or_default()).await?, plan) {
        (Some(Observed { state: State::Succeeded, report: Some(report), .. }), plan) => {
            complete(context, revert, status, &bound.volume, plan, report).await
        }
        (Some(Observed { state: State::Succeeded, job, .. }), Some(_)) => {
            jobs::delete(context, &job).await?;
            Err(Error::Waiting(String::from("repeating the Job, whose pod was removed before its result was read")))
        }
        (None, None) if status.start_time.is_none() => {
            prepare(context, revert, status, &claim, bound).await?;
            (status.phase, status.message) = (RUNNING.to_owned(), String::new());
            Ok(())
        }
        (_, None) => Err(Error::Failed(format!("CStorVolume {} is no longer held for this revert", status.volume))),
        (Some(Observed { state: State::Failed(reason), .. }), _) => Err(Error::Failed(reason)),
        (Some(Observed { state: State::Active(note), percent, .. }), _) => {
            (status.message, status.percent) = (note, percent.unwrap_or(status.percent));
            Ok(())
        }
        (None, Some(plan)) => {
            start(context, revert, &bound.volume, plan).await?;
            status.message.clear();
            Ok(())
        }
    }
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
    let plan = Plan { source, content: content.to_owned(), before, epoch };
    hold::apply(context, &bound.volume, record::hold(&bound.volume, revert, Some((&plan, context.services.now()))))
        .await
        .map(drop)
}

async fn change_base(
    context: &Context,
    revert: &VolumeRevert,
    volume: &CStorVolume,
    action: snapshot_request::Action,
) -> Result<SnapshotId, Error> {
    let uid = revert.uid().unwrap_or_default();
    let base = uid.parse().map_err(|_| Error::Failed(format!("uid {uid} is not a UUID")))?;
    let request = volumes::snapshot_request(action, volumes::id(volume)?, base);
    context.services.change_snapshot(&volumes::leader(context, volume).await?, request).await?;
    Ok(base)
}

async fn start(context: &Context, revert: &VolumeRevert, volume: &CStorVolume, plan: Plan) -> Result<(), Error> {
    let (name, namespace) = (volume.name_any(), revert.namespace().unwrap_or_default());
    // A revert that has just been deleted must not start its Job after its successor has taken the base.
    let _only_one = context.revert_start.lock().await;
    if !context.own::<CStorVolume>().get_opt(&name).await?.is_some_and(|volume| is_held_by(&volume, revert)) {
        return Err(Error::Waiting(format!("CStorVolume {name} has changed")));
    }
    jobs::check_queue(context, Kind::Revert, &namespace, &name).await?;
    hold::check_no_writer(context, &name).await?;
    let (snapshot, location, stored_name) = match plan.source {
        Source::Snapshot(id) => (Some(id), None, String::new()),
        Source::Backup { location, name } => {
            let location = source::location(context, revert, &location, &name).await?;
            // Without its Secret the pod would never start.
            context.bucket(&location).await?;
            (None, Some(location), name)
        }
    };
    let base = change_base(context, revert, volume, snapshot_request::Action::Take).await?;
    let config = Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str));
    let settings = config.and_then(|config| VolumeSettings::from_config(&config)).ok();
    let job = NewJob {
        location: location.as_ref().map(|location| &location.spec),
        name: &stored_name,
        action: Action::Revert { volume: volumes::replicas(context, volume).await?, base, snapshot, epoch: plan.epoch },
        target: settings.as_ref(),
        owner: &revert.uid().unwrap_or_default(),
        namespace: &namespace,
        volume: &name,
        tls: jobs::uses_tls(context).await?,
    };
    jobs::start(context, job, BTreeMap::new()).await
}

/// `plan` is `None` if an interrupted call has released the volume already.
async fn complete(
    context: &Context,
    revert: &VolumeRevert,
    status: &mut VolumeRevertStatus,
    volume: &CStorVolume,
    plan: Option<Plan>,
    report: Report,
) -> Result<(), Error> {
    if let Some(plan) = plan {
        change_base(context, revert, volume, snapshot_request::Action::Delete).await?;
        let content = report.cancelled.is_none().then_some(plan.content.as_str());
        hold::apply(context, volume, record::release(volume, content, context.services.now())).await?;
    }
    if let Some(reason) = report.cancelled {
        status.start_time = None;
        return Err(Error::Failed(reason));
    }
    if revert.spec.time.is_some() {
        snapshots::delete(context, revert, Role::Source).await?;
        status.source_snapshot_name = None;
    }
    if revert.spec.keep_before == Some(false) {
        snapshots::delete(context, revert, Role::Before).await?;
        status.before_snapshot_name.take_if(|name| *name == Role::Before.name(revert));
    }
    (status.phase, status.message, status.percent) = (COMPLETED.to_owned(), String::new(), 100);
    Ok(())
}
