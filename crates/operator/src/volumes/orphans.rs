//! Publishes the volumes that have lost their CStorVolume or their PersistentVolume, for `kubectl ballast adopt`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::internal::orphan::{Found, Orphan};
use ballast_api::k8s::{CStorPool, CStorVolume, labels};
use ballast_api::{BlockCount, ReplicaId, VolumeId};
use ballast_planner::internal::lineage;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim, Service};
use kube::ResourceExt as _;
use kube::api::ListParams;
use kube::runtime::reflector::Lookup;

use super::{binding, description};
use crate::api::{self, Object};
use crate::context::Context;
use crate::error::Error;
use crate::ids::volume_id;
use crate::lost;
use crate::pending_deletion::pending_deletions;

const INTERVAL: Duration = Duration::from_secs(3);

/// Never returns.
pub(crate) async fn run(context: &Context) {
    // What each record showed when its pools were last asked for their descriptions.
    let mut published = HashMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        binding::record_all(context).await;
        let (mut ids, all) = (orphaned(context), records(context));
        for volume in context.volumes.state().iter().filter(|volume| binding::is_lost(volume, context)) {
            ids.extend(volume_id(volume));
            // No watch attributes a PersistentVolume or a PVC to its volume.
            context.agenda.wake(&volume.name_any());
        }
        let has_lost_pools = all.iter().any(|orphan| orphan.all("CStorPool").next().is_some());
        let records: HashMap<_, _> =
            all.into_iter().filter_map(|orphan| Some((orphan.volume.as_ref()?.id, orphan))).collect();
        published.retain(|id, _| ids.contains(id));
        for found in ids.iter().filter_map(|id| found(*id, context)) {
            let old = records.get(&found.id);
            if old.is_some() && published.get(&found.id) == Some(&found) {
                continue;
            }
            match publish(found.clone(), old, context).await {
                Ok(()) => _ = published.insert(found.id, found),
                Err(error) => {
                    tracing::warn!(volume = found.name, %error, "cannot record an orphaned volume; will retry")
                }
            }
        }
        for found in records.into_values().filter_map(|orphan| orphan.volume).filter(|found| !ids.contains(&found.id)) {
            if let Err(error) = withdraw(&found, has_lost_pools, context).await {
                tracing::warn!(volume = found.name, %error, "cannot delete the record of an orphaned volume; will retry");
            }
        }
    }
}

/// The volumes that have no object, and a replica that is not about to be deleted.
fn orphaned(context: &Context) -> BTreeSet<VolumeId> {
    let mut ids = BTreeSet::new();
    for pool in context.pools.state() {
        let Some(observation) = context.observations.fresh(&pool.name_any()) else { continue };
        let leaving = pending_deletions(&pool);
        let is_leaving =
            |id: &VolumeId| leaving.iter().any(|pending| pending.volume == *id && !pending.is_kept_by(&pool));
        let held = observation.status.replicas.iter().filter_map(|replica| VolumeId::from_slice(&replica.volume).ok());
        ids.extend(held.filter(|id| context.volumes_with_id(*id).is_empty() && !is_leaving(id)));
    }
    ids
}

fn records(context: &Context) -> Vec<Orphan> {
    let prefix = lost::record_name("");
    let maps = context.config_maps.state_filter(|map| Lookup::name(map).is_some_and(|name| name.starts_with(&prefix)));
    maps.iter().filter_map(|map| Orphan::of(&map.unpack())).collect()
}

/// The pools that held the volume according to its record, if it has one.
pub(crate) fn recorded_pools(id: VolumeId, context: &Context) -> Option<Vec<String>> {
    let map = context.unpacked(&context.config_maps, &lost::record_name(id))?;
    Some(Orphan::of(&map)?.volume?.pools)
}

/// The volumes in the pools of a StoragePoolClaim, with or without a CStorVolume.
pub(crate) fn count_with_objects(claim: &str, context: &Context) -> usize {
    let orphans = records(context).into_iter().filter_map(|orphan| orphan.volume);
    orphans.filter(|found| found.pool_claim == claim && context.volumes_with_id(found.id).is_empty()).count()
        + context.volumes.state().iter().filter(|volume| volume.spec.storage_pool_claim == claim).count()
}

/// Deletes the record of a volume whose data is being deleted.
pub(super) async fn forget(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    match volume_id(volume) {
        Ok(id) if recorded_pools(id, context).is_some() => {
            Ok(api::delete(&context.own::<ConfigMap>(), &lost::record_name(id)).await?)
        }
        _ => Ok(()),
    }
}

