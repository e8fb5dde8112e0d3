//! Runs a standby's follower.

use ballast_api::VolumeId;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::standby::VolumeStandby;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::members::Group;
use super::obstacle::{CLAIM_LOST, Obstacle, WORKER_NOT_RUNNING};
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::volumes;
use crate::controllers::workers::{self, Worker};
use crate::job::{Action, Replicas};

fn worker(standby: &VolumeStandby) -> String {
    format!("standby-{}", standby.uid().unwrap_or_default())
}

/// Returns whether its pods are gone.
pub(super) async fn stop(context: &Context, standby: &VolumeStandby) -> Result<bool, Error> {
    workers::stop(context, &worker(standby)).await
}

pub(super) async fn ensure(
    context: &Context,
    standby: &VolumeStandby,
    group: &Group,
    location: &VolumeBackupLocation,
    until_ms: Option<u64>,
    is_new: bool,
) -> Result<(), Obstacle> {
    if let Some(name) = group.lost.first() {
        stop(context, standby).await?;
        let message = format!("PVC {name} was deleted or released; the others no longer advance, but can be promoted");
        return Err(Obstacle::new(CLAIM_LOST, message));
    }
    let volumes: Vec<CStorVolume> = group.members.iter().map(|member| member.volume.clone()).collect();
    let members = group.replicas.iter().cloned().zip(group.members.iter().map(|it| it.origin.clone())).collect();
    let seeds = if is_new { seeds(context, standby, group).await? } else { Vec::new() };
    let (name, action) = (worker(standby), Action::Follow { members, seeds, until_ms });
    let follower = Worker { name: &name, location: Some(location), volumes: &volumes, action };
    workers::ensure(context, standby, follower).await?;
    workers::explain(context, &name).await?.map_or(Ok(()), |problem| Err(Obstacle::new(WORKER_NOT_RUNNING, problem)))
}

/// The volumes of the claims' seeds, each with the id of its member. The group must be whole.
async fn seeds(context: &Context, standby: &VolumeStandby, group: &Group) -> Result<Vec<(VolumeId, Replicas)>, Error> {
    let mut seeds = Vec::new();
    for (wanted, member) in standby.spec.claims.iter().zip(&group.replicas) {
        let Some(name) = wanted.seed_claim.as_ref() else { continue };
        if standby.spec.claims.iter().any(|claim| claim.name == *name) {
            return Err(Error::Failed(format!("PVC {name} cannot be both a seed and a claim of the standby")));
        }
        // A seed only saves a download.
        let Some(claim) = context.beside::<PersistentVolumeClaim>(standby).get_opt(name).await? else {
            context
                .events
                .warning(standby, "NoSeed", &format!("PVC {name} does not exist, so all data is downloaded"))
                .await;
            continue;
        };
        let mut replicas = volumes::replicas(context, &volumes::bound(context, &claim).await?.volume).await?;
        // Another order would restart the worker.
        replicas.pools.sort_by(|one, other| one.1.cmp(&other.1));
        seeds.push((member.id, replicas));
    }
    Ok(seeds)
}
