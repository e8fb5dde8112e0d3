//! `adopt`.
// In tests, a failed unwrap is a test failure.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::internal::orphan;
use ballast_api::k8s::records::{ADOPT, SNAPSHOTS_ONLY};
use ballast_api::k8s::{BlockDevice, CStorPool, CStorVolume, StoragePoolClaim, VolumeHistory, VolumeStandby, labels};
use ballast_apisim::{ApiSim, Fault};
use ballast_kubectl::{Adopt, Options};
use clap::Parser;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{StorageClass, VolumeAttachment};
use kube::ResourceExt as _;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch};
use serde_json::{Value, from_value, json};
use tokio::time::timeout;

const ID: &str = "07070707-0707-0707-0707-070707070707";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    adopt: Adopt,
}

fn persistent() -> Value {
    let spec = json!({
        "csi": {"driver": DRIVER, "volumeHandle": "pvc-1"},
        "claimRef": {"namespace": "shop", "name": "db", "uid": "former"},
        "persistentVolumeReclaimPolicy": "Delete",
        "storageClassName": "fast",
    });
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1"}, "spec": spec})
}

fn claim(volume: &str) -> Value {
    let metadata = json!({"namespace": "shop", "name": "db", "labels": {"app": "db"}});
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": {"volumeName": volume}})
}

/// The description of a volume that had not been formatted or expanded yet, and was attached.
fn description() -> Vec<Value> {
    let attached = json!({"node1": {"chapUser": "u", "multiNode": false, "readOnly": false}});
    let annotations = json!({"openebs.io/content": "blank", "openebs.io/attachments": attached.to_string(), "a": "b"});
    let mut volume = json!(CStorVolume::new("pvc-1", Default::default()));
    (volume["metadata"]["annotations"], volume["spec"]["capacity"]) = (annotations, json!("1Ki"));
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "shop", "name": "planted"}});
    vec![volume, persistent(), claim("pvc-1"), secret]
}

fn saved_copy() -> Value {
    let mut volume = description().remove(0);
    volume["metadata"]["namespace"] = json!("openebs");
    volume
}

fn orphaned(objects: &[Value]) -> ApiSim {
    let sim = ApiSim::new(1);
    sim.namespace("openebs").unwrap();
    let found = json!({
        "id": ID, "name": "pvc-1", "bytes": 4096, "replicas": 3, "isEmpty": false, "poolClaim": "pools", "pools": ["a"],
    });
    let map = json!({
        "metadata": {"namespace": "openebs", "name": "record", "labels": {orphan::LABEL: "true"}},
        "data": {orphan::FILE: json!({"volume": found, "objects": objects}).to_string()},
    });
    sim.insert::<ConfigMap>(&from_value(map).unwrap()).unwrap();
    let parameters = json!({"cstorPoolCluster": "pools", "replicaCount": "3", "keepDeleted": "1h"});
    let class = json!({"metadata": {"name": "fast"}, "provisioner": DRIVER, "parameters": parameters});
    sim.insert::<StorageClass>(&from_value(class).unwrap()).unwrap();
    sim
}

