use ballast_api::k8s::claim::{BlockDeviceList, DiskList, StoragePoolClaimSpec};
use ballast_api::k8s::device::{BlockDeviceSpec, BlockDeviceStatus, ClaimRef, DevLink, NodeAttributes};
use ballast_api::k8s::pool::{CStorPoolSpec, CStorPoolStatus, DeviceGroup, PoolDevice, PoolSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::*;

fn device(name: &str, node: &str, sparse: bool) -> BlockDevice {
    let by_path = DevLink { kind: String::from("by-path"), links: vec![format!("/dev/disk/by-path/{name}")] };
    let spec = BlockDeviceSpec {
        devlinks: if sparse { Vec::new() } else { vec![by_path] },
        node_attributes: NodeAttributes { node_name: node.to_owned() },
        path: format!("/dev/{name}"),
        partitioned: String::from("No"),
        ..BlockDeviceSpec::default()
    };
    let mut device = BlockDevice::new(name, spec);
    device.spec.capacity.storage = 10 << 30;
    let kind = if sparse { "sparse" } else { "blockdevice" };
    device.labels_mut().insert(labels::DEVICE_TYPE.to_owned(), kind.to_owned());
    device.labels_mut().insert(labels::HOSTNAME.to_owned(), node.to_owned());
    device.status = Some(BlockDeviceStatus {
        claim_state: String::from("Unclaimed"),
        state: String::from("Active"),
        ..BlockDeviceStatus::default()
    });
    device
}

fn claim(type_: &str, max_pools: Option<i32>) -> StoragePoolClaim {
    let pool_spec = PoolSpec { pool_type: String::from("striped"), ..PoolSpec::default() };
    let spec = StoragePoolClaimSpec { type_: type_.to_owned(), max_pools, pool_spec, ..Default::default() };
    StoragePoolClaim::new("cstor-pool", spec)
}

fn pool(claim: &str, host: &str, devices: &[&str]) -> CStorPool {
    let block_device = devices.iter().map(|name| PoolDevice { name: (*name).to_owned(), ..PoolDevice::default() });
    let group = vec![DeviceGroup { block_device: block_device.collect() }];
    let mut pool = CStorPool::new("p", CStorPoolSpec { group, host_name: host.to_owned(), ..CStorPoolSpec::default() });
    pool.labels_mut().insert(labels::STORAGE_POOL_CLAIM.to_owned(), claim.to_owned());
    pool
}

fn hosts(selection: &Selection) -> Vec<&str> {
    selection.picks.iter().map(|pick| pick.host_name.as_str()).collect()
}

const ALL: &dyn Fn(&str) -> bool = &|_| true;

#[test]
fn each_node_gets_one_pool_up_to_max_pools() {
    let devices: Vec<_> = ["a", "b", "c", "d"]
        .iter()
        .flat_map(|node| [device(&format!("{node}1"), node, true), device(&format!("{node}0"), node, true)])
        .chain([device("disk", "e", false)])
        .collect();
    let selection = select(&claim("sparse", None), &devices, &[], ALL).unwrap();
    assert_eq!((hosts(&selection), selection.wanted), (vec!["a", "b", "c"], 3));
    assert_eq!(selection.picks[0].devices.len(), 1);
    assert_eq!(selection.picks[0].devices[0].name, "a0");
    assert!(selection.missing.is_empty());

    // Node a has a pool, so the node and its device are skipped. Raising the limit adds pools.
    let pools = [pool("cstor-pool", "a", &["a0"])];
    let selection = select(&claim("sparse", Some(4)), &devices, &pools, ALL).unwrap();
    assert_eq!(hosts(&selection), ["b", "c", "d"]);
    let selection = select(&claim("disk", Some(2)), &devices, &pools, ALL).unwrap();
    assert_eq!(hosts(&selection), ["e"]);
    assert!(selection.missing.is_empty());
    let selection = select(&claim("disk", Some(3)), &devices, &pools, ALL).unwrap();
    assert_eq!((hosts(&selection), selection.missing.len()), (vec!["e"], 1));
}

#[test]
fn another_claims_device_is_never_taken() {
    let devices = [device("a0", "a", true), device("a1", "a", true)];
    let pools = [pool("other", "a", &["a0"])];
    let selection = select(&claim("sparse", Some(1)), &devices, &pools, ALL).unwrap();
    assert_eq!(selection.picks[0].devices[0].name, "a1");
}

#[test]
fn used_or_inactive_devices_are_not_selected() {
    let make_ineligible: [fn(&mut BlockDevice); 7] = [
        |d| d.spec.filesystem.fs_type = String::from("ext4"),
        |d| d.spec.partitioned = String::from("Yes"),
        |d| d.spec.claim_ref = Some(ClaimRef::default()),
        |d| d.status.as_mut().unwrap().state = String::from("Inactive"),
        |d| d.status.as_mut().unwrap().claim_state = String::from("Released"),
        |d| d.status.as_mut().unwrap().pool_id = Some(String::from("x")),
        |d| d.status = None,
    ];
    for (number, make_ineligible) in make_ineligible.into_iter().enumerate() {
        let mut bad = device("a0", "a", true);
        make_ineligible(&mut bad);
        let selection = select(&claim("sparse", None), &[bad], &[], ALL).unwrap();
        assert!(selection.picks.is_empty(), "case {number}");
        assert_eq!(selection.missing.len(), 1);
    }
}

#[test]
fn a_disk_that_may_be_failing_is_picked_only_by_name() {
    for (label, message, is_picked) in [
        (Some("Failing"), None, false),
        (Some("ThresholdReached"), Some("any text"), true),
        (Some("NoKnownFault"), Some("it is failing"), true),
        (Some("FromALaterVersion"), None, false),
        // An older node disk manager sets no label.
        (None, Some("any text"), false),
        (None, None, true),
    ] {
        let mut disk = device("a0", "a", false);
        disk.labels_mut().extend(label.map(|value| (labels::DEVICE_HEALTH.to_owned(), value.to_owned())));
        disk.status.as_mut().unwrap().message = message.map(str::to_owned);
        let (mut claim, disks) = (claim("disk", None), [disk]);
        assert_eq!(select(&claim, &disks, &[], ALL).unwrap().picks.len(), usize::from(is_picked), "{label:?}");
        claim.spec.block_devices = Some(BlockDeviceList { block_device_list: vec![String::from("a0")] });
        assert_eq!(select(&claim, &disks, &[], ALL).unwrap().picks.len(), 1, "{label:?}");
    }
}

#[test]
fn automatic_selection_requires_a_stable_path_but_no_serial_number() {
    let mut disk = device("a0", "a", false);
    disk.labels_mut().insert(labels::DEVICE_HEALTH.to_owned(), String::from("NoKnownFault"));
    disk.status.as_mut().unwrap().message = Some(String::from("it has no serial number"));
    assert_eq!(select(&claim("disk", None), &[disk.clone()], &[], ALL).unwrap().picks.len(), 1);
    disk.spec.devlinks.clear();
    let selection = select(&claim("disk", None), &[disk], &[], ALL).unwrap();
    let is_reported =
        selection.missing.iter().any(|reason| reason.contains("a0: ") && reason.contains("list it by name"));
    assert!(selection.picks.is_empty() && is_reported, "{:?}", selection.missing);
}

#[test]
fn all_listed_devices_of_a_node_form_one_pool() {
    let mut claim = claim("disk", None);
    claim.spec.block_devices = Some(BlockDeviceList {
        block_device_list: ["blockdevice-2", "blockdevice-1", "blockdevice-9"].map(String::from).to_vec(),
    });
    claim.spec.disks = Some(DiskList { disk_list: vec![String::from("disk-3")] });
    let mut devices: Vec<_> = [("1", "a"), ("2", "a"), ("3", "b"), ("4", "b")]
        .map(|(n, node)| device(&format!("blockdevice-{n}"), node, false))
        .into();
    devices[0].spec.devlinks =
        vec![DevLink { kind: String::from("by-id"), links: vec![String::from("/dev/disk/by-id/x")] }];
    let selection = select(&claim, &devices, &[], ALL).unwrap();
    assert_eq!(hosts(&selection), ["a", "b"]);
    let names: Vec<_> = selection.picks[0].devices.iter().map(|device| (&*device.name, &*device.path)).collect();
    assert_eq!(names, [("blockdevice-1", "/dev/disk/by-id/x"), ("blockdevice-2", "/dev/disk/by-path/blockdevice-2")]);
    assert_eq!(selection.missing, ["blockdevice-9: there is no such BlockDevice"]);
}

#[test]
fn unusable_and_unselected_nodes_are_skipped() {
    let devices = [device("a0", "a", true), device("b0", "b", true)];
    let selection = select(&claim("sparse", Some(2)), &devices, &[], &|host| host == "b").unwrap();
    assert_eq!(hosts(&selection), ["b"]);
    let mut selected = claim("sparse", Some(2));
    selected.spec.node_selector = vec![String::from("a")];
    assert_eq!(hosts(&select(&selected, &devices, &[], ALL).unwrap()), ["a"]);
}

#[test]
fn unsupported_layouts_are_refused() {
    for layout in ["raidz", "raidz2", ""] {
        let mut claim = claim("disk", None);
        claim.spec.pool_spec.pool_type = layout.to_owned();
        assert_eq!(select(&claim, &[], &[], ALL), Err(SelectError::PoolType(layout.to_owned())));
    }
    assert_eq!(select(&claim("tape", None), &[], &[], ALL), Err(SelectError::Type(String::from("tape"))));
}

fn listing(devices: &[&str]) -> StoragePoolClaim {
    let mut claim = claim("disk", None);
    let block_device_list = devices.iter().map(|name| (*name).to_owned()).collect();
    claim.spec.block_devices = Some(BlockDeviceList { block_device_list });
    claim
}

/// Builds a healthy pool `p-<host>` of the claim and marks its devices as claimed.
fn healthy(host: &str, names: &[&str], devices: &mut [BlockDevice]) -> CStorPool {
    let mut pool = pool("cstor-pool", host, names);
    pool.metadata.name = Some(format!("p-{host}"));
    pool.status = Some(CStorPoolStatus { phase: String::from("Healthy"), ..CStorPoolStatus::default() });
    for device in devices.iter_mut().filter(|device| names.contains(&device.name_any().as_str())) {
        device.status.as_mut().unwrap().claim_state = String::from("Claimed");
    }
    pool
}

#[test]
fn a_newly_listed_device_expands_the_pool_on_its_node() {
    let mut devices = ["a0", "a1", "b0"].map(|name| device(name, &name[..1], false));
    let pools = [healthy("a", &["a0"], &mut devices)];
    let selection = select(&listing(&["a0", "a1", "b0"]), &devices, &pools, ALL).unwrap();
    assert_eq!(hosts(&selection), ["b"]);
    assert_eq!(selection.growths.len(), 1);
    assert_eq!((selection.growths[0].pool.as_str(), selection.growths[0].devices[0].name.as_str()), ("p-a", "a1"));
    assert_eq!((selection.wanted, selection.present, selection.retire), (2, 1, None));
    // Without a device list, pools are not expanded.
    let selection = select(&claim("disk", Some(1)), &devices, &pools, ALL).unwrap();
    assert!(!selection.changes(), "{selection:?}");
    // A sparse file cannot join a pool of disks, and a device with data cannot join any pool.
    devices[1] = device("a1", "a", true);
    let selection = select(&listing(&["a0", "a1", "b0"]), &devices, &pools, ALL).unwrap();
    assert_eq!(selection.missing, ["a1: sparse files and disks cannot be in one pool"]);
    assert!(selection.growths.is_empty());
    devices[1] = device("a1", "a", false);
    devices[1].spec.filesystem.fs_type = String::from("ext4");
    let selection = select(&listing(&["a0", "a1", "b0"]), &devices, &pools, ALL).unwrap();
    assert_eq!((selection.growths.len(), selection.missing.len()), (0, 1));
}

#[test]
fn a_pool_on_an_unlisted_device_is_retired_once_its_successor_is_healthy() {
    let mut devices = ["a0", "a1", "b0"].map(|name| device(name, &name[..1], false));
    let mut pools = vec![healthy("a", &["a0"], &mut devices), healthy("b", &["b0"], &mut devices)];
    // The successor is created on the same node before the old pool is retired.
    let claim = listing(&["a1", "b0"]);
    let selection = select(&claim, &devices, &pools, ALL).unwrap();
    assert_eq!((hosts(&selection), selection.picks[0].devices[0].name.as_str()), (vec!["a"], "a1"));
    assert_eq!((selection.retire, selection.wanted, selection.present), (None, 2, 1));
    let mut successor = healthy("a", &["a1"], &mut devices);
    successor.metadata.name = Some(String::from("p-a2"));
    successor.status = None;
    pools.push(successor);
    assert!(!select(&claim, &devices, &pools, ALL).unwrap().changes(), "the successor does not serve yet");
    let serving = pools[0].status.clone();
    pools[2].status = serving;
    let selection = select(&claim, &devices, &pools, ALL).unwrap();
    assert_eq!((selection.retire.as_deref(), selection.picks.len()), (Some("p-a"), 0));
    // A listed device that does not exist blocks the retirement.
    let selection = select(&listing(&["a1", "b0", "a9"]), &devices, &pools, ALL).unwrap();
    assert_eq!((selection.retire, selection.missing.len()), (None, 1));
    // The health of the retiring pool itself does not matter.
    pools[0].status = None;
    assert_eq!(select(&claim, &devices, &pools, ALL).unwrap().retire.as_deref(), Some("p-a"));
    // Pools are retired one at a time.
    pools[0].metadata.deletion_timestamp = Some(Time::from(jiff::Timestamp::UNIX_EPOCH));
    assert!(!select(&listing(&["a1"]), &devices, &pools, ALL).unwrap().changes());
    pools.remove(0);
    assert_eq!(select(&listing(&["a1"]), &devices, &pools, ALL).unwrap().retire.as_deref(), Some("p-b"));
}

#[test]
fn a_striped_pool_with_one_unlisted_device_is_replaced_entirely() {
    let mut devices = ["a0", "a1", "a2"].map(|name| device(name, "a", false));
    let old = healthy("a", &["a0", "a1"], &mut devices);
    let claim = listing(&["a0", "a2"]);
    let selection = select(&claim, &devices, std::slice::from_ref(&old), ALL).unwrap();
    assert_eq!(selection.picks[0].devices.iter().map(|d| d.name.as_str()).collect::<Vec<_>>(), ["a2"]);
    let mut successor = healthy("a", &["a2"], &mut devices);
    successor.metadata.name = Some(String::from("p-a2"));
    let pools = [old, successor];
    assert_eq!(select(&claim, &devices, &pools, ALL).unwrap().retire.as_deref(), Some("p-a"));
    // The device that is still listed joins the successor once the old pool is deleted and the
    // device is wiped.
    let selection = select(&claim, &devices, &pools[1..], ALL).unwrap();
    assert_eq!((selection.growths.len(), selection.missing), (0, vec![String::from("a0: it is Claimed")]));
    devices[0].status.as_mut().unwrap().claim_state = String::from("Unclaimed");
    let selection = select(&claim, &devices, &pools[1..], ALL).unwrap();
    assert_eq!((selection.growths[0].pool.as_str(), selection.growths[0].devices[0].name.as_str()), ("p-a2", "a0"));
}

#[test]
fn a_manually_deleted_pool_is_replaced_if_a_device_is_free() {
    let mut devices = ["a0", "a1"].map(|name| device(name, "a", true));
    let mut pools = [healthy("a", &["a0"], &mut devices)];
    assert!(!select(&claim("sparse", Some(1)), &devices, &pools, ALL).unwrap().changes());
    pools[0].metadata.deletion_timestamp = Some(Time::from(jiff::Timestamp::UNIX_EPOCH));
    let selection = select(&claim("sparse", Some(1)), &devices, &pools, ALL).unwrap();
    assert_eq!((hosts(&selection), selection.picks[0].devices[0].name.as_str()), (vec!["a"], "a1"));
    assert_eq!(select(&claim("sparse", Some(1)), &devices, &pools, &|_| false).unwrap().picks, []);
}

fn mirrored(mut claim: StoragePoolClaim) -> StoragePoolClaim {
    claim.spec.pool_spec.pool_type = String::from("mirrored");
    claim
}

/// Builds a healthy mirrored pool.
fn mirrors_of(host: &str, mirrors: &[[&str; 2]], devices: &mut [BlockDevice]) -> CStorPool {
    let mut pool = healthy(host, mirrors.as_flattened(), devices);
    pool.spec.pool_spec.pool_type = String::from("mirrored");
    let leg = |name: &&str| PoolDevice { name: (*name).to_owned(), in_use_by_pool: true, ..PoolDevice::default() };
    pool.spec.group = mirrors.iter().map(|legs| DeviceGroup { block_device: legs.iter().map(leg).collect() }).collect();
    pool
}

fn names(devices: &[PickedDevice]) -> Vec<&str> {
    devices.iter().map(|device| device.name.as_str()).collect()
}

#[test]
fn mirrors_take_two_devices_of_a_node() {
    let mut devices = ["a0", "a1", "a2", "b0", "c0", "c1"].map(|name| device(name, &name[..1], false));
    let selection = select(&mirrored(claim("disk", None)), &devices, &[], ALL).unwrap();
    assert_eq!(hosts(&selection), ["a", "c"]);
    assert_eq!(names(&selection.picks[0].devices), ["a0", "a1"]);
    assert!(
        selection.missing[0].contains("a node with 2 free disk devices, but only 2 such"),
        "{:?}",
        selection.missing
    );
    // Listed devices are paired by size, and leftovers are reported.
    devices[0].spec.capacity.storage = 9;
    devices[1].spec.capacity.storage = 5;
    devices[2].spec.capacity.storage = 8;
    let selection = select(&mirrored(listing(&["a0", "a1", "a2", "b0"])), &devices, &[], ALL).unwrap();
    assert_eq!((selection.wanted, selection.picks.len()), (1, 1));
    assert_eq!(names(&selection.picks[0].devices), ["a0", "a2"]);
    let unpaired = "a mirror needs 2 devices on a node, on different disks";
    assert_eq!(selection.missing, [format!("a1: {unpaired}"), format!("b0: {unpaired}")]);
}

#[test]
fn a_mirrored_pool_expands_only_by_complete_mirrors() {
    let mut devices = ["a0", "a1", "a2", "a3"].map(|name| device(name, "a", false));
    let pools = [mirrors_of("a", &[["a0", "a1"]], &mut devices)];
    let selection = select(&mirrored(listing(&["a0", "a1", "a2"])), &devices, &pools, ALL).unwrap();
    assert_eq!((selection.changes(), selection.missing.len()), (false, 1));
    let selection = select(&mirrored(listing(&["a0", "a1", "a2", "a3"])), &devices, &pools, ALL).unwrap();
    assert_eq!(names(&selection.growths[0].devices), ["a2", "a3"]);
    let mut spec = pools[0].spec.clone();
    mirrors::add_devices(&mut spec, &selection.growths[0].devices);
    assert_eq!((spec.group.len(), spec.group[1].block_device.len()), (2, 2));
}

#[test]
fn an_unlisted_mirror_leg_is_replaced_in_place() {
    let mut devices = ["a0", "a1", "a2", "a3", "a4"].map(|name| device(name, "a", false));
    devices.iter_mut().for_each(|device| device.spec.capacity.storage = 10);
    devices[4].spec.capacity.storage = 9;
    let mut pools = [mirrors_of("a", &[["a0", "a1"], ["a2", "a3"]], &mut devices)];
    // The leg stays if there is no replacement, or only one that is too small.
    for list in [&["a1", "a2", "a3"][..], &["a1", "a2", "a3", "a4"]] {
        let selection = select(&mirrored(listing(list)), &devices, &pools, ALL).unwrap();
        assert!(!selection.changes(), "{selection:?}");
        assert!(
            selection.missing[0].contains("list another device of at least the same size on node a"),
            "{:?}",
            selection.missing
        );
    }
    devices[4].spec.capacity.storage = 10;
    let claim = mirrored(listing(&["a1", "a2", "a3", "a4"]));
    let selection = select(&claim, &devices, &pools, ALL).unwrap();
    let new = PickedDevice { name: String::from("a4"), path: String::from("/dev/disk/by-path/a4") };
    let swap = Swap { pool: String::from("p-a"), old: String::from("a0"), new };
    assert_eq!((&selection.swaps, selection.growths.len(), selection.retire), (&vec![swap.clone()], 0, None));
    // The swap is recorded once. The mirror is not changed again until the old leg is detached.
    assert!(mirrors::swap(&mut pools[0].spec, &swap) && !mirrors::swap(&mut pools[0].spec, &swap));
    assert!(!select(&claim, &devices, &pools, ALL).unwrap().changes());
    assert_eq!(mirrors::leaving(&pools[0].spec).map(|device| device.name.as_str()).collect::<Vec<_>>(), ["a0"]);
    // If both legs of a mirror are unlisted, the whole pool is to be replaced.
    let pools = [mirrors_of("a", &[["a0", "a1"], ["a2", "a3"]], &mut devices)];
    let selection = select(&mirrored(listing(&["a2", "a3"])), &devices, &pools, ALL).unwrap();
    assert_eq!((selection.present, selection.swaps.len()), (0, 0));
}

#[test]
fn a_mirror_takes_the_largest_devices_on_different_disks() {
    let part = |name: &str, disk: &str, mib: u64| {
        let mut device = device(name, "a", false);
        (device.spec.parent_device, device.spec.capacity.storage) = (Some(disk.to_owned()), mib << 20);
        device
    };
    let mut mirrored = claim("disk", Some(1));
    mirrored.spec.pool_spec.pool_type = String::from("mirrored");
    let picked = |devices: &[BlockDevice]| {
        let picks = select(&mirrored, devices, &[], ALL).unwrap().picks;
        picks.into_iter().flat_map(|pick| pick.devices).map(|device| device.name).collect::<Vec<_>>()
    };
    let devices = [
        part("a1", "a", 9000),
        part("a2", "a", 8000),
        part("b9", "b", 8),
        part("c1", "c", 2000),
        part("d1", "d", 7000),
    ];
    assert_eq!(picked(&devices), ["a1", "d1"]);
    assert_eq!(picked(&devices[..3]), [""; 0]);
}

#[test]
fn a_claim_without_a_type_takes_listed_devices_or_sparse_files() {
    let devices = [device("disk", "a", false), device("file", "b", true)];
    let mut untyped = claim("", Some(3));
    assert_eq!(hosts(&select(&untyped, &devices, &[], ALL).unwrap()), ["b"]);
    untyped.spec.block_devices = Some(BlockDeviceList { block_device_list: vec![String::from("disk")] });
    assert_eq!(hosts(&select(&untyped, &devices, &[], ALL).unwrap()), ["a"]);
}
