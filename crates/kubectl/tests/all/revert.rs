//! `revert` and `rewind`, with the test in the operator's place.

use std::cell::RefCell;
use std::time::Duration;

use ballast_api::k8s::VolumeRevert;
use ballast_apisim::ApiSim;
use ballast_kubectl::{Change, Error, Options, Output};
use clap::Parser;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use kube::ResourceExt as _;
use serde_json::{Value, from_value, json};
use tokio::time::sleep;

use crate::cluster::assert_has;

const CLAIM: &str = "data-db-1";
const REWIND: &str = "rewind|--to|5 minutes ago|--scale";

#[derive(Parser)]
pub(crate) struct Line {
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(subcommand)]
    pub(crate) change: Change,
}

struct Shop {
    sim: ApiSim,
    shown: RefCell<String>,
}

impl Shop {
    /// The StatefulSet `db` and the Deployment `reader` use the claim; `other` does not.
    fn new(when_scaled: &str) -> Self {
        let sim = ApiSim::new(1);
        sim.namespace("shop").expect("a namespace");
        let object = |name: &str, spec: Value| json!({"metadata": {"name": name, "namespace": "shop"}, "spec": spec});
        let spec = json!({
            "replicas": 3, "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": when_scaled},
        });
        sim.insert::<StatefulSet>(&from_value(object("db", spec)).expect("a StatefulSet")).expect("it is new");
        for (name, claim) in [("other", "data-db-10"), ("reader", CLAIM)] {
            let pod = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]});
            let deployment = object(name, json!({"replicas": 2, "template": {"spec": pod}}));
            sim.insert::<Deployment>(&from_value(deployment).expect("a Deployment")).expect("it is new");
        }
        Self { sim, shown: RefCell::default() }
    }

    async fn run(&self, line: &str) -> Result<Output, Error> {
        let words = ["kubectl-ballast", "-n", "shop"].into_iter().chain(line.split('|')).chain([CLAIM]);
        let Line { options, change } =
            Line::try_parse_from(words).map_err(|error| Error::NoMatch(error.to_string()))?;
        change.run_with(self.sim.client("plugin"), &options, &|line| self.shown.borrow_mut().push_str(line)).await
    }

    async fn error(&self, line: &str) -> String {
        self.run(line).await.expect_err("the command fails").to_string()
    }

    /// Of `db`, `other` and `reader`.
    fn replicas(&self) -> Value {
        let (sets, deployments) = (json!(self.sim.list::<StatefulSet>()), json!(self.sim.list::<Deployment>()));
        json!([&sets[0], &deployments[0], &deployments[1]].map(|workload| &workload["spec"]["replicas"]))
    }

    /// Sets the status of the unfinished revert, and gives the command time to react.
    async fn report(&self, status: Value) {
        sleep(Duration::from_secs(2)).await;
        let revert = self.sim.list::<VolumeRevert>().into_iter().find(|revert| !revert.is_finished());
        let set = |revert: &mut VolumeRevert| revert.status = from_value(status).ok();
        self.sim.edit("shop", &revert.expect("a revert").name_any(), set).expect("it is valid");
        sleep(Duration::from_secs(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rewind_stops_the_workloads_only_when_its_source_is_ready_and_says_how_to_undo_it() {
    let shop = Shop::new("Retain");
    let operator = async {
        shop.report(json!({"phase": "Pending", "message": "not\u{1b}ready"})).await;
        assert_eq!(shop.replicas(), json!([3, 2, 2]));
        shop.report(json!({"phase": "WaitingForDetach", "message": "stop db-1"})).await;
        assert_eq!(shop.replicas(), json!([0, 2, 0]));
        shop.report(json!({"phase": "Completed", "startTime": "t", "beforeSnapshotName": "before"})).await;
    };
    let output = tokio::join!(shop.run(REWIND), operator).0.unwrap();
    assert_has(&output.text, &["`kubectl ballast revert data-db-1 -n shop --snapshot before --scale`"]);
    assert_has(&shop.shown.borrow(), &[r"not\u{1b}ready", "stop db-1", "Scaled StatefulSet db from 3 to 0"]);
    assert_eq!((shop.replicas(), output.failure), (json!([3, 2, 2]), None));
    assert!(shop.sim.list::<StatefulSet>()[0].annotations().is_empty());
    let time: jiff::Timestamp = shop.sim.list::<VolumeRevert>()[0].spec.time.as_ref().unwrap().parse().unwrap();
    assert!(jiff::Timestamp::now().duration_since(time).as_secs() >= 300);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_command_finishes_the_interrupted_one() {
    let (shop, impatient) = (Shop::new("Retain"), format!("{REWIND}|--timeout|10s"));
    let (error, ()) = tokio::join!(shop.error(&impatient), shop.report(json!({"phase": "WaitingForDetach"})));
    assert_has(&error, &["has not finished"]);
    assert_has(&shop.error(&impatient).await, &["has not finished"]);
    assert_has(&shop.error("revert|--snapshot|s").await, &["`kubectl ballast revert data-db-1 -n shop --cancel`"]);
    shop.report(json!({"phase": "Completed"})).await;
    assert_eq!(shop.replicas(), json!([0, 2, 0]));
    assert_has(&shop.run(REWIND).await.unwrap().text, &["was reverted"]);
    assert_eq!((shop.replicas(), shop.sim.list::<VolumeRevert>().len()), (json!([3, 2, 2]), 1));
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_command_is_not_continued_after_another_revert() {
    let shop = Shop::new("Retain");
    let impatient = format!("{REWIND}|--timeout|10s");
    tokio::join!(shop.error(&impatient), shop.report(json!({"phase": "WaitingForDetach"})));
    shop.report(json!({"phase": "Completed"})).await;
    tokio::join!(shop.run("revert|--snapshot|s"), shop.report(json!({"phase": "Completed"}))).0.unwrap();
    let operator = async {
        shop.report(json!({"phase": "WaitingForDetach"})).await;
        shop.report(json!({"phase": "Completed"})).await;
    };
    tokio::join!(shop.run(REWIND), operator).0.unwrap();
    assert_eq!((shop.replicas(), shop.sim.list::<VolumeRevert>().len()), (json!([3, 2, 2]), 3));
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_command_is_not_continued_after_the_application_has_run() {
    let shop = Shop::new("Retain");
    let impatient = format!("{REWIND}|--timeout|10s");
    tokio::join!(shop.error(&impatient), shop.report(json!({"phase": "WaitingForDetach"})));
    shop.report(json!({"phase": "Completed"})).await;
    for replicas in [1, 0] {
        shop.sim.edit("shop", "reader", |reader: &mut Deployment| reader.spec.replicas = Some(replicas)).unwrap();
    }
    tokio::join!(shop.run(REWIND), shop.report(json!({"phase": "Completed"}))).0.unwrap();
    assert_eq!(shop.sim.list::<VolumeRevert>().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_workloads_stay_stopped_until_a_partly_reverted_volume_is_whole() {
    let shop = Shop::new("Retain");
    let operator = async {
        shop.report(json!({"phase": "WaitingForDetach"})).await;
        shop.report(json!({"phase": "Failed", "message": "full", "startTime": "t", "beforeSnapshotName": "b"})).await;
    };
    let output = tokio::join!(shop.run("revert|--backup|old|--scale"), operator).0.unwrap();
    assert_has(&(output.failure.unwrap() + &output.remarks), &["failed: full", "--snapshot b --scale`"]);
    assert_eq!(shop.replicas(), json!([0, 2, 0]));
    tokio::join!(shop.run("revert|--snapshot|typo|--scale"), shop.report(json!({"phase": "Failed"}))).0.unwrap();
    assert_eq!(shop.replicas(), json!([0, 2, 0]));
    tokio::join!(shop.run("revert|--snapshot|b|--scale"), shop.report(json!({"phase": "Completed"}))).0.unwrap();
    assert_eq!(shop.replicas(), json!([3, 2, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_bad_request_creates_nothing() {
    let shop = Shop::new("Delete");
    for (line, text) in [
        (REWIND, "would delete its PVCs"),
        ("rewind|--to|14:05", "is not a time"),
        ("rewind|--to|9999-01-01T00:00:00Z", "in the future"),
        ("rewind|--to|1s ago|-A", "one namespace"),
        ("revert", "required"),
        ("revert|--snapshot|a|--backup|b", "cannot be used with"),
        ("revert|--snapshot|blog/a", "a name has"),
    ] {
        assert_has(&shop.error(line).await, &[text]);
    }
    assert!(shop.sim.list::<VolumeRevert>().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_workload_waits_for_the_reverts_of_all_its_claims_and_a_leftover_record_is_ignored() {
    let shop = Shop::new("Retain");
    let member = json!({"metadata": {"name": "z", "namespace": "shop"}, "spec": {"claimName": "data-db-2"}});
    shop.sim.insert::<VolumeRevert>(&from_value(member).unwrap()).unwrap();
    let operator = async {
        shop.report(json!({"phase": "WaitingForDetach"})).await;
        shop.report(json!({"phase": "Completed"})).await;
    };
    tokio::join!(shop.run(REWIND), operator).0.unwrap();
    assert_eq!(shop.replicas(), json!([0, 2, 2]));

    shop.sim.delete::<VolumeRevert>("shop", "z");
    shop.sim.edit("shop", "db", |set: &mut StatefulSet| set.spec.replicas = Some(3)).unwrap();
    tokio::join!(shop.run(REWIND), shop.report(json!({"phase": "Completed"}))).0.unwrap();
    assert_eq!(shop.sim.list::<VolumeRevert>().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_cancel_reports_the_last_status_and_restarts_the_workloads_of_a_whole_volume() {
    for (last, text, replicas) in [
        (json!({"phase": "Failed"}), "is as it was before", 3),
        (json!({"phase": "Completed", "startTime": "t"}), "too late", 3),
        (json!({"phase": "Failed", "startTime": "t", "message": "no undo"}), "failed: no undo", 0),
        (json!({"phase": "Running"}), "result is unknown", 0),
    ] {
        let (shop, impatient) = (Shop::new("Retain"), format!("{REWIND}|--timeout|10s"));
        assert_has(&shop.error("revert|--cancel").await, &["no unfinished revert"]);
        tokio::join!(shop.error(&impatient), shop.report(json!({"phase": "WaitingForDetach"})));
        let name = shop.sim.list::<VolumeRevert>()[0].name_any();
        let edit = |edit: &dyn Fn(&mut VolumeRevert)| _ = shop.sim.edit("shop", &name, edit).unwrap();
        edit(&|revert| revert.finalizers_mut().push(ballast_api::k8s::revert::FINALIZER.into()));
        let operator = async {
            shop.report(json!({"phase": "Running", "startTime": "t"})).await;
            assert_eq!(shop.replicas()[0], 0);
            edit(&|revert| revert.status = from_value(last.clone()).ok());
            edit(&|revert| revert.finalizers_mut().clear());
        };
        let output = tokio::join!(shop.run("revert|--cancel|--scale"), operator).0.unwrap();
        assert_has(&output.failure.unwrap_or(output.text), &[text]);
        assert_eq!(shop.replicas()[0], replicas);
        assert!(shop.sim.list::<VolumeRevert>().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_cancel_restarts_the_workloads() {
    let (shop, impatient) = (Shop::new("Retain"), format!("{REWIND}|--timeout|10s"));
    tokio::join!(shop.error(&impatient), shop.report(json!({"phase": "WaitingForDetach"})));
    assert_eq!(shop.run("revert|--cancel").await.unwrap().failure, None);
    assert_eq!(shop.replicas(), json!([0, 2, 0]));
    shop.run("revert|--cancel|--scale").await.unwrap();
    assert_eq!(shop.replicas(), json!([3, 2, 2]));
}
