//! Locations on a PVC, and with a cloud role.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, from_value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::world::{OWN, SHOP, World};
use crate::controllers::lister::{Cache, JobLister, Log};
use crate::job::Action;
use crate::job::object::NewJob;
use crate::model::Options;
use crate::services::listing::{Entry, Listing};
use crate::services::{Bucket, CallError, Network, Services as _};

const NAME: &str = "k8s.shop.db.20260101-000000.1";

fn add_location(world: &World, name: &str, url: &str) -> VolumeBackupLocation {
    world.add(OWN, name, json!({"spec": {"url": url, "namespaces": [SHOP]}}))
}

fn annotated_log(_: Api<Pod>, pod: Pod) -> Log {
    Box::pin(std::future::ready(Ok(pod.annotations()["log"].clone())))
}

/// A location as a new operator sees it.
fn open(world: &World, location: &VolumeBackupLocation) -> Bucket {
    open_since(world, location, Arc::default(), Timestamp::MIN)
}

fn open_since(world: &World, location: &VolumeBackupLocation, cache: Arc<Mutex<Cache>>, since: Timestamp) -> Bucket {
    world.data().jobs_hang = true;
    let bucket = Bucket::new((&location.spec).into(), Default::default());
    let lister = JobLister {
        client: world.sim.client("lister"),
        options: Options::new(OWN, "ballast:1"),
        location: location.clone(),
        claim: String::from("nfs"),
        identity: bucket.identity(),
        since,
        cache,
        read_log: annotated_log,
    };
    bucket.with_lister(Box::new(lister))
}

