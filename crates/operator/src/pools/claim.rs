//! The StoragePoolClaim controller. It creates a claim's missing CStorPools and keeps their devices
//! in line with the claim's list.
//!
//! The controller is stateless. It lists the pools from the API server before each change, and a
//! pool's name is derived from its claim and node, so a repeated step cannot create a second pool.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::claim::StoragePoolClaimStatus;
use ballast_api::k8s::config::typed;
use ballast_api::k8s::pool::CStorPoolSpec;
use ballast_api::k8s::{BlockDevice, CStorPool, Condition, StoragePoolClaim, labels};
use ballast_kubeutil::finalizer;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::device::{ineligibility, is_sparse};
use super::layout::{self, Layout};
use super::select::{Pick, Selection, device_names, listed, select};
use super::{budget, departure, foreign, mirrors, objects};
use crate::api;
use crate::clock;
use crate::context::{Context, is_draining};
use crate::error::Error;
use crate::lost;
use crate::nodes::{Departure, is_cordoned};

/// Changes of devices and nodes do not trigger this controller.
const RESYNC: Duration = Duration::from_secs(5);
/// How many names are tried for a new pool.
const NAME_ATTEMPTS: usize = 4;
/// How many nodes with disks of other drivers the status names.
const MAX_DOUBTS: usize = 3;

pub(crate) async fn reconcile(claim: Arc<StoragePoolClaim>, context: Arc<Context>) -> Result<Action, Error> {
    let claims: Api<StoragePoolClaim> = Api::all(context.client.clone());
    if claim.metadata.deletion_timestamp.is_some() {
        return delete(&claims, &claim, &context).await;
    }
    finalizer::add(&claims, &*claim, labels::CLAIM_FINALIZER).await?;

    let all: Api<CStorPool> = Api::all(context.client.clone());
    let config = claim.annotations().get(labels::CONFIG).map_or("", String::as_str);
    let checked = typed::read_pool(config);
    for warning in checked.iter().flat_map(|typed| &typed.warnings) {
        context.publish_event(&*claim, true, "IgnoredSetting", warning).await;
    }
    let ignored = claim.spec.ignored_fields();
    if !ignored.is_empty() {
        context.publish_event(&*claim, true, "IgnoredField", &ignored.join("; ")).await;
    }
    let mut pools: Vec<CStorPool> = context.pools.state().iter().map(|pool| CStorPool::clone(pool)).collect();
    // Update the budget first: node drains depend on it even if the claim is invalid.
    protect(&claim, &pools, &context).await;
    // Earlier releases made the claim their owner. A deletion in the foreground would then stop them all, used or not.
    if pools
        .iter()
        .flat_map(|pool| pool.owner_references())
        .any(|owner| Some(&owner.uid) == claim.metadata.uid.as_ref())
    {
        lost::disown(all.clone(), &ListParams::default(), &*claim).await?;
    }
    let mut devices: Vec<BlockDevice> = context.devices.state().into_iter().map(Arc::unwrap_or_clone).collect();
    let model = claim.annotations().get(foreign::MODEL).filter(|_| chooses_disks(&claim));
    devices.retain(|device| model.is_none_or(|model| foreign::has_model(device, model)));
    let mut selected =
        checked.map_err(|error| error.to_string()).and_then(|_| select_devices(&claim, &devices, &pools, &context));
    // Select again from a live list before any change: a stale cache could assign a device twice.
    if selected.as_ref().is_ok_and(Selection::changes) {
        pools = all.list(&ListParams::default()).await?.items;
        mark_foreign(&mut devices, &context);
        let doubts = match chooses_disks(&claim) && model.is_none() {
            true => drop_doubtful(&mut devices, &context).await?,
            false => Vec::new(),
        };
        selected = select_devices(&claim, &devices, &pools, &context);
        selected.iter_mut().for_each(|selection| selection.missing.extend_from_slice(&doubts));
    }
    let mut selection = match selected {
        Ok(selection) => selection,
        Err(problem) => {
            context.publish_event(&*claim, true, "InvalidClaim", &problem).await;
            let condition = condition("False", "InvalidClaim", &problem);
            let status = StoragePoolClaimStatus {
                phase: String::from("Invalid"),
                conditions: vec![condition],
                ..current_status(&claim)
            };
            api::set_status(&claims, &claim.name_any(), claim.status.as_ref(), &status).await?;
            return Ok(Action::requeue(RESYNC));
        }
    };
    let claim_pools: Vec<&CStorPool> = pools.iter().filter(|pool| belongs(pool, &claim)).collect();
    for (index, pick) in selection.picks.iter().enumerate() {
        let number = selection.present + index + 1;
        let note = format!("Provisioning pool {number}/{} for storagepoolclaim {}", selection.wanted, claim.name_any());
        if claim.spec.type_.is_empty() && listed(&claim).is_none() {
            let note = "spec.type is not set and no devices are listed, so the pools use sparse files";
            context.publish_event(&*claim, false, "DefaultType", note).await;
        }
        create_pool(&all, &claim, pick).await?;
        context.publish_event(&*claim, false, "Provisioning", &note).await;
    }
    for growth in &selection.growths {
        if let Some(pool) = claim_pools.iter().find(|pool| pool.name_any() == growth.pool) {
            update_spec(&all, pool, |spec| {
                mirrors::add_devices(spec, &growth.devices);
                true
            })
            .await?;
            let names: Vec<&str> = growth.devices.iter().map(|device| device.name.as_str()).collect();
            let note = format!("restarting pool {} to add {}", growth.pool, names.join(", "));
            context.publish_event(&*claim, false, "Growing", &note).await;
        }
    }
    for swap in &selection.swaps {
        let Some(pool) = claim_pools.iter().find(|pool| pool.name_any() == swap.pool) else { continue };
        if update_spec(&all, pool, |spec| mirrors::swap(spec, swap)).await? {
            let note = format!("{} replaces {} in pool {}; the pool will restart", swap.new.name, swap.old, swap.pool);
            context.publish_event(&*claim, false, "ReplacingDevice", &note).await;
        }
    }
    let retire = selection.retire.take();
    if let Some(pool) = &retire
        && let Some(problem) = retirement_blocker(pool, &claim_pools, &context)
    {
        selection.missing.push(problem);
    } else if let Some(pool) = &retire {
        delete_safely(&all, pool).await?;
        let note = format!(
            "pool {pool} has devices that the claim no longer lists; it will be deleted after its \
                 replicas have moved"
        );
        context.publish_event(&*claim, false, "Replacing", &note).await;
    }
    let status = status(&claim, &claim_pools, &selection);
    api::set_status(&claims, &claim.name_any(), claim.status.as_ref(), &status).await?;
    Ok(Action::requeue(RESYNC))
}

