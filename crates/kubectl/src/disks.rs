//! `kubectl ballast disks`: the devices that the node disk manager found, and whether a pool can take them.

use ballast_api::k8s::device::DeviceHealth;
use ballast_api::k8s::{BlockDevice, CStorPool, labels};
use ballast_overview::command::quote;
use ballast_overview::kubernetes::{Collector, FetchError, Query};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use serde::Serialize;
use serde_json::json;

use crate::error::Error;
use crate::text::Table;
use crate::text::units::size;

/// The operator uses a smaller disk only if a claim lists it.
const MIN_DISK_BYTES: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum Usage {
    Free,
    InUse,
    Unusable,
}

#[derive(Debug, Serialize)]
pub(crate) struct Disk {
    /// Of its BlockDevice.
    name: String,
    pub(crate) node: String,
    path: String,
    kind: String,
    size_bytes: u64,
    state: Usage,
    pool: Option<String>,
    /// Why it is not usable, or a warning.
    reason: Option<String>,
}

pub(crate) async fn collect(collector: &Collector) -> Result<Vec<Disk>, Error> {
    let (devices, pools, nodes) = tokio::join!(
        collector.fetcher().list::<BlockDevice>(Query::ballast("blockdevices").within(collector.namespace())),
        collector.fetcher().list::<CStorPool>(Query::ballast("cstorpools")),
        collector.fetcher().list::<Node>(Query::new("v1", "nodes")),
    );
    let unreadable = |what: &str, error: FetchError| Error::Unreadable { what: what.into(), why: error.to_string() };
    let pools = pools.map_err(|error| unreadable("pools", error))?;
    let devices = devices.map_err(|error| unreadable("disks", error))?;
    let mut disks: Vec<Disk> = devices.iter().map(|device| disk(device, &pools, nodes.as_deref().ok())).collect();
    disks.sort_by(|a, b| (&a.node, &a.path).cmp(&(&b.node, &b.path)));
    Ok(disks)
}

/// `nodes` is `None` if they cannot be listed.
fn disk(device: &BlockDevice, pools: &[CStorPool], nodes: Option<&[Node]>) -> Disk {
    let (name, spec) = (device.name_any(), &device.spec);
    let uses = |pool: &&CStorPool| pool.spec.group.iter().flat_map(|group| &group.block_device).any(|d| d.name == name);
    let id = device.status.as_ref().and_then(|status| status.pool_id.as_ref());
    let has_id =
        |pool: &&CStorPool| id.is_some() && id == pool.status.as_ref().and_then(|status| status.pool_id.as_ref());
    let (listing, labelled) = (pools.iter().find(uses), pools.iter().find(has_id));
    // A sparse file gets a new BlockDevice when it moves to another node, and its pool keeps the old name.
    let pool = listing.or(labelled.filter(|pool| host(device) == pool.spec.host_name && opens(pool, device)));
    let message = device.status.as_ref().and_then(|status| status.message.clone()).filter(|text| !text.is_empty());
    let (state, reason) = match (pool, absence(device).or_else(|| obstacle(device, labelled, nodes))) {
        (Some(pool), _) if is_sparse(device) && host(device) != pool.spec.host_name => {
            (Usage::InUse, Some(format!("the pool has moved to node {}", pool.spec.host_name)))
        }
        (Some(pool), _) => (Usage::InUse, absence(device).or_else(|| move_advice(pool, device, nodes))),
        (None, Some(obstacle)) => (Usage::Unusable, Some(obstacle)),
        (None, None) => (Usage::Free, caveat(device)),
    };
    let reasons: Vec<String> = reason.into_iter().chain(message).collect();
    Disk {
        name,
        node: spec.node_attributes.node_name.clone(),
        path: spec.path.clone(),
        kind: spec.details.device_type.clone(),
        size_bytes: spec.capacity.storage,
        state,
        pool: pool.map(|pool| pool.name_any()),
        reason: (!reasons.is_empty()).then(|| reasons.join("; ")),
    }
}

/// What a CStorPool's `hostName` calls the device's node.
fn host(device: &BlockDevice) -> &str {
    device.labels().get(labels::HOSTNAME).unwrap_or(&device.spec.node_attributes.node_name)
}

fn is_sparse(device: &BlockDevice) -> bool {
    device.labels().get(labels::DEVICE_TYPE).is_some_and(|kind| kind == "sparse")
}

/// Whether the pool opens one of the device's paths.
fn opens(pool: &CStorPool, device: &BlockDevice) -> bool {
    let links = device.spec.devlinks.iter().flat_map(|kind| &kind.links);
    links.chain([&device.spec.path]).any(|path| pool.spec.disks.disk_list.contains(path))
}

/// A pool's phase outlasts its node by some seconds, or for as long as no operator runs.
fn serves(pool: &CStorPool, nodes: Option<&[Node]>) -> bool {
    pool.status.as_ref().is_some_and(|status| ["Healthy", "Degraded"].contains(&status.phase.as_str()))
        && !is_deleted(&pool.spec.host_name, nodes)
}

