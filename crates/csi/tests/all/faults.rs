//! The provisioner under crashes, stale caches, lost responses and many concurrent claims.

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_apisim::{Fault, Verb};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, MINUTE, SECOND, bound, empty, normalized_objects, orphan, start};

/// Creates the claim `a`, with the reclaim policy Retain if `retain` is set.
fn claim(cluster: &Cluster, retain: bool) -> String {
    cluster.add_class("retain", |class| class["reclaimPolicy"] = json!("Retain"));
    let class = if retain { "retain" } else { "openebs-sparse-sc" };
    cluster.add_claim("a", |claim| claim["spec"]["storageClassName"] = json!(class))
}

/// For each n, kills the first process at its nth request and lets a second process finish.
async fn killed_at_each_request(retain: bool) {
    let mut results: Vec<(Vec<Value>, bool)> = Vec::new();
    for step in 1.. {
        let cluster = Cluster::new(1);
        let sim = &cluster.sim;
        let name = claim(&cluster, retain);
        sim.fault(Fault::nth(step).from("first").freeze());
        let first = start(sim, "first");
        // Provisioning, by the first or the second process.
        let mut second = None;
        if !sim.until(30 * SECOND, |sim| bound(sim, "a")).await {
            assert!(first.connection.is_frozen(), "stuck without a fault at {step}");
            first.kill();
            second = Some(start(sim, "second"));
            assert!(cluster.until_bound("a").await, "killed at {step}");
        }
        sleep(5 * SECOND).await;
        let objects = normalized_objects(sim);
        assert_eq!((sim.list::<PersistentVolume>().len(), sim.list::<CStorVolume>().len()), (1, 1), "killed at {step}");
        // Deletion.
        sim.delete::<PersistentVolumeClaim>("app", "a");
        let is_done = |sim: &ballast_apisim::ApiSim| {
            if retain { sim.list::<PersistentVolumeClaim>().is_empty() } else { empty(sim) }
        };
        if !sim.until(30 * SECOND, is_done).await {
            assert!(first.connection.is_frozen(), "stuck without a fault at {step}");
            first.kill();
            second = Some(start(sim, "second"));
            assert!(sim.until(20 * MINUTE, is_done).await, "killed at {step}");
        }
        sleep(5 * MINUTE).await;
        if retain {
            assert!(cluster.volume(&name).unwrap().metadata.deletion_timestamp.is_none(), "killed at {step}");
        }
        let crashed = first.connection.is_frozen();
        drop(second);
        results.push((objects, crashed));
        if !crashed {
            break;
        }
    }
    let (expected, _) = results.last().unwrap();
    let crashes = results.len() - 1;
    for (step, (objects, _)) in results.iter().enumerate() {
        assert_eq!(objects, expected, "killed at {}", step + 1);
    }
    assert!(crashes > 20, "{crashes}");
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_provisioned_and_deleted_despite_a_crash_at_any_request() {
    killed_at_each_request(false).await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_provisioned_and_retained_despite_a_crash_at_any_request() {
    killed_at_each_request(true).await;
}

/// Fails each request in turn, before or after it takes effect.
#[tokio::test(start_paused = true)]
async fn a_volume_is_provisioned_and_deleted_despite_any_one_failed_request() {
    let outcomes: [fn(Fault) -> Fault; 5] = [
        |fault| fault.disconnect().applied(),
        |fault| fault.disconnect(),
        |fault| fault.status(409),
        |fault| fault.status(500).applied(),
        |fault| fault.status(429),
    ];
    for outcome in outcomes {
        for step in 1.. {
            let cluster = Cluster::new(1);
            let sim = &cluster.sim;
            claim(&cluster, false);
            sim.fault(outcome(Fault::nth(step).from("p")));
            let _process = start(sim, "p");
            assert!(cluster.until_bound("a").await, "request {step}");
            sim.delete::<PersistentVolumeClaim>("app", "a");
            assert!(cluster.until_empty().await, "request {step}");
            if sim.faults_injected() == 0 {
                assert!(step > 20);
                break;
            }
        }
    }
}

/// Combines all kinds of faults while claims are created and deleted.
#[tokio::test(start_paused = true)]
async fn provisioning_converges_under_random_faults_and_restarts() {
    for seed in 0..25 {
        let cluster = Cluster::new(seed);
        let sim = &cluster.sim;
        sim.fault(Fault::random(10).from("p").disconnect().applied());
        sim.fault(Fault::random(10).from("p").status(500));
        sim.fault(Fault::random(5).from("p").writes().status(409));
        sim.fault(Fault::random(10).from("p").delay(3 * SECOND));
        sim.delay_watches(Duration::from_millis(700 * (seed % 3)));
        let mut process = start(sim, "p");
        for number in 0..8 {
            cluster.add_claim(&format!("c{number}"), |_| {});
            sleep(2 * SECOND).await;
            match number % 4 {
                0 => sim.close_watches(),
                1 => sim.expire_watches(),
                2 => {
                    process.kill();
                    process = start(sim, "p");
                }
                _ => {
                    // Some claims are deleted before they are provisioned.
                    sim.delete::<PersistentVolumeClaim>("app", &format!("c{}", number - 3));
                    sim.delete::<PersistentVolumeClaim>("app", &format!("c{number}"));
                }
            }
        }
        let wanted = ["c1", "c2", "c5", "c6"];
        let all = |sim: &ballast_apisim::ApiSim| {
            wanted.iter().all(|claim| bound(sim, claim))
                && sim.list::<PersistentVolume>().len() == wanted.len()
                && sim.list::<CStorVolume>().len() == wanted.len()
        };
        assert!(sim.until(60 * MINUTE, all).await, "seed {seed}");
        wanted.iter().for_each(|claim| assert!(sim.delete::<PersistentVolumeClaim>("app", claim)));
        assert!(cluster.until_empty().await, "seed {seed}");
    }
}

/// Two provisioners can overlap briefly when the leader changes.
#[tokio::test(start_paused = true)]
async fn two_concurrent_provisioners_create_one_volume_per_claim() {
    let cluster = Cluster::new(1);
    let (_one, _two) = (start(&cluster.sim, "one"), start(&cluster.sim, "two"));
    for number in 0..10 {
        cluster.add_claim(&format!("c{number}"), |_| {});
    }
    for number in 0..10 {
        assert!(cluster.until_bound(&format!("c{number}")).await);
    }
    sleep(MINUTE).await;
    assert_eq!(cluster.sim.list::<PersistentVolume>().len(), 10);
    assert_eq!(cluster.sim.list::<CStorVolume>().len(), 10);
    for number in 0..10 {
        cluster.sim.delete::<PersistentVolumeClaim>("app", &format!("c{number}"));
    }
    assert!(cluster.until_empty().await);
}

/// Each request takes 50 ms, so the time limits are met only with concurrent steps (16 at a time).
#[tokio::test(start_paused = true)]
async fn a_hundred_claims_are_provisioned_concurrently() {
    let cluster = Cluster::new(1);
    let sim = &cluster.sim;
    let _process = start(sim, "p");
    sleep(SECOND).await;
    sim.fault(Fault::every(1).from("p").delay(Duration::from_millis(50)));
    // A refused claim must not block the others.
    cluster.add_claim("stuck", |claim| claim["spec"]["accessModes"] = json!(["ReadWriteMany"]));
    let began = Instant::now();
    for number in 0..100 {
        cluster.add_claim(&format!("c{number}"), |_| {});
    }
    let all = |sim: &ballast_apisim::ApiSim| (0..100).all(|number| bound(sim, &format!("c{number}")));
    assert!(sim.until(10 * MINUTE, all).await);
    let took = began.elapsed();
    assert!(took < 8 * SECOND, "{took:?}");
    let requests = sim.requests("p");
    assert!(requests < 2_000, "{requests}");
    let began = Instant::now();
    for number in 0..100 {
        sim.delete::<PersistentVolumeClaim>("app", &format!("c{number}"));
    }
    assert!(cluster.until_empty().await);
    let took = began.elapsed();
    assert!(took < 10 * SECOND, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_deletions_do_not_block_provisioning() {
    let cluster = Cluster::new(1);
    let sim = &cluster.sim;
    let _process = start(sim, "p");
    let slow: Vec<String> = (0..20).map(|number| cluster.add_claim(&format!("s{number}"), |_| {})).collect();
    for (number, name) in slow.iter().enumerate() {
        assert!(cluster.until_bound(&format!("s{number}")).await);
        let hold = |volume: &mut CStorVolume| volume.finalizers_mut().push("test/held".into());
        sim.edit("openebs", name, hold).unwrap();
        sim.delete::<PersistentVolumeClaim>("app", &format!("s{number}"));
    }
    sleep(SECOND).await;
    cluster.add_claim("quick", |_| {});
    assert!(sim.until(2 * SECOND, |sim| bound(sim, "quick")).await);
    for name in &slow {
        assert!(cluster.persistent_volume(name).is_some());
        sim.edit("openebs", name, |volume: &mut CStorVolume| volume.finalizers_mut().clear()).unwrap();
    }
    assert!(sim.until(MINUTE, |sim| sim.list::<PersistentVolume>().len() == 1).await);
}

/// The cache still shows the policy Delete after an administrator has changed it to Retain.
#[tokio::test(start_paused = true)]
async fn a_stale_cached_policy_does_not_delete_a_retained_volume() {
    let cluster = Cluster::new(1);
    let sim = &cluster.sim;
    let _process = start(sim, "p");
    let name = cluster.add_claim("a", |_| {});
    assert!(cluster.until_bound("a").await);
    sleep(SECOND).await;
    sim.delay_watches(5 * SECOND);
    sim.delete::<PersistentVolumeClaim>("app", "a");
    let released = |sim: &ballast_apisim::ApiSim| {
        let volume: PersistentVolume = sim.get("", &name).unwrap();
        volume.status.unwrap().phase.as_deref() == Some("Released")
    };
    assert!(sim.until(MINUTE, released).await);
    sleep(SECOND).await;
    let retain = |volume: &mut PersistentVolume| {
        volume.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some("Retain".into());
    };
    sim.edit("", &name, retain).unwrap();
    sleep(10 * MINUTE).await;
    assert!(cluster.volume(&name).unwrap().metadata.deletion_timestamp.is_none());
}

/// The watch misses a claim, so its volume appears to be orphaned.
#[tokio::test(start_paused = true)]
async fn a_claim_missing_from_the_cache_keeps_its_volume() {
    let cluster = Cluster::new(1);
    let sim = &cluster.sim;
    let _process = start(sim, "p");
    sleep(SECOND).await;
    sim.lose_events(1);
    let name = cluster.add_claim("a", |claim| claim["spec"]["storageClassName"] = json!(""));
    sleep(SECOND).await;
    let of_a =
        |volume: &mut Value| volume["metadata"]["annotations"]["openebs.io/persistent-volume-claim"] = json!("a");
    sim.insert(&orphan(&name, of_a)).unwrap();
    sleep(10 * MINUTE).await;
    assert!(cluster.volume(&name).unwrap().metadata.deletion_timestamp.is_none());
    sim.delete::<PersistentVolumeClaim>("app", "a");
    assert!(cluster.until_empty().await);
}

#[tokio::test(start_paused = true)]
async fn a_relist_recovers_from_lost_watch_events() {
    let cluster = Cluster::new(1);
    let sim = &cluster.sim;
    let _process = start(sim, "p");
    sleep(SECOND).await;
    for lost in 1..12 {
        let claim = format!("c{lost}");
        sim.lose_events(lost);
        cluster.add_claim(&claim, |_| {});
        sleep(2 * MINUTE).await;
        sim.lose_events(0);
        sim.expire_watches();
        assert!(cluster.until_bound(&claim).await, "{lost} lost");
        sim.lose_events(lost);
        sim.delete::<PersistentVolumeClaim>("app", &claim);
        sleep(2 * MINUTE).await;
        sim.lose_events(0);
        sim.expire_watches();
        assert!(cluster.until_empty().await, "{lost} lost");
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_permission_is_reported_on_the_claim() {
    let cluster = Cluster::new(1);
    cluster.sim.fault(Fault::first(5).on(Verb::Create).kind("cstorvolumes").status(403));
    let _process = start(&cluster.sim, "p");
    cluster.add_claim("a", |_| {});
    assert!(cluster.until_warned("check its role").await);
    assert!(cluster.until_bound("a").await);
    let warnings = cluster.sim.list::<Event>().into_iter().filter(|event| event.type_.as_deref() == Some("Warning"));
    assert_eq!(warnings.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_provisioner_stops_before_or_after_its_caches_are_ready() {
    let cluster = Cluster::new(1);
    let process = start(&cluster.sim, "p");
    process.connection.cut();
    sleep(MINUTE).await;
    process.stop().await;
    let process = start(&cluster.sim, "q");
    cluster.add_claim("a", |_| {});
    assert!(cluster.until_bound("a").await);
    process.stop().await;
}