/// Prepares the claim's pools for the drain and the replacement of their nodes.
async fn protect(claim: &StoragePoolClaim, pools: &[CStorPool], context: &Context) {
    budget::ensure(claim, pools, context).await;
    let is_listed = listed(claim).is_some() || claim.annotations().contains_key(layout::ANNOTATION);
    for pool in pools {
        if belongs(pool, claim)
            && let Err(error) = departure::advance(pool, is_listed, context).await
        {
            tracing::warn!(pool = pool.name_any(), %error, "cannot follow the replacement of a node; will retry");
        }
    }
}

/// The reason that a pool cannot be retired yet: too few other pools could take its replicas.
fn retirement_blocker(pool: &str, claim_pools: &[&CStorPool], context: &Context) -> Option<String> {
    let replicas = context.replicas_in(pool);
    let pool_volumes = replicas.iter().filter_map(|replica| context.cached(&context.volumes, &replica.summary.volume));
    let copies = pool_volumes.filter_map(|volume| usize::try_from(volume.spec.replication_factor).ok()).max()?;
    let stays = |other: &CStorPool| other.metadata.deletion_timestamp.is_none() && !is_draining(other);
    let can_take_replicas = |other: &&&CStorPool| other.name_any() != pool && stays(other);
    let others = claim_pools.iter().filter(can_take_replicas).count();
    (others < copies).then(|| {
        format!(
            "pool {pool} has devices that the claim no longer lists, but cannot be removed: its volumes have \
             {copies} replicas and there are {others} other pools. List a device on another node first"
        )
    })
}

/// This decodes every PersistentVolume, so it is done only before a change.
fn mark_foreign(devices: &mut [BlockDevice], context: &Context) {
    for packed in context.persistent_volumes.state() {
        let volume = packed.unpack();
        for device in devices.iter_mut().filter(|device| !is_sparse(device)) {
            foreign::mark(device, std::iter::once(&*volume));
        }
    }
}

/// Whether the claim takes disks that nobody has named.
fn chooses_disks(claim: &StoragePoolClaim) -> bool {
    claim.spec.type_ == "disk" && listed(claim).is_none() && !claim.annotations().contains_key(layout::ANNOTATION)
}

