//! Tests device discovery on typical disk layouts.

use ballast_ndm::Scanner;
use ballast_ndm::config::Config;
use ballast_ndm::device::KeyKind;

use crate::support::*;

fn reason(fake: &Fake, path: &str) -> String {
    let (devices, _) = fake.scan();
    find(&devices, path).refusal.clone().map(|refusal| refusal.message).unwrap_or_default()
}

#[test]
fn sata_disk_reports_its_hardware_and_links() {
    let mut fake = Fake::new();
    fake.add(Disk {
        attributes: vec![
            ("queue/rotational", "1"),
            ("device/vendor", "ATA     "),
            ("device/model", "ST4000NM0033"),
            ("device/rev", "SN06"),
            ("device/wwid", "naa.5000c500a1b2c3d4"),
            ("device/type", "0"),
        ],
        udev: vec![("ID_SERIAL_SHORT", "Z1Z0ABCD"), ("ID_WWN", "0x5000c500a1b2c3d4"), ("ID_MODEL", "ST4000NM0033")],
        links: vec!["disk/by-id/wwn-0x5000c500a1b2c3d4", "disk/by-path/pci-0000:00:1f.2-ata-1", "disk/by-diskseq/3"],
        ..disk("sda", 4 * GIB)
    });
    let (devices, _) = fake.scan();
    let sda = find(&devices, "/dev/sda");
    assert_eq!((sda.kind, sda.drive_type, sda.size), ("disk", "HDD", 4 * GIB));
    assert_eq!((sda.logical_sector, sda.physical_sector), (512, 4096));
    let h = &sda.hardware;
    assert_eq!((h.vendor.as_str(), h.model.as_str(), h.serial.as_str()), ("ATA", "ST4000NM0033", "Z1Z0ABCD"));
    assert_eq!((h.wwn.as_str(), h.firmware.as_str()), ("5000c500a1b2c3d4", "SN06"));
    assert_eq!(sda.by_id, ["/dev/disk/by-id/wwn-0x5000c500a1b2c3d4"]);
    assert_eq!(sda.by_path, ["/dev/disk/by-path/pci-0000:00:1f.2-ata-1"]);
    assert!(sda.blank && sda.refusal.is_none() && sda.fs_type.is_empty() && !sda.partitioned);
    assert_eq!(sda.keys[0].kind, KeyKind::Wwn);
}

#[test]
fn partitioned_nvme_disk_offers_only_its_free_partition() {
    let mut fake = Fake::new();
    fake.add(Disk {
        attributes: vec![("queue/rotational", "0"), ("wwid", "eui.0025385b71b0a1c2"), ("device/serial", "S4EV  ")],
        ..disk("nvme0n1", 4 * GIB)
    });
    fake.add(Disk {
        parent: Some(("nvme0n1", 1)),
        udev: vec![("ID_PART_ENTRY_UUID", "1111"), ("ID_PART_ENTRY_TYPE", "c12a7328-f81f-11d2-ba4b-00a0c93ec93b")],
        ..disk("nvme0n1p1", GIB)
    });
    fake.add(Disk {
        parent: Some(("nvme0n1", 2)),
        udev: vec![("ID_PART_ENTRY_UUID", "2222"), ("ID_PART_ENTRY_TYPE", "0fc63daf-8483-4772-8e79-3d69d8477de4")],
        ..disk("nvme0n1p2", 2 * GIB)
    });
    let (devices, _) = fake.scan();
    let whole = find(&devices, "/dev/nvme0n1");
    assert!(whole.partitioned && !whole.blank);
    assert!(whole.refusal.as_ref().is_some_and(|refusal| refusal.message.contains("partition table")));
    let reserved = find(&devices, "/dev/nvme0n1p1");
    assert!(reserved.refusal.is_some() && !reserved.fs_type.is_empty());
    let free = find(&devices, "/dev/nvme0n1p2");
    assert_eq!((free.kind, free.parent.as_deref(), free.drive_type), ("partition", Some("/dev/nvme0n1"), "SSD"));
    assert!(free.refusal.is_none() && free.fs_type.is_empty());
    assert_eq!(free.hardware.serial, "S4EV");
    // A partition shares no key with its disk or its sibling.
    let kinds: Vec<KeyKind> = free.keys.iter().map(|key| key.kind).collect();
    assert_eq!(kinds, [KeyKind::Wwn, KeyKind::Partition, KeyKind::Name]);
    assert!(free.keys.iter().all(|key| !whole.keys.contains(key) && !reserved.keys.contains(key)));
}