/// `None` if no pool that responds holds the volume.
fn found(id: VolumeId, context: &Context) -> Option<Found> {
    let mut held = context.observations.replicas(id);
    held.sort_by(|(a, _), (b, _)| a.cmp(b));
    let newest = lineage::newest(held.iter().map(|(_, status)| status))?;
    let claim_of = |pool: &str| context.pool(pool)?.labels().get(labels::STORAGE_POOL_CLAIM).cloned();
    let voters = newest.members.iter().filter(|member| member.voter && !ReplicaId(member.replica).is_witness());
    Some(Found {
        id,
        name: newest.name.clone(),
        bytes: BlockCount(newest.blocks).bytes(),
        replicas: voters.count().max(1),
        is_empty: held.iter().all(|(_, status)| status.replica != 0 && status.mapped_bytes == 0),
        pool_claim: held.iter().find_map(|(pool, _)| claim_of(pool)).unwrap_or_default(),
        pools: held.iter().map(|(pool, _)| pool.clone()).collect(),
    })
}

async fn publish(found: Found, old: Option<&Orphan>, context: &Context) -> Result<(), Error> {
    let stored = description::newest(&description::read(found.id, context).await?);
    let newest =
        old.filter(|old| old.revision > stored.revision || stored.objects.is_empty()).cloned().unwrap_or(stored);
    lost::record(found.id, &Orphan { volume: Some(found), ..newest }, context).await
}

/// Records a volume whose object is about to go. Its pools may have lost their objects already.
pub(super) async fn record(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let Ok(id) = volume_id(volume) else { return Ok(()) };
    if !volume.status.as_ref().is_some_and(|status| status.formed) {
        return Ok(());
    }
    // A pool that does not respond must not hold the finalizer.
    _ = description::store(volume, context).await;
    let stored = description::newest(&description::read(id, context).await.unwrap_or_default());
    let expected = || Found {
        id,
        name: volume.name_any(),
        bytes: crate::layout::size_of(volume),
        replicas: usize::try_from(volume.spec.replication_factor).unwrap_or(1),
        is_empty: false,
        pool_claim: volume.spec.storage_pool_claim.clone(),
        pools: Vec::new(),
    };
    let volume_found = Some(found(id, context).unwrap_or_else(expected));
    lost::record(id, &Orphan { volume: volume_found, ..description::next(volume, stored, context).await? }, context)
        .await
}

/// Deletes the record of a volume that has been adopted or purged. In the second case, its target goes too.
async fn withdraw(found: &Found, has_lost_pools: bool, context: &Context) -> Result<(), Error> {
    let objects = context.volumes_with_id(found.id);
    let is_adopted = objects.iter().any(|volume| {
        volume.metadata.deletion_timestamp.is_none() && volume.status.as_ref().is_some_and(|status| status.formed)
    });
    let is_empty_of_it = |pool: &Arc<CStorPool>| {
        let name = pool.name_any();
        let is_observed = context.observations.fresh(&name).is_some() && pool.metadata.deletion_timestamp.is_none();
        is_observed && context.observations.replica(&name, found.id).is_none()
    };
    // A pool that was deleted with its CRD still holds the volume.
    let pools = context.pools.state();
    let is_purged = objects.is_empty() && !has_lost_pools && !pools.is_empty() && pools.iter().all(is_empty_of_it);
    if is_purged && api::get(&context.own::<CStorVolume>(), &found.name).await?.is_none() {
        let dependents = ListParams::default().labels(&format!("{}={}", labels::PERSISTENT_VOLUME, found.name));
        delete_all(context.own::<Deployment>(), &dependents).await?;
        delete_all(context.own::<Service>(), &dependents).await?;
        delete_all(context.own::<ConfigMap>(), &dependents).await?;
        if context.features.shares.is_some() {
            let server = format!("{}-nfs", found.name);
            api::delete(&context.own::<PersistentVolumeClaim>(), &server).await?;
            api::delete(&kube::Api::<PersistentVolume>::all(context.client.clone()), &server).await?;
        }
    }
    if is_adopted || is_purged {
        api::delete(&context.own::<ConfigMap>(), &lost::record_name(found.id)).await?;
    }
    Ok(())
}

async fn delete_all<K: Object>(api: kube::Api<K>, which: &ListParams) -> Result<(), Error> {
    for object in api.list(which).await? {
        api::delete(&api, &object.name_any()).await?;
    }
    Ok(())
}
