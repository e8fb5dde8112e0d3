//! The PodDisruptionBudgets of a claim's pools, which control evictions by `kubectl drain` and by
//! cluster upgrades.
//!
//! | Label [`labels::EVICTION`] of a pool's pod | Budget | Evictions |
//! |---|---|---|
//! | none | `<claim>-pools` | One at a time, and none while a pool is down |
//! | `refused` | `<claim>-pools-in-use` | None, because a volume would stop or is recovering |
//! | `when-empty` | `<claim>-pools-ephemeral` | None, even of an unready pod, because the data would be lost |
//! | `allowed` | none | Any |
//!
//! A drain evicts right after it has cordoned the node, so the label must be in place beforehand.
//! One write moves a pod between the budgets; the API server fails the eviction of a pod in two.
//! A budget for a label exists only while a pool needs it, because AKS refuses to upgrade beside it.
//! The budget of `when-empty` also covers the pools' [drain guards](guard).
//!
//! Pod readiness is not enough for the first budget: a restarted pool is ready at once, and its
//! replicas catch up afterwards. The operator therefore sets `maxUnavailable` to 0 as soon as a pool goes
//! down, and opens the budget only after it has labelled the pools of the volumes that are recovering.

use ballast_api::k8s::replica::CStorVolumeReplicaStatus;
use ballast_api::k8s::{CStorPool, StoragePoolClaim, labels};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::eviction::{Blocker, Rule, Rules, WHEN_EMPTY};
use super::guard;
use crate::api;
use crate::context::{Context, allow_eviction_command};
use crate::nodes::is_cordoned;
use crate::objects::{metadata, owned_by, text_map};
use crate::options::Options;

const REFUSED: &str = "refused";
const ALLOWED: &str = "allowed";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Budget {
    Shared { is_open: bool },
    InUse,
    Ephemeral,
}

impl Budget {
    fn label(self) -> Option<&'static str> {
        match self {
            Self::Shared { .. } => None,
            Self::InUse => Some(REFUSED),
            Self::Ephemeral => Some(WHEN_EMPTY),
        }
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Shared { .. } => "",
            Self::InUse => "-in-use",
            Self::Ephemeral => "-ephemeral",
        }
    }
}

/// Applies the claim's budgets. `pools` may include those of other claims. A failure is published as
/// an event and does not block the reconciliation.
pub(crate) async fn ensure(claim: &StoragePoolClaim, pools: &[CStorPool], context: &Context) {
    let name = claim.name_any();
    let pools: Vec<_> =
        pools.iter().filter(|pool| pool.labels().get(labels::STORAGE_POOL_CLAIM) == Some(&name)).collect();
    let rules = Rules::new(&pools, context);
    let shared = |is_open| apply(budget(&context.options, claim, Budget::Shared { is_open }), true, context);
    // A pod may lose its label only while the shared budget is closed, or all volumes are known.
    let result = if rules.blocker.is_some() {
        let closed = shared(false).await;
        let labelled = label_pods(claim, &pools, &rules, closed.is_ok(), context).await;
        closed.and(labelled)
    } else {
        let labelled = label_pods(claim, &pools, &rules, true, context).await;
        let needs_labels = rules.pools.values().any(|rule| matches!(rule, Rule::Refused(_) | Rule::WhenEmpty));
        shared(labelled.is_ok() || !needs_labels).await.and(labelled)
    };
    if let Err(error) = result {
        let note = format!("cannot update the PodDisruptionBudget of the pools: {error}");
        context.publish_event(claim, true, "NoDisruptionBudget", &note).await;
    }
    for pool in pools {
        if let Err(error) = guard::ensure(pool, rules.needs_guard(pool), context).await {
            context.publish_event(pool, true, "NoDrainGuard", &format!("cannot update its drain guard: {error}")).await;
        }
        explain(pool, &rules, context).await;
    }
}

