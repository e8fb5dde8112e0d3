//! Requests, paths, mount options and superblocks.

use proptest::collection::vec;
use proptest::prelude::*;
use rustix::mount::MountFlags;
use tonic::Code;

use super::*;
use crate::node::paths::KubeletDir;
use crate::node::superblock::{PROBE_BYTES, Probe};
use crate::proto::volume_capability::access_mode::Mode;
use crate::proto::volume_capability::{AccessMode, AccessType};
use crate::proto::{NodePublishVolumeRequest, VolumeCapability};

#[test]
fn fault_3_paths_stay_below_the_kubelet_directory() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("k")).unwrap();
    std::os::unix::fs::symlink(root.path(), root.path().join("k/out")).unwrap();
    let kubelet = KubeletDir::open(&root.path().join("k")).unwrap();
    let resolve = |path: &str| kubelet.resolve("path", &format!("{}/{path}", root.path().display()));
    assert_eq!(resolve("k//pods/./a b/").unwrap(), kubelet.path().join("pods/a b"));
    for path in ["k", "k2/a", "k/../a", "k/out", "k/out/", "k/out/a", "k/a\0"] {
        assert!(resolve(path).is_err(), "{path}");
    }
}

#[test]
fn a_bad_request_names_its_field_and_never_the_secret() {
    let root = tempfile::tempdir().unwrap();
    let kubelet = KubeletDir::open(root.path()).unwrap();
    let valid = NodePublishVolumeRequest {
        secrets: Default::default(),
        volume_id: "pvc-1".into(),
        publish_context: Rig::new(EXT4).request.attachment.to_context(),
        staging_target_path: format!("{}/staging", root.path().display()),
        target_path: format!("{}/target", root.path().display()),
        volume_capability: Some(VolumeCapability {
            access_mode: Some(AccessMode { mode: Mode::SingleNodeReaderOnly.into() }),
            access_type: Some(AccessType::Mount(Default::default())),
        }),
        readonly: false,
        volume_context: [("fsType".into(), "xfs".into())].into(),
    };
    let parsed = Publish::parse(&valid, &kubelet).unwrap();
    assert_eq!((parsed.stage.file_system, parsed.read_only), (XFS, true));
    let refused = |code, field: &str, change: fn(&mut NodePublishVolumeRequest)| {
        let mut request = valid.clone();
        change(&mut request);
        let status = Publish::parse(&request, &kubelet).err().unwrap();
        assert_eq!(status.code(), code);
        assert!(status.message().contains(field) && !status.message().contains("hunter2"), "{status}");
    };
    refused(Code::NotFound, "volume_id", |request| request.volume_id = "../a".into());
    refused(Code::InvalidArgument, "iqn", |request| request.volume_id = "pvc-2".into());
    refused(Code::InvalidArgument, "target_path", |request| request.target_path = request.staging_target_path.clone());
    refused(Code::FailedPrecondition, "staging_target_path", |request| request.staging_target_path.clear());
    refused(Code::InvalidArgument, "chapSecret", |request| {
        request.publish_context.get_mut("chapSecret").unwrap().push('\n')
    });
}

#[test]
fn mount_options_are_split_into_flags_and_data() {
    let options =
        MountOptions::parse(&["ro,noatime,_netdev".into(), "context=\"a,ro,b\"".into(), "rw".into()]).unwrap();
    assert_eq!(options.flags, MountFlags::NOATIME);
    assert_eq!(options.data(FsType::Xfs), "nouuid,context=\"a,ro,b\"");
    for bad in ["bind", "a\0", "context=\"a", &"a".repeat(4001)] {
        assert!(MountOptions::parse(&[bad.into()]).is_err());
    }
}

proptest! {
    #![proptest_config(seeded())]
    #[test]
    fn the_last_of_ro_and_rw_wins_and_other_options_keep_their_order(entries in vec("ro|rw|k=[a-z]{0,3}|k=\"[a-z,]{0,5}\"", 0..8)) {
        let options = MountOptions::parse(&entries).unwrap();
        let (modes, data): (Vec<_>, Vec<_>) = entries.iter().map(String::as_str).partition(|entry| entry.starts_with('r'));
        prop_assert_eq!(options.is_read_only(), modes.last() == Some(&"ro"));
        prop_assert_eq!(options.data(FsType::Xfs), [vec!["nouuid"], data].concat().join(","));
    }

    #[test]
    fn one_set_byte_or_a_short_read_is_not_blank(offset in 0..PROBE_BYTES, byte in 1..=255u8) {
        let mut head = vec![0; PROBE_BYTES];
        prop_assert_eq!(Probe::of(&head), Probe::Zeroes);
        head[offset] = byte;
        prop_assert_eq!(Probe::of(&head), Probe::Unknown);
        prop_assert_eq!(Probe::of(&head[..offset]), Probe::Unknown);
    }

    #[test]
    fn a_corrupt_superblock_is_not_blank(mut head in vec(any::<u8>(), 1082..1500), log_block_size in 0..80u32) {
        head[..4].copy_from_slice(b"XFSB");
        head[1048..1052].copy_from_slice(&log_block_size.to_le_bytes());
        head[1080..1082].copy_from_slice(&[0x53, 0xef]);
        prop_assert_ne!(Probe::of(&head), Probe::Zeroes);
    }
}