/// Completes the next Job with a listing of these backups.
async fn finish_job(world: &World, names: &[&str]) {
    let unfinished = || world.sim.list::<Job>().into_iter().find(|job| json!(job)["status"]["conditions"].is_null());
    world.until("a Job lists the PVC", || unfinished().is_some()).await;
    let job = unfinished().unwrap();
    let mut listing = Listing { has_repository: true, ..Listing::default() };
    for name in names {
        let snapshot = json!({
            "volume_id": "v", "volume_name": "v", "snapshot_id": "s", "snapshot_name": "s", "taken_ms": 1, "size": 4096,
        });
        let backup = json!({
            "name": name, "snapshot": snapshot, "labels": {}, "created_ms": 1, "data_bytes": 0, "uploaded_bytes": 0,
        });
        listing.backups.insert(name.parse().unwrap(), Entry::Described(from_value(backup).unwrap()));
    }
    let mut metadata = json!(job)["spec"]["template"]["metadata"].take();
    metadata["ownerReferences"] =
        json!([{"apiVersion": "batch/v1", "kind": "Job", "name": job.name_any(), "uid": job.uid()}]);
    metadata["annotations"] = json!({"log": listing.encode().unwrap()});
    world.add::<Pod>(OWN, &job.uid().unwrap(), json!({"metadata": metadata, "status": {"phase": "Succeeded"}}));
    let status = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    world.sim.edit(OWN, &job.name_any(), |job: &mut Job| job.status = from_value(status).ok()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_listing_is_cached_but_only_a_new_one_shows_that_a_backup_is_absent() {
    let (world, _tasks) = World::start();
    let bucket = open(&world, &add_location(&world, "nfs", "pvc://nfs"));
    assert!(tokio::join!(Network.list(&bucket), finish_job(&world, &[])).0.unwrap().is_empty());
    assert_eq!(tokio::join!(Network.describe(&bucket, NAME), finish_job(&world, &[NAME])).0.unwrap().size, 4096);
    assert_eq!(Network.list(&bucket).await.unwrap(), [NAME]);
    assert_eq!(Network.catalog(&bucket, "k8s.shop.").await.unwrap().backups().count(), 1);
    assert_eq!(Network.catalog(&bucket, "k8s.blog.").await.unwrap().backups().count(), 0);
    assert!(world.sim.list::<Job>().is_empty());
    let (absent, ()) = tokio::join!(Network.describe(&bucket, "other"), finish_job(&world, &[NAME]));
    assert!(matches!(absent, Err(CallError::Permanent(_))), "{absent:?}");
}

#[tokio::test(start_paused = true)]
async fn a_search_uses_no_listing_from_before_its_object() {
    let (world, _tasks) = World::start();
    let (location, cache) = (add_location(&world, "nfs", "pvc://nfs"), Arc::<Mutex<Cache>>::default());
    let bucket = open_since(&world, &location, cache.clone(), Timestamp::MIN);
    tokio::join!(Network.list(&bucket), finish_job(&world, &[])).0.unwrap();
    let bucket = open_since(&world, &location, cache, world.sim.now());
    sleep(Duration::from_secs(2)).await;
    let (catalog, ()) = tokio::join!(Network.catalog(&bucket, "k8s.shop."), finish_job(&world, &[NAME]));
    assert_eq!(catalog.unwrap().backups().count(), 1);
    // A retry needs no further Job, so even a slow one is of use.
    assert_eq!(Network.catalog(&bucket, "k8s.shop.").await.unwrap().backups().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_hung_mount_delays_one_call_and_a_new_operator_distrusts_its_job() {
    let (world, _tasks) = World::start();
    let location = add_location(&world, "nfs", "pvc://nfs");
    let bucket = open(&world, &location);
    assert!(matches!(Network.describe(&bucket, NAME).await, Err(CallError::Unavailable(_))));
    sleep(Duration::from_secs(60)).await;
    let before = Instant::now();
    assert!(Network.list(&bucket).await.is_err());
    assert!(before.elapsed() < Duration::from_secs(1));
    finish_job(&world, &[]).await;
    let bucket = open(&world, &location);
    tokio::join!(Network.describe(&bucket, NAME), finish_job(&world, &[NAME])).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_location_reports_its_namespaces_or_why_it_is_unusable() {
    let (world, _tasks) = World::start();
    world.back_up("first").await;
    world.add::<PersistentVolumeClaim>(OWN, "own", json!({"spec": {"accessModes": ["ReadWriteOnce"]}}));
    for (name, url) in [("a", "pvc://own/dir"), ("b", "pvc://own/.."), ("c", "pvc://gone"), ("d", "s3://b")] {
        add_location(&world, name, url);
    }
    sleep(Duration::from_secs(70)).await;
    assert_eq!(world.status::<VolumeBackupLocation>(OWN, "a")["backedUpNamespaces"], json!([SHOP]));
    for (name, cause) in [("b", "'..'"), ("c", "does not exist"), ("d", "spec.secretName")] {
        let status = world.status::<VolumeBackupLocation>(OWN, name);
        assert!(status["message"].as_str().unwrap().contains(cause), "{status}");
    }
    let events = json!(world.sim.snapshot(&["events"])).to_string();
    assert!(events.contains("StoredInBallast") && events.contains("NotShared"), "{events}");
}

#[test]
fn a_job_gets_the_claim_or_the_service_account_but_no_api_token() {
    let pod = |spec: Value| {
        let spec = from_value(spec).unwrap();
        let job = NewJob {
            location: Some(&spec),
            target: None,
            name: NAME,
            action: Action::Verify,
            owner: "uid",
            namespace: SHOP,
            volume: "v",
            tls: false,
        };
        let pod = json!(job.build(&Options::new(OWN, "ballast:1")).unwrap())["spec"]["template"]["spec"].take();
        assert_eq!(pod["automountServiceAccountToken"], false);
        assert!(pod["volumes"][0]["secret"].is_null());
        pod
    };
    let with_claim = pod(json!({"url": "pvc://nfs/a", "namespaces": []}));
    assert_eq!(with_claim["volumes"][1]["persistentVolumeClaim"]["claimName"], "nfs");
    assert_eq!(with_claim["securityContext"]["fsGroup"], 65534);
    let with_role = pod(json!({"url": "s3://b", "namespaces": [], "role": {"serviceAccountName": "backups"}}));
    assert_eq!(with_role["serviceAccountName"], "backups");
}
