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
fn one_pool_a_node_up_to_the_limit() {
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

    // A pool exists on a; its device and its node are passed over. Raising the limit adds pools.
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
fn what_carries_something_or_is_away_is_not_taken() {
    let spoil: [fn(&mut BlockDevice); 7] = [
        |d| d.spec.filesystem.fs_type = String::from("ext4"),
        |d| d.spec.partitioned = String::from("Yes"),
        |d| d.spec.claim_ref = Some(ClaimRef::default()),
        |d| d.status.as_mut().unwrap().state = String::from("Inactive"),
        |d| d.status.as_mut().unwrap().claim_state = String::from("Released"),
        |d| d.status.as_mut().unwrap().pool_id = Some(String::from("x")),
        |d| d.status = None,
    ];
    for (number, spoil) in spoil.into_iter().enumerate() {
        let mut bad = device("a0", "a", true);
        spoil(&mut bad);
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
fn a_disk_needs_a_name_that_stays_and_no_serial_number() {
    let mut disk = device("a0", "a", false);
    disk.labels_mut().insert(labels::DEVICE_HEALTH.to_owned(), String::from("NoKnownFault"));
    disk.status.as_mut().unwrap().message = Some(String::from("it has no serial number"));
    assert_eq!(select(&claim("disk", None), &[disk.clone()], &[], ALL).unwrap().picks.len(), 1);
    disk.spec.devlinks.clear();
    let selection = select(&claim("disk", None), &[disk], &[], ALL).unwrap();
    let is_told = selection.missing.iter().any(|why| why.contains("a0: ") && why.contains("list it by name"));
    assert!(selection.picks.is_empty() && is_told, "{:?}", selection.missing);
}

#[test]
fn listed_devices_make_one_pool_a_node_with_all_of_them() {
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
fn nodes_that_cannot_take_a_pool_are_passed_over() {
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

/// A healthy pool "p-<host>" of the claim, and what that makes of its devices.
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
fn a_device_that_is_listed_newly_extends_its_nodes_pool() {
    let mut devices = ["a0", "a1", "b0"].map(|name| device(name, &name[..1], false));
    let pools = [healthy("a", &["a0"], &mut devices)];
    let selection = select(&listing(&["a0", "a1", "b0"]), &devices, &pools, ALL).unwrap();
    assert_eq!(hosts(&selection), ["b"]);
    assert_eq!(selection.growths.len(), 1);
    assert_eq!((selection.growths[0].pool.as_str(), selection.growths[0].devices[0].name.as_str()), ("p-a", "a1"));
    assert_eq!((selection.wanted, selection.present, selection.retire), (2, 1, None));
    // Without a list nothing grows.
    let selection = select(&claim("disk", Some(1)), &devices, &pools, ALL).unwrap();
    assert!(!selection.changes(), "{selection:?}");
    // A file cannot join disks, and one that is not free cannot join anything.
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
fn a_device_that_is_listed_no_more_is_replaced() {
    let mut devices = ["a0", "a1", "b0"].map(|name| device(name, &name[..1], false));
    let mut pools = vec![healthy("a", &["a0"], &mut devices), healthy("b", &["b0"], &mut devices)];
    // First the successor on the same node is made, then the old one goes.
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
    // What is not there keeps the old one.
    let selection = select(&listing(&["a1", "b0", "a9"]), &devices, &pools, ALL).unwrap();
    assert_eq!((selection.retire, selection.missing.len()), (None, 1));
    // One that nobody can serve any more is replaced all the same: its own health does not count.
    pools[0].status = None;
    assert_eq!(select(&claim, &devices, &pools, ALL).unwrap().retire.as_deref(), Some("p-a"));
    // One at a time.
    pools[0].metadata.deletion_timestamp = Some(Time::from(jiff::Timestamp::UNIX_EPOCH));
    assert!(!select(&listing(&["a1"]), &devices, &pools, ALL).unwrap().changes());
    pools.remove(0);
    assert_eq!(select(&listing(&["a1"]), &devices, &pools, ALL).unwrap().retire.as_deref(), Some("p-b"));
}

#[test]
fn a_pool_that_loses_one_of_its_devices_is_replaced_as_a_whole() {
    let mut devices = ["a0", "a1", "a2"].map(|name| device(name, "a", false));
    let old = healthy("a", &["a0", "a1"], &mut devices);
    let claim = listing(&["a0", "a2"]);
    let selection = select(&claim, &devices, std::slice::from_ref(&old), ALL).unwrap();
    assert_eq!(selection.picks[0].devices.iter().map(|d| d.name.as_str()).collect::<Vec<_>>(), ["a2"]);
    let mut successor = healthy("a", &["a2"], &mut devices);
    successor.metadata.name = Some(String::from("p-a2"));
    let pools = [old, successor];
    assert_eq!(select(&claim, &devices, &pools, ALL).unwrap().retire.as_deref(), Some("p-a"));
    // The device that stays listed joins the successor when the old pool is gone and it is wiped.
    let selection = select(&claim, &devices, &pools[1..], ALL).unwrap();
    assert_eq!((selection.growths.len(), selection.missing), (0, vec![String::from("a0: it is Claimed")]));
    devices[0].status.as_mut().unwrap().claim_state = String::from("Unclaimed");
    let selection = select(&claim, &devices, &pools[1..], ALL).unwrap();
    assert_eq!((selection.growths[0].pool.as_str(), selection.growths[0].devices[0].name.as_str()), ("p-a2", "a0"));
}

#[test]
fn a_pool_that_is_deleted_by_hand_is_replaced_where_there_is_a_device() {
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

/// A healthy pool of mirrors.
fn mirrors_of(host: &str, mirrors: &[[&str; 2]], devices: &mut [BlockDevice]) -> CStorPool {
    let mut pool = healthy(host, mirrors.as_flattened(), devices);
    pool.spec.pool_spec.pool_type = String::from("mirrored");
    let side = |name: &&str| PoolDevice { name: (*name).to_owned(), in_use_by_pool: true, ..PoolDevice::default() };
    pool.spec.group =
        mirrors.iter().map(|sides| DeviceGroup { block_device: sides.iter().map(side).collect() }).collect();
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
    // All that are listed, in pairs of about the same size, and what is left over is told.
    devices[0].spec.capacity.storage = 9;
    devices[1].spec.capacity.storage = 5;
    devices[2].spec.capacity.storage = 8;
    let selection = select(&mirrored(listing(&["a0", "a1", "a2", "b0"])), &devices, &[], ALL).unwrap();
    assert_eq!((selection.wanted, selection.picks.len()), (1, 1));
    assert_eq!(names(&selection.picks[0].devices), ["a0", "a2"]);
    let alone = "a mirror needs 2 devices on a node, on different disks";
    assert_eq!(selection.missing, [format!("a1: {alone}"), format!("b0: {alone}")]);
}

#[test]
fn a_pool_of_mirrors_grows_by_mirrors() {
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
fn a_side_that_is_listed_no_more_is_replaced_in_its_mirror() {
    let mut devices = ["a0", "a1", "a2", "a3", "a4"].map(|name| device(name, "a", false));
    devices.iter_mut().for_each(|device| device.spec.capacity.storage = 10);
    devices[4].spec.capacity.storage = 9;
    let mut pools = [mirrors_of("a", &[["a0", "a1"], ["a2", "a3"]], &mut devices)];
    // There is none to take its place, or only one that is too small: it stays.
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
    // Noted once; nothing more is done to this mirror until the pool has let go of the old one.
    assert!(mirrors::swap(&mut pools[0].spec, &swap) && !mirrors::swap(&mut pools[0].spec, &swap));
    assert!(!select(&claim, &devices, &pools, ALL).unwrap().changes());
    assert_eq!(mirrors::leaving(&pools[0].spec).map(|device| device.name.as_str()).collect::<Vec<_>>(), ["a0"]);
    // Both sides of one at once: all of the pool goes, as soon as there is another one.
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
