//! Computes the API writes from the difference between desired and observed state.
//!
//! The node disk manager owns the spec, labels and status, and writes them with server-side apply. The operator owns
//! `status.claimState`. That field is set to `Unclaimed` here only when it is empty, after a wipe, or for a released
//! device that is marked for adoption. That write always has a resource version precondition.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::labels::{HOSTNAME, NDM_MANAGED};
use ballast_api::k8s::{BlockDevice, Disk, GROUP, VERSION};
use serde_json::{Value, json};

use super::desired::disk_name;
use super::{Desired, Node, Objects, is_managed, is_released};
use crate::recognise::IDENTITY;

const MISSING_MESSAGE: &str = "it is missing from its node; it will be recognised when it reappears on any node";

/// A write request to the API server.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// Apply a BlockDevice: spec, labels, annotation.
    Device(String, Value),
    /// Apply the status of a BlockDevice.
    DeviceStatus(String, Value),
    /// Set `status.claimState` to `Unclaimed`, if the object still has this resource version.
    Unclaim(String, Option<String>),
    /// Apply a Disk.
    Disk(String, Value),
    /// Apply the status of a Disk.
    DiskStatus(String, Value),
}

/// A device that its pool has released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// The name of the `BlockDevice`.
    pub name: String,
    /// The device path.
    pub path: String,
    /// Whether it is a sparse file, which is recreated instead of wiped.
    pub sparse: bool,
    /// Why the device must not be wiped.
    pub in_use: Option<String>,
}

/// This node's devices that need a wipe. Those in `cleaned` are already wiped.
pub fn releases(desired: &[Desired], objects: &Objects, cleaned: &BTreeSet<String>) -> Vec<Release> {
    let released = desired.iter().filter(|wanted| {
        // The mark can come after the release, for example while the node is down.
        let needs_wipe = |object: &BlockDevice| {
            is_managed(object) && is_released(object) && !object.is_adopted() && !has_other_pool(wanted, object)
        };
        !cleaned.contains(&wanted.name) && objects.devices.get(&wanted.name).is_some_and(needs_wipe)
    });
    released
        .map(|wanted| Release {
            name: wanted.name.clone(),
            path: wanted.spec.path.clone(),
            sparse: wanted.spec.details.device_type == "sparse",
            in_use: wanted.in_use.clone(),
        })
        .collect()
}

/// Whether the device holds another pool than its object says. An older copy of the object must not release that pool.
fn has_other_pool(wanted: &Desired, object: &BlockDevice) -> bool {
    let recorded = object.status.as_ref().and_then(|status| status.pool_id.as_ref());
    recorded.zip(wanted.pool_id.as_ref()).is_some_and(|(recorded, found)| recorded != found)
}

/// The results of wipes, by object name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wipes {
    /// The wiped devices. A released device becomes `Unclaimed` only if it is listed here and the last scan found it
    /// blank, unless it is marked for adoption. The scan alone is not enough, because it may predate the pool's writes.
    pub cleaned: BTreeSet<String>,
    /// Why each of the other wipes failed or was refused.
    pub trouble: BTreeMap<String, String>,
}

/// Returns the required writes. With `vanished`, this node's objects whose device is missing become `Inactive`.
pub fn writes(node: &Node, desired: &[Desired], objects: &Objects, vanished: bool, wipes: &Wipes) -> Vec<Write> {
    let mut writes = Vec::new();
    for wanted in desired {
        let object = objects.devices.get(&wanted.name);
        if object.is_none_or(is_managed) {
            device_writes(wanted, object, wipes, &mut writes);
            disk_writes(wanted, objects, &mut writes);
        }
    }
    if vanished {
        let wanted = |name: &str| desired.iter().any(|wanted| wanted.name == name || wanted.disk.0 == name);
        state_writes(node, objects, "Inactive", Some(MISSING_MESSAGE), |name| !wanted(name), &mut writes);
    }
    writes
}

/// The writes for shutdown. They mark this node's active devices `Unknown`, because nothing monitors them any more.
pub fn farewell(node: &Node, objects: &Objects) -> Vec<Write> {
    let mut writes = Vec::new();
    state_writes(node, objects, "Unknown", None, |_| true, &mut writes);
    // Inactive devices stay inactive.
    writes.retain(|write| match write {
        Write::DeviceStatus(name, _) => objects.devices.get(name).is_some_and(|object| state(object) == "Active"),
        Write::DiskStatus(name, _) => disk_state(objects.disks.get(name)) == "Active",
        _ => true,
    });
    writes
}

fn claim_state(object: &BlockDevice) -> &str {
    object.status.as_ref().map_or("", |status| status.claim_state.as_str())
}

fn state(object: &BlockDevice) -> &str {
    object.status.as_ref().map_or("", |status| status.state.as_str())
}

fn disk_state(disk: Option<&Disk>) -> &str {
    disk.and_then(|disk| disk.status.as_ref()).map_or("", |status| status.state.as_str())
}

