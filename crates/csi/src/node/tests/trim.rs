//! Which file systems are trimmed, and in which steps.

use super::*;
use crate::node::volume::trim::{Progress, candidates, step};

#[test]
fn the_steps_cover_the_file_system_once() {
    for (bytes, steps) in [(GIB, 1), (4 * GIB, 1), (4 * GIB + 1, 2), (100 * GIB, 25), ((1 << 50) - 1, 32)] {
        let rig = Rig::published(XFS);
        rig.world().file_system_bytes = Some(bytes);
        let mut progress = Progress::Next(0);
        while let Progress::Next(start) = progress {
            progress = step(&rig.fake, &rig.request.volume, start).unwrap();
        }
        assert_eq!(progress, Progress::Finished);
        let world = rig.world();
        assert_eq!((world.trims.len(), world.count("sync")), (steps, 1), "{bytes}");
        let mut end = Some(0);
        for (start, length) in &world.trims {
            assert!(end == Some(*start) && *start < bytes);
            end = length.map(|length| start + length);
        }
        assert_eq!(end, None);
    }
}

#[test]
fn a_failed_sync_does_not_stop_the_trim() {
    let rig = Rig::published(EXT4);
    rig.world().failing = "sync";
    assert_eq!(step(&rig.fake, &rig.request.volume, 0).unwrap(), Progress::Finished);
    assert_eq!(rig.world().trims, [(0, None)]);
}

#[test]
fn only_a_working_writable_file_system_in_use_is_trimmed() {
    let changes: [fn(&Rig); 5] = [
        |rig| rig.unpublish("/a").unwrap(),
        |rig| rig.world().session().logged_in = false,
        |rig| rig.world().disk().offline = true,
        |rig| rig.world().mounts[0].read_only = true,
        |rig| rig.world().mounts[0].aborted = true,
    ];
    for change in changes {
        let rig = Rig::published(EXT4);
        assert_eq!(candidates(&rig.fake).unwrap(), std::slice::from_ref(&rig.request.volume));
        change(&rig);
        assert_eq!(candidates(&rig.fake).unwrap(), []);
        assert_eq!(step(&rig.fake, &rig.request.volume, 4 * GIB).unwrap(), Progress::Interrupted);
        assert_eq!(rig.world().trims, []);
    }
    let raw = Rig::published(BLOCK);
    raw.publish("/b", false).unwrap();
    assert_eq!(candidates(&raw.fake).unwrap(), []);
}
