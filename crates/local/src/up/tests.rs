//! Tests of `ballast up` as a whole, with a shell script as the children and fakes behind their
//! sockets.

use rustix::process::{Pid, Signal, kill_process};

use super::*;
use crate::cluster::fake::Fixture;
use crate::report::ProcessState;

/// The defaults of `ballast up`.
fn options() -> UpOptions {
    let portals = vec!["127.0.0.1:3260".parse().unwrap()];
    UpOptions {
        program: PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fake-ballast.sh"),
        child_args: Vec::new(),
        pools: None,
        pool_size: None,
        replicas: None,
        volumes: Vec::new(),
        read_only: Vec::new(),
        cache: 0,
        read_only_percent: 85,
        target: TargetOptions { portals, standby: None, chap: None, initiators: Vec::new(), io_wait: 100 },
        progress: |line| println!("{line}"),
    }
}

/// Starts the cluster, takes its status and stops it.
async fn run(fixture: &Fixture, options: UpOptions) -> Result<StatusReport, UpError> {
    let _lock = fixture.dir.lock()?;
    let initialized = fixture.dir.check_format()?;
    let prepared = prepare_pools(&fixture.dir, initialized, &options).await?;
    let starts = |index: &usize| !fixture.dir.root().join(format!("pools/pool-{index}/broken")).exists();
    let servers: Vec<_> = (0..=fixture.pools.len()).filter(starts).map(|index| fixture.serve(index)).collect();
    let running = Running::start(&fixture.dir, &prepared, options)?;
    let up = running.bring_up(initialized).await;
    let report = running.cluster.status().await;
    let cluster = Arc::clone(&running.cluster);
    running.stop().await;
    assert!(cluster.nodes().iter().all(|node| node.status.borrow().state == ProcessState::Stopped));
    servers.iter().for_each(tokio::task::JoinHandle::abort);
    up.map(|()| report)
}

fn names(report: &StatusReport) -> Vec<&str> {
    report.volumes.iter().map(|volume| volume.name.as_str()).collect()
}

#[tokio::test]
async fn the_first_start_creates_pools_and_a_volume_that_later_starts_keep() {
    let fixture = Fixture::new();
    let report = run(&fixture, options()).await.unwrap();
    assert_eq!(names(&report), ["demo"]);
    assert_eq!(report.volumes[0].replicas.len(), 3);
    assert_eq!(report.processes.iter().filter(|p| p.state == ProcessState::Running && p.pid.is_some()).count(), 4);
    assert_eq!(fixture.dir.scan_pools().unwrap().len(), 3);

    let volumes = vec![("more".parse().unwrap(), ByteSize(5 << 20)), ("demo".parse().unwrap(), ByteSize(2 << 30))];
    let report = run(&fixture, UpOptions { volumes, ..options() }).await.unwrap();
    assert_eq!(names(&report), ["demo", "more"]);
    let sizes: Vec<u64> = report.volumes.iter().map(|volume| volume.size_bytes).collect();
    assert_eq!(sizes, [1 << 30, 5 << 20]);
}

#[tokio::test]
async fn the_default_volume_is_created_only_once() {
    let fixture = Fixture::new();
    run(&fixture, options()).await.unwrap();
    // Simulate the deletion of the volume.
    for pool in &fixture.pools {
        pool.state().replicas.clear();
    }
    std::fs::remove_dir_all(fixture.dir.registry()).unwrap();
    assert!(names(&run(&fixture, options()).await.unwrap()).is_empty());
}

#[tokio::test]
async fn more_replicas_than_pools_are_refused_before_any_pool_is_created() {
    let fixture = Fixture::new();
    let refused = run(&fixture, UpOptions { pools: Some(2), replicas: Some(3), ..options() }).await;
    assert!(matches!(refused, Err(UpError::TooFewPools { replicas: 3, pools: 2 })), "{refused:?}");
    assert!(fixture.dir.scan_pools().unwrap().is_empty());
}

#[tokio::test]
async fn an_empty_mount_point_gets_a_pool_only_at_the_first_start() {
    let fixture = Fixture::new();
    let (dir, pool) = (&fixture.dir, fixture.dir.pool("pool-1"));
    std::fs::create_dir_all(pool.join("lost+found")).unwrap();
    let pools = prepare_pools(dir, false, &options()).await.unwrap();
    assert_eq!((pools.len(), &pools[1].devices), (3, &vec![pool.join("disk-0.img")]));
    // It looks like this while its disk is not mounted.
    std::fs::remove_file(pool.join("disk-0.img")).unwrap();
    let pools = prepare_pools(dir, true, &UpOptions { pools: Some(3), ..options() }).await.unwrap();
    assert_eq!((pools.len(), pools[1].devices.len()), (3, 0));
}

