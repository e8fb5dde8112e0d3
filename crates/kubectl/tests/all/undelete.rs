//! `undelete`.
// In tests, a failed unwrap is a test failure.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::SNAPSHOTS_ONLY;
use ballast_api::k8s::undelete::{KEPT, UNDELETING};
use ballast_apisim::{ApiSim, Fault};
use ballast_kubectl::{Options, Undelete};
use clap::Parser;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use serde_json::{from_value, json};
use tokio::time::{sleep, timeout};

const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    undelete: Undelete,
}

/// Each of the volumes belonged to a PVC shop/db.
fn keeping(volumes: &[&str]) -> ApiSim {
    let sim = ApiSim::new(1);
    sim.namespace("shop").unwrap();
    sim.namespace("openebs").unwrap();
    for name in volumes {
        let kept = json!({
            "claim": {
                "metadata": {"name": "db", "namespace": "shop", "labels": {"app": "db"}},
                "spec": {"resources": {"requests": {"storage": "64Mi"}}},
            },
            "persistentVolume": {
                "metadata": {"name": name, "annotations": {PROVISIONED_BY: "driver"}},
                "spec": {"capacity": {"storage": "1Gi"}, "storageClassName": "fast"},
            },
        });
        let mut volume = CStorVolume::new(name, Default::default());
        volume.metadata.namespace = Some("openebs".into());
        volume.metadata.annotations = from_value(json!({SNAPSHOTS_ONLY: "true", KEPT: kept.to_string()})).unwrap();
        sim.insert(&volume).unwrap();
    }
    sim
}

async fn run(sim: &ApiSim, line: &str) -> Result<String, String> {
    let words = ["undelete", "-n", "shop"].into_iter().chain(line.split_whitespace());
    let Line { options, undelete } = Line::try_parse_from(words).unwrap();
    undelete.run_with(sim.client("plugin"), &options).await.map(|output| output.text).map_err(|error| error.to_string())
}

fn marks(sim: &ApiSim, name: &str) -> Vec<&'static str> {
    let volume: CStorVolume = sim.get("openebs", name).unwrap();
    [SNAPSHOTS_ONLY, KEPT, UNDELETING].into_iter().filter(|key| volume.annotations().contains_key(*key)).collect()
}

#[tokio::test(start_paused = true)]
async fn an_undelete_continues_after_a_kill_at_each_write() {
    for write in 1..=4 {
        let sim = keeping(&["pvc-1"]);
        sim.fault(Fault::nth(write).writes().freeze());
        assert!(timeout(Duration::from_secs(1), run(&sim, "db")).await.is_err());
        sim.clear_faults();
        assert!(run(&sim, "").await.unwrap().contains("pvc-1"));
        if write > 2 {
            assert!(run(&sim, "db --purge --yes").await.unwrap_err().contains("being undeleted"));
        }
        run(&sim, "db").await.unwrap();
        let claim: PersistentVolumeClaim = sim.get("shop", "db").unwrap();
        let persistent = sim.list::<PersistentVolume>().remove(0);
        assert_eq!(claim.labels()["app"], "db");
        assert_eq!(json!(claim)["spec"]["resources"]["requests"]["storage"], "64Mi");
        assert_eq!(persistent.annotations()[PROVISIONED_BY], "driver");
        assert_eq!(persistent.spec.unwrap().claim_ref.unwrap().uid, claim.uid());
        assert!(marks(&sim, "pvc-1").is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn an_existing_claim_is_left_alone() {
    let sim = keeping(&["pvc-1"]);
    let claim = from_value(json!({"metadata": {"name": "db", "namespace": "shop"}})).unwrap();
    let claim: PersistentVolumeClaim = sim.insert(&claim).unwrap();
    assert!(run(&sim, "db").await.unwrap_err().contains("--as"));
    assert_eq!(marks(&sim, "pvc-1"), [SNAPSHOTS_ONLY, KEPT]);
    run(&sim, "db --as old").await.unwrap();
    assert_eq!(sim.get::<PersistentVolumeClaim>("shop", "db"), Some(claim));
}

#[tokio::test(start_paused = true)]
async fn an_undelete_that_loses_against_expiry_creates_nothing() {
    let sim = keeping(&["pvc-1"]);
    sim.fault(Fault::nth(1).writes().delay(Duration::from_secs(2)));
    let expire = async {
        sleep(Duration::from_secs(1)).await;
        sim.edit("openebs", "pvc-1", |volume: &mut CStorVolume| _ = volume.annotations_mut().remove(KEPT)).unwrap();
    };
    let (result, ()) = tokio::join!(run(&sim, "db"), expire);
    assert!(result.unwrap_err().contains("no longer kept"));
    assert!(sim.list::<PersistentVolumeClaim>().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_purge_needs_one_volume_and_a_confirmation_and_spares_snapshots() {
    let sim = keeping(&["pvc-1", "pvc-2"]);
    assert!(run(&sim, "db --purge --yes").await.unwrap_err().contains("--volume"));
    assert!(run(&sim, "db --purge --volume pvc-1").await.unwrap_err().contains("--yes"));
    run(&sim, "db --purge --volume pvc-1 --yes").await.unwrap();
    assert!(sim.get::<CStorVolume>("openebs", "pvc-1").is_none());

    let snapshot = |volume: &mut CStorVolume| {
        volume.annotations_mut().insert("openebs.io/snapshots".into(), r#"{"s":{}}"#.into());
    };
    sim.edit("openebs", "pvc-2", snapshot).unwrap();
    run(&sim, "db --purge --yes").await.unwrap();
    assert_eq!(marks(&sim, "pvc-2"), [SNAPSHOTS_ONLY]);
}
