//! `restore-namespace`, with the test in the place of the operator.

use std::cell::Cell;
use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeRestore;
use ballast_api::k8s::{VolumeBackupSource, VolumeStandby};
use ballast_apisim::{Fault, Verb};
use ballast_kubectl::{Options, Output, RestoreNamespace};
use clap::Parser;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use kube::ResourceExt as _;
use serde_json::{Value, from_value, json};
use tokio::time::{sleep, timeout};

use crate::cluster::{BALLAST, Cluster, assert_has};

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    command: RestoreNamespace,
}

/// Every namespace but `other` has these backups.
struct Site {
    cluster: Cluster,
    backups: Vec<Value>,
    /// The PVC whose restore fails.
    broken: &'static str,
    /// The phase of every VolumeBackupSource.
    phase: Cell<&'static str>,
}

fn backup(name: &str, group: &str, day: u32) -> Value {
    json!({
        "name": name, "storedName": format!("{name}.{day}"), "snapshotTime": format!("2020-01-0{day}T00:00:00.000Z"),
        "sizeBytes": 4096, "storageClassName": "fast", "group": group, "continuous": !group.is_empty(),
    })
}

fn group(day: u32) -> Vec<Value> {
    vec![backup("db", "db", day), backup("log", "db", day)]
}

impl Site {
    async fn new(backups: Vec<Value>) -> Self {
        let cluster = Cluster::new().await;
        let location = json!({
            "spec": {"url": "s3://bucket", "namespaces": ["shop", "new"]},
            "status": {"phase": "Available", "backedUpNamespaces": ["../x", "new", "shop"]},
        });
        cluster.put(BALLAST, "VolumeBackupLocation", "storage/s3", location).await;
        Self { cluster, backups, broken: "", phase: Cell::new("Available") }
    }

    /// Creates a PVC, and returns its uid.
    fn claim(&self, namespace: &str, name: &str) -> Option<String> {
        let mut claim = PersistentVolumeClaim::default();
        claim.metadata.namespace = Some(namespace.to_owned());
        claim.metadata.name = Some(name.to_owned());
        self.cluster.sim.insert(&claim).expect("a PVC").uid()
    }

    fn tick(&self) {
        let sim = &self.cluster.sim;
        for mut source in sim.list::<VolumeBackupSource>() {
            let namespace = source.spec.source_namespace.clone().or(source.namespace()).expect("a namespace");
            let claims = if namespace == "other" { Vec::new() } else { self.backups.clone() };
            source.status = from_value(json!({"phase": self.phase.get(), "claims": claims})).ok();
            sim.insert(&source).expect("it is valid");
        }
        for mut restore in sim.list::<VolumeRestore>().into_iter().filter(|one| one.status.is_none()) {
            assert_eq!(restore.spec.restore_metadata, Some(true));
            let uid = self.claim(&restore.namespace().expect("a namespace"), &restore.spec.claim_name);
            let phase = if restore.spec.claim_name == self.broken { "Failed" } else { "Completed" };
            restore.status = from_value(json!({"phase": phase, "claimUID": uid})).ok();
            sim.insert(&restore).expect("it is valid");
        }
        for mut standby in sim.list::<VolumeStandby>().into_iter().filter(|one| one.status.is_none()) {
            let names = standby.spec.claims.iter().map(|claim| &claim.name);
            let claims = Vec::from_iter(names.map(|name| json!({"name": name, "uid": self.claim("shop", name)})));
            standby.status = from_value(json!({"phase": "Following", "claims": claims})).ok();
            sim.insert(&standby).expect("it is valid");
        }
    }

    async fn run(&self, line: &str) -> Output {
        let Line { options, command } =
            Line::parse_from(["test", "--location", "s3"].into_iter().chain(line.split(' ')));
        let progress = |_: &str| {};
        let mut running = Box::pin(command.run_with(self.cluster.sim.client("plugin"), &options, &progress));
        loop {
            tokio::select! {
                output = &mut running => return output.expect("a report"),
                () = sleep(Duration::from_millis(700)) => self.tick(),
            }
        }
    }

