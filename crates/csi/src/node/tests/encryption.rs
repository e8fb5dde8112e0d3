//! Encrypted volumes.

use super::*;
use crate::node::error::Fault;
use crate::node::request::Passphrase;
use crate::node::superblock::Probe;

fn encrypted(file_system: Option<FsType>) -> Rig {
    let mut rig = Rig::new(file_system);
    rig.request.encrypted = true;
    rig.request.passphrase = Some(Passphrase::new("right"));
    rig
}

#[test]
fn pods_get_the_decrypted_disk_and_it_expands() {
    for file_system in [EXT4, BLOCK] {
        let rig = encrypted(file_system);
        rig.stage().unwrap();
        rig.publish("/a", false).unwrap();
        assert!(
            rig.world().mounts.iter().all(|mount| mount.source == crate::node::host::Source::Device("dm-0".into()))
        );
        rig.world().target.bytes = 2 * GIB;
        assert_eq!(rig.expand("/a", 2 * GIB).unwrap(), 2 * GIB);
        assert_eq!(rig.world().disk().bytes, 2 * GIB - fake::LUKS_HEADER);
        rig.unpublish("/a").unwrap();
        rig.unstage().unwrap();
        rig.stage().unwrap();
        assert_eq!(rig.world().count("encrypt"), 1);
    }
}

#[test]
fn a_wrong_or_missing_passphrase_never_formats() {
    for file_system in [EXT4, BLOCK] {
        let mut rig = encrypted(file_system);
        rig.stage().unwrap();
        rig.unstage().unwrap();
        let formats = rig.world().count("format");
        rig.request.passphrase = Some(Passphrase::new("wrong"));
        assert!(matches!(rig.stage(), Err(Fault::WrongPassphrase)));
        rig.request.passphrase = None;
        assert!(matches!(rig.stage(), Err(Fault::NoPassphrase)));
        let world = rig.world();
        assert!(world.is_clean() && world.count("encrypt") == 1 && world.count("format") == formats);
    }
}

#[test]
fn existing_data_is_not_overwritten_with_a_header() {
    for data in [Probe::Zeroes, Probe::Unknown, Probe::Formatted { file_system: FsType::Ext4, bytes: GIB }] {
        let rig = encrypted(EXT4);
        rig.world().entry().content = Content::Used;
        rig.world().data = data;
        assert!(rig.stage().is_err());
        assert_eq!(rig.world().count("encrypt"), 0);
    }
}

#[test]
fn staging_resumes_after_a_crash_at_any_step() {
    for step in 0.. {
        let rig = encrypted(EXT4);
        rig.world().crash_after = Some(step);
        if rig.stage().is_ok() {
            break;
        }
        rig.world().crash_after = None;
        rig.stage().unwrap();
        assert!(rig.world().disk().ciphertext.is_some(), "step {step}");
    }
}

#[test]
fn after_a_revert_a_small_file_system_grows_and_an_empty_disk_is_refused() {
    for (rig, header) in [(Rig::new(XFS), 0), (encrypted(XFS), fake::LUKS_HEADER)] {
        rig.stage().unwrap();
        rig.unstage().unwrap();
        rig.world().target.bytes = 2 * GIB;
        rig.stage().unwrap();
        assert_eq!(rig.world().data, Probe::Formatted { file_system: FsType::Xfs, bytes: 2 * GIB - header });
        rig.unstage().unwrap();

        rig.world().data = Probe::Zeroes;
        rig.world().luks = None;
        assert!(rig.stage().unwrap_err().to_string().contains("reverted"));
        assert_eq!(rig.world().count("format"), 1);
        // The documented way to start again.
        rig.world().entry().content = Content::Formatting;
        rig.stage().unwrap();
    }
}
