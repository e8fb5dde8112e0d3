//! `history` and the flags of `rewind`, with the test in the place of the controllers and the kubelet.

use std::cell::RefCell;
use std::time::Duration;

use ballast_api::k8s::VolumeHistory;
use ballast_api::k8s::history::TEMPORARY_CLONE;
use ballast_input::time;
use ballast_kubectl::{Error, Output};
use clap::Parser as _;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use serde_json::{Value, from_value, json};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, SNAPSHOTS, assert_has};
use crate::revert::Line;

const EXAMPLE: &str = include_str!("../../../../examples/csi-mysql-check.yaml");
const FIND: &str = "rewind --find ../../examples/csi-mysql-check.yaml";

/// The PVC `shop/mysql-data`, whose history has the seconds 1000 to 1200.
struct Shop {
    cluster: Cluster,
    /// The status of a pod that runs on a clone of this second.
    kubelet: Box<dyn Fn(u64) -> Value>,
    shown: RefCell<String>,
}

fn container(state: &Value) -> Value {
    json!({"containerStatuses": [{"name": "check", "state": state}]})
}

fn exited(code: i32) -> Value {
    container(&json!({"terminated": {"exitCode": code}}))
}

fn dropped_in_1137(second: u64) -> Value {
    assert!(second > 1000, "this second has no file system");
    exited(if second == 1100 { 125 } else { i32::from(second > 1137) })
}

impl Shop {
    async fn new(kubelet: impl Fn(u64) -> Value + 'static) -> Self {
        let cluster = Cluster::new().await;
        let claim = json!({"spec": {"storageClassName": "fast", "volumeName": "pvc-1"}});
        cluster.put("v1", "PersistentVolumeClaim", "shop/mysql-data", claim).await;
        cluster.refuse("persistentvolumes", 403);
        Self { cluster, kubelet: Box::new(kubelet), shown: RefCell::default() }
    }

    async fn tick(&self) {
        let sim = &self.cluster.sim;
        let all = sim.list::<VolumeHistory>();
        let frozen = all.iter().any(|one| one.spec.freeze);
        for request in all.iter().filter(|one| one.status.is_none()) {
            let seconds = Vec::from_iter((1000..1200).map(|time| [time, 4096, i64::from(time == 1137) << 20]));
            let status = json!({
                "volume": "pvc-1",
                "phase": "Ready", "frozen": frozen, "time": 1200, "available": [[1000, 1200]], "seconds": seconds,
                "volumeSnapshotClassName": "ballast", "capacity": "5Gi", "retainsClones": true, "firstUse": 1001,
            });
            let respond = |request: &mut VolumeHistory| request.status = from_value(status).ok();
            sim.edit("shop", &request.name_any(), respond).expect("it is valid");
        }
        let snapshots = sim.snapshot(&["volumesnapshots"]);
        for new in snapshots.iter().filter(|one| one["status"].is_null()) {
            let name = format!("shop/{}", new["metadata"]["name"].as_str().expect("a name"));
            self.cluster.put(SNAPSHOTS, "VolumeSnapshot", &name, json!({"status": {"readyToUse": true}})).await;
        }
        for pod in sim.list::<Pod>().iter().filter(|pod| pod.namespace().as_deref() == Some("shop")) {
            assert!(frozen && pod.labels().keys().eq([TEMPORARY_CLONE]));
            let claim = &json!(pod.spec)["volumes"][0]["persistentVolumeClaim"]["claimName"];
            let claim: PersistentVolumeClaim = sim.get("shop", claim.as_str().expect("a name")).expect("its PVC");
            let source = &json!(claim.spec)["dataSource"]["name"];
            let snapshot = snapshots.iter().find(|one| one["metadata"]["name"] == *source).expect("it is a clone");
            let owner = &snapshot["metadata"]["ownerReferences"][0]["uid"];
            assert_eq!(*owner, json!(claim.uid()), "the snapshot is that of an earlier, deleted clone");
            let time = snapshot["metadata"]["annotations"]["openebs.io/snapshot-time"].as_str().expect("a time");
            let status = (self.kubelet)(time::past(time, u64::MAX).expect("a time"));
            let bind = |claim: &mut PersistentVolumeClaim| {
                claim.spec.get_or_insert_default().volume_name = claim.uid().map(|uid| format!("pvc-{uid}"));
            };
            sim.edit("shop", &claim.name_any(), bind).expect("it is valid");
            sim.edit("shop", &pod.name_any(), |pod: &mut Pod| pod.status = from_value(status).ok()).expect("a pod");
        }
    }