#[tokio::test]
async fn each_disk_gets_one_pool_which_is_not_created_again_while_the_disk_is_missing() {
    let (fixture, mounts) = (Fixture::new(), tempfile::tempdir().unwrap());
    let disks = ["a", "b", "a/."].map(|name| mounts.path().join(name));
    disks[..2].iter().for_each(|disk| std::fs::create_dir(disk).unwrap());
    let devices = async |dir: &DataDir, initialized| {
        let pools = pools::prepare_pools_on(dir, initialized, &options(), &disks).await?;
        Ok::<_, UpError>(pools.iter().map(|pool| pool.devices.len()).collect::<Vec<_>>())
    };
    assert_eq!(devices(&fixture.dir, false).await.unwrap(), [1, 1]);
    assert!(disks[1].join("ballast-pool/disk-0.img").exists());
    std::fs::remove_dir_all(disks[1].join("ballast-pool")).unwrap();
    assert_eq!(devices(&fixture.dir, true).await.unwrap(), [1, 0]);
    let refused = devices(&Fixture::new().dir, false).await.unwrap_err().to_string();
    assert!(refused.contains("another data directory"), "{refused}");
}

#[tokio::test]
async fn a_killed_pool_restarts_and_receives_its_peers() {
    let fixture = Fixture::new();
    let prepared = prepare_pools(&fixture.dir, true, &options()).await.unwrap();
    let servers: Vec<_> = (0..=fixture.pools.len()).map(|index| fixture.serve(index)).collect();
    let running = Running::start(&fixture.dir, &prepared, options()).unwrap();
    running.bring_up(true).await.unwrap();
    let before = fixture.pools[1].state().peers.len();
    let pid = running.cluster.status().await.processes[1].pid.unwrap();
    let mut configured = running.cluster.nodes()[1].configured();
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
    let again = configured.wait_for(|start| *start == 2);
    tokio::time::timeout(Duration::from_secs(60), again).await.expect("the pool should be configured again").unwrap();
    assert!(fixture.pools[1].state().peers.len() > before);
    let process = running.cluster.status().await.processes[1].clone();
    assert_eq!((process.restarts, process.last_exit.as_deref()), (1, Some("killed by signal 9")));
    running.stop().await;
    servers.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn a_pool_that_does_not_start_does_not_stop_the_others() {
    let fixture = Fixture::new();
    run(&fixture, options()).await.unwrap();
    let break_pool = |number| {
        std::fs::remove_file(fixture.dir.socket(&format!("pool-{number}"))).ok();
        std::fs::write(fixture.dir.root().join(format!("pools/pool-{number}/broken")), "").unwrap();
    };
    break_pool(1);
    let report = run(&fixture, options()).await.unwrap();
    assert_eq!(names(&report), ["demo"]);
    assert!(report.processes[1].restarts >= MAX_START_FAILURES - 1, "{report:?}");
    assert_eq!(report.processes[1].last_exit.as_deref(), Some("exited with code 3"));
    assert_eq!(report.volumes[0].replicas[1].role, "unknown");
    // If no pool starts, the error names each pool, its exit and its log.
    break_pool(0);
    break_pool(2);
    let refused = run(&fixture, options()).await.unwrap_err().to_string();
    for part in ["pool-0 failed to start", "exited with code 3", "log/pool-2.log", "the device is broken"] {
        assert!(refused.contains(part), "{refused}");
    }
}

#[tokio::test]
async fn a_portal_in_use_is_refused() {
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let check = async |portals: &[SocketAddr]| {
        check_portals(&TargetOptions { portals: portals.to_vec(), ..options().target }).await
    };
    let refused = check(&[taken.local_addr().unwrap()]).await;
    assert!(matches!(refused, Err(UpError::Portal { .. })), "{refused:?}");
    assert!(matches!(check(&["127.0.0.1:0".parse().unwrap()]).await, Err(UpError::PortalPort(_))));
    // The first is reserved for documentation (RFC 5737), and stands for a network that has lost its address.
    let free = SocketAddr::from(([127, 0, 0, 2], taken.local_addr().unwrap().port()));
    check(&["192.0.2.1:3260".parse().unwrap(), free]).await.unwrap();
}

#[tokio::test]
async fn each_target_needs_an_nvme_portal_of_its_own() {
    let (mut nvme, mut target) = (NvmeOptions::default(), options().target);
    let (first, second) = ("127.0.0.1:4420".parse().unwrap(), "[::1]:4421".parse().unwrap());
    assert!(nvme.check(&target).await.is_ok() && nvme.child_args("target").is_empty());
    nvme.new_volumes = Frontend::Nvme;
    assert!(matches!(nvme.check(&target).await, Err(NvmeError::NoPortal)));
    nvme.portals = vec![target.portals[0]];
    assert!(matches!(nvme.check(&target).await, Err(NvmeError::Port(_))));
    nvme.portals = vec![first];
    target.standby = Some("127.0.0.1:3261".parse().unwrap());
    assert!(matches!(nvme.check(&target).await, Err(NvmeError::Standby)));
    nvme.standby = Some(second);
    assert_eq!(nvme.child_args("target"), ["--nvme-portal=127.0.0.1:4420", "--nvme-peer=[::1]:4421"]);
    assert_eq!(nvme.child_args("standby"), ["--nvme-portal=[::1]:4421", "--nvme-peer=127.0.0.1:4420"]);
    assert!(nvme.child_args("pool-0").is_empty());
}
