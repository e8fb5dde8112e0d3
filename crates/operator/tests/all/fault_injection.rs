//! Every object must converge although the operator is killed at any step or the API server fails.

use std::time::Duration;

use ballast_api::k8s::claim::StoragePoolClaim;
use ballast_api::k8s::volume::CStorVolume;
use ballast_apisim::Fault;
use ballast_test_support::{Rng, seed_share};

use crate::support::{Cluster, NAMESPACE};

/// Waits for three healthy pools and a healthy volume with two replicas.
async fn until_converged(cluster: &Cluster) {
    cluster.until_pools(3).await;
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy" && c.replicas("pvc-1").len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn volume_creation_survives_an_operator_kill_at_every_request() {
    // An uninterrupted run determines the number of requests.
    let mut cluster = Cluster::new(1, 3);
    cluster.claim("cstor-pool", 3);
    cluster.volume("pvc-1", 2);
    let operator = cluster.start();
    until_converged(&cluster).await;
    let requests = u64::try_from(cluster.sim.requests("operator-1")).unwrap();
    operator.stop().await;
    assert!(requests > 30, "{requests}");
    for step in 1..=requests {
        let mut cluster = Cluster::new(1, 3);
        cluster.claim("cstor-pool", 3);
        cluster.volume("pvc-1", 2);
        let mut fault = Fault::nth(step).from("operator-1").freeze();
        if step % 2 == 0 {
            fault = fault.applied();
        }
        cluster.sim.fault(fault);
        let first = cluster.start();
        first.connection.frozen(Duration::from_secs(300)).await;
        first.kill().await;
        let second = cluster.start();
        until_converged(&cluster).await;
        assert_eq!(cluster.data_plane.violations(), Vec::<String>::new(), "killed at request {step}");
        assert_eq!(cluster.data_plane.replica_count(), 2, "killed at request {step}");
        assert_eq!(cluster.pools().len(), 3, "killed at request {step}");
        second.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn random_volume_operations_converge_despite_repeated_operator_kills() {
    for seed in 1..=seed_share(4) {
        let mut rng = Rng::new(seed);
        let mut cluster = Cluster::new(seed, 4);
        cluster.claim("cstor-pool", 4);
        let mut operator = cluster.start();
        let mut volumes: Vec<String> = Vec::new();
        for round in 0..50 {
            match rng.below(6) {
                0 | 1 => {
                    let name = format!("pvc-{seed}-{round}");
                    cluster.volume(&name, 1 + i32::try_from(rng.below(3)).unwrap());
                    volumes.push(name);
                }
                2 if !volumes.is_empty() => {
                    let name = volumes.swap_remove(usize::try_from(rng.below(volumes.len() as u64)).unwrap());
                    cluster.sim.delete::<CStorVolume>(NAMESPACE, &name);
                }
                3 if !volumes.is_empty() => {
                    let name = &volumes[usize::try_from(rng.below(volumes.len() as u64)).unwrap()];
                    let wanted = 1 + i32::try_from(rng.below(3)).unwrap();
                    cluster.sim.edit::<CStorVolume>(NAMESPACE, name, |v| v.spec.replication_factor = wanted).unwrap();
                }
                4 => {
                    let pools = cluster.pools();
                    for pool in &pools {
                        cluster.data_plane.restart(pool.metadata.name.as_deref().unwrap());
                    }
                    if let Some(pool) = pools.get(usize::try_from(rng.below(4)).unwrap()) {
                        cluster.data_plane.stop(pool.metadata.name.as_deref().unwrap());
                    }
                }
                _ => {}
            }
            let applied = rng.below(2) == 0;
            let fault = Fault::nth(1 + rng.below(25)).writes().from(&format!("operator-{}", round + 1)).freeze();
            cluster.sim.fault(if applied { fault.applied() } else { fault });
            operator.connection.frozen(Duration::from_secs(20 + rng.below(80))).await;
            operator.kill().await;
            cluster.sim.clear_faults();
            operator = cluster.start();
        }
        for pool in cluster.pools() {
            cluster.data_plane.restart(pool.metadata.name.as_deref().unwrap());
        }
        let all_healthy = |c: &Cluster| volumes.iter().all(|name| c.phase(name) == "Healthy");
        cluster.until("all volumes are healthy", all_healthy).await;
        for name in &volumes {
            cluster.sim.delete::<CStorVolume>(NAMESPACE, name);
        }
        cluster.until("all volumes are gone", |c| c.sim.list::<CStorVolume>().is_empty()).await;
        cluster.until("all blocks are free", |c| c.data_plane.replica_count() == 0).await;
        cluster.sim.collect();
        cluster.assert_no_volume_remains();
        assert_eq!(cluster.data_plane.violations(), Vec::<String>::new(), "seed {seed}");
        cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
        cluster.until("the pools are gone", |c| c.pools().is_empty()).await;
        operator.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn volumes_converge_despite_api_errors_and_lost_watch_events() {
    for seed in 9..9 + seed_share(6) {
        let mut cluster = Cluster::new(seed, 4);
        cluster.sim.fault(Fault::random(10).status(409).from("operator-1"));
        cluster.sim.fault(Fault::random(5).status(500).applied().from("operator-1"));
        cluster.sim.fault(Fault::random(5).status(429).from("operator-1"));
        cluster.sim.fault(Fault::random(5).disconnect().applied().from("operator-1"));
        let operator = cluster.start();
        cluster.claim("cstor-pool", 4);
        for number in 0..5 {
            cluster.volume(&format!("pvc-{number}"), 3);
        }
        for _ in 0..30 {
            tokio::time::sleep(Duration::from_secs(7)).await;
            cluster.sim.close_watches();
            cluster.sim.lose_events(2);
        }
        cluster.sim.clear_faults();
        cluster.sim.lose_events(0);
        // Only a relist recovers lost watch events. A real API server forces one periodically.
        cluster.sim.expire_watches();
        cluster.until_pools(4).await;
        let all = |c: &Cluster| (0..5).all(|n| c.phase(&format!("pvc-{n}")) == "Healthy");
        cluster.until("all volumes are healthy", all).await;
        assert_eq!(cluster.data_plane.replica_count(), 15, "seed {seed}");
        assert_eq!(cluster.data_plane.violations(), Vec::<String>::new(), "seed {seed}");
        operator.stop().await;
    }
}