/// Says on a cordoned node why its pool cannot be evicted. `kubectl drain` does not show that.
async fn explain(pool: &CStorPool, rules: &Rules, context: &Context) {
    let name = pool.name_any();
    let Some(node) = context.node(&pool.spec.host_name).filter(|node| is_cordoned(node)) else { return };
    let responds = context.observations.fresh(&name).is_some();
    let reason = match (rules.pools.get(&name), &rules.blocker) {
        (Some(Rule::WhenEmpty), _) if !responds => {
            let warning = match guard::is_running(pool, context) {
                true => "",
                false => " Its drain guard is not ready either, so the drain may not be held back.",
            };
            format!(
                "it does not respond, and may hold data.{warning} Start it, so that it can be emptied. To give that \
                 data up instead, run `kubectl annotate csp {name} {}=true --overwrite` and `kubectl delete csp {name}`",
                labels::FORCE_DELETE
            )
        }
        (Some(Rule::WhenEmpty), _) => String::from(
            "this node will not return, so its replicas must first move to other pools. If they stay, \
             the volumes' status says why; they may need another node with a pool",
        ),
        _ if !responds => return,
        (Some(Rule::Refused(blocker)), _) | (Some(Rule::InTurn), Some(blocker)) if passes(blocker, context) => {
            format!("{blocker}. The drain continues by itself when the volume's replicas have moved or caught up")
        }
        (Some(Rule::Refused(blocker)), _) | (Some(Rule::InTurn), Some(blocker)) => {
            format!("{blocker}. To evict it anyway, run `{}`", allow_eviction_command(&name))
        }
        _ => return,
    };
    context.publish_event(&*node, true, "DrainWaits", &format!("pool {name} cannot be evicted yet: {reason}")).await;
}

/// Whether a replica of the volume in question is being rebuilt, and all its pools respond.
fn passes(blocker: &Blocker, context: &Context) -> bool {
    let (Blocker::Recovering(volume) | Blocker::InUse(volume)) = blocker else { return false };
    let replicas = context.replicas_of(volume);
    let is_rebuilding = |status: &CStorVolumeReplicaStatus| ["", "Init", "Rebuilding"].contains(&status.phase.as_str());
    replicas.iter().all(|replica| context.observations.fresh(&replica.summary.pool).is_some())
        && replicas
            .iter()
            .filter_map(|replica| replica.try_unpack())
            .any(|one| one.status.as_ref().is_none_or(is_rebuilding))
}

fn label_of(pod: &Pod) -> Option<&str> {
    pod.labels().get(labels::EVICTION).map(String::as_str)
}

fn wanted_label<'a>(pod: &'a Pod, rules: &Rules, may_release: bool) -> Option<&'a str> {
    let runs = pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
    match pod.labels().get(labels::CSTOR_POOL).and_then(|pool| rules.pools.get(pool)) {
        None => label_of(pod),
        Some(Rule::WhenEmpty) => Some(WHEN_EMPTY),
        Some(Rule::Departed) => Some(ALLOWED),
        // A pod that is not running yet stays in the shared budget, where it counts as unavailable.
        Some(_) if !runs => None,
        Some(Rule::Allowed) => Some(ALLOWED),
        Some(Rule::Refused(_)) => Some(REFUSED),
        Some(Rule::InTurn) => label_of(pod).filter(|label| *label == REFUSED && !may_release),
    }
}

