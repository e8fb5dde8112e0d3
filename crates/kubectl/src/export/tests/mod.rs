//! Names, records, the preflight and the plan. Scenario 42 runs the commands.

mod handover;
mod nfs;
mod removal;
mod site;

use std::time::Duration;

use ballast_apisim::{ApiSim, Fault, Verb};
use ballast_backup::volume::SnapshotInfo;
use ballast_backup::{CreateRequest, Location, Repository, Settings};
use ballast_mover::export::Task;
use clap::{Args, FromArgMatches};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, from_value, json};

use super::handover::delete_temporary;
use super::inventory::{Inventory, Kind, Listed};
use super::plan::{Plan, final_claim, temporary_name, volume_size};
use super::preflight::left_behind;
use super::record::{Claim, Name, Record, newest};
use super::runner::Runner;
use super::save::earlier;
use super::usage::Usage;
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

fn shop() -> (ApiSim, Cluster) {
    let sim = ApiSim::new(1);
    sim.namespace("shop").unwrap();
    let cluster = Cluster { client: sim.client("plugin"), request_timeout: Duration::from_secs(10) };
    (sim, cluster)
}

#[tokio::test(start_paused = true)]
async fn restore_starts_only_on_a_volume_that_was_created_for_it() {
    for is_new in [true, false] {
        let ((sim, cluster), record) = (shop(), record(Value::Null));
        let (pods, notify, name) = (arguments::<Export>("").pods, |_: &str| {}, temporary_name(&record));
        let settings = Settings::new(Location::parse("s3://bucket/prefix").unwrap());
        let runner = Runner::new(&cluster, &pods, String::from("ballast"), settings, &notify).unwrap();
        let task = Task::Restore { summary: record.data.clone(), ignore_attributes: false };
        let run = async || {
            tokio::time::timeout(Duration::from_secs(5), runner.run::<Value>(&record.claim, &name, &task, &|| Ok(())))
                .await
        };
        let pending = from_value(json!({"metadata": {"name": name, "namespace": "shop"}, "spec": {}})).unwrap();
        let uid = sim.insert::<PersistentVolumeClaim>(&pending).unwrap().metadata.uid.unwrap();
        assert!(run().await.is_err());
        assert_eq!((sim.list::<Pod>().len(), sim.list::<Secret>().len()), (1, 0));

        let volume = if is_new { format!("pvc-{uid}") } else { String::from("kept") };
        let object = json!({"metadata": {"name": volume}, "spec": {"persistentVolumeReclaimPolicy": "Delete"}});
        sim.insert::<PersistentVolume>(&from_value(object).unwrap()).unwrap();
        let bind = |claim: &mut PersistentVolumeClaim| claim.spec.get_or_insert_default().volume_name = Some(volume);
        sim.edit("shop", &name, bind).unwrap();
        assert_eq!(matches!(run().await, Ok(Err(_))), !is_new);
        assert_eq!(sim.list::<Secret>().len(), usize::from(is_new));
        delete_temporary(&cluster, &record).await.unwrap();
        let policy = &json!(sim.list::<PersistentVolume>())[0]["spec"]["persistentVolumeReclaimPolicy"];
        assert_eq!(policy, if is_new { "Delete" } else { "Retain" });
    }
}

#[tokio::test(start_paused = true)]
async fn claim_counts_as_unused_only_if_the_watch_missed_nothing() {
    let after = async |fault: fn(&ApiSim)| {
        let ((sim, cluster), claim) = (shop(), record(Value::Null).claim);
        let usage = Usage::start(&cluster);
        usage.look(&cluster, &claim).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        fault(&sim);
        sim.close_watches();
        tokio::time::sleep(Duration::from_secs(60)).await;
        usage.check(&claim).map_err(|error| error.to_string())
    };
    after(|sim| sim.fault(Fault::first(2).on(Verb::Watch).status(500))).await.unwrap();
    assert!(after(ApiSim::expire_watches).await.unwrap_err().contains("interrupted"));
    let forbidden = after(|sim| sim.fault(Fault::every(1).on(Verb::Watch).status(403))).await;
    assert!(forbidden.unwrap_err().contains("permission"));
}

#[tokio::test]
async fn damaged_record_is_superseded_only_by_its_own_claim() {
    let (directory, claim) = (tempfile::tempdir().unwrap(), record(Value::Null).claim);
    let settings = Settings::new(Location::parse(directory.path().to_str().unwrap()).unwrap());
    let repository = Repository::open_or_init(&settings).await.unwrap();
    let name = Name { stem: claim.stem(), number: 1 };
    for backup in [name.data().unwrap(), name.record().unwrap()] {
        let snapshot = SnapshotInfo {
            volume_id: backup.to_string(),
            volume_name: claim.title(),
            snapshot_id: format!("{}.4096", claim.uid),
            snapshot_name: String::from("export"),
            taken_ms: 1,
            size: 0,
        };
        let chunks = futures_util::stream::iter([Ok(vec![1; 4096].into())]);
        Box::pin(repository.create_from_stream(&CreateRequest::new(backup), &snapshot, chunks, &|_| {})).await.unwrap();
    }
    std::fs::remove_dir_all(directory.path().join("data")).unwrap();
    assert_eq!(earlier(&repository, Some(&name), &claim).await.unwrap(), None);
    let recreated = Claim { uid: String::from("2"), ..claim };
    assert!(earlier(&repository, Some(&name), &recreated).await.unwrap_err().to_string().contains("another PVC"));
}

#[tokio::test(start_paused = true)]
async fn pod_that_could_miss_a_write_between_two_commands_is_replaced() {
    let (files, device) = (record(tree(1, 1)), record(Value::Null));
    let export: Task = from_value(json!({"export": {"backup": "a", "record": "b", "claim": "c", "uid": "1"}})).unwrap();
    let check = Task::Check(files.data.clone());
    for (claim, task, is_adopted) in
        [(&files.claim, &check, false), (&device.claim, &export, false), (&files.claim, &export, true)]
    {
        let (sim, cluster) = shop();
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