    async fn run_alone(&self, line: &str) -> Result<Output, Error> {
        let words = ["kubectl-ballast", "-n", "shop", "--context", "a b"].into_iter().chain(line.split(' '));
        let Line { options, change } =
            Line::try_parse_from(words.chain(["mysql-data"])).map_err(|error| Error::NoMatch(error.to_string()))?;
        let report = |line: &str| self.shown.borrow_mut().push_str(line);
        Box::pin(change.run_with(self.cluster.sim.client("plugin"), &options, &report)).await
    }

    /// The output or the failure.
    async fn run(&self, line: &str) -> String {
        let mut command = Box::pin(self.run_alone(line));
        loop {
            tokio::select! {
                result = &mut command => return match result {
                    Ok(output) => output.failure.unwrap_or(output.text) + &output.remarks,
                    Err(error) => error.to_string(),
                },
                () = sleep(Duration::from_secs(1)) => self.tick().await,
            }
        }
    }

    async fn find_with(&self, manifest: &str) -> String {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, manifest).expect("it is written");
        self.run(&format!("rewind --find {}", file.path().display())).await
    }

    fn counts(&self) -> [usize; 4] {
        self.cluster.sim.collect();
        ["volumehistories", "persistentvolumeclaims", "volumesnapshots", "pods"].map(|plural| {
            self.cluster.sim.snapshot(&[plural]).iter().filter(|one| one["metadata"]["namespace"] == "shop").count()
        })
    }
}