/// Creates the budgets that the labels need, sets the labels, and deletes the other budgets.
async fn label_pods(
    claim: &StoragePoolClaim,
    pools: &[&CStorPool],
    rules: &Rules,
    may_release: bool,
    context: &Context,
) -> kube::Result<()> {
    let client: Api<Pod> = api::namespaced(&context.client, &context.options.namespace);
    let selector = format!("{}=cstor-pool,{}={}", labels::APP, labels::STORAGE_POOL_CLAIM, claim.name_any());
    let pods = client.list(&ListParams::default().labels(&selector)).await?.items;
    let may_release = may_release && !context.exposure.is_incomplete();
    let wanted: Vec<_> = pods.iter().map(|pod| (pod, wanted_label(pod, rules, may_release))).collect();
    let mut unused = Vec::new();
    for kind in [Budget::InUse, Budget::Ephemeral] {
        let object = budget(&context.options, claim, kind);
        // A stopped pool has no pod, but it has a guard.
        let guarded = || pools.iter().filter(|pool| kind == Budget::Ephemeral && rules.needs_guard(pool));
        if guarded().next().is_some() || wanted.iter().any(|(_, label)| *label == kind.label()) {
            // While no pod has the label, the cache may show a budget that was just deleted.
            let trusts_cache = pods.iter().any(|pod| label_of(pod) == kind.label())
                || guarded().any(|pool| guard::exists(pool, context));
            apply(object, trusts_cache, context).await?;
        } else {
            unused.extend(context.cached(&context.budgets, &object.name_any()));
        }
    }
    for (pod, label) in wanted {
        if label_of(pod) != label {
            let patch = json!({ "metadata": { "labels": { labels::EVICTION: label } } });
            match api::merge(&client, &pod.name_any(), &patch).await {
                Err(error) if api::is_code(&error, 404) => {}
                result => result?,
            }
        }
    }
    let budgets: Api<PodDisruptionBudget> = api::namespaced(&context.client, &context.options.namespace);
    for object in unused {
        api::delete(&budgets, &object.name_any()).await?;
    }
    Ok(())
}

async fn apply(wanted: PodDisruptionBudget, trusts_cache: bool, context: &Context) -> kube::Result<()> {
    let current = if trusts_cache { context.cached(&context.budgets, &wanted.name_any()) } else { None };
    let budgets = api::namespaced(&context.client, &context.options.namespace);
    // Kubernetes 1.25 rejects the eviction policy as an unknown field, with status 500 for an apply.
    let mut basic = wanted.clone();
    basic.spec.get_or_insert_default().unhealthy_pod_eviction_policy = None;
    if current.as_deref().is_some_and(|current| !api::differs(&basic, current)) {
        return Ok(());
    }
    match api::ensure(&budgets, &wanted, current.as_deref()).await {
        Err(error) if [400, 422, 500].into_iter().any(|code| api::is_code(&error, code)) => {
            api::ensure(&budgets, &basic, current.as_deref()).await.map(drop)
        }
        result => result.map(drop),
    }
}

fn budget(options: &Options, claim: &StoragePoolClaim, kind: Budget) -> PodDisruptionBudget {
    let name = claim.name_any();
    let mut pods = text_map([(labels::STORAGE_POOL_CLAIM, &name)]);
    if kind != Budget::Ephemeral {
        pods.extend(text_map([(labels::APP, "cstor-pool")]));
    }
    let values = kind.label().map(|label| vec![label.to_owned()]);
    let (suffix, operator) = (kind.suffix(), if values.is_some() { "In" } else { "DoesNotExist" });
    let label = LabelSelectorRequirement { key: labels::EVICTION.to_owned(), operator: operator.to_owned(), values };
    let spec = PodDisruptionBudgetSpec {
        max_unavailable: Some(IntOrString::Int(i32::from(kind == Budget::Shared { is_open: true }))),
        selector: Some(LabelSelector { match_labels: Some(pods), match_expressions: Some(vec![label]) }),
        // An unready pod contributes no redundancy, so it must not block the drain of a node that returns.
        unhealthy_pod_eviction_policy: (kind != Budget::Ephemeral).then(|| String::from("AlwaysAllow")),
        ..PodDisruptionBudgetSpec::default()
    };
    let metadata = metadata(options, &format!("{name}-pools{suffix}"), [(labels::STORAGE_POOL_CLAIM, name.as_str())]);
    PodDisruptionBudget { metadata: owned_by(metadata, claim), spec: Some(spec), ..PodDisruptionBudget::default() }
}
