//! Names, records, the preflight and the plan. Scenario 42 runs the commands.

use std::time::Duration;

use ballast_apisim::ApiSim;
use ballast_backup::{Location, Settings};
use ballast_mover::export::Task;
use clap::{Args, FromArgMatches};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::StorageClass;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, from_value, json};

use super::inventory::{Inventory, Kind, Listed};
use super::plan::{Plan, final_claim, volume_size};
use super::preflight::left_behind;
use super::record::{Claim, Name, Record, newest};
use super::runner::Runner;
use super::{Export, Restore};
use crate::error::Error;
use crate::mover::cluster::Cluster;

const GIB: u64 = 1 << 30;

fn arguments<T: Args + FromArgMatches>(line: &str) -> T {
    let words = std::iter::once("ballast").chain(line.split_whitespace());
    T::from_arg_matches(&T::augment_args(clap::Command::new("ballast")).get_matches_from(words)).unwrap()
}

fn record(tree: Value) -> Record {
    let claim = json!({
        "metadata": {
            "namespace": "shop", "name": "db", "uid": "1", "labels": {"app": "db"},
            "annotations": {"team": "a", "pv.kubernetes.io/bind-completed": "yes", "openebs.io/volumeID": "pvc-1"},
        },
        "spec": {
            "storageClassName": "cstor", "accessModes": ["ReadWriteMany"], "volumeName": "old",
            "volumeMode": if tree.is_null() { "Block" } else { "Filesystem" }, "resources": {"requests": {"storage": "1Gi"}},
        },
        "status": {"capacity": {"storage": "2Gi"}},
    });
    let data = json!({"backup": "data", "digest": "d", "bytes": 2 * GIB, "tree": tree});
    Record::new(Claim::of(&from_value(claim).unwrap(), &Default::default()), from_value(data).unwrap())
}

fn tree(entries: u64, space: u64) -> Value {
    json!({"entries": entries, "space": space, "contents": "c", "attributes": "a"})
}

/// A cStor claim in each of two namespaces, one of another driver, and one that is not bound.
fn inventory() -> Inventory {
    let claim = |namespace: &str, name: &str| json!({"metadata": {"namespace": namespace, "name": name, "uid": name}, "spec": {"volumeName": name, "storageClassName": name}});
    let volume = |name: &str, kind: &str, source: Value| json!({"metadata": {"name": name}, "spec": {"claimRef": {"uid": name}, kind: source}});
    let claims =
        json!([claim("shop", "csi"), claim("mail", "legacy"), claim("shop", "local"), claim("shop", "pending")]);
    let volumes = json!([
        volume("csi", "csi", json!({"driver": "cstor.csi.openebs.io", "volumeHandle": "csi"})),
        volume(
            "legacy",
            "iscsi",
            json!({"iqn": "iqn.2016-09.com.openebs.cstor:legacy", "lun": 0, "targetPortal": "p"})
        ),
        volume("local", "local", json!({"path": "/data"})),
    ]);
    Inventory { claims: from_value(claims).unwrap(), volumes: from_value(volumes).unwrap(), ..Inventory::default() }
}

fn blockers(inventory: &Inventory, selected: &[&str]) -> Vec<String> {
    left_behind(inventory, selected)
        .into_iter()
        .filter(|finding| finding.blocks)
        .map(|finding| finding.object)
        .collect()
}

#[test]
fn claims_of_cstor_are_selected_by_default() {
    let select = |line: &str, namespace| {
        let claims = arguments::<Export>(line).select(&inventory(), namespace).ok()?;
        Some(claims.iter().map(|claim| claim.name.as_str()).collect::<Vec<_>>().join(" "))
    };
    assert_eq!(select("", None).unwrap(), "csi legacy");
    assert_eq!(select("--all", Some("shop")).unwrap(), "csi local");
    assert_eq!(select("--from-class local", None).unwrap(), "local");
    assert_eq!(
        [select("pending", None), select("legacy", Some("shop")), select("--from-class x", None)],
        [None, None, None]
    );
}

