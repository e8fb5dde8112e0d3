//! Finds the restore, revert or standby that keeps applications from a volume, and whether it has failed.

use ballast_api::Cause;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::records::{SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::revert::{FAILED, FINALIZER};
use ballast_api::k8s::undelete::KEPT;
use ballast_api::k8s::{CStorVolume, VolumeRestore, VolumeRevert, labels};
use ballast_planner::internal::verdict::Hold;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::Value;

use super::binding;
use super::usage::{claim_of, is_bound, is_standby};
use crate::api;
use crate::context::Context;

/// The backup controllers' label with the uid of the VolumeRevert that holds a volume.
const REVERT_UID: &str = "openebs.io/revert-uid";
/// Their annotation with its plan.
const REVERT_PLAN: &str = "openebs.io/revert-plan";

/// The hold according to the volume's own annotations, which do not show a failure.
pub(super) fn recorded(volume: &CStorVolume) -> Option<Hold> {
    let (cause, end) = match volume.annotations().get(labels::REVERTING) {
        Some(revert) => (Cause::Reverting, format!("VolumeRevert {revert} or a later one has completed")),
        None if is_standby(volume) => (Cause::Standby, String::from("its VolumeStandby is promoted")),
        None if volume.annotations().contains_key(RESTORING) => {
            (Cause::Restoring, String::from("its VolumeRestore has completed"))
        }
        None => return None,
    };
    Some(Hold { cause, text: format!("not served until {end}") })
}

/// The hold according to the object that holds the volume. If that cannot be read, no failure is assumed.
pub(super) async fn current(volume: &CStorVolume, context: &Context) -> Option<Hold> {
    let Some(hold) = recorded(volume) else {
        return deleted_but_bound(volume, context).or(unbound_claim(volume, context).await);
    };
    let failure = match hold.cause {
        Cause::Reverting => abandoned_revert(volume, context).await,
        Cause::Restoring => failed_restore(volume, context).await,
        _ => None,
    };
    failure.or(Some(hold))
}

/// An undelete has not finished, or an older copy of the CStorVolume has undone it.
fn deleted_but_bound(volume: &CStorVolume, context: &Context) -> Option<Hold> {
    let text = format!(
        "its PVC is bound, but it is marked as deleted; repeat the undelete, or remove its annotations {SNAPSHOTS_ONLY} \
         and {KEPT}"
    );
    (is_set(volume, SNAPSHOTS_ONLY) && is_bound(volume, context))
        .then_some(Hold { cause: Cause::TargetNotServing, text })
}

async fn unbound_claim(volume: &CStorVolume, context: &Context) -> Option<Hold> {
    if !binding::is_lost(volume, context) {
        return None;
    }
    let claim = binding::remaining_claim(volume, context).await.ok()??;
    let text =
        format!("the PersistentVolume of PVC {claim} is lost; run `kubectl ballast adopt {}`", volume.name_any());
    Some(Hold { cause: Cause::TargetNotServing, text })
}

async fn abandoned_revert(volume: &CStorVolume, context: &Context) -> Option<Hold> {
    // Without a plan nothing was written, and the backup controllers release the volume.
    volume.annotations().get(labels::REVERT_WRITING)?;
    let (namespace, name) = volume.annotations().get(labels::REVERTING)?.split_once('/')?;
    let holder = api::get::<VolumeRevert>(&api::namespaced(&context.client, namespace), name).await.ok()?;
    let is_working = holder.is_some_and(|revert| {
        let is_holder = volume.labels().get(REVERT_UID).is_none_or(|uid| Some(uid) == revert.metadata.uid.as_ref());
        is_holder && (!revert.is_finished() || revert.finalizers().iter().any(|one| one == FINALIZER))
    });
    if is_working {
        return None;
    }
    let plan: Option<Value> = volume.annotations().get(REVERT_PLAN).and_then(|text| serde_json::from_str(text).ok());
    let before = plan.as_ref().and_then(|plan| plan["before"]["name"].as_str()).unwrap_or("SNAPSHOT");
    let claim = claim_of(volume, context).map_or_else(|| String::from("PVC"), |(_, claim)| claim);
    let text = format!(
        "it may be partly reverted, because VolumeRevert {namespace}/{name} has ended before its work; to serve it \
         again, run `kubectl ballast revert {claim} -n {namespace} --snapshot {before}`"
    );
    Some(Hold { cause: Cause::RevertAbandoned, text })
}

async fn failed_restore(volume: &CStorVolume, context: &Context) -> Option<Hold> {
    let (uid, (namespace, _)) = (volume.annotations().get(RESTORING)?, claim_of(volume, context)?);
    let restores = api::namespaced::<VolumeRestore>(&context.client, &namespace);
    let all = api::list(&restores, &ListParams::default()).await.ok()?;
    let why = match all.iter().find(|restore| restore.metadata.uid.as_ref() == Some(uid)) {
        Some(restore) => {
            let status = restore.status.as_ref().filter(|status| status.phase == FAILED)?;
            format!("VolumeRestore {namespace}/{} has failed ({})", restore.name_any(), status.message)
        }
        None => String::from("its VolumeRestore was deleted"),
    };
    let text = format!("it holds only part of a backup, because {why}; delete the PVC, and restore it again");
    Some(Hold { cause: Cause::RestoreFailed, text })
}
