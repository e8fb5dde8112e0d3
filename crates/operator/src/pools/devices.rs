//! Claims a pool's BlockDevices exclusively, and releases them when the pool is deleted.
//!
//! A BlockDeviceClaim is named after its device, so the API server lets only one pool claim it. The
//! node disk manager wipes a released device before it can be claimed again.

use ballast_api::control::PoolStatus;
use ballast_api::k8s::device::{BlockDevice, ClaimRef};
use ballast_api::k8s::pool::{CStorPool, PoolDevice};
use ballast_api::k8s::{BlockDeviceClaim, labels};
use ballast_kubeutil::finalizer;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::{moved, objects};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::nodes::Departure;

/// Claims the pool's devices. Returns whether they are all sparse files.
pub(crate) async fn bind_devices(pool: &CStorPool, context: &Context) -> Result<bool, Error> {
    let devices: Vec<&PoolDevice> = pool.spec.group.iter().flat_map(|group| &group.block_device).collect();
    let mut sparse = !devices.is_empty();
    let moved = moved_files(pool, context);
    for device in devices.into_iter().chain(&moved) {
        let object = context.cached(&context.devices, &device.name);
        let is_sparse = match &object {
            Some(object) => object.labels().get(labels::DEVICE_TYPE).is_some_and(|kind| kind == "sparse"),
            None => device.name.starts_with("sparse-"),
        };
        sparse &= is_sparse;
        let claims: Api<BlockDeviceClaim> = api::namespaced(&context.client, &context.options.namespace);
        let wanted = objects::device_claim(&context.options, pool, device, is_sparse);
        let name = wanted.name_any();
        let mut claim = context.cached(&context.device_claims, &name).map(|claim| BlockDeviceClaim::clone(&claim));
        if claim.is_none() {
            api::create(&claims, &wanted).await?;
            claim = claims.get_opt(&name).await?;
        }
        let Some(claim) = claim else { continue };
        let owner = claim.labels().get(labels::CSTOR_POOL).cloned().unwrap_or_default();
        if owner != pool.name_any() {
            return Err(Error::NotYet(format!(
                "device {} belongs to pool {owner}; choose another device",
                device.name
            )));
        }
        if claim.metadata.deletion_timestamp.is_some() {
            // A terminating pool releases its devices itself, as its last step.
            if pool.metadata.deletion_timestamp.is_none() {
                recreate_claim(&claims, &claim, &wanted).await?;
            }
            continue;
        }
        if let Some(object) = object {
            bind(context, &object, &claim).await?;
        }
        let bound = ballast_api::k8s::device::BlockDeviceClaimStatus { phase: String::from("Bound"), message: None };
        api::set_status(&claims, &name, claim.status.as_ref(), &bound).await?;
    }
    Ok(sparse)
}

/// The sparse files that the pool has taken to another node, unless another pool claims them or they
/// are about to be wiped. They are claimed too, so that they are wiped with the pool.
fn moved_files(pool: &CStorPool, context: &Context) -> Vec<PoolDevice> {
    let is_available = |device: &BlockDevice| {
        let claim = context.cached(&context.device_claims, &format!("bdc-{}", device.name_any()));
        device.status.as_ref().is_some_and(|status| status.claim_state != "Released")
            && claim.is_none_or(|claim| claim.labels().get(labels::CSTOR_POOL) == Some(&pool.name_any()))
    };
    let devices = context.devices.state();
    let files = devices.iter().filter(|device| moved::is_moved_file(device, pool) && is_available(device));
    files
        .map(|file| PoolDevice { name: file.name_any(), device_id: file.spec.path.clone(), in_use_by_pool: true })
        .collect()
}

/// Recreates a terminating BlockDeviceClaim whose device is still in use. Either a user deleted the
/// claim, or it was owned by an earlier CStorPool of the same name. The next reconciliation binds
/// the new claim.
async fn recreate_claim(
    claims: &Api<BlockDeviceClaim>,
    old: &BlockDeviceClaim,
    wanted: &BlockDeviceClaim,
) -> Result<(), Error> {
    finalizer::remove(claims, old, labels::DEVICE_CLAIM_FINALIZER).await?;
    Ok(api::create(claims, wanted).await.map(drop)?)
}

