//! NVMe volumes, on a node without open-iscsi.

use super::fake::BOTH_PATHS;
use super::*;
use crate::node::error::Fault;
use crate::node::host::{Link, PATH_TIMEOUT};
use crate::node::superblock::Probe;
use crate::node::volume::multipath;

const ONLY_STANDBY: Link = Link::Nvme { lacks_path: false, only_standby: true };

fn staged() -> Rig {
    let rig = Rig::over(Frontend::Nvme, EXT4);
    rig.stage().unwrap();
    rig
}

#[test]
fn an_outage_keeps_the_session_until_the_attachment_is_revoked() {
    let rig = staged();
    rig.world().session().logged_in = false;
    rig.sweep().unwrap();
    assert!(matches!(rig.stage(), Err(Fault::Reconnecting)));
    rig.world().entry().users.clear();
    rig.sweep().unwrap();
    assert!(rig.world().session.is_none());
}

#[test]
fn a_volume_whose_controllers_were_removed_is_not_formatted_again() {
    let rig = staged();
    rig.world().remove_session();
    rig.world().data = Probe::Zeroes;
    assert!(matches!(rig.stage(), Err(Fault::WillNotFormat { .. })));
    assert_eq!(rig.world().count("format"), 1);
}

#[test]
fn unstage_never_syncs_through_a_session_whose_io_cannot_time_out() {
    for (link, is_revoked, first, waits) in [
        (BOTH_PATHS, false, "sync", false),
        (ONLY_STANDBY, true, "logout", false),
        (ONLY_STANDBY, false, "logout", true),
    ] {
        let rig = staged();
        rig.world().session().logged_in = false;
        rig.world().session().link = link;
        rig.world().entry().users.retain(|_| !is_revoked);
        rig.unstage().unwrap();
        let world = rig.world();
        assert_eq!(world.actions.iter().find(|action| ["logout", "sync"].contains(action)), Some(&first));
        assert_eq!(world.slept >= PATH_TIMEOUT, waits);
        assert!(world.is_clean());
    }
}

#[test]
fn a_path_is_restored_unless_the_volume_was_unstaged_meanwhile() {
    for is_unstaged in [false, true] {
        let rig = staged();
        assert!(multipath::candidates(&rig.fake).unwrap().is_empty());
        rig.world().session().link = Link::Nvme { lacks_path: true, only_standby: false };
        let volumes = multipath::candidates(&rig.fake).unwrap();
        if is_unstaged {
            rig.unstage().unwrap();
        }
        multipath::restore(&rig.fake, &volumes[0]).unwrap();
        assert_eq!(rig.world().count("restore_paths"), usize::from(!is_unstaged));
    }
}

#[test]
fn a_revoked_session_of_the_previous_protocol_is_replaced() {
    for (old, new) in [(Frontend::Iscsi, Frontend::Nvme), (Frontend::Nvme, Frontend::Iscsi)] {
        let mut rig = Rig::new(EXT4);
        rig.request.attachment.target = old.qualify("pvc-1");
        rig.stage().unwrap();
        rig.reattach();
        rig.request.attachment.target = new.qualify("pvc-1");
        rig.stage().unwrap();
        assert_eq!(rig.world().count("logout"), 1);
        assert_eq!(rig.world().count("sync"), 0);
        rig.unstage().unwrap();
        assert!(rig.world().is_clean());
    }
}
