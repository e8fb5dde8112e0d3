//! A shared volume whose server and client are on one node.

use ballast_share::handle::SERVER_USER_PREFIX;
use ballast_share::login::Secret;
use rustix::mount::MountFlags;

use super::*;
use crate::attachment::Grant;
use crate::node::error::Fault;
use crate::node::request::Share;
use crate::node::volume::nfs;

fn options(list: &str) -> MountOptions {
    MountOptions::parse(&[list.to_owned()]).unwrap()
}

#[test]
fn client_comes_and_goes_without_touching_the_server() {
    let mut rig = Rig::new(EXT4);
    rig.request.attachment.chap_user = format!("{SERVER_USER_PREFIX}{:032x}", 1);
    rig.world().entry().users = vec![rig.request.attachment.chap_user.clone()];
    rig.publish("/server", false).unwrap();
    let (host, volume, server_mounts) = (&rig.fake, &rig.request.volume, rig.world().mounts.clone());

    let grant = Grant { server: [127, 0, 0, 1].into(), secret: Secret::generate(), read_only: false };
    let share = Share { volume: volume.clone(), grant, path: "/nfs".into(), options: options("") };
    for _ in 0..2 {
        nfs::publish(host, &share, Path::new("/a"), true).unwrap();
    }
    assert_eq!(
        nfs::mounts(host, volume).unwrap().iter().map(|mount| mount.read_only).collect::<Vec<_>>(),
        [false, true]
    );
    assert!(matches!(nfs::publish(host, &share, Path::new("/a"), false), Err(Fault::Incompatible(_))));
    assert!(matches!(nfs::publish(host, &share, Path::new("/server"), false), Err(Fault::Occupied(_))));
    assert!(matches!(nfs::unstage(host, volume, &share.path, true), Err(Fault::Published(_))));

    nfs::unpublish(host, volume, Path::new("/a")).unwrap();
    nfs::unstage(host, volume, &share.path, false).unwrap();
    assert_eq!(rig.world().mounts, server_mounts);
    assert!(stage::is_staged_otherwise(host, volume, false).unwrap());
    assert!(!stage::is_staged_otherwise(host, volume, true).unwrap());
}

#[test]
fn mount_options_are_divided_between_server_and_client() {
    let given = options("ro,noatime,discard,actimeo=1");
    let server = given.clone().for_nfs_server(XFS);
    assert_eq!(server.flags, MountFlags::NOATIME | MountFlags::DIRSYNC);
    assert_eq!(server.data(FsType::Xfs), "nouuid,discard,wsync");
    let client = given.for_nfs_client().unwrap();
    let data = client.nfs_data("fd00::1".parse().unwrap());
    assert!(client.is_read_only() && data.contains("proto=tcp6") && data.ends_with("noresvport,actimeo=1"), "{data}");
    assert!(matches!(options("soft").for_nfs_client(), Err(Fault::Argument { .. })));
}
