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

#[test]
fn a_half_imported_volume_gets_no_group_snapshot_and_is_exported_only_on_request() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let running = up(dir, &free_address(), &["--pools", "1"]);
    let line = ["volume", "import", "half", "-", "--size", "32Mi", "--raw"];
    let mut import = Up(ballast(dir, &line).stdin(Stdio::piped()).spawn().unwrap());
    import.0.stdin.as_mut().unwrap().write_all(&vec![1; 16 << 20]).unwrap();
    let mapped = || status(dir)["volumes"][1]["replicas"][0]["mapped_bytes"].as_u64();
    until("the import has written", || mapped().filter(|bytes| *bytes > 0));
    import.0.kill().unwrap();
    fs::remove_dir_all(dir.join("restores")).unwrap();
    assert!(refusal(dir, "volume snapshot create demo,half both").contains("incomplete"));
    stop(running, Signal::TERM);

    let (device, image) = (dir.join("pools/pool-0/disk-0.img"), dir.join("image"));
    let export = format!("pool export {} --volume half --to {}", device.display(), image.display());
    assert!(refusal(dir, &export).contains("incomplete") && !image.exists());
    let (success, printed) = run(dir, &Vec::from_iter(export.split(' ').chain(["--skip-damaged"])));
    assert!(success && printed.contains("incomplete"), "{printed}");
}

#[test]
fn an_old_registry_does_not_scale_a_volume_back() {
    let (temp, portal) = (tempfile::tempdir().unwrap(), free_address());
    let (dir, copy) = (&temp.path().join("data"), temp.path().join("registry"));
    let first = up(dir, &portal, &["--pools", "2", "--volume", "db=8Mi"]);
    wait_healthy(dir);
    succeed(dir, "volume scale db --replicas 1");
    stop(first, Signal::TERM);
    assert!(Command::new("cp").arg("-r").arg(dir.join("registry")).arg(&copy).status().unwrap().success());
    let second = up(dir, &portal, &[]);
    wait_healthy(dir);
    succeed(dir, "volume scale db --replicas 2");
    stop(second, Signal::TERM);
    fs::remove_dir_all(dir.join("registry")).unwrap();
    fs::rename(copy, dir.join("registry")).unwrap();
    let _third = up(dir, &portal, &[]);
    wait_healthy(dir);
    succeed(dir, "volume repair db");
    assert_eq!(status(dir)["volumes"][0]["replicas"].as_array().unwrap().len(), 2);
}

#[test]
fn the_status_names_the_old_copy_although_that_has_the_pools_usual_place() {
    let (temp, portal) = (tempfile::tempdir().unwrap(), free_address());
    let (dir, copy) = (&temp.path().join("data"), temp.path().join("copy"));
    let usual = dir.join("pools/pool-0");
    stop(up(dir, &portal, &["--pools", "1"]), Signal::TERM);
    assert!(Command::new("cp").arg("-r").arg(&usual).arg(&copy).status().unwrap().success());
    let second = up(dir, &portal, &[]);
    wait_healthy(dir);
    succeed(dir, "volume snapshot create demo later");
    stop(second, Signal::TERM);
    fs::rename(&usual, dir.join("pools/pool-1")).unwrap();
    fs::rename(copy, usual).unwrap();
    let _third = up(dir, &portal, &[]);
    let detail = status(dir)["pools"][1]["detail"].to_string();
    assert!(detail.contains("move pools/pool-0 out"), "{detail}");
}
