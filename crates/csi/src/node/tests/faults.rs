//! The rules in docs/internals/kubernetes.md, by number. Rule 10 is tested with the real mkfs in
//! `linux::file_system`.

use super::fake::World;
use super::*;
use crate::node::error::Fault;
use crate::node::host::{Holder, Source};
use crate::node::superblock::Probe;

#[test]
fn fault_1_a_volume_that_may_hold_data_is_never_formatted() {
    let xfs = Probe::Formatted { file_system: FsType::Xfs, bytes: GIB };
    for (content, data, failing, message) in [
        (Content::Blank, Probe::Zeroes, "probe", "cannot probe"),
        (Content::Formatting, Probe::Zeroes, "probe", "cannot probe"),
        (Content::Blank, Probe::Zeroes, "set_content", "cannot set_content"),
        (Content::Blank, Probe::Unknown, "", "unrecognised data"),
        (Content::Blank, xfs, "", "contains xfs"),
        (Content::Used, Probe::Zeroes, "", "used before"),
        (Content::Used, Probe::Unknown, "", "used before"),
    ] {
        let rig = Rig::new(EXT4);
        rig.world().entry().content = content;
        rig.world().data = data;
        rig.world().failing = failing;
        assert!(rig.stage().unwrap_err().to_string().contains(message), "{message}");
        assert_eq!(rig.world().data, data);
        assert!(rig.world().is_clean());
    }
}

#[test]
fn fault_1_a_conflict_is_retried_unless_the_volume_was_used_meanwhile() {
    for (content, formats) in [(Content::Blank, 1), (Content::Used, 0)] {
        let rig = Rig::new(EXT4);
        let update = Entry { content, version: "2".into(), ..rig.world().entry().clone() };
        rig.world().concurrent_update = Some(update);
        assert_eq!(rig.stage().is_ok(), formats == 1);
        assert_eq!(rig.world().count("format"), formats);
    }
}

#[test]
fn fault_2_a_revoked_session_is_replaced_and_never_revived() {
    for kind in [EXT4, BLOCK] {
        let mut rig = Rig::published(kind);
        rig.reattach();
        assert!(matches!(rig.publish("/b", false), Err(Fault::StaleInUse { .. })));
        rig.unpublish("/a").unwrap();
        rig.publish("/b", false).unwrap();
        let world = rig.world();
        assert!(world.mounts.iter().all(|mount| mount.source == Source::Device("sd2".into())));
        assert_eq!(world.count("sync") + world.count("flush"), 0);
    }
}

#[test]
fn fault_2_a_delayed_request_leaves_the_newer_attachment_alone() {
    let mut rig = Rig::new(EXT4);
    rig.stage().unwrap();
    rig.request.attachment.chap_user = user(0);
    assert!(matches!(rig.stage(), Err(Fault::Revoked)));
    assert_eq!(rig.world().count("logout"), 0);
}

#[test]
fn fault_3_only_a_mount_of_the_volume_is_published() {
    let rig = Rig::new(EXT4);
    rig.stage().unwrap();
    rig.world().mounts[0].source = Source::Device("vda1".into());
    assert!(matches!(rig.publish("/a", false), Err(Fault::Occupied(_))));
    assert!(matches!(rig.unstage(), Err(Fault::Occupied(_))));
    rig.world().mounts.clear();
    rig.publish("/a", false).unwrap();
    assert_eq!(rig.world().mounts[1].source, Source::Device("sd1".into()));
}

#[test]
fn fault_4_a_disk_with_another_serial_number_is_not_touched() {
    let rig = Rig::new(EXT4);
    rig.world().target.serial = "other".into();
    assert!(matches!(rig.stage(), Err(Fault::WrongSerial { .. })));
    assert_eq!(rig.world().count("probe"), 0);
    assert!(rig.world().is_clean());
}

#[test]
fn fault_5_a_multipath_map_is_named() {
    for kind in [EXT4, BLOCK] {
        let rig = Rig::new(kind);
        rig.world().target.holder = Some(Holder { name: "mpatha".into(), multipath: true });
        assert!(rig.stage().unwrap_err().to_string().contains("held by mpatha"));
    }
}

#[test]
fn fault_6_unstage_needs_neither_the_target_nor_the_api_server() {
    let rig = Rig::new(EXT4);
    rig.stage().unwrap();
    rig.world().failing = "get";
    rig.world().session().logged_in = false;
    rig.unstage().unwrap();
    assert!(rig.world().is_clean());
}

