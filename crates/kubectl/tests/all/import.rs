//! `import`, with the test in the place of the provisioner, the volume controller and the kubelet.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ballast_apisim::{ApiSim, Fault, Verb};
use ballast_kubectl::{Import, Options};
use clap::Parser;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cluster::assert_has;

const IMPORT: &str = "--class=fast";
const DONE: &str = r#"{"Ok":{"bytes":2048}}"#;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    import: Import,
}

fn object<K: DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).expect("a valid object")
}

fn claim(volume: Option<&str>) -> PersistentVolumeClaim {
    object(json!({
        "metadata": {"name": "data", "namespace": "shop", "labels": {"app": "db"}, "annotations": {"volume.kubernetes.io/selected-node": "a"}},
        "spec": {
            "storageClassName": "slow", "volumeName": volume, "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}},
        },
    }))
}

fn volume(name: &str, claim: &PersistentVolumeClaim) -> PersistentVolume {
    let reference = json!({"namespace": "shop", "name": claim.name_any(), "uid": claim.uid()});
    let spec =
        json!({"capacity": {"storage": "2Gi"}, "persistentVolumeReclaimPolicy": "Delete", "claimRef": reference});
    object(json!({"metadata": {"name": name}, "spec": spec}))
}

struct Shop {
    sim: ApiSim,
    /// Exit status and message of the next pods. Later ones succeed.
    endings: RefCell<Vec<(i32, &'static str)>>,
    /// The subcommand of each pod that has run.
    ran: RefCell<Vec<String>>,
    /// A controller creates this claim whenever the name is free.
    recreated: RefCell<Option<PersistentVolumeClaim>>,
    runs: Cell<u32>,
    /// No volume is provisioned until a pod exists.
    binds_late: Cell<bool>,
}

impl Shop {
    fn new() -> Self {
        let sim = ApiSim::new(1);
        sim.namespace("shop").expect("a namespace");
        for (name, provisioner) in [("fast", "cstor.csi.openebs.io"), ("slow", "example.com")] {
            sim.insert::<StorageClass>(&object(json!({"metadata": {"name": name}, "provisioner": provisioner, "parameters": {"cstorPoolCluster": "p", "replicaCount": "1"}})))
                .expect("a class");
        }
        sim.insert(&volume("old", &sim.insert(&claim(Some("old"))).expect("a claim"))).expect("a volume");
        let shop = Self {
            sim,
            endings: RefCell::default(),
            ran: RefCell::default(),
            recreated: RefCell::default(),
            runs: Cell::new(0),
            binds_late: Cell::new(false),
        };
        shop.reconcile();
        shop
    }

    fn with_late_binding() -> Self {
        let shop = Self::new();
        let mut class: StorageClass = shop.sim.get("", "fast").expect("a class");
        class.metadata = object(json!({"name": "late"}));
        class.volume_binding_mode = Some(String::from("WaitForFirstConsumer"));
        shop.sim.insert(&class).expect("a class");
        shop.binds_late.set(true);
        shop
    }

