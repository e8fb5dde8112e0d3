//! `kubectl ballast disks`: the devices that the node disk manager found, and whether a pool can take them.

use ballast_api::k8s::device::DeviceHealth;
use ballast_api::k8s::{BlockDevice, CStorPool, labels};
use ballast_overview::kubernetes::{Collector, FetchError, Query};
use kube::ResourceExt as _;
use serde::Serialize;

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
    let (devices, pools) = tokio::join!(
        collector.fetcher().list::<BlockDevice>(Query::ballast("blockdevices").within(collector.namespace())),
        collector.fetcher().list::<CStorPool>(Query::ballast("cstorpools")),
    );
    let unreadable = |what: &str, error: FetchError| Error::Unreadable { what: what.into(), why: error.to_string() };
    let pools = pools.map_err(|error| unreadable("pools", error))?;
    let devices = devices.map_err(|error| unreadable("disks", error))?;
    let mut disks: Vec<Disk> = devices.iter().map(|device| disk(device, &pools)).collect();
    disks.sort_by(|a, b| (&a.node, &a.path).cmp(&(&b.node, &b.path)));
    Ok(disks)
}

fn disk(device: &BlockDevice, pools: &[CStorPool]) -> Disk {
    let (name, spec) = (device.name_any(), &device.spec);
    let uses = |pool: &&CStorPool| pool.spec.group.iter().flat_map(|group| &group.block_device).any(|d| d.name == name);
    let pool = pools.iter().find(uses).map(|pool| pool.name_any());
    let message = device.status.as_ref().and_then(|status| status.message.clone()).filter(|text| !text.is_empty());
    let (state, reason) = match (&pool, absence(device).or_else(|| obstacle(device))) {
        (Some(_), _) => (Usage::InUse, absence(device)),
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
        pool,
        reason: (!reasons.is_empty()).then(|| reasons.join("; ")),
    }
}

fn absence(device: &BlockDevice) -> Option<String> {
    match device.status.as_ref().map(|status| status.state.as_str()) {
        Some("Active") => None,
        Some("Inactive") => Some(String::from("it is no longer attached to its node")),
        _ => Some(String::from("its node disk manager does not report it")),
    }
}

/// Why no pool takes a device that is present. This follows `unfit` in the operator's `pools/device.rs`.
fn obstacle(device: &BlockDevice) -> Option<String> {
    let (spec, status) = (&device.spec, device.status.clone().unwrap_or_default());
    let mounted = match spec.filesystem.mount_point.as_str() {
        "" => String::new(),
        point => format!(", mounted at {point}"),
    };
    let foreign = status.pool_id.filter(|id| !id.is_empty());
    if device.metadata.deletion_timestamp.is_some() {
        Some(String::from("its BlockDevice is being deleted"))
    } else if status.claim_state == "Released" {
        Some(String::from("it is being wiped after its pool was deleted"))
    } else if spec.claim_ref.is_some() || !["", "Unclaimed"].contains(&status.claim_state.as_str()) {
        Some(format!("it is claimed by {}", spec.claim_ref.as_ref().map_or("a BlockDeviceClaim", |claim| &claim.name)))
    } else if !spec.filesystem.fs_type.is_empty() {
        Some(format!("it contains {}{mounted}", spec.filesystem.fs_type))
    } else if spec.partitioned == "Yes" {
        Some(String::from("it has partitions"))
    } else {
        foreign.map(|id| {
            format!("it holds pool {id}, which has no CStorPool; adopt or wipe it (docs/operate/recovery.md)")
        })
    }
}

/// Why a free device is taken only by a claim that lists it.
fn caveat(device: &BlockDevice) -> Option<String> {
    let sparse = device.labels().get(labels::DEVICE_TYPE).is_some_and(|kind| kind == "sparse");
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
