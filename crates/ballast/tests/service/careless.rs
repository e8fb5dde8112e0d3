//! Guards against an administrator's slips with disks and repositories.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};

use super::*;

fn refusal(data_dir: &Path, line: &str) -> String {
    let (success, printed) = run(data_dir, &Vec::from_iter(line.split(' ')));
    assert!(!success, "ballast {line}: {printed}");
    printed
}

#[test]
fn a_pool_grows_by_a_private_file_with_a_free_name_on_its_own_disk() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, pool) = (temp.path(), temp.path().join("pools/pool-0"));
    let _up = up(dir, &free_address(), &["--pools", "1", "--replicas", "1"]);
    let leftover = pool.join("disk-1.img");
    fs::write(&leftover, "").unwrap();
    succeed(dir, "pool grow pool-0 --size 1Gi");
    fs::remove_file(leftover).unwrap();
    succeed(dir, "pool grow pool-0 --size 1Gi");
    let mode = |number| fs::metadata(pool.join(format!("disk-{number}.img"))).unwrap().mode() & 0o777;
    assert_eq!([0, 2, 3].map(mode), [0o600; 3]);

    fs::rename(pool.join("disk-0.img"), dir.join("elsewhere")).unwrap();
    symlink(dir.join("elsewhere"), pool.join("disk-0.img")).unwrap();
    assert!(refusal(dir, "pool grow pool-0 --size 1Gi").contains("is a link"));
}

#[test]
fn a_shipped_repository_is_neither_replaced_nor_followed_by_its_own_seed() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, share) = (&temp.path().join("data"), temp.path().join("share"));
    let repository = share.to_str().unwrap();
    let _up = up(dir, &free_address(), &["--pools", "1", "--volume", "db=8Mi", "--volume", "logs=8Mi"]);
    wait_healthy(dir);
    let shipper = Up(ballast(dir, &["backup", "ship", "db", "-r", repository]).spawn().unwrap());
    let follow = format!("standby follow back=db --seed db -r {repository}");
    until("there is a backup", || refusal(dir, &follow).contains("the seed itself").then_some(()));
    drop(shipper);

    fs::rename(&share, temp.path().join("unmounted")).unwrap();
    for command in ["create db", "create logs", "ship logs"] {
        assert!(refusal(dir, &format!("backup {command} -r {repository}")).contains("mount its file system"));
    }
}

#[test]
fn a_start_that_is_interrupted_while_it_waits_for_a_pool_saves_its_options() {
    let (temp, portal) = (tempfile::tempdir().unwrap(), free_address());
    let dir = temp.path();
    stop(up(dir, &portal, &["--pools", "2", "--replicas", "1"]), Signal::TERM);
    fs::remove_file(dir.join("pools/pool-1/disk-0.img")).unwrap();
    let starting = Up(ballast(dir, &["up", "--initiator", "iqn.2027-01.test:only"]).spawn().unwrap());
    until("it responds", || run(dir, &["status"]).0.then_some(()));
    stop(starting, Signal::INT);
    assert!(fs::read_to_string(dir.join("settings.json")).unwrap().contains("test:only"));
}