/// Whether no Node has this hostname.
fn is_deleted(host: &str, nodes: Option<&[Node]>) -> bool {
    let is_host = |node: &Node| node.labels().get(labels::HOSTNAME).unwrap_or(&node.name_any()) == host;
    nodes.is_some_and(|nodes| !nodes.iter().any(is_host))
}

/// How to run a pool on the node that has its device. `None` if it is assigned to that node, or serves elsewhere.
fn move_advice(pool: &CStorPool, device: &BlockDevice, nodes: Option<&[Node]>) -> Option<String> {
    if host(device) == pool.spec.host_name || serves(pool, nodes) {
        return None;
    }
    let paths =
        if opens(pool, device) { String::new() } else { format!(" as {}", pool.spec.disks.disk_list.join(", ")) };
    Some(format!(
        "the pool is assigned to node {}. Once all its devices are on this node{paths}, move it with `kubectl patch csp \
         {} --type merge -p {}`",
        pool.spec.host_name,
        pool.name_any(),
        quote(&json!({ "spec": { "hostName": host(device) } }).to_string())
    ))
}

fn absence(device: &BlockDevice) -> Option<String> {
    match device.status.as_ref().map(|status| status.state.as_str()) {
        Some("Active") => None,
        Some("Inactive") => Some(String::from("it is no longer attached to its node")),
        _ => Some(String::from("its node disk manager does not report it")),
    }
}

/// Why no pool takes a device that is present. `labelled` is the pool whose label it has. This follows
/// `ineligibility` in the operator's `pools/device.rs`.
fn obstacle(device: &BlockDevice, labelled: Option<&CStorPool>, nodes: Option<&[Node]>) -> Option<String> {
    let (spec, status) = (&device.spec, device.status.clone().unwrap_or_default());
    let mounted = match spec.filesystem.mount_point.as_str() {
        "" => String::new(),
        point => format!(", mounted at {point}"),
    };
    let foreign = status.pool_id.filter(|id| !id.is_empty());
    if device.metadata.deletion_timestamp.is_some() {
        Some(String::from("its BlockDevice is being deleted"))
    } else if status.claim_state == "Released" && is_deleted(host(device), nodes) {
        Some(String::from("its pool and its Node were deleted; it is wiped if that node returns"))
    } else if status.claim_state == "Released" {
        Some(String::from("it is being wiped after its pool was deleted"))
    } else if spec.claim_ref.is_some() || !["", "Unclaimed"].contains(&status.claim_state.as_str()) {
        Some(format!("it is claimed by {}", spec.claim_ref.as_ref().map_or("a BlockDeviceClaim", |claim| &claim.name)))
    } else if !spec.filesystem.fs_type.is_empty() {
        Some(format!("it contains {}{mounted}", spec.filesystem.fs_type))
    } else if spec.partitioned == "Yes" {
        Some(String::from("it has partitions"))
    } else if let Some(pool) = labelled {
        Some(match move_advice(pool, device, nodes) {
            Some(advice) => format!("it holds pool {}; {advice}", pool.name_any()),
            None => format!("it holds a copy of pool {}, which uses other devices", pool.name_any()),
        })
    } else {
        foreign.map(|id| {
            format!("it holds pool {id}, which has no CStorPool; adopt or wipe it (docs/operate/recovery.md)")
        })
    }
}

/// Why a free device is taken only by a claim that lists it.
fn caveat(device: &BlockDevice) -> Option<String> {
    let sparse = is_sparse(device);
    let why = if device.health() == Some(DeviceHealth::Failing) {
        "it is failing"
    } else if device.health().is_none() {
        "its node disk manager has not labelled its health"
    } else if !sparse && device.spec.capacity.storage < MIN_DISK_BYTES {
        "it is smaller than 1 GiB"
    } else if !sparse && device.spec.devlinks.iter().all(|kind| kind.links.is_empty()) {
        "it has no unique link in /dev/disk"
    } else {
        return None;
    };
    Some(format!("it is used only if listed by name, because {why}"))
}

pub(crate) fn text(disks: &[Disk]) -> String {
    // Manifests need the whole name, so the path, which may be as long, goes below.
    let mut table = Table::new(&["NODE", "BLOCKDEVICE", "TYPE", "SIZE", "STATE"], &[3]);
    for disk in disks {
        let (size, state) = (size(Some(disk.size_bytes)), format!("{:?}", disk.state));
        table.row([&disk.node, &disk.name, &disk.kind, &size, &state]);
        let pool = disk.pool.as_ref().map(|pool| format!(", in pool {pool}")).unwrap_or_default();
        let reason = disk.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        table.note(&format!("{}{pool}{reason}", disk.path));
    }
    table.to_string()
}
