//! `standby`, with the test in the place of the operator.

use std::cell::RefCell;
use std::time::Duration;

use ballast_api::k8s::standby::{Phase, VolumeStandby};
use ballast_kubectl::{Options, Standby};
use clap::Parser;
use serde_json::{Value, from_value, json};
use tokio::time::sleep;

use crate::cluster::{BALLAST, Cluster, ago, assert_has};

/// The instant that every rewind reaches.
const REACHED: &str = "2020-01-01T00:00:00.000Z";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    command: Standby,
}

/// The standby `shop/db` follows a live source, and `other/db` is still empty.
struct Site(Cluster);

impl Site {
    async fn new() -> Self {
        let cluster = Cluster::new().await;
        let following = json!({"phase": "Following", "instant": ago(5), "observedGeneration": 1});
        for (namespace, status) in [("shop", following), ("other", json!({}))] {
            let standby = json!({
                "apiVersion": BALLAST, "kind": "VolumeStandby", "metadata": {"namespace": namespace, "name": "db"},
                "spec": {"location": "s3", "claims": [{"name": "db"}]}, "status": status,
            });
            cluster.sim.insert::<VolumeStandby>(&from_value(standby).expect("a standby")).expect("it is valid");
        }
        Self(cluster)
    }

    fn standby(&self, namespace: &str) -> VolumeStandby {
        self.0.sim.get(namespace, "db").expect("it exists")
    }

    /// Replaces fields of the spec and the status.
    fn patch(&self, namespace: &str, patch: Value) {
        let mut standby = json!(self.standby(namespace));
        for part in ["spec", "status"] {
            for (field, value) in patch[part].as_object().into_iter().flatten() {
                standby[part][field] = value.clone();
            }
        }
        self.0.sim.insert::<VolumeStandby>(&from_value(standby).expect("a standby")).expect("it is valid");
    }

    fn tick(&self) {
        let mut standby = self.standby("shop");
        let (spec, status) = (&standby.spec, standby.status.get_or_insert_default());
        status.observed_generation = standby.metadata.generation.expect("a generation");
        status.reason.clear();
        match &spec.time {
            _ if spec.promote => status.phase = Phase::Promoted,
            Some(time) if time.as_str() < REACHED => status.reason = String::from("InvalidTime"),
            Some(_) => {
                status.phase = Phase::Rewound;
                status.instant = Some(REACHED.to_owned());
            }
            None => status.phase = Phase::Following,
        }
        if let Some(name) = &spec.drill {
            let clone = format!("db-{name}");
            status.drill = from_value(json!({"name": name, "phase": "Completed", "claims": [clone]})).ok();
        }
        self.0.sim.insert(&standby).expect("it is valid");
    }

