//! A salvage needs a lost majority, and a confirmation of its own report.

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::{Record as _, SALVAGE_CONFIRM, SALVAGE_FROM, Salvage};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE, Operator};

const VOLUME: &str = "pvc-1";

/// A healthy volume with a replica in each of `count` pools, and the names of the pools.
async fn cluster(count: u8) -> (Cluster, Operator, Vec<String>) {
    let mut cluster = Cluster::new(1, count.into());
    let operator = cluster.start();
    cluster.claim("cstor-pool", count.into());
    cluster.until_pools(count.into()).await;
    cluster.volume(VOLUME, count.into());
    cluster.until("the volume is healthy", |c| c.phase(VOLUME) == "Healthy").await;
    let pools = cluster.pools().iter().map(|pool| pool.name_any()).collect();
    (cluster, operator, pools)
}

async fn settle() {
    tokio::time::sleep(Duration::from_secs(45)).await;
}

async fn stop(cluster: &Cluster, pools: &[String]) {
    pools.iter().for_each(|pool| cluster.data_plane.stop(pool));
    settle().await;
    assert_eq!(cluster.phase(VOLUME), "Offline");
}

/// Sets or removes annotations in one change, and lets the operator react.
async fn annotate(cluster: &Cluster, changes: &[(&str, Option<&str>)]) {
    let edit = |volume: &mut CStorVolume| {
        for &(key, value) in changes {
            match value {
                Some(value) => volume.annotations_mut().insert(key.to_owned(), value.to_owned()),
                None => volume.annotations_mut().remove(key),
            };
        }
    };
    cluster.sim.edit(NAMESPACE, VOLUME, edit).unwrap();
    settle().await;
}

async fn request(cluster: &Cluster, pool: &str) {
    annotate(cluster, &[(SALVAGE_FROM, Some(pool))]).await;
}

async fn confirm(cluster: &Cluster) {
    annotate(cluster, &[(SALVAGE_CONFIRM, Some("true"))]).await;
}

fn is_decided(cluster: &Cluster) -> bool {
    Salvage::read(&cluster.sim.get::<CStorVolume>(NAMESPACE, VOLUME).unwrap()).unwrap().is_some()
}

fn was_refused(cluster: &Cluster, text: &str) -> bool {
    let mut refusals = cluster.sim.list::<Event>();
    refusals.retain(|event| event.reason.as_deref() == Some("SalvageRefused"));
    refusals.iter().any(|event| event.note.as_ref().is_some_and(|note| note.contains(text)))
}

/// Asserts that the operator has only reported so far, and that it accepts a confirmation now.
async fn assert_awaits_confirmation(cluster: &Cluster) {
    assert!(!is_decided(cluster), "the salvage has started");
    assert!(cluster.message(VOLUME).contains("To proceed"), "{}", cluster.message(VOLUME));
    confirm(cluster).await;
    assert!(is_decided(cluster), "{}", cluster.message(VOLUME));
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_from_an_earlier_outage_does_not_count() {
    let (cluster, operator, pools) = cluster(3).await;
    request(&cluster, &pools[0]).await;
    assert!(was_refused(&cluster, "has a quorum"));
    confirm(&cluster).await;
    stop(&cluster, &pools[1..]).await;
    request(&cluster, &pools[0]).await;
    assert_awaits_confirmation(&cluster).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_that_arrives_with_its_request_does_not_count() {
    let (cluster, operator, pools) = cluster(3).await;
    stop(&cluster, &pools[1..]).await;
    annotate(&cluster, &[(SALVAGE_FROM, Some(&pools[0])), (SALVAGE_CONFIRM, Some("true"))]).await;
    assert!(was_refused(&cluster, "older than the report"));
    assert_awaits_confirmation(&cluster).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_report_of_a_withdrawn_request_cannot_be_confirmed() {
    let (cluster, operator, pools) = cluster(3).await;
    stop(&cluster, &pools[1..]).await;
    request(&cluster, &pools[0]).await;
    annotate(&cluster, &[(SALVAGE_FROM, None)]).await;
    annotate(&cluster, &[(SALVAGE_FROM, Some(&pools[0])), (SALVAGE_CONFIRM, Some("true"))]).await;
    assert_awaits_confirmation(&cluster).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_does_not_carry_over_to_another_pool() {
    let (cluster, operator, pools) = cluster(5).await;
    stop(&cluster, &pools[2..]).await;
    request(&cluster, &pools[0]).await;
    annotate(&cluster, &[(SALVAGE_FROM, Some(&pools[1])), (SALVAGE_CONFIRM, Some("true"))]).await;
    assert_awaits_confirmation(&cluster).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_confirmation_lapses_when_another_replica_returns() {
    let (cluster, operator, pools) = cluster(5).await;
    stop(&cluster, &pools[1..]).await;
    cluster.data_plane.log_in("iqn.2027-01.test:node1");
    request(&cluster, &pools[0]).await;
    confirm(&cluster).await;
    assert!(cluster.message(VOLUME).contains("still logged in"), "{}", cluster.message(VOLUME));
    cluster.data_plane.restart(&pools[1]);
    cluster.until("the new report awaits a confirmation", |c| c.message(VOLUME).contains("To proceed")).await;
    assert!(!is_decided(&cluster));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_running_majority_without_a_leader_is_not_salvaged() {
    let (cluster, operator, pools) = cluster(3).await;
    cluster.data_plane.separate_pools();
    stop(&cluster, &pools[2..]).await;
    request(&cluster, &pools[0]).await;
    confirm(&cluster).await;
    assert!(!is_decided(&cluster), "the salvage has started");
    assert!(was_refused(&cluster, "check the network"));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_that_has_just_stopped_makes_no_majority() {
    let (cluster, operator, pools) = cluster(3).await;
    cluster.data_plane.separate_pools();
    stop(&cluster, &pools[2..]).await;
    cluster.data_plane.stop(&pools[1]);
    request(&cluster, &pools[0]).await;
    assert_awaits_confirmation(&cluster).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_other_replicas_stay_until_they_are_discarded() {
    let (cluster, operator, pools) = cluster(3).await;
    stop(&cluster, &pools[1..]).await;
    request(&cluster, &pools[0]).await;
    confirm(&cluster).await;
    pools.iter().for_each(|pool| cluster.data_plane.restart(pool));
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!((cluster.data_plane.replica_count(), cluster.data_plane.voters(VOLUME).len()), (3, 1));
    assert!(cluster.message(VOLUME).contains("until you discard it"), "{}", cluster.message(VOLUME));
    let id = cluster.sim.get::<CStorVolume>(NAMESPACE, VOLUME).unwrap().uid().unwrap();
    for pool in &pools[1..] {
        cluster.annotate(pool, &format!("{}{id}", ballast_api::k8s::labels::PENDING_DELETION), Some("true"));
    }
    cluster.until("the volume is rebuilt", |c| c.phase(VOLUME) == "Healthy").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn they_stay_too_if_the_volume_is_an_orphan_and_its_survivor_is_down() {
    let (cluster, operator, pools) = cluster(3).await;
    cluster.bind(VOLUME, "Delete");
    stop(&cluster, &pools[1..]).await;
    request(&cluster, &pools[0]).await;
    confirm(&cluster).await;
    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    settle().await;
    cluster.data_plane.stop(&pools[0]);
    settle().await;
    pools[1..].iter().for_each(|pool| cluster.data_plane.restart(pool));
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(cluster.data_plane.replica_count(), 3);
    operator.stop().await;
}