#[test]
fn virtio_disk_without_serial_is_identified_by_bus_path() {
    let mut fake = Fake::new();
    let vdb = Disk {
        attributes: vec![("device/vendor", "0x1af4")],
        udev: vec![("ID_PATH", "pci-0000:00:05.0")],
        ..disk("vdb", GIB)
    };
    fake.add(vdb.clone());
    let (devices, _) = fake.scan();
    let kinds = |devices: &[_], path: &str| find(devices, path).keys.iter().map(|key| key.kind).collect::<Vec<_>>();
    assert_eq!(kinds(&devices, "/dev/vdb"), [KeyKind::Place, KeyKind::Name]);
    assert_eq!(find(&devices, "/dev/vdb").hardware.vendor, "", "a PCI number is no name");
    let place = find(&devices, "/dev/vdb").keys[0].clone();
    // The same slot under another name.
    fake.remove("vdb");
    fake.add(Disk { name: "vdc", ..vdb });
    let (devices, _) = fake.scan();
    assert_eq!(find(&devices, "/dev/vdc").keys[0], place);
    // A pool label is a stronger key.
    let pool = label(&fake.path("dev/vdc"));
    let (devices, _) = fake.scan();
    let vdc = find(&devices, "/dev/vdc");
    assert_eq!(vdc.keys[0].kind, KeyKind::Label);
    assert_eq!(vdc.label.as_ref().map(|label| label.pool.to_string()), Some(pool));
    assert!(vdc.refusal.is_none() && vdc.fs_type.is_empty() && !vdc.blank);
}

#[test]
fn models_with_shared_serials_get_node_scoped_keys() {
    let mut fake = Fake::new();
    let attributes = vec![("device/model", "Virtual_disk"), ("device/wwid", "naa.6000c29000000001")];
    fake.add(Disk { attributes: attributes.clone(), ..disk("sdb", GIB) });
    fake.add(Disk { attributes: vec![("device/model", "EphemeralDisk"), ("serial", "1")], ..disk("sdc", GIB) });
    let (devices, _) = fake.scan();
    let kinds: Vec<KeyKind> = find(&devices, "/dev/sdc").keys.iter().map(|key| key.kind).collect();
    assert_eq!(kinds, [KeyKind::Name]);
    // The WWN is scoped to the node, so the same disk has a different key elsewhere.
    let tree = ballast_ndm::tree::Tree::read(&fake.roots()).unwrap();
    let selection = ballast_ndm::device::select(&tree, &Config::default(), true);
    let elsewhere = ballast_ndm::device::devices("node-2", &tree, &selection, &Default::default());
    assert_eq!(find(&elsewhere, "/dev/sdb").keys[0].kind, KeyKind::Wwn);
    assert_ne!(find(&elsewhere, "/dev/sdb").keys[0], find(&devices, "/dev/sdb").keys[0]);
}

#[test]
fn lvm_on_dm_crypt_is_traced_to_its_disk() {
    let mut fake = Fake::new();
    fake.add(disk("sdb", 4 * GIB));
    fake.put("sdb", 0, b"LUKS\xba\xbe");
    let crypt = vec![("dm/name", "secret"), ("dm/uuid", "CRYPT-LUKS2-0011-secret")];
    fake.add(Disk { attributes: crypt, slaves: vec!["sdb"], ..disk("dm-0", 4 * GIB) });
    fake.put("dm-0", 512, b"LABELONE");
    let volume = vec![("dm/name", "vg-data"), ("dm/uuid", "LVM-abcdef")];
    fake.add(Disk { attributes: volume, slaves: vec!["dm-0"], ..disk("dm-1", GIB) });
    fake.mount(&[("dm-1", "/data", "xfs")]);

    // By default only the disk is listed.
    let (devices, selection) = fake.scan();
    assert_eq!(paths(&devices), ["/dev/sdb"]);
    assert!(selection.left_out["dm-0"].contains("path-filter"));
    assert_eq!(find(&devices, "/dev/sdb").fs_type, "crypto_LUKS");
    assert!(reason(&fake, "/dev/sdb").contains("/dev/dm-0"));

    let mut config = Config::default();
    config.paths.exclude = vec!["loop".to_owned()];
    let (devices, _) = fake.scan_with(&config);
    assert_eq!(find(&devices, "/dev/dm-0").kind, "crypt");
    let volume = find(&devices, "/dev/dm-1");
    assert_eq!((volume.kind, volume.fs_type.as_str(), volume.mount_point.as_str()), ("lvm", "xfs", "/data"));
    assert_eq!(volume.keys[0].kind, KeyKind::Mapper);

    // A root file system excludes the whole stack, even if the mount gives only the device-mapper name.
    fake.write("proc/1/mountinfo", "27 1 0:40 / / rw - btrfs /dev/mapper/vg-data rw\n");
    let (devices, selection) = fake.scan_with(&config);
    assert!(devices.is_empty(), "{:?}", paths(&devices));
    assert!(selection.left_out["sdb"].contains("operating system"));
}

