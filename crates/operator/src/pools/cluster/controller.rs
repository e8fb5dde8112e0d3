//! Keeps the StoragePoolClaim, the CStorPoolInstances and the status of a CStorPoolCluster up to date.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::{CStorPool, CStorPoolCluster, CStorPoolInstance, StoragePoolClaim, labels};
use ballast_kubeutil::finalizer;
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::report::{self, Progress};
use super::translate;
use crate::context::Context;
use crate::error::Error;
use crate::pools::layout::{self, Layout};
use crate::{api, clock, lost};

/// Changes of pools and nodes do not trigger this controller.
const RESYNC: Duration = Duration::from_secs(3);
/// The API server rejects events with a longer note.
const MAX_NOTE_BYTES: usize = 1024;

pub(crate) async fn reconcile(cluster: Arc<CStorPoolCluster>, context: Arc<Context>) -> Result<Action, Error> {
    let name = cluster.name_any();
    let clusters: Api<CStorPoolCluster> = api::namespaced(&context.client, &context.options.namespace);
    let claims: Api<StoragePoolClaim> = Api::all(context.client.clone());
    let claim = api::get(&claims, &name).await?;
    let mut pools = context.pools.state();
    pools.retain(|pool| belongs(&**pool, &name));
    pools.sort_by_key(|pool| pool.name_any());

    let progress = if cluster.metadata.deletion_timestamp.is_none() {
        finalizer::add(&clusters, &*cluster, labels::POOL_CLUSTER_FINALIZER).await?;
        let ignored = translate::ignored(&cluster);
        if !ignored.is_empty() {
            context.publish_event(&*cluster, true, "IgnoredField", &ignored.join("; ")).await;
        }
        apply(&claims, &cluster, claim, &pools, &context).await?
    } else if !is_lost(&cluster, &context).await?
        && let Some(claim) = claim.filter(|claim| belongs(claim, &name))
    {
        delete(&claims, &cluster, &claim, &context).await?
    } else {
        // The garbage collector removes any remaining CStorPoolInstances.
        finalizer::remove(&clusters, &*cluster, labels::POOL_CLUSTER_FINALIZER).await?;
        return Ok(Action::await_change());
    };
    if let Progress::Blocked(reason, note) = &progress {
        let end = (0..=MAX_NOTE_BYTES).rfind(|end| note.is_char_boundary(*end)).unwrap_or(0);
        context.publish_event(&*cluster, true, reason, &note[..end]).await;
    }
    // A name that is too long for a label selector has no claim and no instances.
    if name.len() <= translate::MAX_NAME {
        sync_instances(&cluster, &pools, &context).await?;
    }
    let status = report::cluster_status(&cluster, &pools, progress, clock::now);
    api::set_status(&clusters, &name, cluster.status.as_ref(), &status).await?;
    Ok(Action::requeue(RESYNC))
}

fn belongs(object: &impl ResourceExt, cluster: &str) -> bool {
    object.labels().get(labels::POOL_CLUSTER).is_some_and(|owner| owner == cluster)
}

/// Whether it is being deleted only with its namespace or its CRD, which must not wipe any device.
async fn is_lost(cluster: &CStorPoolCluster, context: &Context) -> Result<bool, Error> {
    if lost::is_kind_terminating::<CStorPoolCluster>(context).await? {
        return lost::record_object(cluster, context).await.map(|()| true);
    }
    lost::is_namespace_terminating(context).await
}

async fn apply(
    claims: &Api<StoragePoolClaim>,
    cluster: &CStorPoolCluster,
    claim: Option<StoragePoolClaim>,
    pools: &[Arc<CStorPool>],
    context: &Context,
) -> Result<Progress, Error> {
    let name = cluster.name_any();
    if claim.as_ref().is_some_and(|claim| !belongs(claim, &name)) {
        let note = format!("a StoragePoolClaim named {name} already exists; give this CStorPoolCluster another name");
        return Ok(Progress::Blocked("NameConflict", note));
    }
    if claim.as_ref().is_some_and(|claim| claim.metadata.deletion_timestamp.is_some()) {
        let note = format!("the StoragePoolClaim {name} is being deleted; the pools will be recreated afterwards");
        return Ok(Progress::Blocked("ClaimDeleted", note));
    }
    let layout = match translate::layout(cluster, &context.nodes.state(), pools) {
        Ok(layout) => layout,
        Err(error) => return Ok(Progress::Blocked("InvalidSpec", error.to_string())),
    };
    sync_settings(&layout, pools, context).await?;
    // The CStorPoolCluster was created again after a mistaken deletion.
    if claim.as_ref().is_some_and(StoragePoolClaim::is_closing) {
        api::merge(claims, &name, &json!({ "metadata": { "annotations": { labels::CLOSING: null } } })).await?;
        return Ok(Progress::Working("Provisioning", String::from("applying the spec")));
    }
    let wanted = translate::claim(&name, &layout);
    match claim {
        Some(claim) if claim.annotations().get(layout::ANNOTATION) == wanted.annotations().get(layout::ANNOTATION) => {
            return Ok(report::progress(&layout, &claim, pools));
        }
        // Neither write can take over a claim that a user has created since the read above.
        Some(claim) => {
            let metadata = json!({ "resourceVersion": claim.resource_version(), "annotations": wanted.annotations() });
            api::merge(claims, &name, &json!({ "metadata": metadata, "spec": wanted.spec })).await?;
        }
        None => _ = api::create(claims, &wanted).await?,
    }
    Ok(Progress::Working("Provisioning", String::from("applying the spec")))
}

