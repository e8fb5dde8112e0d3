//! The PodDisruptionBudget of a claim's pools. An eviction (`kubectl drain`, a cluster upgrade) may
//! take one pool pod at a time, and none while a volume is recovering from the previous one.
//!
//! Pod readiness is not enough for this: a restarted pool is ready at once, and its replicas catch
//! up afterwards. The operator therefore sets `maxUnavailable` to 0 until all volumes are healthy
//! again. It does so as soon as a pool goes down, long before the next eviction could start.

use ballast_api::k8s::{CStorPool, CStorVolume, StoragePoolClaim, labels};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use crate::api;
use crate::context::Context;
use crate::objects::{metadata, owned_by, text_map};
use crate::options::Options;

/// Applies the claim's budget. `pools` may include those of other claims. A failure is published as
/// an event and does not block the reconciliation.
pub(crate) async fn ensure(claim: &StoragePoolClaim, pools: &[CStorPool], context: &Context) {
    let name = claim.name_any();
    let claim_pools = pools.iter().filter(|pool| pool.labels().get(labels::STORAGE_POOL_CLAIM) == Some(&name));
    let wanted = budget(&context.options, claim, can_evict_one(claim, claim_pools, context));
    let current = context.cached(&context.budgets, &wanted.name_any());
    let budgets = api::namespaced(&context.client, &context.options.namespace);
    // Kubernetes 1.25 rejects the eviction policy as an unknown field, with status 500 for an apply.
    let mut basic = wanted.clone();
    basic.spec.get_or_insert_default().unhealthy_pod_eviction_policy = None;
    if current.as_deref().is_some_and(|current| !api::differs(&basic, current)) {
        return;
    }
    let result = match api::ensure(&budgets, &wanted, current.as_deref()).await {
        Err(error) if [400, 422, 500].into_iter().any(|code| api::is_code(&error, code)) => {
            api::ensure(&budgets, &basic, current.as_deref()).await
        }
        result => result,
    };
    if let Err(error) = result {
        let note = format!("cannot update the PodDisruptionBudget of the pools: {error}");
        context.publish_event(claim, true, "NoDisruptionBudget", &note).await;
    }
}

/// Whether all of the claim's pools respond and all of its volumes are healthy.
fn can_evict_one<'a>(
    claim: &StoragePoolClaim,
    mut pools: impl Iterator<Item = &'a CStorPool>,
    context: &Context,
) -> bool {
    let name = claim.name_any();
    let volumes = context.volumes.state();
    // A volume without a Raft group has no data, and may never get a group.
    let is_formed = |volume: &CStorVolume| volume.status.as_ref().is_some_and(|status| status.formed);
    let mut claim_volumes = volumes.iter().filter(|volume| volume.spec.storage_pool_claim == name && is_formed(volume));
    pools.all(|pool| context.observations.fresh(&pool.name_any()).is_some())
        && claim_volumes.all(|volume| context.is_healthy(&volume.name_any()))
}

fn budget(options: &Options, claim: &StoragePoolClaim, allow_eviction: bool) -> PodDisruptionBudget {
    let name = claim.name_any();
    let pods = text_map([(labels::APP, "cstor-pool"), (labels::STORAGE_POOL_CLAIM, &name)]);
    let spec = PodDisruptionBudgetSpec {
        max_unavailable: Some(IntOrString::Int(i32::from(allow_eviction))),
        selector: Some(LabelSelector { match_labels: Some(pods), match_expressions: None }),
        // An unready pod contributes no redundancy, so it must not block a node drain.
        unhealthy_pod_eviction_policy: Some(String::from("AlwaysAllow")),
        ..PodDisruptionBudgetSpec::default()
    };
    let metadata = metadata(options, &format!("{name}-pools"), [(labels::STORAGE_POOL_CLAIM, name.as_str())]);
    PodDisruptionBudget { metadata: owned_by(metadata, claim), spec: Some(spec), ..PodDisruptionBudget::default() }
}