/// Removes the devices that another driver may have attached, and returns the reasons. A VolumeAttachment exists before
/// its disk appears, so a list that is newer than `devices` misses none.
async fn drop_doubtful(devices: &mut Vec<BlockDevice>, context: &Context) -> Result<Vec<String>, Error> {
    let attachments = Api::<VolumeAttachment>::all(context.client.clone()).list(&ListParams::default()).await?.items;
    let mut reasons = Vec::new();
    for attachment in
        foreign::unrecognised(&attachments, devices, |name| context.unpacked(&context.persistent_volumes, name))
    {
        let dropped: Vec<_> = devices.extract_if(.., |device| foreign::is_on_node_of(device, attachment)).collect();
        if dropped.iter().any(|device| ineligibility(device, false, false).is_none()) {
            reasons.push(format!(
                "{} may have attached any disk of node {}; list the devices, or annotate the claim with {}",
                attachment.spec.attacher,
                attachment.spec.node_name,
                foreign::MODEL
            ));
        }
    }
    reasons.truncate(MAX_DOUBTS);
    Ok(reasons)
}

fn select_devices(
    claim: &StoragePoolClaim,
    devices: &[BlockDevice],
    pools: &[CStorPool],
    context: &Context,
) -> Result<Selection, String> {
    if claim.name_any().len() > objects::MAX_NAME {
        return Err(format!(
            "the name must have at most {} characters, because it is used as a label",
            objects::MAX_NAME
        ));
    }
    let usable = |host: &str| is_node_usable(context, host);
    match Layout::of(claim) {
        Ok(Some(layout)) => Ok(layout.select(&claim.name_any(), devices, pools, &usable)),
        Ok(None) => {
            let mut selection = select(claim, devices, pools, &usable).map_err(|error| error.to_string())?;
            let own: Vec<&CStorPool> = pools.iter().filter(|pool| belongs(pool, claim)).collect();
            let is_replacing = listed(claim).is_none() && own.iter().any(|pool| Departure::of(pool).is_some());
            if is_replacing && !selection.picks.is_empty() {
                // One successor at a time, because each changes the ranking.
                let pick_on = |host: &String| select(claim, devices, pools, &|other| other == host).ok()?.picks.pop();
                let hosts = departure::rank_hosts(claim, &own, context);
                selection.picks = Vec::from_iter(hosts.iter().filter(|host| usable(host)).find_map(pick_on));
                if selection.picks.is_empty() {
                    selection
                        .missing
                        .push(String::from("the nodes with free devices have taints that pools do not tolerate"));
                }
            }
            Ok(selection)
        }
        Err(error) => Err(format!("the annotation {} is invalid: {error}", layout::ANNOTATION)),
    }
}

/// Edits the devices in a CStorPool's spec; the pool controller applies the change. The patch is
/// conditional on the resource version, so concurrent edits are never mixed. Returns false if
/// `change` left the spec unchanged.
async fn update_spec(
    pools: &Api<CStorPool>,
    pool: &CStorPool,
    change: impl FnOnce(&mut CStorPoolSpec) -> bool,
) -> Result<bool, Error> {
    let mut spec = pool.spec.clone();
    if !change(&mut spec) {
        return Ok(false);
    }
    let patch = json!({ "metadata": { "resourceVersion": pool.resource_version() }, "spec": spec });
    api::merge(pools, &pool.name_any(), &patch).await?;
    Ok(true)
}

fn current_status(claim: &StoragePoolClaim) -> StoragePoolClaimStatus {
    claim.status.clone().unwrap_or_default()
}

fn belongs(pool: &CStorPool, claim: &StoragePoolClaim) -> bool {
    pool.labels().get(labels::STORAGE_POOL_CLAIM) == Some(&claim.name_any())
}

/// Whether a node can take a new pool: it is ready and not cordoned.
fn is_node_usable(context: &Context, host: &str) -> bool {
    context.node(host).is_some_and(|node| {
        let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
        let ready = conditions.is_some_and(|list| list.iter().any(|c| c.type_ == "Ready" && c.status == "True"));
        ready && !is_cordoned(&node)
    })
}