#[test]
fn os_disk_filter_excludes_all_raid_members() {
    let mut fake = Fake::new();
    for name in ["sda", "sdb", "sdc"] {
        fake.add(disk(name, 4 * GIB));
    }
    for (part, parent) in [("sda1", "sda"), ("sdb1", "sdb")] {
        fake.add(Disk { parent: Some((parent, 1)), ..disk(part, 2 * GIB) });
        fake.put(part, 4096, &[0xfc, 0x4e, 0x2b, 0xa9]);
    }
    fake.add(Disk { parent: Some(("sda", 2)), ..disk("sda2", GIB) });
    let raid = vec![("md/uuid", "0123"), ("md/level", "raid1")];
    fake.add(Disk { attributes: raid, slaves: vec!["sda1", "sdb1"], ..disk("md0", 2 * GIB) });
    fake.mount(&[("md0", "/boot", "ext4")]);
    // The array, both member disks and all their partitions are excluded.
    let (devices, _) = fake.scan();
    assert_eq!(paths(&devices), ["/dev/sdc"]);
    // Without that filter they are listed, and in use.
    let mut config = Config::default();
    config.os_disks.enabled = false;
    config.paths.enabled = false;
    let (devices, _) = fake.scan_with(&config);
    assert_eq!(find(&devices, "/dev/md0").kind, "raid");
    assert_eq!(find(&devices, "/dev/md0").mount_point, "/boot");
    assert_eq!(find(&devices, "/dev/sda1").fs_type, "linux_raid_member");
    assert!(find(&devices, "/dev/sda1").refusal.as_ref().is_some_and(|r| r.message.contains("/dev/md0")));
    assert!(find(&devices, "/dev/sda2").refusal.is_none());
}

/// For another driver's volume with `volumeMode: Block`, the only sign of use is the kubelet's bind mount of the device
/// node.
#[test]
fn a_disk_that_a_pod_has_as_a_raw_volume_is_in_use() {
    let mut fake = Fake::new();
    fake.add(disk("sdb", GIB));
    assert!(reason(&fake, "/dev/sdb").is_empty());
    let at = "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/publish/pvc-1/uid";
    fake.write(
        "proc/1/mountinfo",
        format!("99 27 0:5 /sdb {at} rw,nosuid - devtmpfs udev rw\n30 27 0:5 / /dev rw - devtmpfs udev rw\n"),
    );
    assert!(reason(&fake, "/dev/sdb").contains(at));
}

/// The namespaces have no unique identifiers, so udev gives both the same link, from the controller's serial number.
#[test]
fn namespaces_of_one_controller_are_different_disks() {
    let mut fake = Fake::new();
    for (name, wwid) in [("nvme0n1", "nvme.1ae0-ab-cd-00000001"), ("nvme0n2", "nvme.1ae0-ab-cd-00000002")] {
        let own = format!("disk/by-path/{name}");
        fake.add(Disk {
            attributes: vec![("wwid", wwid), ("device/serial", "S1"), ("device/model", "card")],
            links: vec!["disk/by-id/nvme-card_S1", &own],
            ..disk(name, GIB)
        });
    }
    let (devices, _) = fake.scan();
    let (one, two) = (find(&devices, "/dev/nvme0n1"), find(&devices, "/dev/nvme0n2"));
    assert_eq!((one.keys[0].kind, two.keys[0].kind), (KeyKind::Serial, KeyKind::Serial));
    assert_ne!(one.keys[0], two.keys[0]);
    assert!(one.by_id.is_empty() && two.by_id.is_empty(), "the link leads to one of them");
    assert_eq!(two.by_path, ["/dev/disk/by-path/nvme0n2"]);
}