#[test]
fn all_data_of_cstor_without_an_export_blocks_its_removal() {
    let mut inventory = inventory();
    assert_eq!(blockers(&inventory, &["csi"]), ["PVC mail/legacy"]);
    assert_eq!(blockers(&inventory, &["csi", "legacy"]), [""; 0]);

    // The claim was recreated, and its old volume is Released.
    inventory.claims[1].metadata.uid = Some("new".into());
    let snapshot = |name: &str, driver: &str| json!({"metadata": {"name": name}, "spec": {"driver": driver, "volumeSnapshotRef": {"namespace": "shop", "name": "s"}}});
    let listed =
        |kind, objects: Value| Listed { kind, resource: "things".into(), objects: Ok(from_value(objects).unwrap()) };
    inventory.others = vec![
        listed(Kind::SnapshotContent, json!([snapshot("own", "cstor.csi.openebs.io"), snapshot("other", "ebs")])),
        listed(Kind::Volume, json!([{"metadata": {"name": "csi"}}, {"metadata": {"name": "orphan"}}])),
        listed(Kind::Backup, json!([{"metadata": {"name": "nightly"}}])),
        Listed { kind: Kind::LegacySnapshot, resource: "forbidden".into(), objects: Err(Error::Export("403".into())) },
    ];
    let expected =
        ["PersistentVolume legacy", "VolumeSnapshotContent own of shop/s", "CStorVolume orphan", "forbidden"];
    assert_eq!(blockers(&inventory, &["csi"]), expected);

    // Another driver's PersistentVolume has its name.
    inventory.others = vec![listed(Kind::Volume, json!([{"metadata": {"name": "local"}}]))];
    assert_eq!(blockers(&inventory, &["csi"]), ["PersistentVolume legacy", "CStorVolume local"]);
}

#[test]
fn restored_claim_has_access_modes_that_can_be_attached() {
    let mut claim = record(Value::Null).claim;
    claim.access_modes = vec!["ReadOnlyMany".into()];
    assert_eq!(claim.attachable_modes(), ["ReadOnlyMany"]);
    claim.access_modes.push("ReadWriteOnce".into());
    assert_eq!(claim.attachable_modes(), ["ReadWriteOnce"]);
}

#[test]
fn restored_claim_keeps_what_its_user_wrote() {
    let volume = from_value(json!({"metadata": {"name": "new"}, "spec": {"storageClassName": "fast"}})).unwrap();
    let claim = json!(final_claim(&record(tree(1, 1)), &volume).unwrap());
    assert_eq!(claim["metadata"], json!({"name": "db", "labels": {"app": "db"}, "annotations": {"team": "a"}}));
    let spec = json!({
        "volumeName": "new", "storageClassName": "fast", "accessModes": ["ReadWriteMany"], "volumeMode": "Filesystem",
        "resources": {"requests": {"storage": "1Gi"}},
    });
    assert_eq!(claim["spec"], spec);
}

#[test]
fn volume_is_large_enough_for_its_data() {
    assert_eq!(volume_size(&record(tree(10, GIB)), false, 0), 2 * GIB);
    assert_eq!(volume_size(&record(tree(10, GIB)), false, 5 * GIB), 5 * GIB);
    assert!(volume_size(&record(tree(10, 2 * GIB)), false, 0) > 2 * GIB + GIB / 4);
    assert!(volume_size(&record(tree(1_000_000, GIB)), false, 0) > 1_000_000 * 16384);
    assert_eq!([false, true].map(|luks| volume_size(&record(Value::Null), luks, 0)), [2 * GIB, 2 * GIB + (2 << 20)]);
}

#[test]
fn class_must_be_ballasts_and_have_no_available_volume() {
    let class = |name: &str, provisioner: &str| json!({"metadata": {"name": name}, "provisioner": provisioner});
    let classes =
        json!([class("a", "cstor.csi.openebs.io"), class("b", "cstor.csi.openebs.io"), class("cstor", "other")]);
    let (classes, record): (Vec<StorageClass>, _) = (from_value(classes).unwrap(), record(Value::Null));
    let plan = |line: &str, volumes: &[_]| {
        Plan::new(&record, &arguments::<Restore>(line), &classes, volumes).ok().map(|plan| plan.class)
    };
    assert_eq!(plan("--class a --class-map cstor=b", &[]).unwrap(), "b");
    assert_eq!(plan("--class a --class-map other=b", &[]).unwrap(), "a");
    let available = [from_value(json!({"metadata": {"name": "kept"}, "spec": {"storageClassName": "a"}})).unwrap()];
    assert_eq!([plan("", &[]), plan("--class c", &[]), plan("--class a", &available)], [None, None, None]);
}

