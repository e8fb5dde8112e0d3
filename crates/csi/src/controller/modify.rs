//! ControllerModifyVolume: applies a VolumeAttributesClass.
//!
//! The call ends once the CStorVolume has the new values. The operator then applies them, which
//! takes as long as a rebuild if there are more replicas.

use ballast_api::Cause;
use ballast_api::k8s::class::csi::{Attributes, check_locality};
use ballast_api::k8s::conditions::{DAMAGED, causes};
use ballast_api::k8s::config::{Config, ConfigError};
use ballast_api::k8s::records::{AllowedTopologies, Record as _};
use ballast_api::k8s::{CStorVolume, labels};
use kube::ResourceExt as _;
use tonic::{Code, Status};

use super::cluster::{Cluster, no_volume};
use super::keep;
use super::pools::{self, Demand};
use super::records::is_live;
use crate::capability::required;
use crate::proto::ControllerModifyVolumeRequest;

pub(super) async fn modify(cluster: &Cluster, request: &ControllerModifyVolumeRequest) -> Result<(), Status> {
    let name = required("volume_id", &request.volume_id)?;
    let attributes = Attributes::parse(&request.mutable_parameters)?;
    let volume = cluster.live(name).await?;
    if let Some(replicas) = attributes.replicas.filter(|count| count.cast_signed() > volume.spec.replication_factor) {
        check_pools(cluster, &volume, replicas).await?;
    }
    let apply = |volume: &mut CStorVolume| {
        if !is_live(volume) {
            return Err(no_volume(name));
        }
        let config = attributes.settings.clone().over(config_of(volume)?);
        check_locality(&config, attributes.replicas.unwrap_or(volume.spec.replication_factor.unsigned_abs()))?;
        volume.annotations_mut().insert(labels::CONFIG.to_owned(), config.to_annotation());
        if let Some(replicas) = attributes.replicas.map(u32::cast_signed) {
            if replicas < volume.spec.replication_factor && !has_only_good_replicas(volume) {
                return Err(Status::failed_precondition(
                    "replicaCount can be lowered only while every replica is healthy and undamaged",
                ));
            }
            (volume.spec.replication_factor, volume.spec.consistency_factor) = (replicas, replicas / 2 + 1);
        }
        Ok(())
    };
    cluster.update(name, apply).await?;
    // The class may have set `keepDeleted`, and a running application causes no further attachment.
    keep::refresh_labels(cluster, &cluster.live(name).await?).await
}

/// Otherwise the replica that is removed may have the only good copy of a block.
fn has_only_good_replicas(volume: &CStorVolume) -> bool {
    volume.status.as_ref().is_some_and(|status| {
        (matches!(status.phase.as_str(), "Healthy" | "Degraded") || causes(&status.conditions).any(Cause::is_planned))
            && status.replica_statuses.iter().all(|replica| replica.mode == "Healthy")
            && status.conditions.iter().all(|condition| condition.type_ != DAMAGED)
    })
}

async fn check_pools(cluster: &Cluster, volume: &CStorVolume, replicas: u32) -> Result<(), Status> {
    let mut rules = config_of(volume)?.placement_rules().map_err(|error| malformed(volume, &error))?;
    let topologies = AllowedTopologies::read(volume).map_err(|error| Status::failed_precondition(error.to_string()))?;
    rules.topologies = topologies.unwrap_or_default().terms;
    let demand = Demand { pools_parameter: "storagePoolClaim", pool_claim: &volume.spec.storage_pool_claim, replicas };
    match pools::check(cluster, demand, &[], &rules).await {
        // Only this code tells Kubernetes that nothing has changed, which lets the user choose another class.
        Err(status) if status.code() == Code::ResourceExhausted => Err(Status::invalid_argument(status.message())),
        result => result.map(drop),
    }
}

fn config_of(volume: &CStorVolume) -> Result<Config, Status> {
    let text = volume.annotations().get(labels::CONFIG).map_or("", String::as_str);
    Config::parse(text).map_err(|error| malformed(volume, &error))
}

fn malformed(volume: &CStorVolume, error: &ConfigError) -> Status {
    Status::failed_precondition(format!("CStorVolume {}: {error}", volume.name_any()))
}