/// A claim passes settings only to new pools. Those of a CStorPoolCluster also apply to existing ones.
async fn sync_settings(layout: &Layout, pools: &[Arc<CStorPool>], context: &Context) -> Result<(), Error> {
    let all: Api<CStorPool> = Api::all(context.client.clone());
    for pool in pools {
        let Some(wanted) = layout.pools.iter().find(|wanted| wanted.describes(pool)) else { continue };
        let limit = wanted.spec.ro_threshold_limit;
        let config = translate::with_rates_of(pool, &wanted.config);
        if pool.annotations().get(labels::CONFIG) != Some(&config) || pool.spec.pool_spec.ro_threshold_limit != limit {
            let patch = json!({
                "metadata": { "annotations": { labels::CONFIG: config } },
                "spec": { "poolSpec": { "roThresholdLimit": limit } },
            });
            api::merge(&all, &pool.name_any(), &patch).await?;
        }
    }
    Ok(())
}

async fn delete(
    claims: &Api<StoragePoolClaim>,
    cluster: &CStorPoolCluster,
    claim: &StoragePoolClaim,
    context: &Context,
) -> Result<Progress, Error> {
    let name = cluster.name_any();
    let force = cluster.annotations().get(labels::FORCE_DELETE).filter(|value| *value == "true");
    let volumes = crate::volumes::orphans::count_with_objects(&name, context);
    if !claim.is_closing() {
        api::merge(claims, &name, &json!({ "metadata": { "annotations": { labels::CLOSING: "true" } } })).await?;
    }
    // The claim would wait for its volumes too. Leaving it alone lets the user undo a mistaken deletion.
    if volumes > 0 && force.is_none() {
        let note = format!(
            "{volumes} volumes use these pools; delete their PersistentVolumeClaims and VolumeSnapshots first, or \
             destroy their data with `kubectl annotate cspc -n {} {name} {}=true`",
            context.options.namespace,
            labels::FORCE_DELETE
        );
        return Ok(Progress::Blocked("InUse", note));
    }
    if force.is_some() && claim.annotations().get(labels::FORCE_DELETE) != force {
        api::merge(claims, &name, &json!({ "metadata": { "annotations": { labels::FORCE_DELETE: force } } })).await?;
    }
    if claim.metadata.deletion_timestamp.is_none() {
        api::delete(claims, &name).await?;
    }
    let note = format!("deleting the pools; see `kubectl describe csp -l {}={name}`", labels::POOL_CLUSTER);
    Ok(Progress::Working("Deleting", note))
}

async fn sync_instances(cluster: &CStorPoolCluster, pools: &[Arc<CStorPool>], context: &Context) -> Result<(), Error> {
    let instances: Api<CStorPoolInstance> = api::namespaced(&context.client, &context.options.namespace);
    let selector = ListParams::default().labels(&format!("{}={}", labels::POOL_CLUSTER, cluster.name_any()));
    let existing = instances.list(&selector).await?.items;
    for pool in pools {
        let (name, wanted) = (pool.name_any(), report::instance(&context.options, cluster, pool));
        let current = existing.iter().find(|instance| instance.name_any() == name && instance.spec == wanted.spec);
        let old = api::ensure(&instances, &wanted, current).await?.status.unwrap_or_default();
        let response = context.observations.last(&name).map(|observation| observation.status);
        let new = report::instance_status(&old, pool, response.as_deref(), &context.replicas_in(&name), clock::now);
        api::set_status(&instances, &name, Some(&old), &new).await?;
    }
    for name in existing.iter().map(ResourceExt::name_any) {
        if !pools.iter().any(|pool| pool.name_any() == name) {
            api::delete(&instances, &name).await?;
        }
    }
    Ok(())
}
