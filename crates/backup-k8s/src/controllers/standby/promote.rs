//! Makes a standby's PVCs usable. It reads neither the location nor its Secret.
//!
//! ```text
//! record the request -> stop the follower -> worker -> record the instant -> stop the worker -> release -> Promoted
//! ```

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::records::Record as _;
use ballast_api::k8s::standby::{DRILL_SNAPSHOT, Phase, VolumeStandby, VolumeStandbyStatus};
use ballast_standby::{Promoted, rfc3339};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::members::{Group, Membership, Promotion, is_held};
use super::obstacle::{CLAIM_LOST, Obstacle, WORKER_NOT_RUNNING};
use super::{drill, follow};
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::workers::{self, Worker};
use crate::job::{Action, Replicas};
use crate::model::claim::CONTENT;

/// The promotion that has begun, if any. Released volumes no longer record it.
pub(super) fn begun(status: &VolumeStandbyStatus, group: &Group) -> Option<Promotion> {
    let recorded = group.members.iter().find_map(|member| member.membership.promotion);
    recorded.or_else(|| (status.phase == Phase::Promoting).then(Promotion::default))
}

pub(super) async fn advance(
    context: &Context,
    standby: &mut VolumeStandby,
    status: &mut VolumeStandbyStatus,
    group: &Group,
    promotion: Promotion,
) -> Result<(), Obstacle> {
    let (mut volumes, mut replicas) = (Vec::new(), Vec::new());
    for (member, pools) in group.members.iter().zip(&group.replicas) {
        if !is_held(&member.volume, standby) {
            continue;
        }
        if member.membership.promotion.is_none() {
            let membership = Membership { promotion: Some(promotion), ..member.membership.clone() };
            membership.save(context, &member.volume).await?;
        }
        volumes.push(member.volume.clone());
        replicas.push(pools.clone());
    }
    status.phase = Phase::Promoting;
    drill::cancel(standby, status);
    context.save(standby, &*status).await?;

    if !volumes.is_empty() {
        let promoted = run_worker(context, standby, &volumes, replicas, promotion).await?;
        status.instant = Some(rfc3339(promoted.instant_ms));
        context.save(standby, &*status).await?;
        if !workers::stop(context, &worker(standby)).await? {
            return Err(Error::Waiting(String::from("waiting for the promotion's pod to stop")).into());
        }
        for (volume, is_blank) in volumes.iter().zip(promoted.is_blank) {
            release_volume(context, volume, is_blank).await?;
        }
    }
    for member in &group.members {
        release_claim(context, &member.claim).await?;
    }
    context.standby_pools.forget_promotion(&group.replicas).await?;
    status.phase = Phase::Promoted;
    status.earliest_time = None;
    if group.lost.is_empty() {
        return Ok(());
    }
    Err(Obstacle::new(CLAIM_LOST, format!("promoted without PVC {}", group.lost.join(", "))))
}

fn worker(standby: &VolumeStandby) -> String {
    format!("promote-{}", standby.uid().unwrap_or_default())
}

async fn run_worker(
    context: &Context,
    standby: &VolumeStandby,
    volumes: &[CStorVolume],
    replicas: Vec<Replicas>,
    promotion: Promotion,
) -> Result<Promoted, Obstacle> {
    if !follow::stop(context, standby).await? {
        return Err(Error::Waiting(String::from("waiting for the follower to stop")).into());
    }
    if let Some(promoted) = context.standby_pools.promoted(&replicas).await? {
        return Ok(promoted);
    }
    let (name, action) = (worker(standby), Action::Promote { volumes: replicas, until_ms: promotion.until_ms });
    workers::ensure(context, standby, Worker { name: &name, location: None, volumes, action }).await?;
    Err(match workers::explain(context, &name).await? {
        Some(problem) => Obstacle::new(WORKER_NOT_RUNNING, problem),
        None => Error::Waiting(String::from("waiting for the promotion's pod")).into(),
    })
}

/// Lets the operator start the target. The same write stops the node plugin from formatting a volume with data.
async fn release_volume(context: &Context, volume: &CStorVolume, is_blank: bool) -> Result<(), Error> {
    let mut annotations = json!({RESTORING: null, DRILL_SNAPSHOT: null, Membership::KEY: null});
    if volume.annotations().contains_key(CONTENT) {
        annotations[CONTENT] = json!(if is_blank { "formatting" } else { "used" });
    }
    context.annotate(volume, annotations).await
}

async fn release_claim(context: &Context, claim: &PersistentVolumeClaim) -> Result<(), Error> {
    if claim.annotations().contains_key(RESTORING) {
        context.annotate(claim, json!({RESTORING: null})).await?;
    }
    Ok(())
}
