//! Runs a standby's follower.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::standby::VolumeStandby;
use kube::ResourceExt as _;

use super::members::Group;
use super::obstacle::{CLAIM_LOST, Obstacle, WORKER_NOT_RUNNING};
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::workers::{self, Worker};
use crate::job::Action;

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
) -> Result<(), Obstacle> {
    if let Some(name) = group.lost.first() {
        stop(context, standby).await?;
        let message = format!("PVC {name} was deleted or released; the others no longer advance, but can be promoted");
        return Err(Obstacle::new(CLAIM_LOST, message));
    }
    let volumes: Vec<CStorVolume> = group.members.iter().map(|member| member.volume.clone()).collect();
    let members = group.replicas.iter().cloned().zip(group.members.iter().map(|it| it.origin.clone())).collect();
    let (name, action) = (worker(standby), Action::Follow { members, until_ms });
    let follower = Worker { name: &name, location: Some(location), volumes: &volumes, action };
    workers::ensure(context, standby, follower).await?;
    workers::explain(context, &name).await?.map_or(Ok(()), |problem| Err(Obstacle::new(WORKER_NOT_RUNNING, problem)))
}