/// In a pod, /etc/hosts is mounted from the kubelet's directory.
#[test]
fn the_kubelets_disk_is_found_by_etc_hosts() {
    let mut fake = Fake::new();
    fake.add(disk("sdb", GIB));
    fake.add(disk("sdc", GIB));
    let line = format!("27 1 {} /kubelet/hosts /etc/hosts rw - ext4 /dev/sdb rw\n", fake.devno("sdb"));
    fake.write("proc/self/mountinfo", line);
    let (devices, _) = fake.scan();
    assert_eq!(paths(&devices), ["/dev/sdc"]);
}

#[test]
fn multipath_is_one_device() {
    let mut fake = Fake::new();
    let path = |name| Disk { attributes: vec![("device/wwid", "naa.600a098038303053")], ..disk(name, 4 * GIB) };
    fake.add(path("sdb"));
    fake.add(path("sdc"));
    let mpath = vec![("dm/name", "mpatha"), ("dm/uuid", "mpath-3600a098038303053")];
    fake.add(Disk { attributes: mpath, slaves: vec!["sdb", "sdc"], ..disk("dm-0", 4 * GIB) });
    let mut config = Config::default();
    config.paths.exclude.clear();
    let (devices, selection) = fake.scan_with(&config);
    assert_eq!(paths(&devices), ["/dev/dm-0"]);
    assert_eq!((devices[0].kind, devices[0].refusal.is_none()), ("mpath", true));
    assert!(selection.left_out["sdb"].contains("/dev/dm-0"));
}

#[test]
fn unsuitable_device_types_are_excluded() {
    let mut fake = Fake::new();
    for name in ["zram0", "ram3", "fd0", "sr0"] {
        fake.add(disk(name, GIB));
    }
    fake.add(disk("sdb", 0));
    fake.add(Disk { attributes: vec![("hidden", "1")], ..disk("nvme0c0n1", GIB) });
    fake.add(Disk { attributes: vec![("device/type", "5")], ..disk("sdc", GIB) });
    fake.add(Disk { attributes: vec![("device/vendor", "BALLAST")], ..disk("sdd", GIB) });
    fake.add(Disk { attributes: vec![("device/vendor", "OpenEBS")], ..disk("sde", GIB) });
    fake.add(Disk { attributes: vec![("loop/backing_file", "/x")], ..disk("loop0", GIB) });
    fake.add(disk("zd0", GIB));
    let mut config = Config::default();
    let (devices, selection) = fake.scan_with(&config);
    assert_eq!(paths(&devices), [""; 0]);
    assert_eq!(selection.left_out.len(), 11);
    // Most of them stay excluded with the filters disabled.
    config.vendors.enabled = false;
    config.paths.enabled = false;
    assert_eq!(paths(&fake.scan_with(&config).0), ["/dev/loop0", "/dev/sde", "/dev/zd0"]);
}

#[test]
fn an_nvme_volume_and_the_devices_on_it_are_excluded_without_any_filter() {
    let mut fake = Fake::new();
    let model = ("device/model", "Ballast volume                          ");
    fake.add(Disk { attributes: vec![("device/model", "Samsung SSD")], ..disk("nvme0n1", GIB) });
    fake.add(Disk { attributes: vec![model], ..disk("nvme1n1", GIB) });
    fake.add(Disk { attributes: vec![model, ("hidden", "1")], ..disk("nvme1c2n1", GIB) });
    let mapping = vec![("dm/name", "ballast-pvc-1_nvme1n1"), ("dm/uuid", "CRYPT-LUKS2-1")];
    fake.add(Disk { attributes: mapping, slaves: vec!["nvme1n1"], ..disk("dm-0", GIB) });
    let mut config = Config::default();
    config.vendors.enabled = false;
    config.paths.enabled = false;
    assert_eq!(paths(&fake.scan_with(&config).0), ["/dev/nvme0n1"]);
}

#[test]
fn unusable_devices_are_listed_but_not_offered() {
    let mut fake = Fake::new();
    fake.add(Disk { attributes: vec![("ro", "1")], ..disk("sdb", GIB) });
    fake.add(Disk { attributes: vec![("removable", "1")], ..disk("sdc", GIB) });
    for name in ["sdd", "sde", "sdf", "sdg", "sdh"] {
        fake.add(disk(name, GIB));
    }
    fake.put("sdd", 0, b"XFSB");
    fake.put("sde", 4096 - 10, b"SWAPSPACE2");
    fake.put("sdf", 500_000, b"whatever");
    std::fs::remove_file(fake.path("dev/sdg")).unwrap();
    fake.write("proc/swaps", "Filename Type Size Used Priority\n/dev/sde partition 1 0 -2\n");
    fake.mount(&[("sdh", "/mnt/h", "ext4")]);
    let (devices, _) = fake.scan();
    let expected = [
        ("sdb", "read_only", "is read-only"),
        ("sdc", "removable", "removable"),
        ("sdd", "xfs", "wipefs"),
        ("sde", "swap", "in use: swap"),
        ("sdf", "unknown", "first MiB"),
        ("sdg", "unreadable", "cannot be read"),
        ("sdh", "ext4", "mounted at /mnt/h"),
    ];
    for (name, fs_type, message) in expected {
        let device = find(&devices, &format!("/dev/{name}"));
        assert_eq!(device.fs_type, fs_type, "{name}");
        assert!(device.refusal.as_ref().is_some_and(|refusal| refusal.message.contains(message)), "{device:?}");
    }
}

