//! The PVCs and volumes that a standby holds.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::records::Record;
use ballast_api::k8s::standby::{Phase, VolumeStandby, VolumeStandbyStatus};
use ballast_standby::Origin;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{binding, source};
use crate::controllers::context::{Context, Object};
use crate::controllers::error::Error;
use crate::controllers::volumes::{self, Bound};
use crate::job::Replicas;

/// Kept on the CStorVolume, which tenants cannot write, and which outlives the VolumeStandby.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Membership {
    /// The result of [`full_name`].
    pub(super) standby: String,
    /// Starts the names of the source's backups.
    pub(super) prefix: String,
    pub(super) source_volume: String,
    /// Once any volume of the group has this, the spec no longer matters.
    pub(super) promotion: Option<Promotion>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Promotion {
    pub(super) until_ms: Option<u64>,
}

impl Record for Membership {
    const KEY: &'static str = "openebs.io/standby-membership";
}

impl Membership {
    pub(super) fn of(volume: &CStorVolume) -> Result<Option<Self>, Error> {
        Self::read(volume).map_err(|error| Error::Blocked(error.to_string()))
    }

    pub(super) async fn save(&self, context: &Context, volume: &CStorVolume) -> Result<(), Error> {
        context.annotate(volume, json!({Self::KEY: json!(self).to_string()})).await
    }
}

pub(super) struct Member {
    pub(super) claim: PersistentVolumeClaim,
    pub(super) volume: CStorVolume,
    pub(super) is_csi: bool,
    pub(super) origin: Origin,
    pub(super) membership: Membership,
}

#[derive(Default)]
pub(super) struct Group {
    /// In the order of the spec, and never empty.
    pub(super) members: Vec<Member>,
    /// One for each member.
    pub(super) replicas: Vec<Replicas>,
    /// The PVCs of the spec that the standby no longer holds.
    pub(super) lost: Vec<String>,
}

pub(super) fn full_name(standby: &VolumeStandby) -> String {
    format!("{}/{}", standby.namespace().unwrap_or_default(), standby.name_any())
}

pub(super) fn is_held(object: &impl Object, standby: &VolumeStandby) -> bool {
    object.annotations().get(RESTORING).is_some_and(|holder| Some(holder) == standby.metadata.uid.as_ref())
}

/// Finds the PVCs that the status lists, and records their volumes. `Waiting` until all are bound and have leaders.
pub(super) async fn gather(
    context: &Context,
    standby: &VolumeStandby,
    status: &mut VolumeStandbyStatus,
) -> Result<Group, Error> {
    let (mut group, mut unbound) = (Group::default(), Vec::new());
    let is_promoting = status.phase == Phase::Promoting;
    for (wanted, known) in standby.spec.claims.iter().zip(&mut status.claims) {
        let name = known.name.clone();
        let claim = context.beside::<PersistentVolumeClaim>(standby).get_opt(&name).await?;
        let claim = claim.filter(|claim| claim.metadata.uid.as_ref() == Some(&known.uid));
        let Some(claim) = claim.filter(|claim| claim.metadata.deletion_timestamp.is_none()) else {
            group.lost.push(name);
            continue;
        };
        let Bound { persistent, volume } = match binding::bind(context, &claim).await {
            // A promotion releases the volumes one by one.
            Ok(Some(bound)) if is_promoting || is_held(&bound.volume, standby) => bound,
            Ok(None) => {
                unbound.push(name);
                continue;
            }
            Ok(Some(_)) | Err(Error::Failed(_)) if !known.volume.is_empty() => {
                group.lost.push(name);
                continue;
            }
            Ok(Some(_)) => {
                return Err(Error::Failed(format!(
                    "PVC {name} is NOT a standby: its volume lacks the annotation {RESTORING}. It was an existing \
                     PersistentVolume, or its provisioner is older than the operator"
                )));
            }
            Err(error) => return Err(error),
        };
        let mut origin = source::origin(standby, wanted);
        origin.volume_id = Some(known.source_volume.clone());
        let recorded = Membership::of(&volume)?;
        let is_new = recorded.is_none() && is_held(&volume, standby);
        let membership = recorded.unwrap_or_else(|| Membership {
            standby: full_name(standby),
            prefix: origin.prefix.clone(),
            source_volume: known.source_volume.clone(),
            promotion: None,
        });
        if is_new {
            membership.save(context, &volume).await?;
        }
        known.volume = volume.name_any();
        let is_csi = persistent.spec.is_some_and(|spec| spec.csi.is_some());
        group.members.push(Member { claim, volume, is_csi, origin, membership });
    }
    if let Some(name) = unbound.first() {
        return Err(Error::Waiting(format!("PVC {name} is not bound yet; see its events")));
    }
    if group.members.is_empty() {
        return Err(Error::Failed(String::from("all PVCs of this standby were deleted or released")));
    }
    for member in &group.members {
        let mut replicas = volumes::replicas(context, &member.volume).await?;
        // Another order would restart the worker.
        replicas.pools.sort_by(|one, other| one.1.cmp(&other.1));
        group.replicas.push(replicas);
    }
    Ok(group)
}
