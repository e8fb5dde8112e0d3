//! The owners and field managers of a restored claim.

use std::time::Duration;

use ballast_apisim::{Fault, Verb};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, from_value, json};

use super::site::Site;
use super::{record, tree};
use crate::export::handover::hand_over;
use crate::export::record::{Claim, Name, Record};

const CNPG: &str = "postgresql.cnpg.io/v1";

fn decode(bytes: &[u8]) -> Record {
    Record::decode(bytes, &Name { stem: record(Value::Null).claim.stem(), number: 1 }).unwrap()
}

/// Of the claim `shop/db` with this field in its metadata.
fn stored_record(field: &str, value: Value) -> Record {
    let claim = from_value(json!({"metadata": {"namespace": "shop", "name": "db", field: value}})).unwrap();
    let record = Record { claim: Claim::of(&claim, &Default::default()), ..record(tree(1, 1)) };
    decode(&serde_json::to_vec(&record).unwrap())
}

/// The new claim's metadata, and the warnings.
async fn restored(site: &Site, record: &Record) -> (Value, Vec<String>) {
    let volume: PersistentVolume = site.sim.insert(&from_value(json!({"metadata": {"name": "new"}})).unwrap()).unwrap();
    let binder = async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        let bind = |claim: &mut PersistentVolumeClaim| claim.status = from_value(json!({"phase": "Bound"})).unwrap();
        assert!(site.sim.edit("shop", "db", bind).unwrap(), "the claim exists");
    };
    let warnings = tokio::join!(hand_over(&site.cluster, record, &volume), binder).0.unwrap();
    (json!(site.sim.get::<PersistentVolumeClaim>("shop", "db").unwrap().metadata), warnings)
}

async fn database(site: &Site) -> Value {
    let uid = site.create(CNPG, "Cluster", json!({"metadata": {"namespace": "shop", "name": "pg"}})).await;
    json!({"apiVersion": CNPG, "kind": "Cluster", "name": "pg", "uid": uid, "controller": true})
}

#[tokio::test(start_paused = true)]
async fn owner_that_still_exists_gets_its_claim_back() {
    let site = Site::new();
    let owners = json!([database(&site).await]);
    let (metadata, warnings) = restored(&site, &stored_record("ownerReferences", owners.clone())).await;
    assert_eq!((&metadata["ownerReferences"], warnings), (&owners, vec![]));
}

#[tokio::test(start_paused = true)]
async fn owner_that_is_not_seen_with_its_uid_is_left_out_with_advice() {
    for (field, value, status, advice) in [
        (
            "uid",
            "earlier",
            None,
            "another UID now. To give it the restored PVC, run `kubectl patch pvc db -n shop -p '{",
        ),
        ("name", "deleted", None, "is gone"),
        ("apiVersion", "example.com/v1", None, "is gone"),
        ("name", "../pg", None, "not valid"),
        ("name", "pg", Some(403), "Only if it still has the UID"),
        ("name", "pg", Some(500), "Only if it still has the UID"),
    ] {
        let site = Site::new();
        let mut owner = database(&site).await;
        owner[field] = json!(value);
        if let Some(status) = status {
            site.sim.fault(Fault::every(1).kind("clusters").status(status));
        }
        let (metadata, warnings) = restored(&site, &stored_record("ownerReferences", json!([owner]))).await;
        assert_eq!(metadata["ownerReferences"], Value::Null);
        assert!(warnings[0].contains(advice) && !warnings[0].contains("earlier"), "{warnings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn field_managers_are_restored_or_a_warning_says_what_to_do() {
    let helm = json!({"manager": "helm", "operation": "Apply", "fieldsV1": {"f:metadata": {"f:labels": {"f:a": {}}}}});
    let record = stored_record("managedFields", json!([{"manager": "binder", "subresource": "status"}, helm]));
    assert_eq!(restored(&Site::new(), &record).await.0["managedFields"][0], helm);

    let site = Site::new();
    site.sim.fault(Fault::every(1).on(Verb::Patch).kind("persistentvolumeclaims").status(403));
    assert!(restored(&site, &record).await.1[0].contains("--force-conflicts"));
}

#[tokio::test(start_paused = true)]
async fn record_of_release_65312ab_is_restored_with_labels_that_no_manager_holds() {
    let record = decode(
        br#"{"version":1,"exported_ms":1,"claim":{"namespace":"shop","name":"db","uid":"1","labels":{"app":"db"},
        "annotations":{},"namespace_labels":{},"namespace_annotations":{},"class":"cstor",
        "access_modes":["ReadWriteOnce"],"is_block":false,"request":1024,"capacity":1024},"data":{"backup":"data",
        "digest":"d","bytes":4096,"tree":{"entries":1,"space":4096,"contents":"c","attributes":"a"}}}"#,
    );
    let (metadata, warnings) = restored(&Site::new(), &record.for_restore()).await;
    assert_eq!((&metadata["labels"], warnings), (&json!({"app": "db"}), vec![]));
    let fields = json!({"f:spec": {"f:storageClassName": {}, "f:volumeName": {}}});
    assert_eq!(metadata["managedFields"][0]["fieldsV1"], fields);
}