#[test]
fn fault_6_only_revoked_csi_sessions_are_swept() {
    let is_swept = |kind, change: fn(&mut World)| {
        let rig = Rig::published(kind);
        rig.world().session().logged_in = false;
        rig.world().entry().users.clear();
        change(&mut rig.world());
        let result = rig.sweep();
        let world = rig.world();
        assert_eq!(result.is_ok(), world.failing.is_empty());
        assert_eq!(world.session.is_none(), world.record.is_none());
        world.record.is_none()
    };
    assert!(is_swept(EXT4, |_| ()));
    assert!(is_swept(EXT4, |world| world.entry = None));
    assert!(is_swept(EXT4, World::remove_session));
    assert!(is_swept(EXT4, |world| world.failing = "node_records"));
    assert!(is_swept(BLOCK, |world| world.mounts.clear()));
    assert!(!is_swept(BLOCK, |_| ()));
    assert!(!is_swept(EXT4, |world| world.failing = "get"));
    assert!(!is_swept(EXT4, |world| world.session().logged_in = true));
    assert!(!is_swept(EXT4, |world| world.session().user = "csi-admin".into()));
    assert!(!is_swept(EXT4, |world| world.entry().users = vec![world.session().user.clone()]));
}

#[test]
fn unstage_ends_a_revoked_session_before_it_waits_for_writes() {
    for (is_revoked, failing, first) in [(true, "", "logout"), (false, "", "sync"), (true, "get", "sync")] {
        let rig = Rig::published(EXT4);
        rig.unpublish("/a").unwrap();
        rig.world().session().logged_in = false;
        rig.world().entry().users.retain(|_| !is_revoked);
        rig.world().failing = failing;
        rig.world().actions.clear();
        rig.unstage().unwrap();
        let world = rig.world();
        assert_eq!(world.actions.iter().find(|action| ["logout", "sync"].contains(action)), Some(&first));
        assert!(world.is_clean());
    }
}

#[test]
fn fault_6_unstage_leaves_an_in_tree_session_alone() {
    let rig = Rig::published(BLOCK);
    rig.world().session().user.clear();
    rig.unstage().unwrap();
    let world = rig.world();
    assert!(world.session.is_some() && world.record.is_some());
}

#[test]
fn fault_7_a_dead_mount_is_reported_and_replaced() {
    let failures: [fn(&mut World); 4] = [
        |world| world.mounts.iter_mut().for_each(|mount| mount.aborted = true),
        |world| world.shut_down = true,
        |world| world.disk().offline = true,
        World::remove_session,
    ];
    for fail in failures {
        let rig = Rig::published(EXT4);
        fail(&mut rig.world());
        assert!(rig.stats("/a").unwrap().problem.is_some());
        assert!(matches!(rig.publish("/b", false), Err(Fault::StaleInUse { .. })));
        rig.unpublish("/a").unwrap();
        rig.publish("/b", false).unwrap();
        assert_eq!(rig.stats("/b").unwrap().problem, None);
        assert_eq!(rig.world().count("fsck"), 1);
    }
}

#[test]
fn fault_7_a_failed_unstage_is_an_error() {
    let rig = Rig::published(EXT4);
    assert!(matches!(rig.unstage(), Err(Fault::Published(_))));
    rig.unpublish("/a").unwrap();
    for failing in ["unmount", "logout", "delete_node_record"] {
        assert!(rig.world().session.is_some());
        rig.world().failing = failing;
        assert!(rig.unstage().unwrap_err().to_string().contains(failing));
    }
}

#[test]
fn fault_8_xfs_is_mounted_with_nouuid() {
    assert_eq!(Rig::published(XFS).world().mount_data, "nouuid");
}

#[test]
fn fault_9_the_file_system_grows_on_expand_and_on_stage() {
    let sized = |bytes| Probe::Formatted { file_system: FsType::Xfs, bytes };
    let rig = Rig::new(XFS);
    rig.publish("/a", true).unwrap();
    assert!(matches!(rig.expand("/a", 2 * GIB), Err(Fault::Timeout(_))));
    rig.world().target.bytes = 2 * GIB;
    assert!(matches!(rig.expand("/b", 2 * GIB), Err(Fault::NotMounted(_))));
    assert_eq!(rig.expand("/a", 2 * GIB).unwrap(), 2 * GIB);
    assert_eq!(rig.world().data, sized(2 * GIB));
    rig.unpublish("/a").unwrap();
    rig.unstage().unwrap();
    rig.world().target.bytes = 3 * GIB;
    rig.stage().unwrap();
    assert_eq!(rig.world().data, sized(3 * GIB));
}