fn has_all(labels: Option<&BTreeMap<String, String>>, wanted: &BTreeMap<String, String>) -> bool {
    wanted.iter().all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
}

fn device_writes(wanted: &Desired, object: Option<&BlockDevice>, wipes: &Wipes, writes: &mut Vec<Write>) {
    let name = &wanted.name;
    let up_to_date = object.is_some_and(|object| {
        let mut spec = object.spec.clone();
        spec.claim_ref = None;
        let recorded = object.metadata.annotations.as_ref().and_then(|annotations| annotations.get(IDENTITY));
        spec == wanted.spec
            && has_all(object.metadata.labels.as_ref(), &wanted.labels)
            && recorded == wanted.identity.as_ref()
    });
    if !up_to_date {
        let mut metadata = json!({ "name": name, "labels": wanted.labels });
        if let Some(identity) = &wanted.identity {
            metadata["annotations"] = json!({ IDENTITY: identity });
        }
        writes.push(Write::Device(name.clone(), object_body("BlockDevice", metadata, "spec", json!(wanted.spec))));
    }
    // A new object gets its status in the next round, once it exists.
    let Some(object) = object else { return };
    let released = is_released(object);
    if released && has_other_pool(wanted, object) {
        // The status would hide the difference, so it follows in the next round.
        return writes.push(Write::Unclaim(name.clone(), object.metadata.resource_version.clone()));
    }
    let wipe_error = wipes.trouble.get(name).filter(|_| released).map(|why| format!("not wiped: {why}"));
    let message = wipe_error.or_else(|| wanted.message.clone());
    let recorded = object.status.as_ref().and_then(|status| status.pool_id.as_deref()).filter(|_| !wanted.readable);
    status_write(object, "Active", message.as_deref(), wanted.pool_id.as_deref().or(recorded), writes);
    let is_wiped = wanted.blank && wipes.cleaned.contains(name);
    if claim_state(object).is_empty() || (released && (is_wiped || object.is_adopted())) {
        writes.push(Write::Unclaim(name.clone(), object.metadata.resource_version.clone()));
    }
}

fn status_write(object: &BlockDevice, state: &str, message: Option<&str>, pool: Option<&str>, writes: &mut Vec<Write>) {
    let current = object.status.clone().unwrap_or_default();
    if current.state == state && current.message.as_deref() == message && current.pool_id.as_deref() == pool {
        return;
    }
    let name = object.metadata.name.clone().unwrap_or_default();
    let mut status = json!({ "state": state });
    if let Some(message) = message {
        status["message"] = json!(message);
    }
    if let Some(pool) = pool {
        status["poolID"] = json!(pool);
    }
    let body = object_body("BlockDevice", json!({ "name": name }), "status", status);
    writes.push(Write::DeviceStatus(name, body));
}

fn disk_writes(wanted: &Desired, objects: &Objects, writes: &mut Vec<Write>) {
    let (name, spec, labels) = &wanted.disk;
    let disk = objects.disks.get(name);
    if disk.is_none_or(|disk| disk.spec != *spec || !has_all(disk.metadata.labels.as_ref(), labels)) {
        let metadata = json!({ "name": name, "labels": labels });
        writes.push(Write::Disk(name.clone(), object_body("Disk", metadata, "spec", json!(spec))));
    }
    if disk.is_some() && disk_state(disk) != "Active" {
        writes.push(disk_status(name, "Active"));
    }
}

fn disk_status(name: &str, state: &str) -> Write {
    let body = object_body("Disk", json!({ "name": name }), "status", json!({ "state": state }));
    Write::DiskStatus(name.to_owned(), body)
}

/// Sets the state of this node's managed objects whose names satisfy `is_selected`. Keeps the recorded pool ID, and
/// keeps the status message unless `message` is given.
fn state_writes(
    node: &Node,
    objects: &Objects,
    state: &str,
    message: Option<&str>,
    is_selected: impl Fn(&str) -> bool,
    writes: &mut Vec<Write>,
) {
    for (name, object) in &objects.devices {
        if object.spec.node_attributes.node_name != node.name || !is_managed(object) || !is_selected(name) {
            continue;
        }
        let current = object.status.clone().unwrap_or_default();
        status_write(object, state, message.or(current.message.as_deref()), current.pool_id.as_deref(), writes);
    }
    let of_unmanaged =
        |disk: &str| objects.devices.iter().any(|(name, object)| disk_name(name) == disk && !is_managed(object));
    for (name, disk) in &objects.disks {
        let label = |key: &str| disk.metadata.labels.as_ref().and_then(|labels| labels.get(key)).map(String::as_str);
        let ours = label(HOSTNAME) == Some(&node.hostname) && label(NDM_MANAGED) != Some("false");
        if ours && is_selected(name) && !of_unmanaged(name) && disk_state(Some(disk)) != state {
            writes.push(disk_status(name, state));
        }
    }
}

fn object_body(kind: &str, metadata: Value, part: &str, content: Value) -> Value {
    json!({ "apiVersion": format!("{GROUP}/{VERSION}"), "kind": kind, "metadata": metadata, part: content })
}
