//! How many pool pods an eviction (`kubectl drain`, a cluster upgrade) may take at a time: one, and none while a volume
//! still lacks what the last one took.
//!
//! A PodDisruptionBudget counts pods that are ready. That is not enough here: a pool that has just come back is ready at once,
//! and its replicas catch up afterwards. So the operator closes the budget until all volumes are healthy again. It is closed
//! from the moment on when a pool goes, long before the next one could be taken.

use ballast_api::k8s::{CStorPool, CStorVolume, StoragePoolClaim, labels};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use crate::api;
use crate::context::Context;
use crate::objects::{metadata, owned_by, text_map};
use crate::options::Options;

/// Writes the budget of a claim's pools, which are among these. Nothing else waits for that.
pub(crate) async fn ensure(claim: &StoragePoolClaim, pools: &[CStorPool], context: &Context) {
    let name = claim.name_any();
    let own = pools.iter().filter(|pool| pool.labels().get(labels::STORAGE_POOL_CLAIM) == Some(&name));
    let wanted = budget(&context.options, claim, may_lose_one(claim, own, context));
    let current = context.own(&context.budgets, &wanted.name_any());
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

/// Whether all pools answer and all volumes in them are healthy.
fn may_lose_one<'a>(claim: &StoragePoolClaim, mut own: impl Iterator<Item = &'a CStorPool>, context: &Context) -> bool {
    let name = claim.name_any();
    let volumes = context.volumes.state();
    // What has no group yet has no data, and may never get a group.
    let is_formed = |volume: &CStorVolume| volume.status.as_ref().is_some_and(|status| status.formed);
    let mut of_claim = volumes.iter().filter(|volume| volume.spec.storage_pool_claim == name && is_formed(volume));
    own.all(|pool| context.observations.fresh(&pool.name_any()).is_some())
        && of_claim.all(|volume| context.is_healthy(&volume.name_any()))
}

/// The budget.
fn budget(options: &Options, claim: &StoragePoolClaim, open: bool) -> PodDisruptionBudget {
    let name = claim.name_any();
    let pods = text_map([(labels::APP, "cstor-pool"), (labels::STORAGE_POOL_CLAIM, &name)]);
    let spec = PodDisruptionBudgetSpec {
        max_unavailable: Some(IntOrString::Int(i32::from(open))),
        selector: Some(LabelSelector { match_labels: Some(pods), match_expressions: None }),
        // A pod that does not serve keeps nothing alive, and must not keep its node from being drained.
        unhealthy_pod_eviction_policy: Some(String::from("AlwaysAllow")),
        ..PodDisruptionBudgetSpec::default()
    };
    let metadata = metadata(options, &format!("{name}-pools"), [(labels::STORAGE_POOL_CLAIM, name.as_str())]);
    PodDisruptionBudget { metadata: owned_by(metadata, claim), spec: Some(spec), ..PodDisruptionBudget::default() }
}