#[test]
fn a_blank_looking_device_that_udev_recognises_is_not_offered() {
    let mut fake = Fake::new();
    fake.add(disk("sdb", GIB));
    fake.write(&format!("udev/data/b{}", fake.devno("sdb")), "E:ID_FS_TYPE=ddf_raid_member\n");
    let (devices, _) = fake.scan();
    assert!(
        find(&devices, "/dev/sdb").refusal.as_ref().is_some_and(|refusal| refusal.message.contains("ddf_raid_member"))
    );
}

#[test]
fn a_device_waits_for_udev_where_udev_runs() {
    let mut fake = Fake::new();
    fake.add(disk("sdb", GIB));
    let database = fake.path(&format!("udev/data/b{}", fake.devno("sdb")));
    std::fs::remove_file(database).unwrap();
    let (devices, selection) = fake.scan();
    assert!(devices.is_empty());
    assert_eq!(selection.unsettled, ["sdb"]);
    // Without udev, the device is reported immediately.
    std::fs::remove_dir(fake.path("udev/data")).unwrap();
    assert_eq!(paths(&fake.scan().0), ["/dev/sdb"]);
}

#[tokio::test]
async fn a_device_that_udev_never_processes_is_waited_for_only_once() {
    let mut fake = Fake::new();
    let mut scanner = Scanner::new("node".into(), fake.roots(), Config::default(), None, None);
    let mut listed = Vec::new();
    for name in ["sdc", "sdb"] {
        fake.add(disk(name, GIB));
        std::fs::remove_file(fake.path(&format!("udev/data/b{}", fake.devno(name)))).unwrap();
        for round in 0..13 {
            if round == 10 {
                listed.insert(0, name);
            }
            let (scan, selection) = scanner.scan().await.unwrap();
            assert_eq!(selection.listed, listed);
            assert_eq!(scan.unsettled, round < 10);
        }
    }
}

#[test]
fn configured_filters_select_by_path_and_vendor() {
    let mut fake = Fake::new();
    fake.add(Disk { attributes: vec![("device/vendor", "ATA")], ..disk("sdb", GIB) });
    fake.add(Disk { attributes: vec![("device/vendor", "DELL")], ..disk("sdc", GIB) });
    fake.add(disk("nvme0n1", GIB));
    let with = |text: &str| {
        let (devices, _) = fake.scan_with(&Config::parse(&format!("filterconfigs:\n{text}")).unwrap());
        paths(&devices).iter().map(|path| (*path).to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(with("- {key: path-filter, state: true, include: nvme}"), ["/dev/nvme0n1"]);
    assert_eq!(with("- {key: path-filter, state: true, include: '/dev/sd', exclude: '/dev/SDC'}"), ["/dev/sdb"]);
    assert_eq!(with("- {key: vendor-filter, state: true, include: 'dell,ibm'}"), ["/dev/sdc"]);
    assert_eq!(with("- {key: vendor-filter, state: true, exclude: dell}"), ["/dev/nvme0n1", "/dev/sdb"]);
    // The whole vendor name must match.
    assert_eq!(with("- {key: vendor-filter, state: true, exclude: DEL}").len(), 3);
}

#[test]
fn missing_sysfs_or_procfs_is_an_error() {
    let fake = Fake::new();
    std::fs::remove_file(fake.path("proc/1/mountinfo")).unwrap();
    let error = ballast_ndm::tree::Tree::read(&fake.roots()).unwrap_err().to_string();
    assert!(error.contains("--proc"), "{error}");
    std::fs::remove_dir_all(fake.path("sys")).unwrap();
    let error = ballast_ndm::tree::Tree::read(&fake.roots()).unwrap_err().to_string();
    assert!(error.contains("--sys"), "{error}");
}
