//! Decides when a detached CSI volume goes without a target.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::{Published, REVOKING, TARGET_STOPPED};
use ballast_api::k8s::records::{REQUIRE_ATTACHMENT, Record as _, is_set};
use ballast_share::records::Clients;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::Error;
use crate::{api, attachments};

/// Marks the volume once it has been unused for long enough. Its target must be serving.
pub(super) async fn stop_if_due(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let unused_for = context.exposure.unused_for(&volume.name_any());
    if !is_detached(volume) || context.features.idle_target_timeout.is_none_or(|timeout| unused_for < timeout) {
        return Ok(());
    }
    // An interrupted detach may have left its node admitted, and its retry will find no target.
    let enforced = attachments::enforce(volume, context).await?;
    if is_detached(&enforced) {
        annotate(&enforced, json!({ TARGET_STOPPED: "true", REVOKING: null }), context).await?;
        let note = "stopping the target until the volume is attached again";
        context.publish_event(volume, false, "TargetStopped", note).await;
    }
    Ok(())
}

/// Whether the volume should have no target. Removes a mark that no longer applies.
pub(super) async fn is_stopped(volume: &CStorVolume, context: &Context) -> Result<bool, Error> {
    if !is_set(volume, TARGET_STOPPED) {
        return Ok(false);
    }
    if context.features.idle_target_timeout.is_some() && is_detached(volume) {
        // The time without a target is no outage.
        context.targets.forget(&volume.name_any());
        context.restarts.forget(&volume.name_any());
        return Ok(true);
    }
    annotate(volume, json!({ TARGET_STOPPED: null }), context).await?;
    Ok(false)
}

/// Nothing announces the login to an in-tree volume, so that never counts as detached.
fn is_detached(volume: &CStorVolume) -> bool {
    is_set(volume, REQUIRE_ATTACHMENT)
        && Published::read(volume).is_ok_and(|record| record.unwrap_or_default().nodes.is_empty())
        && Clients::read(volume).is_ok_and(|record| record.unwrap_or_default().is_empty())
}

/// Fails if the object has changed since it was read.
async fn annotate(volume: &CStorVolume, annotations: Value, context: &Context) -> Result<(), Error> {
    let volumes: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
    let patch = json!({ "metadata": { "resourceVersion": volume.resource_version(), "annotations": annotations } });
    Ok(api::merge(&volumes, &volume.name_any(), &patch).await?)
}