    fn reconcile(&self) {
        let sim = &self.sim;
        if let Some(claim) = self.recreated.borrow().as_ref() {
            _ = sim.insert(claim);
        }
        for claim in sim.list::<PersistentVolumeClaim>() {
            self.bind(&claim);
        }
        let claims: Vec<_> = sim.list::<PersistentVolumeClaim>().iter().map(|claim| claim.uid()).collect();
        for volume in sim.list::<PersistentVolume>() {
            let spec = volume.spec.clone().unwrap_or_default();
            let is_released = spec.claim_ref.is_some_and(|to| to.uid.is_some() && !claims.contains(&to.uid));
            if is_released && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete") {
                sim.delete::<PersistentVolume>("", &volume.name_any());
            }
        }
        for pod in sim.list::<Pod>().iter().filter(|pod| pod.name_any().starts_with("import-")) {
            let pod = json!(pod);
            if pod["status"]["containerStatuses"].is_null() {
                let (code, message) = self.endings.borrow_mut().pop().unwrap_or((0, DONE));
                let state = json!({"terminated": {"exitCode": code, "message": message}});
                let container = json!({"name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
                let end = |pod: &mut Pod| pod.status = object(json!({"containerStatuses": [container]}));
                sim.edit("shop", pod["metadata"]["name"].as_str().unwrap_or_default(), end).expect("an edit");
                self.ran.borrow_mut().push(object(pod["spec"]["containers"][0]["args"][1].clone()));
            }
        }
    }

    fn bind(&self, claim: &PersistentVolumeClaim) {
        let wanted = claim.spec.as_ref().and_then(|spec| spec.volume_name.clone());
        let fits = |volume: &PersistentVolume| {
            let to = volume.spec.clone().and_then(|spec| spec.claim_ref).unwrap_or_default();
            to.name == claim.metadata.name
                && (to.uid.is_none() || to.uid == claim.uid())
                && wanted.as_ref().is_none_or(|name| *name == volume.name_any())
        };
        let found = self.sim.list::<PersistentVolume>().into_iter().find(fits).map(|volume| volume.name_any());
        if found.is_none() && wanted.is_none() && !(self.binds_late.get() && self.sim.list::<Pod>().is_empty()) {
            self.sim
                .insert(&volume(&format!("new-{}", claim.uid().unwrap_or_default()), claim))
                .expect("only one volume is provisioned");
        }
        let phase = if found.is_some() { "Bound" } else { "Pending" };
        let complete = |volume: &mut PersistentVolume| {
            volume.spec.get_or_insert_default().claim_ref.get_or_insert_default().uid = claim.uid()
        };
        self.sim.edit("", found.as_deref().unwrap_or("none"), complete).expect("an edit");
        let update = |claim: &mut PersistentVolumeClaim| {
            claim.spec.get_or_insert_default().volume_name = found.or(wanted);
            claim.status = object(json!({"phase": phase}));
        };
        self.sim.edit("shop", &claim.name_any(), update).expect("an edit");
    }

    /// `None` if the command was killed after its `nth` write.
    async fn run_until(&self, flag: &str, nth: u64) -> Option<Result<String, String>> {
        let name = format!("plugin-{}", self.runs.replace(self.runs.get() + 1));
        let connection = self.sim.connect(&name);
        self.sim.fault(Fault::nth(nth.saturating_add(1)).writes().from(&name).freeze());
        let line = format!("import data -nshop --image=ballast --timeout=20s {flag}");
        let Line { options, import } = Line::parse_from(line.split(' '));
        let controllers = async {
            while !connection.is_frozen() {
                tokio::time::sleep(Duration::from_millis(700)).await;
                self.reconcile();
            }
        };
        tokio::select! {
            result = import.run_with(connection.client(), &options, &|_| {}) => {
                self.reconcile();
                Some(result.map(|output| output.text).map_err(|error| error.to_string()))
            }
            () = controllers => None,
        }
    }

    async fn run(&self, flag: &str) -> Result<String, String> {
        self.run_until(flag, u64::MAX).await.expect("it is not killed")
    }

    async fn error(&self, flag: &str) -> String {
        self.run(flag).await.expect_err("the command fails")
    }

    /// The claims with their volumes, the volumes with their policies, and the number of pods.
    fn summary(&self) -> String {
        let claims = self.sim.list::<PersistentVolumeClaim>().into_iter().map(|claim| json!(claim));
        let volumes = self.sim.list::<PersistentVolume>().into_iter().map(|volume| json!(volume));
        let claims = claims
            .map(|it| format!("{}={}:{}", it["metadata"]["name"], it["spec"]["volumeName"], it["status"]["phase"]));
        let volumes =
            volumes.map(|it| format!("{}:{}", it["metadata"]["name"], it["spec"]["persistentVolumeReclaimPolicy"]));
        let all: Vec<String> = claims.chain(volumes).chain([self.sim.list::<Pod>().len().to_string()]).collect();
        let names = self.sim.list::<PersistentVolume>().into_iter().map(|volume| volume.name_any());
        let text = all.join(" ").replace('"', "");
        names.filter(|name| name.starts_with("new-")).fold(text, |text, name| text.replace(&name, "new"))
    }

    fn start_user(&self) {
        let spec =
            json!({"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
        self.sim
            .insert::<Pod>(&object(json!({"metadata": {"name": "db", "namespace": "shop"}, "spec": spec})))
            .expect("a pod");
    }
}

const BEFORE: &str = "data=old:Bound old:Delete 0";
const AFTER: &str = "data=new:Bound new:Delete old:Retain 0";

#[tokio::test(start_paused = true)]
async fn an_import_killed_after_each_write_finishes_once() {
    let shop = Shop::new();
    while shop.run_until(IMPORT, 1).await.is_none() {
        assert!(shop.runs.get() < 30);
    }
    assert!(shop.runs.get() >= 15);
    assert_eq!(shop.summary(), AFTER);
    assert_eq!(*shop.ran.borrow(), ["copy", "verify"]);
    let claim = json!(shop.sim.get::<PersistentVolumeClaim>("shop", "data"));
    assert_eq!(json!([claim["metadata"]["labels"], claim["spec"]["storageClassName"]]), json!([{"app": "db"}, "fast"]));
    assert!(claim["metadata"]["annotations"].as_object().is_none_or(serde_json::Map::is_empty));
    shop.run("--delete-old").await.unwrap();
    assert_eq!(shop.summary(), "data=new:Bound new:Delete 0");
}

#[tokio::test(start_paused = true)]
async fn an_abort_at_any_step_restores_the_claim_or_is_refused() {
    let mut aborted = 0;
    for nth in 1..10 {
        let shop = Shop::new();
        assert!(shop.run_until(IMPORT, nth).await.is_none());
        assert_has(&shop.error("--delete-old").await, &["no old volume"]);
        if let Err(error) = shop.run("--abort").await {
            assert_has(&error, &["can only be finished"]);
            assert_eq!(*shop.ran.borrow(), ["copy", "verify"]);
        } else {
            assert_eq!(shop.summary(), BEFORE, "killed at write {nth}");
            aborted += 1;
        }
    }
    assert_eq!(aborted, 7);
}

#[tokio::test(start_paused = true)]
async fn two_commands_share_one_import() {
    let shop = Shop::new();
    shop.sim.fault(Fault::every(3).from("plugin-1").delay(Duration::from_millis(900)));
    let (first, second) = tokio::join!(shop.run(IMPORT), shop.run(IMPORT));
    assert_eq!(first.unwrap(), second.unwrap());
    assert_eq!(shop.summary(), AFTER);
    assert_eq!(*shop.ran.borrow(), ["copy", "verify"]);
}

#[tokio::test(start_paused = true)]
async fn a_killed_pod_is_restarted_and_a_bad_copy_is_never_swapped_in() {
    let shop = Shop::new();
    shop.endings.replace(vec![(1, r#"{"Err":{"cause":"Mismatch","message":"/a differs"}}"#), (0, DONE), (137, "")]);
    assert_has(&shop.error(IMPORT).await, &["/a differs", "--abort"]);
    assert_has(&shop.summary(), &["data=old:"]);
    shop.run(IMPORT).await.unwrap();
    assert_eq!(*shop.ran.borrow(), ["copy", "copy", "verify", "copy", "verify"]);
}

#[tokio::test(start_paused = true)]
async fn a_recreated_claim_gets_the_copy_or_stops_the_import() {
    let shop = Shop::new();
    shop.sim.fault(Fault::every(1).from("plugin-0").delay(Duration::from_secs(1)));
    shop.recreated.replace(Some(claim(None)));
    assert_has(&shop.run(IMPORT).await.unwrap(), &["wrong class"]);
    assert_eq!(shop.summary(), AFTER);

    let shop = Shop::new();
    shop.sim.fault(Fault::every(1).from("plugin-0").delay(Duration::from_secs(1)));
    shop.recreated.replace(Some(claim(Some("old"))));
    assert_has(&shop.error(IMPORT).await, &["created the PVC again"]);
    assert_eq!(shop.summary(), "data=old:Pending new:Retain old:Retain 0");
    shop.recreated.take();
    shop.sim.delete::<PersistentVolumeClaim>("shop", "data");
    shop.run(IMPORT).await.unwrap();
    assert_eq!(shop.summary(), AFTER);
}

#[tokio::test(start_paused = true)]
async fn refusals_change_nothing() {
    let shop = Shop::new();
    assert_has(&shop.error("--class=slow").await, &["example.com"]);
    assert_has(&shop.error("--class=none").await, &["StorageClass none does not exist"]);
    assert_has(&shop.error("--abort").await, &["no unfinished import"]);
    shop.start_user();
    assert_has(&shop.error(IMPORT).await, &["in use by pod db"]);
    shop.sim.delete::<Pod>("shop", "db");
    assert_eq!(shop.summary(), BEFORE);

    // This pod started just before the old volume was taken from the claim.
    assert!(shop.run_until(IMPORT, 3).await.is_none());
    shop.start_user();
    assert_has(&shop.error(IMPORT).await, &["in use by pod db"]);
    assert!(shop.ran.borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_host_path_without_affinity_needs_a_node_in_every_run() {
    let (shop, on_node) = (Shop::new(), "--class=fast --node=a");
    let set_path = |old: &mut PersistentVolume| {
        old.spec.get_or_insert_default().host_path = object(json!({"path": "/data"}));
    };
    shop.sim.edit("", "old", set_path).unwrap();
    assert_has(&shop.error(IMPORT).await, &["pass --node"]);
    assert_eq!(shop.summary(), BEFORE);
    assert!(shop.run_until(on_node, 3).await.is_none());
    assert_has(&shop.error(IMPORT).await, &["pass --node"]);
    assert!(shop.ran.borrow().is_empty());
    shop.run(on_node).await.unwrap();
    assert_eq!(shop.summary(), AFTER);
}

#[tokio::test(start_paused = true)]
async fn an_unclaimed_volume_of_the_class_stops_an_import() {
    for has_begun in [false, true] {
        let shop = Shop::new();
        if has_begun {
            assert!(shop.run_until(IMPORT, 1).await.is_none());
        }
        let kept = json!({"metadata": {"name": "kept"}, "spec": {"storageClassName": "fast"}});
        shop.sim.insert::<PersistentVolume>(&object(kept)).unwrap();
        assert_has(&shop.error(IMPORT).await, &["PersistentVolume kept", "has no claim"]);
        assert_eq!(shop.sim.list::<PersistentVolumeClaim>().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn access_modes_that_cannot_be_attached_are_refused() {
    let shop = Shop::new();
    let set_modes = |claim: &mut PersistentVolumeClaim| {
        claim.spec.get_or_insert_default().access_modes = object(json!(["ReadWriteOnce", "ReadOnlyMany"]));
    };
    shop.sim.edit("shop", "data", set_modes).unwrap();
    assert_has(&shop.error(IMPORT).await, &["ReadOnlyMany"]);
    assert_eq!(shop.summary(), BEFORE);
}

fn retain(volume: &mut PersistentVolume) {
    volume.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(String::from("Retain"));
}

#[tokio::test(start_paused = true)]
async fn an_abort_keeps_a_reclaim_policy_that_the_user_has_changed() {
    let shop = Shop::new();
    assert!(shop.run_until(IMPORT, 1).await.is_none());
    shop.sim.edit("", "old", retain).unwrap();
    shop.run("--abort").await.unwrap();
    assert_eq!(json!(shop.sim.get::<PersistentVolume>("", "old"))["spec"]["persistentVolumeReclaimPolicy"], "Retain");
}

#[tokio::test(start_paused = true)]
async fn an_existing_volume_that_binds_is_neither_erased_nor_deleted() {
    let shop = Shop::new();
    assert!(shop.run_until(IMPORT, 1).await.is_none());
    let id = shop.sim.get::<PersistentVolume>("", "old").unwrap().labels()["openebs.io/import"].clone();
    let mut kept = volume("kept", &object(json!({"metadata": {"name": format!("import-{id}-new")}})));
    retain(&mut kept);
    shop.sim.insert(&kept).unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_has(&shop.error(IMPORT).await, &["existing PersistentVolume kept"]);
    shop.run("--abort").await.unwrap();
    assert!(shop.ran.borrow().is_empty());
    assert!(shop.sim.get::<PersistentVolume>("", "kept").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_late_binding_class_gets_its_volume_before_the_copy_starts() {
    let shop = Shop::with_late_binding();
    while shop.run_until("--class=late", 1).await.is_none() {
        assert!(shop.runs.get() < 30);
    }
    assert_eq!(shop.summary(), AFTER);
    assert_eq!(*shop.ran.borrow(), ["--help", "copy", "verify"]);
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_binds_after_the_first_pod_exists_is_neither_erased_nor_deleted() {
    let shop = Shop::with_late_binding();
    let bind_existing = async {
        while shop.sim.list::<Pod>().is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let claims = shop.sim.list::<PersistentVolumeClaim>();
        let staging = claims.iter().find(|claim| claim.name_any().ends_with("-new")).unwrap();
        shop.sim.insert(&volume("kept", staging)).unwrap();
    };
    assert_has(&tokio::join!(shop.error("--class=late"), bind_existing).0, &["existing PersistentVolume kept"]);
    shop.run("--abort").await.unwrap();
    assert_eq!(*shop.ran.borrow(), ["--help"]);
    assert_eq!(shop.summary(), "data=old:Bound kept:Retain old:Delete 0");
}

#[tokio::test(start_paused = true)]
async fn the_new_claim_gets_the_field_managers_of_the_old_one() {
    let shop = Shop::new();
    let helm =
        json!({"manager": "helm", "operation": "Apply", "fieldsV1": {"f:metadata": {"f:labels": {"f:app": {}}}}});
    let apply = |claim: &mut PersistentVolumeClaim| claim.metadata.managed_fields = object(json!([helm]));
    shop.sim.edit("shop", "data", apply).unwrap();
    while shop.run_until(IMPORT, 1).await.is_none() {
        assert!(shop.runs.get() < 30);
    }
    assert_eq!(shop.summary(), AFTER);
    assert_eq!(json!(shop.sim.get::<PersistentVolumeClaim>("shop", "data"))["metadata"]["managedFields"][0], helm);
}

#[tokio::test(start_paused = true)]
async fn an_import_finishes_without_the_right_to_patch_claims() {
    let shop = Shop::new();
    shop.sim.fault(Fault::every(1).on(Verb::Patch).kind("persistentvolumeclaims").status(403));
    shop.run(IMPORT).await.unwrap();
    assert_eq!((shop.summary().as_str(), shop.sim.faults_injected()), (AFTER, 1));
}