/// Creates the CStorPool. Tries a longer name if another pool already has the name.
async fn create_pool(pools: &Api<CStorPool>, claim: &StoragePoolClaim, pick: &Pick) -> Result<(), Error> {
    for attempt in 0..NAME_ATTEMPTS {
        let name = objects::pool_name(claim, &pick.host_name, attempt);
        if api::create(pools, &objects::pool(claim, pick, &name)).await? {
            return Ok(());
        }
        if pools.get_opt(&name).await?.is_some_and(|pool| {
            belongs(&pool, claim) && device_names(&pool).eq(pick.devices.iter().map(|d| d.name.as_str()))
        }) {
            return Ok(());
        }
    }
    Err(Error::NotYet(format!("cannot find an unused name for the pool on node {}", pick.host_name)))
}

fn condition(status: &str, reason: &str, message: &str) -> Condition {
    Condition::new("PoolsProvisioned", status, reason, message)
}

fn status(claim: &StoragePoolClaim, claim_pools: &[&CStorPool], selection: &Selection) -> StoragePoolClaimStatus {
    let count = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let pools = selection.present + selection.picks.len();
    let healthy =
        claim_pools.iter().filter(|pool| pool.status.as_ref().is_some_and(|status| status.phase == "Healthy")).count();
    let condition = if pools >= selection.wanted && (selection.missing.is_empty() || listed(claim).is_none()) {
        condition("True", "Provisioned", "")
    } else {
        condition("False", "TooFewDevices", &selection.missing.join("; "))
    };
    StoragePoolClaimStatus {
        phase: String::from(if healthy > 0 { "Online" } else { "Pending" }),
        pools: count(pools),
        healthy_pools: count(healthy),
        conditions: vec![condition.keep_time(&current_status(claim).conditions, clock::now)],
    }
}

/// Finalizes a claim by deleting its pools. Waits while volumes use them, unless deletion is
/// forced.
async fn delete(claims: &Api<StoragePoolClaim>, claim: &StoragePoolClaim, context: &Context) -> Result<Action, Error> {
    let all: Api<CStorPool> = Api::all(context.client.clone());
    let claim_selector = ListParams::default().labels(&format!("{}={}", labels::STORAGE_POOL_CLAIM, claim.name_any()));
    if lost::is_kind_terminating::<StoragePoolClaim>(context).await? {
        lost::record_object(claim, context).await?;
        lost::disown(all, &claim_selector, claim).await?;
        finalizer::remove(claims, claim, labels::CLAIM_FINALIZER).await?;
        return Ok(Action::await_change());
    }
    // The cached object may have gone with its CRD.
    if api::get(claims, &claim.name_any()).await?.is_none_or(|fresh| fresh.uid() != claim.uid()) {
        return Ok(Action::await_change());
    }
    let pools = all.list(&claim_selector).await?.items;
    let forced = claim.annotations().get(labels::FORCE_DELETE).is_some_and(|value| value == "true");
    let name = claim.name_any();
    let volumes = crate::volumes::orphans::count_with_objects(&name, context);
    protect(claim, &pools, context).await;
    if volumes > 0 && !forced {
        let note = format!(
            "{volumes} volumes use the pools of this claim; delete their PersistentVolumeClaims first (and \
             the PersistentVolumes and then the CStorVolumes of retained volumes), or destroy their data with \
             `kubectl annotate spc {name} {}=true`",
            labels::FORCE_DELETE
        );
        context.publish_event(claim, true, "InUse", &note).await;
        return Ok(Action::requeue(RESYNC));
    }
    if pools.is_empty() {
        finalizer::remove(claims, claim, labels::CLAIM_FINALIZER).await?;
        return Ok(Action::await_change());
    }
    for pool in pools {
        if forced {
            let force = serde_json::json!({ "metadata": { "annotations": { labels::FORCE_DELETE: "true" } } });
            api::merge(&all, &pool.name_any(), &force).await?;
        }
        if pool.metadata.deletion_timestamp.is_none() {
            let name = pool.name_any();
            if forced { api::delete(&all, &name).await? } else { delete_safely(&all, &name).await? }
        }
    }
    Ok(Action::requeue(Duration::from_secs(1)))
}

/// Deletes a pool so that its data is moved first. A `force-delete` that someone has left on it was meant for their own
/// deletion.
async fn delete_safely(pools: &Api<CStorPool>, name: &str) -> kube::Result<()> {
    let pool = api::get(pools, name).await?.filter(|pool| pool.metadata.deletion_timestamp.is_none());
    if pool.is_some_and(|pool| pool.annotations().contains_key(labels::FORCE_DELETE)) {
        let unforced = serde_json::json!({ "metadata": { "annotations": { labels::FORCE_DELETE: null } } });
        api::merge(pools, name, &unforced).await?;
    }
    api::delete(pools, name).await
}
