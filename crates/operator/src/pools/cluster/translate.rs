//! Validates a CStorPoolCluster and translates it into a StoragePoolClaim. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use ballast_api::k8s::claim::{BlockDeviceList, StoragePoolClaimSpec};
use ballast_api::k8s::config::Config;
use ballast_api::k8s::pool::PoolSpec;
use ballast_api::k8s::pool_cluster::{ClusterPool, PoolPod, RaidGroup};
use ballast_api::k8s::{CStorPool, CStorPoolCluster, StoragePoolClaim, labels};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::objects::text_map;
use crate::pools::layout::{self, EditError, Layout, PoolLayout};
use crate::pools::objects::{PRIORITY_CLASS, RATES};

/// Pool names add up to 8 characters and are used as Service names, which allow 63.
pub(super) const MAX_NAME: usize = 55;

#[derive(Debug, thiserror::Error)]
pub(super) enum SpecError {
    #[error("metadata.name must start with a letter, contain no dots and have at most {MAX_NAME} characters")]
    Name,
    #[error("spec.pools is empty; delete the CStorPoolCluster to remove all pools")]
    Empty,
    #[error("spec.pools[{0}]: {1}")]
    Pool(usize, PoolError),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PoolError {
    #[error("dataRaidGroupType {0:?} is not supported; use stripe or mirror")]
    RaidType(String),
    #[error("dataRaidGroups needs at least one group, and every group needs a device")]
    NoDevices,
    #[error("a mirror group needs exactly 2 devices, not {0}")]
    MirrorWidth(usize),
    #[error("nodeSelector {selector} matches {count} nodes; it must match exactly one")]
    Selector { selector: serde_json::Value, count: usize },
    #[error("node {0} already has a pool in this CStorPoolCluster")]
    DuplicateNode(String),
    #[error("device {0} is listed twice")]
    DuplicateDevice(String),
    #[error(transparent)]
    Edit(#[from] EditError),
}

/// `pools` are the cluster's existing pools; edits that they cannot follow are refused.
pub(super) fn layout(
    cluster: &CStorPoolCluster,
    nodes: &[Arc<Node>],
    pools: &[Arc<CStorPool>],
) -> Result<Layout, SpecError> {
    let name = cluster.name_any();
    if name.len() > MAX_NAME || name.contains('.') || !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        return Err(SpecError::Name);
    }
    // A claim that lists no devices would pick free disks by itself.
    if cluster.spec.pools.is_empty() {
        return Err(SpecError::Empty);
    }
    let mut layout = Layout::default();
    let mut devices = BTreeSet::new();
    for (index, entry) in cluster.spec.pools.iter().enumerate() {
        let at = |error| SpecError::Pool(index, error);
        let wanted = pool_layout(entry, &cluster.spec.pod, nodes, pools).map_err(at)?;
        if layout.pools.iter().any(|other| other.host == wanted.host) {
            return Err(at(PoolError::DuplicateNode(wanted.host)));
        }
        if let Some(twice) = wanted.devices().find(|name| !devices.insert((*name).to_owned())) {
            return Err(at(PoolError::DuplicateDevice(twice.to_owned())));
        }
        for pool in pools.iter().filter(|pool| wanted.describes(pool)) {
            wanted.edit(pool).map_err(|error| at(error.into()))?;
        }
        layout.pools.push(wanted);
    }
    Ok(layout)
}

fn pool_layout(
    entry: &ClusterPool,
    defaults: &PoolPod,
    nodes: &[Arc<Node>],
    pools: &[Arc<CStorPool>],
) -> Result<PoolLayout, PoolError> {
    let names = |group: &RaidGroup| group.block_devices.iter().map(|d| d.block_device_name.clone()).collect();
    let groups: Vec<Vec<String>> = entry.data_raid_groups.iter().map(names).collect();
    if groups.is_empty() || groups.iter().any(Vec::is_empty) {
        return Err(PoolError::NoDevices);
    }
    let config = &entry.pool_config;
    let pool_type = match (config.data_raid_group_type.as_str(), groups.iter().find(|group| group.len() != 2)) {
        ("stripe", _) => String::from("striped"),
        ("mirror", None) => String::from("mirrored"),
        ("mirror", Some(group)) => return Err(PoolError::MirrorWidth(group.len())),
        (other, _) => return Err(PoolError::RaidType(other.to_owned())),
    };
    let spec = PoolSpec { pool_type, ro_threshold_limit: config.ro_threshold_limit, ..PoolSpec::default() };
    let mut wanted = PoolLayout { host: String::new(), groups, spec, config: pod_config(&config.pod, defaults) };
    let selected = |node: &&Arc<Node>| entry.node_selector.iter().all(|(k, v)| node.labels().get(k) == Some(v));
    let matches: Vec<_> = nodes.iter().filter(selected).collect();
    wanted.host = match (&matches[..], pools.iter().find(|pool| wanted.describes(pool))) {
        ([node], _) => node.labels().get(labels::HOSTNAME).cloned().unwrap_or_else(|| node.name_any()),
        // A deleted or relabelled node must neither lose its pool nor block edits of the others.
        (_, Some(pool)) => pool.spec.host_name.clone(),
        (_, None) => return Err(PoolError::Selector { selector: json!(entry.node_selector), count: matches.len() }),
    };
    Ok(wanted)
}

/// The pod settings as a cas.openebs.io/config annotation.
fn pod_config(own: &PoolPod, defaults: &PoolPod) -> String {
    let resources = own.resources.clone().or_else(|| defaults.resources.clone()).unwrap_or_default();
    let tolerations = &if own.tolerations.is_empty() { defaults } else { own }.tolerations;
    let priority = &if own.priority_class_name.is_empty() { defaults } else { own }.priority_class_name;
    json!([
        { "name": "PoolResourceRequests", "value": resources.requests },
        { "name": "PoolResourceLimits", "value": resources.limits },
        { "name": "Tolerations", "value": tolerations },
        { "name": PRIORITY_CLASS, "value": priority },
    ])
    .to_string()
}

/// Adds the pool's own rate limits to the result of [`pod_config`]. A CStorPoolCluster has no fields for them.
pub(super) fn with_rates_of(pool: &CStorPool, pod_config: &str) -> String {
    let own = pool.annotations().get(labels::CONFIG).and_then(|text| Config::parse(text).ok()).unwrap_or_default();
    let rates = RATES.into_iter().filter_map(|(_, name, _)| Some(json!({ "name": name, "value": own.text(name)? })));
    match serde_json::from_str::<Vec<Value>>(pod_config) {
        Ok(settings) => settings.into_iter().chain(rates).collect::<Value>().to_string(),
        Err(_) => pod_config.to_owned(),
    }
}

/// A cluster-scoped object cannot have a namespaced owner, so a label records the ownership.
pub(super) fn claim(name: &str, layout: &Layout) -> StoragePoolClaim {
    let devices: Vec<String> = layout.pools.iter().flat_map(PoolLayout::devices).map(str::to_owned).collect();
    let sparse = devices.iter().all(|name| name.starts_with("sparse-"));
    // poolType stays empty. Without its layout the claim is invalid, instead of pairing devices by size.
    let spec = StoragePoolClaimSpec {
        type_: String::from(if sparse { "sparse" } else { "disk" }),
        block_devices: Some(BlockDeviceList { block_device_list: devices }),
        ..StoragePoolClaimSpec::default()
    };
    let mut claim = StoragePoolClaim::new(name, spec);
    claim.metadata.labels = Some(text_map([(labels::POOL_CLUSTER, name)]));
    claim.metadata.annotations = Some(text_map([(layout::ANNOTATION, &json!(layout).to_string())]));
    claim
}

/// The settings that are present but have no effect, each with the reason.
pub(super) fn ignored(cluster: &CStorPoolCluster) -> Vec<String> {
    let spec = &cluster.spec;
    let configs = || spec.pools.iter().map(|pool| &pool.pool_config);
    let devices = || spec.pools.iter().flat_map(|pool| &pool.data_raid_groups).flat_map(|group| &group.block_devices);
    let mut found = Vec::new();
    let mut note = |set: bool, field: &str, why: &str| found.extend(set.then(|| format!("{field} is ignored: {why}")));

    let aux = spec.pod.aux_resources.is_some() || configs().any(|config| config.pod.aux_resources.is_some());
    note(aux, "auxResources", "pool pods have no sidecars");
    let journal = "the journal is on the data devices";
    note(spec.pools.iter().any(|pool| !pool.write_cache_raid_groups.is_empty()), "writeCacheRaidGroups", journal);
    note(configs().any(|config| !config.write_cache_group_type.is_empty()), "writeCacheGroupType", journal);
    note(configs().any(|config| config.thick_provision == Some(true)), "thickProvision", "volumes are always thin");
    let compressed = configs().any(|config| !["", "off"].contains(&config.compression.as_str()));
    note(compressed, "compression", "data is not compressed");
    note(devices().any(|device| device.capacity.is_some_and(|size| size != 0)), "capacity", "the whole device is used");
    note(devices().any(|device| !device.dev_link.is_empty()), "devLink", "the path comes from the BlockDevice");
    for (key, why) in [
        ("openebs.io/allowed-bd-tags", "listed devices are used whatever their tag"),
        ("reconcile.openebs.io/disable", "edits are always applied"),
    ] {
        note(cluster.annotations().contains_key(key), key, why);
    }
    found
}