    /// All that the command prints, as an error if it fails. The user declines every question. `_` is a space.
    async fn run(&self, line: &str) -> Result<String, String> {
        let words = ["test", "-n", "shop"].into_iter().chain(line.split(' '));
        let Line { options, command } = Line::parse_from(words.map(|word| word.replace('_', " ")));
        let shown = RefCell::new(String::new());
        let (report, decline) = (|line: &str| shown.borrow_mut().push_str(line), |_: &str| false);
        let mut running = Box::pin(command.run_with(self.0.sim.client("plugin"), &options, &report, &decline));
        let result = loop {
            tokio::select! {
                result = &mut running => break result,
                // Slower than the plugin's polls, so that it sees stale statuses.
                () = sleep(Duration::from_millis(2500)) => self.tick(),
            }
        };
        let output = result.map_err(|error| format!("{}{error}", shown.take()))?;
        let text = shown.take() + &output.text;
        match output.failure {
            Some(failure) => Err(text + &failure),
            None => Ok(text),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_promotion_asks_first_and_leaves_an_empty_standby_alone() {
    let site = Site::new().await;
    let instant = site.standby("shop").status.unwrap().instant.unwrap();
    assert_has(&site.run("list -A").await.unwrap(), &["Pending 0%", "Following", &instant]);
    assert_has(&site.run("promote db").await.unwrap_err(), &[&instant, "still seems to be writing", "not confirmed"]);
    assert_has(&site.run("promote db typo --yes").await.unwrap_err(), &["no VolumeStandby typo"]);
    assert!(!site.standby("shop").spec.promote);
    assert_has(&site.run("promote --all -A --yes").await.unwrap_err(), &["Promoted", "other/db: it holds no whole"]);
    assert!(!site.standby("other").spec.promote);
    assert_has(&site.run("promote db -o json").await.unwrap(), &["\"Promoted\"", &instant]);
    assert_has(&site.run("promote db --to 1m_ago").await.unwrap_err(), &["not to that time"]);
    assert_has(&site.run("rewind db --to 1m_ago").await.unwrap_err(), &["promoted already"]);
}

#[tokio::test(start_paused = true)]
async fn a_promotion_to_a_time_waits_for_its_own_rewind_and_keeps_that_time() {
    let site = Site::new().await;
    assert_has(&site.run("rewind db --to 1m_ago").await.unwrap(), &["Rewound", REACHED]);
    assert_has(&site.run("promote db --to @1000 --yes").await.unwrap_err(), &["choose another time"]);
    assert_has(&site.run("promote db --yes").await.unwrap_err(), &["its rewind has not finished"]);
    assert!(!site.standby("shop").spec.promote);
    assert_has(&site.run("rewind db --resume").await.unwrap(), &["Following"]);
    assert_has(&site.run("promote db --to 5m_ago").await.unwrap_err(), &[REACHED, "stay rewound"]);
    // As if that command had run long ago, and then ten minutes ago.
    site.patch("shop", json!({"spec": {"time": "2021-01-01T00:00:00Z"}}));
    assert_has(&site.run("promote db --to 5m_ago --yes").await.unwrap_err(), &["meant 2021-01-01T00:00:00Z"]);
    let time = Some(format!("{}Z", &ago(900)[..19]));
    site.patch("shop", json!({"spec": {"time": time}}));
    // Another standby gets neither that time nor, once the first is promoted, a later one.
    site.patch("other", json!({"status": {"phase": "Following"}}));
    assert_has(&site.run("promote --all -A --to 5m_ago --yes").await.unwrap_err(), &["pass one of these"]);
    assert_has(&site.run("promote db --to 5m_ago --yes").await.unwrap(), &["Promoted", REACHED]);
    assert_eq!(site.standby("shop").spec.time, time);
    assert_has(&site.run("promote --all -A --to 5m_ago --yes").await.unwrap_err(), &["pass one of these"]);
    assert_eq!(site.standby("other").spec.time, None);
}

#[tokio::test(start_paused = true)]
async fn a_drill_succeeds_only_if_its_clones_exist() {
    let site = Site::new().await;
    site.0.put("v1", "PersistentVolumeClaim", "shop/db-test", json!({})).await;
    assert_has(&site.run("drill db --suffix test --timeout 1s").await.unwrap_err(), &["timed out"]);
    assert_has(&site.run("drill db").await.unwrap(), &["`kubectl delete pvc db-test -n shop`"]);
    assert_has(&site.run("drill db --suffix gone").await.unwrap_err(), &["choose another --suffix"]);
    site.patch("shop", json!({"status": {"drill": {"name": "gone", "phase": "Completed", "claims": []}}}));
    assert_has(&site.run("drill db --suffix gone").await.unwrap_err(), &["ran earlier", "only 0 of 1 PVCs"]);
}

#[tokio::test(start_paused = true)]
async fn a_promotion_fails_with_a_stale_instant_a_lost_claim_or_another_time() {
    let site = Site::new().await;
    site.patch("shop", json!({"status": {"phase": "Rewound"}}));
    assert_has(&site.run("promote db --yes").await.unwrap_err(), &["it was resumed"]);
    assert!(!site.standby("shop").spec.promote);
    site.patch("shop", json!({"status": {"phase": "Promoted", "reason": "ClaimLost", "message": "without PVC log"}}));
    assert_has(&site.run("promote db --yes").await.unwrap_err(), &["without PVC log"]);
    site.patch("shop", json!({"spec": {"time": "2021-01-01T00:00:00Z"}, "status": {"reason": ""}}));
    assert_has(&site.run("promote db --to 2021-01-01T00:00:00Z").await.unwrap_err(), &["which is after 2021"]);
}

#[tokio::test(start_paused = true)]
async fn a_planned_promotion_waits_for_the_final_state() {
    let site = Site::new().await;
    assert_has(&site.run("promote db --planned --yes --timeout 10s").await.unwrap_err(), &["final state"]);
    assert!(!site.standby("shop").spec.promote);
    site.patch("shop", json!({"status": {"final": true}}));
    let shown = site.run("promote db --planned --yes").await.unwrap();
    assert_has(&shown, &["Following, final", "Promoted"]);
    assert!(!shown.contains("still seems to be writing"));
    assert_has(&site.run("switchover typo").await.unwrap_err(), &["no VolumeSchedule typo"]);
}