#[tokio::test(start_paused = true)]
async fn history_zooms_to_seconds_and_a_second_opens_as_a_clone() {
    let shop = Shop::new(dropped_in_1137).await;
    let zoom = "--from 1970-01-01T00:18:55Z --to 1970-01-01T00:18:59Z";
    let command = format!("`kubectl ballast history mysql-data -n shop {zoom} --context='a b'`");
    assert_has(&shop.run("history").await, &[&command, "--open 1970-01-01T00:18:57Z"]);
    let zoomed: Value = serde_json::from_str(&shop.run(&format!("history {zoom} -o json")).await).unwrap();
    assert_eq!(zoomed["seconds"][2], json!({"time_s": 1137, "written_bytes": 4096, "trimmed_bytes": 1 << 20}));
    assert_has(&shop.run("rewind --open @999").await, &["the nearest second is 1970-01-01T00:16:40Z"]);

    let opened: Value = serde_json::from_str(&shop.run("rewind --open @1137 -o json").await).unwrap();
    assert_eq!(shop.counts(), [0, 2, 1, 0]);
    shop.cluster.sim.delete::<PersistentVolumeClaim>("shop", opened["pvc"].as_str().unwrap());
    shop.cluster.refuse("volumesnapshots", 403);
    assert_has(&shop.run("rewind --open @1137").await, &["cannot create VolumeSnapshot"]);
    assert_eq!(shop.counts(), [0, 1, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_freeze_succeeds_only_when_confirmed_and_stays_requested() {
    let shop = Shop::new(dropped_in_1137).await;
    assert_has(&shop.run_alone("rewind --freeze").await.unwrap_err().to_string(), &["not frozen yet"]);
    assert_eq!(shop.counts()[0], 1);
    assert_has(&shop.run("rewind --freeze").await, &["is frozen", "-n shop --release --context='a b'`"]);
    assert_eq!(shop.counts()[0], 1);
    assert_has(&shop.run("rewind --release").await, &["is released"]);
    assert_eq!(shop.counts()[0], 0);
}

#[tokio::test(start_paused = true)]
async fn a_release_of_an_unbound_claim_changes_nothing() {
    let shop = Shop::new(dropped_in_1137).await;
    shop.run("rewind --freeze").await;
    let sim = &shop.cluster.sim;
    let refuse = async {
        loop {
            for request in sim.list::<VolumeHistory>().iter().filter(|one| one.status.is_none()) {
                let fail = |request: &mut VolumeHistory| request.status = from_value(json!({"phase": "Failed"})).ok();
                sim.edit("shop", &request.name_any(), fail).unwrap();
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    let result = tokio::select! { result = shop.run_alone("rewind --release") => result, never = refuse => never };
    assert_has(&result.unwrap_err().to_string(), &["cannot find the volume"]);
    assert_eq!(shop.counts()[0], 1);
}

#[tokio::test(start_paused = true)]
async fn a_freeze_and_a_release_keep_the_hold_on_an_earlier_volume_of_the_claim() {
    let shop = Shop::new(dropped_in_1137).await;
    shop.run("rewind --freeze").await;
    let name = shop.cluster.sim.list::<VolumeHistory>()[0].name_any();
    let retarget = |hold: &mut VolumeHistory| hold.status.get_or_insert_default().volume = String::from("pvc-0");
    shop.cluster.sim.edit("shop", &name, retarget).unwrap();
    assert_has(&shop.run("rewind --freeze").await, &["is frozen"]);
    assert_eq!(shop.counts()[0], 2);
    shop.run("rewind --release").await;
    assert_eq!(Vec::from_iter(shop.cluster.sim.list::<VolumeHistory>().iter().map(|hold| hold.name_any())), [name]);
}

#[tokio::test(start_paused = true)]
async fn a_search_finds_the_second_and_removes_only_what_a_killed_one_left() {
    let mut shop = Shop::new(|_| container(&json!({"running": {}}))).await;
    shop.run("rewind --open @1137").await;
    timeout(Duration::from_secs(20), shop.run(FIND)).await.unwrap_err();
    assert_eq!(shop.counts(), [1, 3, 2, 1]);

    shop.kubelet = Box::new(dropped_in_1137);
    let manifest = EXAMPLE
        .replace("metadata:", "metadata:\n  labels: {app: mysql}")
        .replace("      env:", "      resources: {limits: {cpu: 1}, requests: {cpu: 0.5}}\n      env:");
    let text = shop.find_with(&format!("\u{feff}---\n{manifest}---\n").replace('\n', "\r\n")).await;
    let rewind = "`kubectl ballast rewind mysql-data -n shop --to 1970-01-01T00:18:57Z --scale --context='a b'`";
    assert_has(&text, &[rewind, "--release"]);
    assert_has(&shop.shown.borrow(), &["00:18:20Z is skipped", "`kubectl patch pv pvc-"]);
    assert_eq!(shop.counts(), [1, 2, 1, 0]);
    assert_has(&shop.run(&format!("{FIND} --until @1120")).await, &["the damage came later"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_without_a_verdict_stops_the_search() {
    let mut evicted = exited(1);
    evicted["reason"] = json!("Evicted");
    for (status, text) in [
        (container(&json!({"waiting": {"reason": "ErrImagePull"}})), "did not start in time (ErrImagePull)"),
        (container(&json!({"running": {}})), "did not finish"),
        (container(&json!({"terminated": {"exitCode": 1, "reason": "OOMKilled"}})), "out of memory"),
        (exited(127), "status 127"),
        (evicted, "Evicted"),
        (json!({"phase": "Failed"}), "before its first container"),
    ] {
        let shop = Shop::new(move |_| status.clone()).await;
        assert_has(&shop.run(&format!("{FIND} --check-timeout 5s")).await, &[text, "--release"]);
        assert_eq!(shop.counts(), [1, 1, 0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_manifest_or_flag_creates_nothing() {
    let shop = Shop::new(dropped_in_1137).await;
    for (manifest, text) in [
        (String::new(), "one Pod"),
        (format!("{EXAMPLE}---\n{EXAMPLE}"), "one Pod"),
        (EXAMPLE.replace("kind: Pod", "kind: Job"), "one Pod"),
        (EXAMPLE.replace("command:", "comand:"), "no field \"comand\""),
        (EXAMPLE.replace("mysql-data", "other"), "claimName mysql-data"),
        (format!("{EXAMPLE}    - {{name: b, persistentVolumeClaim: {{claimName: logs}}}}"), "readOnly: true"),
    ] {
        assert_has(&shop.find_with(&manifest).await, &[text]);
    }
    for (line, text) in [
        ("rewind", "required"),
        ("rewind --to=", "is not a time"),
        ("rewind --freeze --to @1000", "cannot be used with"),
        ("rewind --to @1000 --from @900", "cannot be used with"),
        ("rewind --open @1000 --scale", "cannot be used with"),
        ("history --from @2 --to @1", "later than"),
    ] {
        assert_has(&shop.run(line).await, &[text]);
    }
    assert_eq!(shop.cluster.sim.requests("plugin"), 0);
}