    async fn failure(&self, line: &str) -> String {
        let output = self.run(line).await;
        output.failure.expect("a failure") + &output.remarks + &output.text
    }

    fn restored(&self) -> Vec<String> {
        self.cluster.sim.list::<VolumeRestore>().iter().map(|restore| restore.spec.stored_name.clone()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_or_a_missing_class_leaves_nothing_and_a_real_run_creates_the_namespace() {
    let site = Site::new(group(1)).await;
    let sim = &site.cluster.sim;
    let plan = site.run("--all --dry-run").await;
    assert_eq!(plan.failure, None);
    assert_has(&plan.text, &["2020-01-01T00:00:00.000Z", "Planned"]);
    assert_has(&plan.remarks, &["creates namespace new", "newer data", "--follow"]);
    assert_has(&site.failure("--all --storage-class fast=slow").await, &["no StorageClass slow"]);
    assert!(site.restored().is_empty() && sim.get::<Namespace>("", "new").is_none());
    assert!(sim.list::<VolumeBackupSource>().is_empty());
    assert_eq!(site.run("--all").await.failure, None);
    assert_eq!(site.restored(), ["db.1", "log.1", "db.1", "log.1"]);
}

#[tokio::test(start_paused = true)]
async fn a_tenant_restores_200_claims_with_one_request_each() {
    let site = Site::new((0..200).map(|number| backup(&format!("data-{number}"), "", 1)).collect()).await;
    for plural in ["namespaces", "storageclasses", "deployments", "volumebackuplocations"] {
        site.cluster.refuse(plural, 403);
    }
    for _ in 0..2 {
        let output = site.run("shop --storage-class fast=slow -o json").await;
        assert_eq!((output.failure, output.text.matches("\"Restored\"").count()), (None, 200));
    }
    assert!(site.cluster.sim.requests("plugin") < 230);
    assert_eq!(site.cluster.sim.list::<VolumeRestore>()[0].spec.storage_class_name.as_deref(), Some("slow"));
}

#[tokio::test(start_paused = true)]
async fn existing_claims_are_skipped_and_restoring_nothing_fails() {
    let mut site = Site::new(group(1)).await;
    assert_has(&site.failure("other unlisted").await, &["other: it has no backups", "unlisted: spec.namespaces"]);
    site.claim("shop", "db");
    site.claim("shop", "log");
    assert_has(&site.failure("shop").await, &["nothing to restore", "Skipped"]);
    site.cluster.sim.delete::<PersistentVolumeClaim>("shop", "log");
    let output = site.run("shop").await;
    assert_eq!(output.failure, None);
    assert_has(&output.remarks, &["shop/db is split", "1 of 2 PVCs exist already"]);
    assert_eq!(site.restored(), ["log.1"]);

    // That run has chosen no backup for the skipped PVC.
    site.backups = group(2);
    site.cluster.sim.delete::<PersistentVolumeClaim>("shop", "db");
    assert_has(&site.run("shop").await.text, &["an earlier run restored it"]);
    assert_eq!(site.restored(), ["db.2", "log.1"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_its_instant_across_a_kill_and_a_failed_restore() {
    let mut site = Site::new(group(1)).await;
    let sim = site.cluster.sim.clone();
    sim.fault(Fault::nth(2).on(Verb::Create).kind("volumerestores").freeze());
    assert!(timeout(Duration::from_secs(10), site.run("shop")).await.is_err());
    assert_eq!(site.restored(), ["db.1"]);
    site.backups = group(2);
    site.broken = "log";
    assert_has(&site.failure("shop").await, &["1 of 2 PVCs"]);
    site.broken = "";
    assert_has(&site.failure("shop").await, &["1 of 2 PVCs"]);
    sim.delete::<PersistentVolumeClaim>("shop", "log");
    assert_eq!(site.run("shop").await.failure, None);
    assert_eq!(site.restored(), ["db.1", "log.1"]);

    // A later loss is not part of that restore.
    sim.delete::<PersistentVolumeClaim>("shop", "log");
    assert_has(&site.run("shop").await.remarks, &["is split"]);
    assert_eq!(site.restored(), ["db.1", "log.2"]);
}

#[tokio::test(start_paused = true)]
async fn following_creates_one_standby_per_group_despite_a_claim_without_a_usable_backup() {
    let mut site = Site::new(group(1)).await;
    site.backups.extend([70, 71].map(|length| backup(&"x".repeat(length), "", 1)));
    site.backups.push(json!({"name": "bad", "problem": "its manifest is damaged"}));
    for _ in 0..2 {
        assert_has(&site.failure("shop --follow").await, &["1 of 5 PVCs", "is damaged", "Standby"]);
        let standbys = site.cluster.sim.list::<VolumeStandby>();
        let shapes = Vec::from_iter(standbys.iter().map(|one| (one.name_any().len(), one.spec.claims.len())));
        assert_eq!(shapes, [("db".len(), 2), (53, 1), (53, 1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopped_or_promoted_standby_does_not_count_as_following() {
    let site = Site::new(group(1)).await;
    assert_eq!(site.run("shop --follow").await.failure, None);
    for (phase, reason, expected) in [("Following", "SourceReplaced", "2 of 2 PVCs"), ("Promoted", "", "was promoted")]
    {
        let status = json!({"status": {"phase": phase, "reason": reason}});
        site.cluster.put(BALLAST, "VolumeStandby", "shop/db", status).await;
        assert_has(&site.failure("shop --follow").await, &[expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_listing_is_awaited_and_a_namespace_that_is_listed_late_is_reported() {
    let site = Site::new(group(1)).await;
    let change = |body: Value| site.cluster.put(BALLAST, "VolumeBackupLocation", "storage/s3", body);
    change(json!({"spec": {"url": "pvc://backups"}, "status": {"phase": "Unavailable"}})).await;
    site.phase.set("Unavailable");
    assert_has(&site.failure("shop --timeout 5s").await, &["cannot list"]);
    let operator = async {
        sleep(Duration::from_secs(5)).await;
        change(json!({"status": {"phase": "Available", "backedUpNamespaces": ["shop"]}})).await;
        sleep(Duration::from_secs(50)).await;
        site.phase.set("Available");
        sleep(Duration::from_secs(60)).await;
        change(json!({"status": {"backedUpNamespaces": ["new", "shop"]}})).await;
    };
    let (failure, ()) = tokio::join!(site.failure("--all"), operator);
    assert_has(&failure, &["namespace new: its backups were listed late"]);
    assert_eq!(site.restored(), ["db.1", "log.1"]);
}

#[tokio::test(start_paused = true)]
async fn an_old_status_without_backups_is_not_reported_as_an_empty_location() {
    let site = Site::new(group(1)).await;
    let status = json!({"status": {"backedUpNamespaces": []}});
    site.cluster.put(BALLAST, "VolumeBackupLocation", "storage/s3", status).await;
    assert_has(&site.failure("--all --dry-run").await, &["11 minutes old", "name the namespaces"]);
    assert_eq!(site.run("shop --dry-run").await.failure, None);
}

#[tokio::test(start_paused = true)]
async fn a_namespace_flag_that_would_be_ignored_is_refused() {
    let site = Site::new(group(1)).await;
    for selection in ["--all", "shop"] {
        let Line { options, command } = Line::parse_from(["test", "--location", "s3", "-n", "other", selection]);
        let result = command.run_with(site.cluster.sim.client("plugin"), &options, &|_: &str| {}).await;
        assert_has(&result.unwrap_err().to_string(), &["-n does not apply"]);
    }
}