/// The output and the remarks, or the error. No operator runs, so no volume is served in the end.
async fn run(sim: &ApiSim, line: &str) -> String {
    let words = ["adopt", "--ballast-namespace", "openebs"].into_iter().chain(line.split_whitespace());
    let Line { options, adopt } = Line::try_parse_from(words).unwrap();
    let output = adopt.run_with(sim.client("plugin"), &options, &|_| {}).await;
    let text = output.map_or_else(|error| error.to_string(), |output| output.text + &output.remarks);
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn volume(sim: &ApiSim) -> Option<CStorVolume> {
    sim.get("openebs", "pvc-1")
}

fn spec(sim: &ApiSim) -> Value {
    json!(sim.get::<PersistentVolume>("", "pvc-1").unwrap().spec)
}

#[tokio::test(start_paused = true)]
async fn an_adoption_continues_after_a_kill_at_each_write_and_trusts_nothing_stale() {
    for write in 1..=4 {
        let sim = orphaned(&description());
        assert!(run(&sim, "--dry-run").await.contains("PersistentVolumeClaim shop/db"));
        assert!(sim.log().iter().all(|entry| !entry.verb.writes()));
        sim.fault(Fault::nth(write).writes().freeze());
        assert!(timeout(Duration::from_secs(1), run(&sim, "")).await.is_err());
        sim.clear_faults();
        run(&sim, "").await;
        let (claim, volume) = (sim.get::<PersistentVolumeClaim>("shop", "db").unwrap(), volume(&sim).unwrap());
        assert_eq!((&spec(&sim)["claimRef"]["uid"], &*claim.labels()["app"]), (&json!(claim.uid()), "db"));
        assert_eq!(spec(&sim)["persistentVolumeReclaimPolicy"], "Delete");
        let annotations = json!({ADOPT: ID, "openebs.io/content": "used", "openebs.io/attachments": "{}", "a": "b"});
        assert_eq!((json!(volume.annotations()), &*volume.spec.capacity), (annotations, "4096"));
        assert_eq!(sim.snapshot(&["secrets"]).len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_attachment_that_has_outlived_its_persistent_volume_stays() {
    let sim = orphaned(&description());
    let spec = json!({"attacher": DRIVER, "nodeName": "node1", "source": {"persistentVolumeName": "pvc-1"}});
    sim.insert::<VolumeAttachment>(&from_value(json!({"metadata": {"name": "csi-1"}, "spec": spec})).unwrap()).unwrap();
    run(&sim, "").await;
    assert!(volume(&sim).unwrap().annotations()["openebs.io/attachments"].contains("node1"));
}

#[tokio::test(start_paused = true)]
async fn a_freeze_returns_before_its_volume() {
    let hold = json!({
        "apiVersion": "openebs.io/v1alpha1", "kind": "VolumeHistory", "metadata": {"namespace": "shop", "name": "hold"},
        "spec": {"claimName": "db", "freeze": true},
    });
    let sim = orphaned(&[description(), vec![hold]].concat());
    let output = run(&sim, "").await;
    assert!(output.contains("VolumeHistory shop/hold CStorVolume"), "{output}");
    assert_eq!(sim.get::<VolumeHistory>("shop", "hold").unwrap().frozen_volume(), Some("pvc-1"));
}

fn standby() -> Value {
    json!({
        "apiVersion": "openebs.io/v1alpha1", "kind": "VolumeStandby", "metadata": {"namespace": "shop", "name": "copy"},
        "spec": {"location": "offsite", "claims": [{"name": "db"}]},
    })
}

#[tokio::test(start_paused = true)]
async fn a_standby_returns_with_its_volume_once_its_crd_exists() {
    let sim = orphaned(&[description(), vec![standby()]].concat());
    sim.fault(Fault::every(1).kind("volumestandbys").status(404));
    let output = run(&sim, "").await;
    assert!(output.contains("the CRD of its VolumeStandby is missing") && volume(&sim).is_none(), "{output}");
    sim.clear_faults();
    run(&sim, "").await;
    assert!(volume(&sim).is_some());
    assert_eq!(sim.get::<VolumeStandby>("shop", "copy").unwrap().spec.claims[0].name, "db");
}

#[tokio::test(start_paused = true)]
async fn a_standby_waits_for_the_other_volumes_of_its_group() {
    let sim = orphaned(&[description(), vec![standby()]].concat());
    let mut other = sim.get::<ConfigMap>("openebs", "record").unwrap();
    other.metadata = from_value(json!({"namespace": "openebs", "name": "other", "labels": other.labels()})).unwrap();
    other.data.iter_mut().flat_map(|data| data.values_mut()).for_each(|text| *text = text.replace("pvc-1", "pvc-2"));
    sim.insert(&other).unwrap();
    let output = run(&sim, "pvc-1").await;
    assert!(output.contains("VolumeStandby shop/copy returns when volume pvc-2 is adopted too"), "{output}");
    assert!(volume(&sim).is_some() && sim.list::<VolumeStandby>().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_persistent_volume_without_its_claim_is_never_reclaimed() {
    let sim = orphaned(&description()[..2]);
    run(&sim, "").await;
    assert_eq!(spec(&sim)["persistentVolumeReclaimPolicy"], "Retain");
    assert!(sim.list::<PersistentVolumeClaim>().is_empty() && volume(&sim).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_replacement_claim_is_left_alone() {
    let sim = orphaned(&description());
    sim.namespace("shop").unwrap();
    sim.insert::<PersistentVolumeClaim>(&from_value(claim("pvc-2")).unwrap()).unwrap();
    assert!(run(&sim, "").await.contains("another PVC has the name db"));
    assert!(volume(&sim).is_none());
    run(&sim, "pvc-1 --as shop/old").await;
    assert_eq!(spec(&sim)["claimRef"]["name"], "old");
}

#[tokio::test(start_paused = true)]
async fn an_older_volume_gets_its_settings_from_a_class() {
    let sim = orphaned(&[]);
    assert!(run(&sim, "").await.contains("--as and --class"));
    run(&sim, "pvc-1 --as shop/db --class fast").await;
    assert_eq!(spec(&sim)["persistentVolumeReclaimPolicy"], "Retain");

    let surviving = orphaned(&[]);
    surviving.insert::<PersistentVolume>(&from_value(persistent()).unwrap()).unwrap();
    run(&surviving, "").await;
    for sim in [sim, surviving] {
        let config = ballast_api::k8s::config::Config::parse(&volume(&sim).unwrap().annotations()[labels::CONFIG]);
        assert_eq!(config.unwrap().keep_deleted().unwrap(), 3600);
    }
}

#[tokio::test(start_paused = true)]
async fn a_purge_needs_a_confirmation_and_no_persistent_volume() {
    let sim = orphaned(&description());
    sim.insert(&CStorPool::new("a", Default::default())).unwrap();
    sim.insert::<PersistentVolume>(&from_value(persistent()).unwrap()).unwrap();
    assert!(run(&sim, "pvc-1 --purge --yes").await.contains("needs the volume"));
    sim.insert::<CStorVolume>(&from_value(saved_copy()).unwrap()).unwrap();
    assert!(run(&sim, "pvc-1 --purge --yes").await.contains("needs the volume"));
    sim.delete::<PersistentVolume>("", "pvc-1");

    sim.cluster_scoped("snapshot.storage.k8s.io", "volumesnapshotcontents");
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent"));
    let contents = kube::Api::<DynamicObject>::all_with(sim.client("test"), &kind);
    contents.create(&Default::default(), &DynamicObject::new("content", &kind).data(json!({}))).await.unwrap();
    let status = Patch::Merge(json!({"status": {"snapshotHandle": "pvc-1@s"}}));
    contents.patch_status("content", &Default::default(), &status).await.unwrap();
    assert!(run(&sim, "pvc-1 --purge --yes").await.contains("VolumeSnapshotContent content needs the volume"));
    contents.delete("content", &Default::default()).await.unwrap();

    assert!(run(&sim, "pvc-1 --purge").await.contains("add --yes"));
    assert!(sim.list::<CStorPool>()[0].annotations().is_empty());
    run(&sim, "pvc-1 --purge --yes").await;
    assert!(sim.list::<CStorPool>()[0].annotations().contains_key(&format!("{}{ID}", labels::PENDING_DELETION)));
}

#[tokio::test(start_paused = true)]
async fn a_kept_orphan_is_not_adopted_under_a_name_that_it_would_not_get() {
    let mut volume = description().remove(0);
    volume["metadata"]["annotations"] = json!({SNAPSHOTS_ONLY: "true", "openebs.io/kept": r#"{"deletedS":1}"#});
    let sim = orphaned(&[volume]);
    assert!(run(&sim, "pvc-1 --as shop/rescued").await.contains("kubectl ballast undelete"));
    assert!(sim.list::<CStorVolume>().is_empty());
}

#[tokio::test(start_paused = true)]
async fn devices_with_a_pool_get_a_claim_on_request() {
    let sim = orphaned(&description());
    for (name, pool) in [("blank", None), ("disk", Some("id"))] {
        let mut device = BlockDevice::new(name, Default::default());
        device.metadata.namespace = Some(String::from("openebs"));
        device.status = from_value(json!({"claimState": "Unclaimed", "state": "Active", "poolID": pool})).unwrap();
        sim.insert(&device).unwrap();
    }
    assert!(run(&sim, "--dry-run").await.contains("which hold pools: disk."));
    run(&sim, "--pool-claim pools").await;
    let claim = json!(sim.get::<StoragePoolClaim>("", "pools").unwrap().spec);
    assert_eq!(claim["blockDevices"]["blockDeviceList"], json!(["disk"]));
    assert_eq!(Vec::from_iter(sim.list::<BlockDevice>().iter().map(BlockDevice::is_adopted)), [false, true]);
}
