//! Recognises disks that belong to PersistentVolumes. A freshly attached one is as blank as a free disk.

use ballast_api::k8s::BlockDevice;
use ballast_api::k8s::attachments::DRIVER;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt as _;

use super::device::host_of;

/// The annotation that limits a claim without a device list to disks of one model.
pub(super) const MODEL: &str = "openebs.io/device-model";
/// Shorter identifiers would match unrelated disks.
const MIN_ID_CHARS: usize = 8;
/// virtio truncates a serial number to this length.
const SERIAL_CHARS: usize = 20;

/// Marks the device as in use if a PersistentVolume refers to it.
pub(super) fn mark<'a>(device: &mut BlockDevice, mut volumes: impl Iterator<Item = &'a PersistentVolume>) {
    let is_free = device.spec.claim_ref.is_none() && device.spec.filesystem.fs_type.is_empty();
    if is_free && let Some(volume) = volumes.find(|volume| backs(device, volume)) {
        device.spec.filesystem.fs_type = String::from("a PersistentVolume");
        device.status.get_or_insert_default().message = Some(volume.name_any());
    }
}

/// The attachments of other drivers whose disk is not recognised among its node's devices. It may be any of them.
pub(super) fn unrecognised<'a>(
    attachments: &'a [VolumeAttachment],
    devices: &[BlockDevice],
    volume_named: impl Fn(&str) -> Option<std::sync::Arc<PersistentVolume>>,
) -> Vec<&'a VolumeAttachment> {
    let is_recognised = |attachment: &VolumeAttachment| {
        let volume = attachment.spec.source.persistent_volume_name.as_deref().and_then(&volume_named);
        let mut near = devices.iter().filter(|device| is_on_node_of(device, attachment));
        volume.is_some_and(|volume| near.any(|device| backs(device, &volume)))
    };
    attachments.iter().filter(|attachment| attachment.spec.attacher != DRIVER && !is_recognised(attachment)).collect()
}

pub(super) fn is_on_node_of(device: &BlockDevice, attachment: &VolumeAttachment) -> bool {
    device.spec.node_attributes.node_name == attachment.spec.node_name || host_of(device) == attachment.spec.node_name
}

/// Whether the device is of this model. udev writes a model's spaces as underscores.
pub(super) fn has_model(device: &BlockDevice, model: &str) -> bool {
    let wanted = normalize(model);
    !wanted.is_empty() && normalize(&device.spec.details.model) == wanted
}

fn backs(device: &BlockDevice, volume: &PersistentVolume) -> bool {
    let Some(spec) = &volume.spec else { return false };
    let links = device.spec.devlinks.iter().flat_map(|links| &links.links);
    let local = spec.local.as_ref().map(|local| &local.path);
    if let Some(path) = local.or(spec.host_path.as_ref().map(|host| &host.path)) {
        return links.chain([&device.spec.path]).any(|link| link == path) && may_be_on(volume, device);
    }
    let known: Vec<String> = links.chain([&device.spec.details.serial]).map(|text| normalize(text)).collect();
    // Cloud disks carry the volume's ID, or its last path segment, in their serial number or links.
    let handle = spec.csi.iter().map(|csi| &csi.volume_handle);
    let aws = spec.aws_elastic_block_store.iter().map(|disk| &disk.volume_id);
    let gce = spec.gce_persistent_disk.iter().map(|disk| &disk.pd_name);
    let cinder = spec.cinder.iter().map(|disk| &disk.volume_id);
    let ids = handle.chain(aws).chain(gce).chain(cinder).filter_map(|id| id.rsplit('/').next());
    let ids = ids.map(|id| normalize(&id.chars().take(SERIAL_CHARS).collect::<String>()));
    let iqn = spec.iscsi.iter().map(|iscsi| &iscsi.iqn);
    let fibre = spec.fc.iter().flat_map(|fc| fc.wwids.iter().chain(&fc.target_wwns).flatten());
    let mut ids = ids.chain(iqn.chain(fibre).map(|id| normalize(id))).filter(|id| id.len() >= MIN_ID_CHARS);
    ids.any(|id| known.iter().any(|text| text.contains(&id)))
}

/// False only if the volume is pinned to other nodes by name.
fn may_be_on(volume: &PersistentVolume, device: &BlockDevice) -> bool {
    let selector = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let terms = selector.into_iter().flat_map(|selector| &selector.node_selector_terms);
    let rules = terms.flat_map(|term| term.match_expressions.iter().flatten());
    let pins = rules.filter(|rule| rule.key == ballast_api::k8s::labels::HOSTNAME && rule.operator == "In");
    let hosts: Vec<&String> = pins.flat_map(|rule| rule.values.iter().flatten()).collect();
    hosts.is_empty() || hosts.contains(&&host_of(device))
}

fn normalize(text: &str) -> String {
    text.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use ballast_api::k8s::device::{BlockDeviceSpec, DevLink};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_disk_behind_a_persistent_volume_is_recognised() {
        let links = ["nvme-Amazon_Elastic_Block_Store_vol0123456789abcdef0", "google-pvc-6f1c2d3e-aaaa-bbbb"];
        let links = links.map(|link| format!("/dev/disk/by-id/{link}")).to_vec();
        let devlinks = vec![DevLink { kind: "by-id".into(), links }];
        let mut device =
            BlockDevice::new("d", BlockDeviceSpec { path: "/dev/sdb".into(), devlinks, ..Default::default() });
        device.spec.node_attributes.node_name = "a".into();
        let local = |host: &str| {
            let rule = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [host]});
            json!({"local": {"path": "/dev/sdb"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}}})
        };
        let csi = |handle: &str| json!({"csi": {"driver": "x", "volumeHandle": handle}});
        for (spec, taken) in [
            (local("a"), true),
            (local("b"), false),
            (csi("vol-0123456789abcdef0"), true),
            (csi("projects/p/zones/z/disks/pvc-6f1c2d3e-aaaa-bbbb"), true),
            (csi("vol-0fedcba9876543210"), false),
            (csi("1"), false),
        ] {
            let volume: PersistentVolume =
                serde_json::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).unwrap();
            let mut device = device.clone();
            mark(&mut device, [&volume].into_iter());
            assert_eq!(!device.spec.filesystem.fs_type.is_empty(), taken, "{spec}");
        }
    }
}