/// Records the claim in the BlockDevice.
async fn bind(context: &Context, device: &BlockDevice, claim: &BlockDeviceClaim) -> Result<(), Error> {
    let devices: Api<BlockDevice> = api::namespaced(&context.client, &context.options.namespace);
    let reference = ClaimRef {
        name: claim.name_any(),
        namespace: claim.namespace().unwrap_or_default(),
        uid: claim.uid().unwrap_or_default(),
    };
    if device.spec.claim_ref.as_ref() != Some(&reference) {
        api::merge(&devices, &device.name_any(), &json!({ "spec": { "claimRef": reference } })).await?;
    }
    let mut status = device.status.clone().unwrap_or_default();
    status.claim_state = String::from("Claimed");
    api::set_status(&devices, &device.name_any(), device.status.as_ref(), &status).await?;
    Ok(())
}

/// Releases all of a pool's devices. The node disk manager then wipes them, unless they were
/// adopted.
pub(crate) async fn release_devices(pool: &CStorPool, context: &Context) -> Result<(), Error> {
    // The claims also cover the moved files, which the spec does not name.
    let claims: Api<BlockDeviceClaim> = api::namespaced(&context.client, &context.options.namespace);
    let selector = ListParams::default().labels(&format!("{}={}", labels::CSTOR_POOL, pool.name_any()));
    for claim in claims.list(&selector).await? {
        release(pool, &claim.spec.block_device_name, context).await?;
    }
    Ok(())
}

/// Releases the devices that the pool has claimed but that are no longer in its spec. A moved file
/// is in the spec by its path. Its node does not matter: a mistaken move must not wipe anything.
/// Neither must an older copy of the spec, so the devices that the `running` pool uses stay too.
pub(crate) async fn release_replaced(pool: &CStorPool, running: &PoolStatus, context: &Context) -> Result<(), Error> {
    let name = pool.name_any();
    let is_open = |device: &BlockDevice| {
        let paths = || device.spec.devlinks.iter().flat_map(|links| &links.links).chain([&device.spec.path]);
        running.devices.iter().flat_map(|mirror| &mirror.sides).any(|leg| paths().any(|path| *path == leg.path))
    };
    let is_in_spec = |device: &str| {
        pool.spec.group.iter().flat_map(|group| &group.block_device).any(|d| d.name == device)
            || context.cached(&context.devices, device).is_some_and(|d| moved::is_at_path_of(&d, pool) || is_open(&d))
    };
    let claims = context.device_claims.state();
    let pool_claims = claims.iter().filter(|claim| claim.labels().get(labels::CSTOR_POOL) == Some(&name));
    let devices: Vec<String> =
        pool_claims.map(|claim| claim.spec.block_device_name.clone()).filter(|d| !is_in_spec(d)).collect();
    for device in devices {
        release(pool, &device, context).await?;
    }
    Ok(())
}

async fn release(pool: &CStorPool, device: &str, context: &Context) -> Result<(), Error> {
    let claims: Api<BlockDeviceClaim> = api::namespaced(&context.client, &context.options.namespace);
    let devices: Api<BlockDevice> = api::namespaced(&context.client, &context.options.namespace);
    let name = format!("bdc-{device}");
    let Some(claim) = claims.get_opt(&name).await? else { return Ok(()) };
    if claim.labels().get(labels::CSTOR_POOL) != Some(&pool.name_any()) {
        return Ok(());
    }
    let object = devices.get_opt(device).await?;
    let has_no_node = object.as_ref().is_some_and(|object| context.node(&super::device::host_of(object)).is_none());
    let is_gone = has_no_node || object.as_ref().is_some_and(super::device::is_inactive);
    if is_gone && Departure::of(pool) == Some(Departure::Emptied) {
        // The wipe would never happen, or would hit a new disk on a node of the same name.
        api::delete(&devices, device).await?;
    } else if let Some(object) = object {
        let mut status = object.status.clone().unwrap_or_default();
        status.claim_state = String::from(if object.is_adopted() { "Unclaimed" } else { "Released" });
        api::set_status(&devices, device, object.status.as_ref(), &status).await?;
        api::merge(&devices, device, &json!({ "spec": { "claimRef": null } })).await?;
    }
    finalizer::remove(&claims, &claim, labels::DEVICE_CLAIM_FINALIZER).await?;
    Ok(api::delete(&claims, &name).await?)
}