fn class_with(parameters: Value) -> [StorageClass; 1] {
    let class = json!({"metadata": {"name": "cstor"}, "provisioner": "cstor.csi.openebs.io", "parameters": parameters});
    [from_value(class).unwrap()]
}

#[test]
fn class_that_uses_the_claims_name_is_refused() {
    for (secret, is_accepted) in
        [("${pvc.name}", false), ("${pvc.annotations['key']}", false), ("${pvc.namespace}", true)]
    {
        let classes = class_with(json!({"csi.storage.k8s.io/node-stage-secret-name": secret}));
        assert_eq!(Plan::new(&record(Value::Null), &arguments::<Restore>(""), &classes, &[]).is_ok(), is_accepted);
    }
}

#[test]
fn only_an_encrypted_block_volume_has_large_sectors() {
    for (files, encrypted, expected) in
        [(Value::Null, "true", true), (Value::Null, "false", false), (tree(1, 1), "true", false)]
    {
        let (record, classes) = (record(files), class_with(json!({"encrypted": encrypted})));
        assert_eq!(Plan::new(&record, &arguments::<Restore>(""), &classes, &[]).unwrap().has_large_sectors, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn pod_that_could_miss_a_write_between_two_commands_is_replaced() {
    let (files, device) = (record(tree(1, 1)), record(Value::Null));
    let export: Task = from_value(json!({"export": {"backup": "a", "record": "b", "claim": "c", "uid": "1"}})).unwrap();
    let check = Task::Check(files.data.clone());
    for (claim, task, is_adopted) in
        [(&files.claim, &check, false), (&device.claim, &export, false), (&files.claim, &export, true)]
    {
        let sim = ApiSim::new(1);
        sim.namespace("shop").unwrap();
        let cluster = Cluster { client: sim.client("plugin"), request_timeout: Duration::from_secs(10) };
        let (pods, notify) = (arguments::<Export>("").pods, |_: &str| {});
        let settings = Settings::new(Location::parse("s3://bucket/prefix").unwrap());
        let runner = Runner::new(&cluster, &pods, String::from("ballast"), settings, &notify).unwrap();
        let (mut uids, guard) = (Vec::new(), || Ok::<(), Error>(()));
        for _ in 0..2 {
            // The timeout stands for a kill of the command.
            let run = runner.run::<Value>(claim, "db", task, &guard);
            assert!(tokio::time::timeout(Duration::from_secs(5), run).await.is_err());
            uids.push(sim.list::<Pod>().remove(0).metadata.uid);
        }
        assert_eq!(uids[0] == uids[1], is_adopted, "{task:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(39), ..ProptestConfig::default() })]

    #[test]
    fn every_claim_has_names_that_parse(namespace in "[a-z]{1,63}", name in "[a-z][a-z0-9.-]{0,252}", number in 1..u32::MAX) {
        let claim = Claim { namespace, name, ..Claim::default() };
        let [older, newer] = [number - 1, number].map(|number| Name { stem: claim.stem(), number });
        prop_assert_eq!(newer.claim(), (&claim.namespace[..], claim.name.get(..100).unwrap_or(&claim.name)));
        // Data without a record is not an export.
        let backups = [newer.data().unwrap(), older.record().unwrap()];
        prop_assert_eq!(&newest(&backups)[&claim.stem()], &older);
        prop_assert_eq!(&newest(&[newer.record().unwrap(), older.record().unwrap()])[&claim.stem()], &newer);
    }

    #[test]
    fn altered_record_never_names_another_claim(at: prop::sample::Index, byte: u8, noise in "\\PC{0,40}") {
        let record = record(tree(1, 1));
        let name = Name { stem: record.claim.stem(), number: 1 };
        let mut bytes = [serde_json::to_vec(&record).unwrap(), vec![0; 9]].concat();
        prop_assert_eq!(Record::decode(&bytes, &name), Ok(record));
        *at.get_mut(&mut bytes) = byte;
        prop_assert!(Record::decode(&bytes, &name).ok().is_none_or(|record| record.claim.title() == "shop/db"));
        _ = Name::parse(&format!("export.{noise}")).map(|(name, _)| name.claim().0.len());
    }
}
