//! Points a target's node affinity at the node of its volume's attachment.
//!
//! The affinity is only a preference, so that the target always has a node. The pod template records the
//! attachment for which it was restarted, so a scheduler that disagrees causes no second restart.

use ballast_api::k8s::CStorVolume;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;

use super::attachment::Attachment;
use super::progress::Attempt;
use crate::context::Context;
use crate::objects::is_rolled_out;
use crate::volumes::evacuate;
use crate::volumes::objects::prefer;
use crate::{api, nodes};

/// The annotation of the pod template with the attachment's id.
const FOLLOWED: &str = "openebs.io/followed-attachment";

pub(super) fn attempt(deployment: &Deployment, attachment: &Attachment) -> Attempt {
    if !deployment.spec.template.spec.as_ref().is_some_and(|pod| nodes::can_attract(&attachment.node, pod)) {
        Attempt::Futile
    } else if !is_rolled_out(deployment) {
        Attempt::InFlight
    } else if followed(deployment) == Some(attachment.id) {
        Attempt::Spent
    } else {
        Attempt::Possible
    }
}

/// Makes the last change to `wanted`, which has the affinity of `current`. `hosts` are the nodes with a replica.
pub(in crate::volumes) fn steer_target(
    wanted: &mut Deployment,
    current: Option<&Deployment>,
    volume: &CStorVolume,
    hosts: &[String],
    serves: bool,
    context: &Context,
) {
    if let Some(id) = current.and_then(followed) {
        set_followed(wanted, id);
    }
    let stay = *context.ledger().stay(&volume.name_any());
    // A target that is there by chance must not leave when it restarts for another reason.
    let renews =
        |current: &Deployment| serves && stay.is_preferred && (stay.moves_target || api::differs(&*wanted, current));
    if !current.is_none_or(renews) {
        return;
    }
    let Ok(attachment) = Attachment::of(volume, context) else { return };
    if stay.moves_target {
        set_followed(wanted, attachment.id);
        let mut avoided = evacuate::excluded(wanted);
        avoided.remove(&attachment.node.name_any());
        evacuate::exclude(wanted, &avoided);
    }
    // The scheduler adds up the weights, so the node gets both, even without a replica.
    let mut near = hosts.to_vec();
    near.push(attachment.host.clone());
    near.sort();
    near.dedup();
    if let Some(pod) = &mut wanted.spec.template.spec {
        let affinity = pod.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
        affinity.preferred_during_scheduling_ignored_during_execution =
            Some(vec![prefer(100, vec![attachment.host]), prefer(50, near)]);
    }
}

fn followed(deployment: &Deployment) -> Option<u64> {
    deployment.spec.template.metadata.as_ref()?.annotations.as_ref()?.get(FOLLOWED)?.parse().ok()
}

fn set_followed(deployment: &mut Deployment, id: u64) {
    let annotations = deployment.spec.template.metadata.get_or_insert_default().annotations.get_or_insert_default();
    annotations.insert(FOLLOWED.to_owned(), id.to_string());
}
