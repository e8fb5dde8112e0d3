//! Idempotence, restarts and access modes.

use super::*;
use crate::node::error::Fault;
use crate::node::host::Source;

#[test]
fn every_call_can_be_repeated_after_a_crash_at_any_step() {
    for (protocol, kind) in [Frontend::Iscsi, Frontend::Nvme].into_iter().flat_map(|one| [(one, EXT4), (one, BLOCK)]) {
        for crash_after in 0.. {
            let mut rig = Rig::over(protocol, kind);
            rig.world().crash_after = Some(crash_after);
            let call = |rig: &Rig, call: fn(&Rig) -> Result<()>| {
                if let Err(error) = call(rig) {
                    assert!(rig.world().crash_after.take().is_some(), "{error}");
                    call(rig).unwrap();
                }
                let (crash, mounts) = {
                    let mut world = rig.world();
                    (world.crash_after.take(), world.mounts.clone())
                };
                let actions = rig.world().actions.len();
                call(rig).unwrap();
                let mut world = rig.world();
                assert_eq!(world.mounts, mounts);
                world.actions.truncate(actions);
                world.crash_after = crash;
            };
            call(&rig, Rig::stage);
            rig.reattach();
            call(&rig, Rig::stage);
            call(&rig, |rig| rig.publish("/a", true));
            rig.world().target.bytes = 2 * GIB;
            call(&rig, |rig| rig.expand("/a", 2 * GIB).map(drop));
            assert_eq!(rig.world().count("grow"), usize::from(kind.is_some()));
            assert_eq!(rig.stats("/a").unwrap().problem, None);
            call(&rig, |rig| rig.unpublish("/a"));
            call(&rig, Rig::unstage);
            assert!(rig.world().is_clean());
            if rig.world().crash_after.is_some() {
                break;
            }
        }
    }
}

#[test]
fn read_only_and_writable_publications_coexist() {
    for kind in [EXT4, BLOCK] {
        let rig = Rig::published(kind);
        rig.publish("/b", true).unwrap();
        let mount = rig.world().mounts.last().unwrap().clone();
        assert!(if kind == BLOCK { mount.source == Source::Device("loop0".into()) } else { mount.read_only });
        assert!(matches!(rig.publish("/a", true), Err(Fault::Incompatible(_))));
        assert!(matches!(rig.publish("/b", false), Err(Fault::Incompatible(_))));
    }
}

#[test]
fn a_staged_volume_keeps_its_access_type() {
    for (first, second) in [(EXT4, XFS), (EXT4, BLOCK), (BLOCK, EXT4)] {
        let mut rig = Rig::published(first);
        rig.request.file_system = second;
        assert!(matches!(rig.stage(), Err(Fault::Incompatible(_))));
    }
}

#[test]
fn read_write_once_pod_allows_one_target() {
    let rig = Rig::published(EXT4);
    let publish = |target: &str| {
        let request = Publish { stage: rig.request.clone(), target: target.into(), read_only: false, exclusive: true };
        publish::publish(&rig.fake, &rig.fake, &request)
    };
    publish("/a").unwrap();
    assert!(matches!(publish("/b"), Err(Fault::Published(_))));
}

#[test]
fn a_target_restart_is_reported_but_keeps_the_mount() {
    let rig = Rig::new(EXT4);
    rig.stage().unwrap();
    rig.world().session().logged_in = false;
    assert!(matches!(rig.stage(), Err(Fault::Reconnecting)));
    let stats = rig.stats("/staging").unwrap();
    assert_eq!((stats.bytes.used, stats.problem), (4, Some("the session is disconnected")));
    assert_eq!(rig.world().count("logout"), 0);
}
