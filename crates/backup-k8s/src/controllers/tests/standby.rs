//! VolumeStandbys. The tests play the follower by setting what the pools report.

use ballast_api::SnapshotId;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::standby::{DRILL, DRILL_SNAPSHOT, STANDBY, VolumeStandby, VolumeStandbySpec};
use ballast_standby::{Held, Promoted, Status, rfc3339};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Secret};
use k8s_openapi::api::storage::v1::StorageClass;

use super::*;
use crate::controllers::error::Error;
use crate::controllers::standby_pools::StandbyPools;
use crate::job::{Action, Order, Replicas};
use crate::services::Stored;

const NAME: &str = "site";
const NEWEST: u64 = 9000;
/// The follower takes one more step before it stops.
const LAST: u64 = 9500;

#[derive(Default)]
pub(super) struct Pools {
    status: Status,
    hold: Option<SnapshotId>,
    receipt: Option<u64>,
    promotion_hangs: bool,
}

#[tonic::async_trait]
impl StandbyPools for World {
    async fn status(&self, _: &[Replicas]) -> Result<Status, Error> {
        Ok(self.data().standby.status.clone())
    }

    async fn catch_up(&self, _: &[Replicas]) -> Result<bool, Error> {
        Ok(true)
    }

    async fn hold(&self, group: &[Replicas]) -> Result<Held, Error> {
        let (mut held, snapshot) = (Held::default(), SnapshotId::random());
        self.data().standby.hold = Some(snapshot);
        held.instant_ms = NEWEST;
        held.snapshots = vec![snapshot; group.len()];
        Ok(held)
    }

    async fn release(&self, _: &[Replicas]) -> Result<(), Error> {
        self.data().standby.hold = None;
        Ok(())
    }

    async fn promoted(&self, group: &[Replicas]) -> Result<Option<Promoted>, Error> {
        let orders = orders(self);
        let mut data = self.data();
        let pools = &mut data.standby;
        if let [Action::Promote { until_ms, .. }] = orders.as_slice()
            && pools.status.newest_ms.is_some()
            && !pools.promotion_hangs
        {
            *pools = Pools { receipt: Some(until_ms.unwrap_or(LAST)), ..Pools::default() };
        }
        let Some(instant_ms) = pools.receipt else { return Ok(None) };
        let mut promoted = Promoted::default();
        promoted.instant_ms = instant_ms;
        promoted.is_blank = vec![false; group.len()];
        Ok(Some(promoted))
    }

    async fn forget_promotion(&self, _: &[Replicas]) -> Result<(), Error> {
        self.data().standby.receipt = None;
        Ok(())
    }
}

fn orders(world: &World) -> Vec<Action> {
    let order = |worker: &Deployment| {
        let argument = json!(worker)["spec"]["template"]["spec"]["containers"][0]["args"][4].take();
        serde_json::from_str::<Order>(argument.as_str().unwrap()).unwrap().action
    };
    world.sim.list::<Deployment>().iter().map(order).collect()
}

fn follows(world: &World, limit: Option<u64>) -> bool {
    matches!(orders(world).as_slice(), [Action::Follow { until_ms, .. }] if *until_ms == limit)
}

fn status_of(world: &World) -> Value {
    World::status::<VolumeStandby>(world, SHOP, NAME)
}

fn edit(world: &World, change: impl FnOnce(&mut VolumeStandbySpec)) {
    world.sim.edit(SHOP, NAME, |standby: &mut VolumeStandby| change(&mut standby.spec)).unwrap();
}

fn pvc(world: &World, name: &str) -> Option<PersistentVolumeClaim> {
    world.sim.get(SHOP, name)
}

/// Also stores backups of one instant.
fn request(world: &World, name: &str, source_namespace: &str, claims: &[&str]) {
    for claim in claims {
        let labels = json!({"namespace": source_namespace, "pvc": claim, "storageClass": "fast"});
        let stored = Stored { size: 1 << 30, uploaded: 7, labels: serde_json::from_value(labels).unwrap() };
        world.data().bucket.insert(format!("k8s.{source_namespace}.{claim}.19700101-000000.0"), stored);
    }
    let claims: Vec<_> = claims.iter().map(|name| json!({"name": name, "sourceNamespace": source_namespace})).collect();
    world.add::<VolumeStandby>(SHOP, name, json!({"spec": {"location": "s3", "claims": claims}}));
}

async fn reach(world: &World, phase: &str) {
    world.until(phase, || status_of(world)["phase"] == phase).await;
}

async fn follow(world: &World, claims: &[&str]) {
    request(world, NAME, SHOP, claims);
    world.until("the follower runs", || follows(world, None)).await;
    world.data().standby.status.newest_ms = Some(NEWEST);
    reach(world, "Following").await;
}

