//! Volumes that are kept for an undelete.

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::SNAPSHOTS_ONLY;
use ballast_api::k8s::undelete::{KEPT, UNDELETING};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt as _;
use serde_json::json;
use tokio::time::sleep;

use crate::support::{Cluster, NAMESPACE};

const SNAPSHOT: (&str, &str) = ("openebs.io/snapshots", r#"{"s":{}}"#);

async fn keep(cluster: &Cluster, name: &str, (deleted_s, keep_s): (u64, u64), more: &[(&str, &str)]) {
    let record = json!({ "deletedS": deleted_s, "keepS": keep_s }).to_string();
    let mut annotations = vec![(SNAPSHOTS_ONLY, "true"), (KEPT, record.as_str())];
    annotations.extend_from_slice(more);
    cluster.annotated_volume(name, 1, &annotations);
    cluster.until("the volume is healthy", |c| c.phase(name) == "Healthy").await;
}

/// `None` if the volume is deleted.
fn is_kept(cluster: &Cluster, name: &str) -> Option<bool> {
    let volume = cluster.sim.get::<CStorVolume>(NAMESPACE, name)?;
    volume.metadata.deletion_timestamp.is_none().then(|| volume.annotations().contains_key(KEPT))
}

#[tokio::test(start_paused = true)]
async fn expiry_spares_snapshots_and_loses_against_an_undelete_that_it_has_not_seen() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    keep(&cluster, "plain", (0, 60), &[]).await;
    keep(&cluster, "snapshot", (0, 60), &[SNAPSHOT]).await;
    keep(&cluster, "wanted", (0, 60), &[]).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.message("plain").split("; ").nth(1), Some("kept until 1970-01-01T00:01:00Z"));

    cluster.sim.hold_watches(true);
    let mark = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(UNDELETING.into(), "shop/db".into());
    cluster.sim.edit(NAMESPACE, "wanted", mark).unwrap();
    sleep(Duration::from_secs(70)).await;
    cluster.sim.hold_watches(false);
    sleep(Duration::from_secs(15)).await;
    assert_eq!(["plain", "snapshot", "wanted"].map(|name| is_kept(&cluster, name)), [None, Some(false), Some(true)]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_the_oldest_volume_that_frees_space_yields_to_a_full_pool() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    keep(&cluster, "snapshot", (1, 86_400), &[SNAPSHOT]).await;
    for (name, deleted_s) in [("empty", 2), ("old", 3), ("new", 4)] {
        keep(&cluster, name, (deleted_s, 86_400), &[]).await;
    }
    for name in ["snapshot", "old", "new"] {
        cluster.data_plane.fill(name, 1 << 20);
    }
    let pool = cluster.pools()[0].name_any();
    cluster.data_plane.set_read_only(&pool, true);
    cluster.until("a volume has yielded", |c| is_kept(c, "old").is_none()).await;
    cluster.data_plane.set_read_only(&pool, false);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(["snapshot", "empty", "new"].map(|name| is_kept(&cluster, name)), [Some(true); 3]);
    assert!(cluster.sim.list::<Event>().iter().any(|event| event.reason.as_deref() == Some("KeptVolumeYielded")));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_pool_costs_a_kept_volume_only_its_replica_there() {
    let mut cluster = Cluster::new(1, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    let record = json!({ "deletedS": 1, "keepS": 86_400 }).to_string();
    cluster.annotated_volume("old", 3, &[(SNAPSHOTS_ONLY, "true"), (KEPT, &record)]);
    cluster.until("the volume is healthy", |c| c.phase("old") == "Healthy").await;
    cluster.data_plane.fill("old", 1 << 20);
    cluster.data_plane.set_read_only(&cluster.pool_on("node1"), true);
    sleep(Duration::from_secs(120)).await;
    assert_eq!((is_kept(&cluster, "old"), &*cluster.nodes_of("old")), (Some(true), "node2 node3"));
    assert_eq!(cluster.data_plane.replica_count(), 2);

    cluster.data_plane.set_read_only(&cluster.pool_on("node1"), false);
    let undelete =
        |volume: &mut CStorVolume| volume.annotations_mut().retain(|key, _| ![KEPT, SNAPSHOTS_ONLY].contains(&&**key));
    cluster.sim.edit(NAMESPACE, "old", undelete).unwrap();
    cluster.until("it has three replicas again", |c| c.data_plane.voters("old").len() == 3).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bound_volume_that_is_marked_as_kept_neither_expires_nor_is_healthy() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.bind("old", "Delete");
    cluster.annotated_volume("old", 1, &[(SNAPSHOTS_ONLY, "true"), (KEPT, r#"{"keepS": 60}"#)]);
    sleep(Duration::from_secs(120)).await;
    assert_eq!((is_kept(&cluster, "old"), &*cluster.phase("old")), (Some(true), "Offline"));
    operator.stop().await;
}
