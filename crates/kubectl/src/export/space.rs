//! The space that the data will need in Ballast, which neither compresses it nor restores clones as clones. No I/O.
//!
//! It assumes that each of cStor's pools becomes a pool of the same size, with the same replicas.

use std::collections::BTreeMap;

use ballast_api::k8s::labels::{PERSISTENT_VOLUME, REPLICA_POOL_NAME};
use ballast_api::k8s::quantity::parse_bytes;
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde::Serialize;
use serde_json::Value;

use super::inventory::{Inventory, Kind};
use super::record::Claim;

/// Metadata takes up to 4.2% of a pool, and by default writes stop at 85% of the rest.
const USABLE_PERCENT: u64 = 80;
/// On a replica of a CStorPoolCluster.
const POOL_INSTANCE: &str = "cstorpoolinstance.openebs.io/name";

/// Where a size comes from, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum Source {
    Export,
    /// ZFS's size before compression. It includes deleted files that were never trimmed.
    Replica,
    /// The size of the volume.
    Capacity,
}

#[derive(Serialize)]
pub(super) struct Need {
    /// Of one replica.
    pub(super) data_bytes: u64,
    pub(super) data_bytes_from: Source,
    pub(super) replicas: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct Pool {
    pub(super) needed_bytes: u64,
    pub(super) usable_bytes: Option<u64>,
}

#[derive(Default, Serialize)]
pub(super) struct Space {
    /// One copy of each claim.
    pub(super) data_bytes: u64,
    /// All replicas. A claim without known replicas counts once.
    pub(super) needed_bytes: u64,
    /// By the name of cStor's pool.
    pub(super) pools: BTreeMap<String, Pool>,
    /// The claims that are not compared with the size of every pool that holds them.
    pub(super) unchecked_claims: usize,
}

impl Space {
    /// `exported` is the size of the data in the claim's export, if it has one.
    pub(super) fn add(&mut self, inventory: &Inventory, claim: &Claim, exported: Option<u64>) -> Need {
        let replicas = replicas_of(inventory, claim);
        // A replica that is being rebuilt reports less.
        let logical =
            replicas.iter().filter_map(|replica| zfs_bytes(&replica.data["status"]["capacity"]["used"])).max();
        let (data_bytes, data_bytes_from) = match (exported, logical) {
            (Some(bytes), _) => (bytes, Source::Export),
            (None, Some(bytes)) => (bytes, Source::Replica),
            (None, None) => (claim.capacity, Source::Capacity),
        };
        let count = replicas.len() as u64;
        self.data_bytes = self.data_bytes.saturating_add(data_bytes);
        self.needed_bytes = self.needed_bytes.saturating_add(data_bytes.saturating_mul(count.max(1)));
        let mut checked = 0;
        for labels in replicas.iter().map(|replica| replica.labels()) {
            let Some(name) = labels.get(POOL_INSTANCE).or(labels.get(REPLICA_POOL_NAME)) else { continue };
            let empty = || Pool { needed_bytes: 0, usable_bytes: usable_bytes(inventory, name) };
            let pool = self.pools.entry(name.clone()).or_insert_with(empty);
            pool.needed_bytes = pool.needed_bytes.saturating_add(data_bytes);
            checked += u64::from(pool.usable_bytes.is_some());
        }
        self.unchecked_claims += usize::from(checked < count.max(1));
        Need { data_bytes, data_bytes_from, replicas: (count > 0).then_some(count) }
    }
}

fn replicas_of<'a>(inventory: &'a Inventory, claim: &Claim) -> Vec<&'a DynamicObject> {
    let object = inventory.claims.iter().find(|each| each.metadata.uid.as_ref() == Some(&claim.uid));
    let Some(volume) = object.and_then(|object| object.spec.as_ref()?.volume_name.as_ref()) else { return Vec::new() };
    inventory.objects(Kind::Replica).filter(|replica| replica.labels().get(PERSISTENT_VOLUME) == Some(volume)).collect()
}

fn usable_bytes(inventory: &Inventory, pool: &str) -> Option<u64> {
    let total = |kind| {
        let found = inventory.objects(kind).find(|each| each.metadata.name.as_deref() == Some(pool))?;
        Some(&found.data["status"]["capacity"]["total"])
    };
    let bytes = match total(Kind::PoolInstance) {
        Some(quantity) => quantity.as_u64().or_else(|| parse_bytes(quantity.as_str()?).ok())?,
        None => zfs_bytes(total(Kind::LegacyPool)?)?,
    };
    // A pool that has not been imported reports 0.
    (bytes > 0).then_some(bytes / 100 * USABLE_PERCENT)
}

/// cStor copies these from the output of `zfs get`, where `1.5G` is 1.5 GiB and `512B` is 512 bytes.
fn zfs_bytes(value: &Value) -> Option<u64> {
    let text = value.as_str()?.trim_end_matches('B');
    let binary = if text.ends_with(['K', 'M', 'G', 'T', 'P', 'E']) { "i" } else { "" };
    parse_bytes(&format!("{text}{binary}")).ok()
}