#[tokio::test(start_paused = true)]
async fn a_promotion_without_the_location_survives_a_kill_before_and_after_every_write() {
    for point in 2.. {
        let (world, _tasks) = World::start();
        let kill = Fault::nth(point / 2).writes().freeze();
        world.sim.fault(if point % 2 == 0 { kill } else { kill.applied() });
        follow(&world, &["data", "log"]).await;
        assert!(world.sim.delete::<VolumeBackupLocation>(OWN, "s3") && world.sim.delete::<Secret>(OWN, "keys"));
        edit(&world, |spec| spec.promote = true);
        reach(&world, "Promoted").await;

        assert_eq!(status_of(&world)["instant"], rfc3339(LAST));
        assert!(status_of(&world)["lagSeconds"].is_null() && orders(&world).is_empty());
        assert_eq!(world.data().standby.receipt, None);
        for name in ["data", "log"] {
            assert_eq!(json!(world.volume_of(name).annotations()), json!({"openebs.io/content": "used"}));
            assert!(!pvc(&world, name).unwrap().annotations().contains_key(RESTORING));
        }
        if world.sim.faults_injected() == 0 {
            assert!(point > 30, "only {point} kill points");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn another_namespace_is_read_only_while_it_is_shared() {
    let (world, _tasks) = World::start();
    request(&world, NAME, "blog", &["data"]);
    world.until("it is refused", || says(&status_of(&world), "sharedRestores")).await;
    assert_eq!(world.data().catalog_reads, 0);
    let rule = serde_json::from_value(json!({"from": "blog", "to": SHOP})).unwrap();
    world.sim.edit(OWN, "s3", |location: &mut VolumeBackupLocation| location.spec.shared_restores.push(rule)).unwrap();
    world.until("the follower runs", || follows(&world, None)).await;
    world.sim.edit(OWN, "s3", |location: &mut VolumeBackupLocation| location.spec.shared_restores.clear()).unwrap();
    world.until("the follower stops", || orders(&world).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn existing_claims_and_objects_from_velero_start_nothing() {
    let (world, _tasks) = World::start();
    let metadata = json!({"labels": {STANDBY: NAME}, "annotations": {RESTORING: "earlier"}});
    world.add::<PersistentVolumeClaim>(SHOP, "lookalike", json!({"metadata": metadata, "spec": {}}));
    sleep(Duration::from_secs(2)).await;
    request(&world, NAME, SHOP, &["data", "lookalike"]);
    request(&world, "returning", SHOP, &["db"]);
    let spec = json!({"location": "s3", "claims": [{"name": "data"}], "promote": true});
    let restored = json!({"metadata": {"labels": {"velero.io/restore-name": "r"}}, "spec": spec});
    world.add::<VolumeStandby>(SHOP, "restored", restored);
    for (name, text) in [(NAME, "already exists"), ("returning", "already exists"), ("restored", "Velero")] {
        world.until(name, || says(&World::status::<VolumeStandby>(&world, SHOP, name), text)).await;
    }
    assert!(pvc(&world, "data").is_none() && orders(&world).is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_empty_standby_keeps_following_instead_of_being_promoted() {
    let (world, _tasks) = World::start();
    request(&world, NAME, SHOP, &["data"]);
    edit(&world, |spec| spec.promote = true);
    sleep(MINUTE).await;
    assert!(says(&status_of(&world), "whole backup") && follows(&world, None));
    assert!(world.volume_of("data").annotations().contains_key(RESTORING));
}

#[tokio::test(start_paused = true)]
async fn a_promotion_waits_for_a_valid_time_and_then_keeps_it() {
    let (world, _tasks) = World::start();
    follow(&world, &["data"]).await;
    for time in [(world.sim.now() + MINUTE / 2).to_string(), String::from("yesterday")] {
        edit(&world, |spec| spec.time = Some(time));
        edit(&world, |spec| spec.promote = true);
        sleep(MINUTE).await;
        assert!(status_of(&world)["reason"] == "InvalidTime" && follows(&world, None));
    }
    edit(&world, |spec| spec.time = Some(rfc3339(5000)));
    reach(&world, "Rewinding").await;
    assert!(follows(&world, Some(5000)));
    world.data().standby.status.until_ms = Some(5000);
    world.data().standby.status.rewound_ms = Some(5000);
    world.data().standby.promotion_hangs = true;
    reach(&world, "Promoting").await;

    assert!(world.sim.delete::<VolumeStandby>(SHOP, NAME));
    request(&world, NAME, SHOP, &["data"]);
    reach(&world, "Promoting").await;
    world.data().standby.promotion_hangs = false;
    reach(&world, "Promoted").await;
    assert_eq!(status_of(&world)["instant"], rfc3339(5000));
}

#[tokio::test(start_paused = true)]
async fn a_recreated_standby_promotes_what_is_left_of_its_group() {
    let (world, _tasks) = World::start();
    follow(&world, &["data", "log"]).await;
    let pinned = status_of(&world)["claims"][1].clone();
    assert!(world.sim.delete::<PersistentVolumeClaim>(SHOP, "data"));
    world.until("the loss shows", || status_of(&world)["reason"] == "ClaimLost").await;
    assert!(world.sim.delete::<VolumeStandby>(SHOP, NAME) && world.sim.delete::<VolumeBackupLocation>(OWN, "s3"));
    request(&world, NAME, SHOP, &["data", "log"]);
    edit(&world, |spec| spec.promote = true);
    reach(&world, "Promoted").await;
    assert_eq!(status_of(&world)["claims"][1], pinned);
    assert!(says(&status_of(&world), "without PVC data"));
    assert!(!world.volume_of("log").annotations().contains_key(RESTORING));
}

#[tokio::test(start_paused = true)]
async fn a_recreated_standby_waits_until_its_adopted_claims_are_bound() {
    let (world, _tasks) = World::start();
    follow(&world, &["data", "log"]).await;
    let claims = status_of(&world)["claims"].clone();
    let set_phase = |phase: &str| {
        let edit = |claim: &mut PersistentVolumeClaim| claim.status.as_mut().unwrap().phase = Some(phase.to_owned());
        world.sim.edit(SHOP, "log", edit).unwrap();
    };
    assert!(world.sim.delete::<VolumeStandby>(SHOP, NAME));
    set_phase("Pending");
    request(&world, NAME, SHOP, &["data", "log"]);
    world.until("it waits", || says(&status_of(&world), "PVC log is not bound yet")).await;
    set_phase("Bound");
    reach(&world, "Following").await;
    assert_eq!(status_of(&world)["claims"], claims);
}

#[tokio::test(start_paused = true)]
async fn a_standby_writes_little_and_grows_once_its_class_allows_it() {
    let (world, _tasks) = World::start();
    follow(&world, &["data"]).await;
    let writes = || world.sim.log().iter().filter(|entry| entry.status && entry.name.as_deref() == Some(NAME)).count();
    let before = writes();
    sleep(3 * MINUTE).await;
    assert!((1..=3).contains(&(writes() - before)));

    world.data().standby.status.needed_bytes = vec![Some(2 << 30)];
    world.until("it explains", || says(&status_of(&world), "allowVolumeExpansion")).await;
    world.sim.edit("", "fast", |class: &mut StorageClass| class.allow_volume_expansion = Some(true)).unwrap();
    world.until("it grows", || world.volume_of("data").spec.capacity == "2Gi").await;
    assert_eq!(json!(pvc(&world, "data"))["spec"]["resources"]["requests"]["storage"], "2Gi");
}

#[tokio::test(start_paused = true)]
async fn a_drill_holds_its_snapshot_until_it_completes_times_out_or_is_overridden() {
    let (world, _tasks) = World::start();
    world.data().needs_node = true;
    world.add::<Node>("", "worker", json!({}));
    let wait = |class: &mut StorageClass| class.volume_binding_mode = Some("WaitForFirstConsumer".into());
    world.sim.edit("", "fast", wait).unwrap();
    follow(&world, &["data"]).await;
    let annotated = || world.volume_of("data").annotations().get(DRILL_SNAPSHOT).cloned();
    for (name, outcome) in [("done", "Completed"), ("late", "Failed"), ("overridden", "Failed")] {
        edit(&world, |spec| spec.drill = Some(name.into()));
        sleep(MINUTE / 4).await;
        let clone = json!(pvc(&world, &format!("data-{name}")));
        assert_eq!(clone["metadata"]["labels"], json!({DRILL: name}));
        assert_eq!(clone["spec"]["dataSource"]["name"], "data");
        assert_eq!(annotated(), Some(world.data().standby.hold.unwrap().to_string()));
        assert!(follows(&world, None));
        let form = |volume: &mut CStorVolume| volume.status.as_mut().unwrap().formed = true;
        match name {
            "done" => assert!(world.sim.edit(OWN, "pvc-data-done", form).unwrap()),
            "late" => sleep(9 * MINUTE).await,
            _ => edit(&world, |spec| spec.promote = true),
        }
        world.until(name, || status_of(&world)["drill"]["phase"] == outcome && annotated().is_none()).await;
        assert_eq!(world.data().standby.hold, None);
    }
    reach(&world, "Promoted").await;
}

#[tokio::test(start_paused = true)]
async fn a_source_volume_is_not_chosen_while_a_newer_manifest_is_damaged() {
    let (world, _tasks) = World::start();
    world.data().unreadable = vec!["k8s.shop.data.19700102-000000.0"];
    request(&world, NAME, SHOP, &["data"]);
    world.until("it is refused", || says(&status_of(&world), "is damaged")).await;
    assert!(pvc(&world, "data").is_none());
    world.data().unreadable = vec!["k8s.shop.data.19690101-000000.0", "k8s.shop.data.other.19700102-000000.0"];
    world.until("the follower runs", || follows(&world, None)).await;
}

#[tokio::test(start_paused = true)]
async fn new_standbys_on_a_dead_bucket_do_not_delay_a_promotion() {
    let (world, _tasks) = World::start();
    follow(&world, &["data"]).await;
    world.data().catalog_hangs = true;
    for index in 0..10 {
        request(&world, &format!("new-{index}"), SHOP, &["log"]);
    }
    sleep(Duration::from_secs(2)).await;
    edit(&world, |spec| spec.promote = true);
    sleep(MINUTE / 4).await;
    assert_eq!(status_of(&world)["phase"], "Promoted");
}
