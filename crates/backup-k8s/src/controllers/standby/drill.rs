//! Clones a standby's PVCs.
//!
//! ```text
//! hold -> annotate the volumes -> record the instant -> create the clones -> wait -> release -> Completed
//! ```
//! No hold is taken once the instant is recorded, so all clones show that instant.

use ballast_api::k8s::standby::{DRILL, DRILL_SNAPSHOT, DrillStatus, VolumeStandby, VolumeStandbyStatus};
use ballast_api::size::exact_quantity;
use ballast_standby::rfc3339;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, TypedLocalObjectReference, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use kube::api::{ObjectMeta, PostParams};
use serde_json::json;

use super::members::{Group, Member};
use super::{binding, size};
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::model::{COMPLETED, FAILED, PENDING, created};

const TIMEOUT: SignedDuration = SignedDuration::from_mins(10);

pub(super) fn is_cloning(status: &VolumeStandbyStatus) -> bool {
    status.drill.as_ref().is_some_and(|drill| drill.phase == PENDING && drill.instant.is_some())
}

/// Makes the status show the drill of the spec. One that is cloning finishes first.
fn accept(standby: &VolumeStandby, status: &mut VolumeStandbyStatus) {
    if is_cloning(status) || status.drill.as_ref().map(|drill| &drill.name) == standby.spec.drill.as_ref() {
        return;
    }
    status.drill.take_if(|drill| drill.phase == PENDING);
    if let Some(name) = &standby.spec.drill {
        let drill = status.drill.insert(DrillStatus::default());
        drill.name.clone_from(name);
        PENDING.clone_into(&mut drill.phase);
    }
}

fn fail(drill: &mut DrillStatus, reason: &str) {
    FAILED.clone_into(&mut drill.phase);
    let advice = if drill.claims.is_empty() { "" } else { "; delete the drill's PVCs, which may show other instants" };
    drill.message = format!("{reason}{advice}");
}

/// The promotion itself ends the hold, and removes the annotations.
pub(super) fn cancel(standby: &VolumeStandby, status: &mut VolumeStandbyStatus) {
    accept(standby, status);
    if let Some(drill) = status.drill.as_mut().filter(|drill| drill.phase == PENDING) {
        fail(drill, "the standby was promoted first");
    }
}

/// Takes one step. `is_ready` says that the volumes hold the state that the spec asks for.
pub(super) async fn advance(
    context: &Context,
    standby: &VolumeStandby,
    status: &mut VolumeStandbyStatus,
    group: &Group,
    is_ready: bool,
) -> Result<(), Error> {
    accept(standby, status);
    let Some(drill) = status.drill.as_mut().filter(|drill| drill.phase == PENDING) else {
        if group.members.iter().any(is_annotated) {
            release(context, group).await?;
        }
        return Ok(());
    };
    let result = if drill.instant.is_some() {
        finish(context, group, drill).await
    } else if is_ready {
        begin(context, group, drill).await
    } else {
        Err(Error::Waiting(String::from("waiting until the standby holds the requested state")))
    };
    match result {
        Ok(()) => drill.message.clear(),
        Err(error @ Error::Api(_)) => return Err(error),
        Err(Error::Waiting(reason)) => drill.message = reason,
        // The next reconciliation releases the hold, so a repeat never clones without it.
        Err(Error::Blocked(reason) | Error::Failed(reason)) => fail(drill, &reason),
    }
    Ok(())
}

fn is_annotated(member: &Member) -> bool {
    member.volume.annotations().contains_key(DRILL_SNAPSHOT)
}

fn clone_name(member: &Member, drill: &DrillStatus) -> String {
    format!("{}-{}", member.claim.name_any(), drill.name)
}

fn taken(name: &str) -> Error {
    Error::Failed(format!("PVC {name} already exists; choose another value of spec.drill"))
}

async fn begin(context: &Context, group: &Group, drill: &mut DrillStatus) -> Result<(), Error> {
    let mut names = Vec::new();
    for member in &group.members {
        if !member.is_csi {
            let name = member.claim.name_any();
            return Err(Error::Failed(format!("PVC {name} cannot be cloned, because it is not a CSI volume")));
        }
        let name = clone_name(member, drill);
        if context.beside::<PersistentVolumeClaim>(&member.claim).get_opt(&name).await?.is_some() {
            return Err(taken(&name));
        }
        names.push(name);
    }
    let held = context.standby_pools.hold(&group.replicas).await?;
    for (member, snapshot) in group.members.iter().zip(&held.snapshots) {
        context.annotate(&member.volume, json!({DRILL_SNAPSHOT: snapshot.to_string()})).await?;
    }
    drill.instant = Some(rfc3339(held.instant_ms));
    drill.claims = names;
    Ok(())
}

async fn finish(context: &Context, group: &Group, drill: &mut DrillStatus) -> Result<(), Error> {
    if group.members.len() != drill.claims.len() {
        return Err(Error::Failed(String::from("a PVC of the standby was deleted")));
    }
    let mut waiting = None;
    for member in &group.members {
        let (api, name) = (context.beside::<PersistentVolumeClaim>(&member.claim), clone_name(member, drill));
        let clone = match api.get_opt(&name).await? {
            Some(clone) if clone.labels().get(DRILL) == Some(&drill.name) => clone,
            Some(_) => return Err(taken(&name)),
            None => api.create(&PostParams::default(), &new_clone(member, drill)).await?,
        };
        // A clone needs the snapshot until its first replicas exist.
        let status = binding::bind(context, &clone).await?.and_then(|bound| bound.volume.status);
        if status.is_some_and(|status| status.formed) {
            continue;
        }
        if context.services.now().duration_since(created(&clone)) > TIMEOUT {
            return Err(Error::Failed(format!("PVC {name} was not ready in {} minutes", TIMEOUT.as_mins())));
        }
        waiting = Some(name);
    }
    if let Some(name) = waiting {
        return Err(Error::Waiting(format!("PVC {name} is not ready yet; see its events")));
    }
    release(context, group).await?;
    COMPLETED.clone_into(&mut drill.phase);
    Ok(())
}

/// The annotations go last, because they show that a hold may be left.
async fn release(context: &Context, group: &Group) -> Result<(), Error> {
    context.standby_pools.release(&group.replicas).await?;
    for member in &group.members {
        context.annotate(&member.volume, json!({DRILL_SNAPSHOT: null})).await?;
    }
    Ok(())
}

/// It lacks the source's labels, so that no application or schedule selects it.
fn new_clone(member: &Member, drill: &DrillStatus) -> PersistentVolumeClaim {
    let source = member.claim.spec.clone().unwrap_or_default();
    let bytes = size::requested(&member.claim).max(size::capacity(&member.volume));
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(clone_name(member, drill)),
            namespace: member.claim.namespace(),
            labels: Some([(DRILL.to_owned(), drill.name.clone())].into()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: source.access_modes,
            data_source: Some(TypedLocalObjectReference {
                api_group: None,
                kind: String::from("PersistentVolumeClaim"),
                name: member.claim.name_any(),
            }),
            resources: Some(VolumeResourceRequirements {
                requests: Some([(String::from("storage"), Quantity(exact_quantity(bytes)))].into()),
                limits: None,
            }),
            storage_class_name: source.storage_class_name,
            volume_attributes_class_name: source.volume_attributes_class_name,
            volume_mode: source.volume_mode,
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    }
}
