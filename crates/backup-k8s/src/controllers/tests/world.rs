//! A simulated cluster: an API server, one pool, one bucket, a provisioner and a Job controller.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{PoolStatus, ReplicaStatus, RewindStatus, SnapshotRequest, SnapshotStatus};
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::records::volume_id;
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_api::{PoolId, SnapshotId, VolumeId};
use ballast_apisim::ApiSim;
use ballast_backup::volume::SnapshotInfo;
use ballast_backup::{BackupInfo, Damage};
use ballast_standby::Catalog;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};
use tokio::task::JoinSet;

use crate::controllers::context::Context;
use crate::job::{Action as Work, Order, Report, UndoStep};
use crate::model::Options;
use crate::services::{Bucket, CallError, Services, Stored};

pub(super) const OWN: &str = "openebs";
pub(super) const SHOP: &str = "shop";

#[derive(Default)]
pub(super) struct Data {
    pub(super) snapshots: HashMap<VolumeId, Vec<SnapshotStatus>>,
    pub(super) bucket: BTreeMap<String, Stored>,
    /// The volume and the time of each backup that a Job has stored.
    pub(super) taken: HashMap<String, (VolumeId, u64)>,
    pub(super) catalog_reads: usize,
    pub(super) catalog_hangs: bool,
    /// Backups with a damaged manifest.
    pub(super) unreadable: Vec<&'static str>,
    pub(super) standby: super::standby::Pools,
    /// The backup that each volume was filled from.
    pub(super) restored: HashMap<VolumeId, String>,
    pub(super) damaged: Vec<String>,
    pub(super) verified: Vec<String>,
    pub(super) full_backups: usize,
    /// So many attempts at a group snapshot fail after their first member.
    pub(super) group_failures: usize,
    /// The snapshot ids of each successful attempt.
    pub(super) groups: Vec<Vec<String>>,
    /// What the reverted volume holds, and what each VolumeSnapshot of it holds.
    pub(super) present: String,
    pub(super) images: HashMap<SnapshotId, String>,
    pub(super) rewind: Option<RewindStatus>,
    pub(super) snapshots_hang: bool,
    /// The volume has a revert's marker, so no target could serve it.
    pub(super) is_marked: bool,
    /// A write of a revert may still be in flight.
    pub(super) is_unfenced: bool,
    pub(super) pool_is_full: bool,
    pub(super) undo_fails: bool,
    /// All Jobs but those of an undo.
    pub(super) jobs_fail: bool,
    pub(super) jobs_hang: bool,
    /// As with a class that waits for the first consumer.
    pub(super) needs_node: bool,
    /// As a provisioner from before backups would.
    pub(super) drops_annotation: bool,
}

pub(super) struct World {
    pub(super) sim: ApiSim,
    data: Mutex<Data>,
}

#[tonic::async_trait]
impl Services for World {
    fn now(&self) -> Timestamp {
        self.sim.now()
    }

    async fn pool_status(&self, _: &str) -> Result<PoolStatus, CallError> {
        let rewind = self.data().rewind.clone();
        let replica = |(volume, held): (&VolumeId, &Vec<SnapshotStatus>)| ReplicaStatus {
            volume: volume.to_bytes(),
            role: String::from("leader"),
            snapshots: held.clone(),
            rewind: rewind.clone(),
            ..ReplicaStatus::default()
        };
        let data = self.data();
        let replicas = data.snapshots.iter().map(replica).collect();
        Ok(PoolStatus { replicas, capacity_bytes: 1 << 40, read_only: data.pool_is_full, ..PoolStatus::default() })
    }

    async fn change_snapshot(&self, _: &str, request: SnapshotRequest) -> Result<(), CallError> {
        let data = &mut *self.data();
        let id = SnapshotId::from_slice(&request.snapshot).unwrap();
        let held = data.snapshots.entry(VolumeId::from_slice(&request.volume).unwrap()).or_default();
        if request.action() == Action::Delete {
            held.retain(|held| held.snapshot != request.snapshot);
        } else if request.action() == Action::Rollback {
            assert_eq!(held.last().unwrap().snapshot, request.snapshot, "the rollback deletes a snapshot");
            assert!(!data.is_unfenced, "a write may follow the rollback");
            data.present = data.images[&id].clone();
        } else if held.iter().all(|held| held.snapshot != request.snapshot) {
            data.images.insert(id, data.present.clone());
            let (SnapshotRequest { snapshot, name, .. }, taken_ms) = (request, self.now().as_millisecond() as u64);
            held.push(SnapshotStatus { snapshot, name, taken_ms, blocks: 1 << 18, mapped_blocks: 1 });
        }
        Ok(())
    }

    async fn take_group(&self, members: &[ballast_rpc::group_snapshot::Member]) -> Result<(), CallError> {
        for member in members {
            let take = crate::controllers::volumes::snapshot_request(Action::Take, member.volume, member.snapshot);
            self.change_snapshot("", take).await?;
            let failures = &mut self.data().group_failures;
            if let Some(fewer) = failures.checked_sub(1) {
                *failures = fewer;
                return Err(CallError::Unavailable(String::from("the pause has ended")));
            }
        }
        self.data().groups.push(members.iter().map(|member| member.snapshot.to_string()).collect());
        Ok(())
    }

    async fn list(&self, _: &Bucket) -> Result<Vec<String>, CallError> {
        Ok(self.stored())
    }

    async fn damaged(&self, _: &Bucket) -> Result<Vec<String>, CallError> {
        Ok(self.data().damaged.clone())
    }

    async fn catalog(&self, _: &Bucket, prefix: &str) -> Result<Catalog, CallError> {
        self.data().catalog_reads += 1;
        let hangs = self.data().catalog_hangs;
        if hangs {
            std::future::pending::<()>().await;
        }
        let data = self.data();
        let info = |(name, stored): (&String, &Stored)| {
            let (volume, taken_ms) = data.taken.get(name).copied().unwrap_or((VolumeId::from_bytes([9; 16]), 0));
            let snapshot = SnapshotInfo {
                volume_id: volume.to_string(),
                volume_name: String::new(),
                snapshot_id: name.clone(),
                snapshot_name: String::new(),
                // The simulated clock outruns the real one, by which a catalog ignores backups from the future.
                taken_ms: taken_ms.saturating_sub(86_400_000),
                size: stored.size,
            };
            BackupInfo {
                name: name.parse().unwrap(),
                snapshot,
                labels: stored.labels.clone(),
                created_ms: taken_ms,
                base_snapshot_id: None,
                data_bytes: stored.uploaded,
                uploaded_bytes: stored.uploaded,
            }
        };
        let catalog: Catalog = data.bucket.iter().filter(|(name, _)| name.starts_with(prefix)).map(info).collect();
        Ok(catalog.with_damaged(data.unreadable.iter().map(|name| name.parse().unwrap()).collect()))
    }

    async fn describe(&self, _: &Bucket, name: &str) -> Result<Stored, CallError> {
        self.data().bucket.get(name).cloned().ok_or_else(|| CallError::Permanent(format!("no backup {name}")))
    }
}

impl World {
    /// The tasks end when the set is dropped. A frozen operator is replaced by a new one.
    pub(super) fn start() -> (Arc<Self>, JoinSet<()>) {
        let world = Arc::new(Self { sim: ApiSim::new(1), data: Mutex::default() });
        for namespace in [OWN, SHOP, "blog"] {
            world.sim.namespace(namespace).unwrap();
        }
        world.add::<CStorPool>("", "pool", json!({"spec": {}, "status": {"endpoint": "pool:1"}}));
        world.add::<StorageClass>("", "fast", json!({"provisioner": "cstor.csi.openebs.io"}));
        world.add::<Secret>(OWN, "keys", json!({}));
        let spec = json!({"url": "s3://b", "secretName": "keys", "namespaces": [SHOP, "blog"]});
        world.add::<VolumeBackupLocation>(OWN, "s3", json!({"spec": spec}));
        world.add::<PersistentVolumeClaim>(SHOP, "db", json!({"spec": {"storageClassName": "fast"}}));
        world.tick();
        let (mut tasks, cluster, operator) = (JoinSet::new(), world.clone(), world.clone());
        tasks.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                cluster.tick();
            }
        });
        tasks.spawn(async move {
            for run in 0..2 {
                let connection = operator.sim.connect(&format!("operator-{run}"));
                let mut context = Context::new(connection.client(), Options::new(OWN, "ballast:1"), operator.clone());
                context.standby_pools = operator.clone();
                tokio::select! {
                    () = crate::controllers::run_with(Arc::new(context)) => {}
                    _ = connection.frozen(Duration::from_secs(86_400)) => {}
                }
            }
        });
        (world, tasks)
    }

    pub(super) fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().unwrap()
    }

    pub(super) fn stored(&self) -> Vec<String> {
        self.data().bucket.keys().cloned().collect()
    }

    pub(super) fn snapshot_count(&self) -> usize {
        self.data().snapshots.values().map(Vec::len).sum()
    }

    pub(super) fn add<K>(&self, namespace: &str, name: &str, mut object: Value) -> K
    where
        K: kube::Resource<DynamicType = ()> + Serialize + DeserializeOwned,
    {
        (object["apiVersion"], object["kind"]) = (json!(K::api_version(&())), json!(K::kind(&())));
        object["metadata"]["name"] = json!(name);
        object["metadata"]["namespace"] = json!(Some(namespace).filter(|namespace| !namespace.is_empty()));
        self.sim.insert(&from_value::<K>(object).unwrap()).unwrap()
    }

    pub(super) fn status<K>(&self, namespace: &str, name: &str) -> Value
    where
        K: kube::Resource<DynamicType = ()> + Serialize + DeserializeOwned,
    {
        json!(self.sim.get::<K>(namespace, name))["status"].clone()
    }

    pub(super) fn volume_of(&self, claim: &str) -> CStorVolume {
        self.sim.get(OWN, &format!("pvc-{claim}")).unwrap()
    }

    pub(super) async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        for _ in 0..600 {
            if holds() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        panic!(
            "not in five minutes: {what}\n{:#}",
            json!(self.sim.snapshot(&["volumebackups", "volumerestores", "volumereverts", "volumestandbys"]))
        );
    }

    fn tick(&self) {
        self.sim
            .list::<PersistentVolumeClaim>()
            .iter()
            .filter(|claim| json!(claim)["spec"]["volumeName"].is_null())
            .filter(|claim| json!(claim)["spec"]["dataSourceRef"]["kind"] != "VolumeBackupSource")
            .for_each(|claim| self.provision(claim));
        if !self.data().jobs_hang {
            self.sim
                .list::<Job>()
                .iter()
                .filter(|job| json!(job)["status"]["conditions"].is_null())
                .for_each(|job| self.run(job));
        }
    }

    fn provision(&self, claim: &PersistentVolumeClaim) {
        if self.data().needs_node && !claim.annotations().contains_key("volume.kubernetes.io/selected-node") {
            return;
        }
        let name = claim.labels().get("volume").cloned().unwrap_or_else(|| format!("pvc-{}", claim.name_any()));
        let mut annotations = json!({"openebs.io/content": if claim.name_any() == "db" { "used" } else { "blank" }});
        if let Some(restore) = claim.annotations().get(RESTORING).filter(|_| !self.data().drops_annotation) {
            annotations[RESTORING] = json!(restore);
        }
        let spec = json!({"capacity": "1Gi", "replicationFactor": 1});
        let volume = json!({"metadata": {"annotations": annotations}, "spec": spec, "status": {"leader": "pool"}});
        self.add::<CStorVolume>(OWN, &name, volume);
        let labels = json!({labels::CSTOR_VOLUME: name, labels::REPLICA_POOL_NAME: "pool"});
        let replica = json!({"metadata": {"labels": labels}, "spec": {"poolID": PoolId::from_bytes([1; 16])}});
        self.add::<CStorVolumeReplica>(OWN, &name, replica);
        let csi = json!({"driver": "cstor.csi.openebs.io", "volumeHandle": name});
        let spec = json!({"csi": csi, "claimRef": {"uid": claim.uid()}, "storageClassName": "fast"});
        self.add::<PersistentVolume>("", &name, json!({"spec": spec}));
        let bind = |claim: &mut PersistentVolumeClaim| {
            claim.spec.as_mut().unwrap().volume_name = Some(name);
            claim.status = from_value(json!({"phase": "Bound"})).ok();
        };
        self.sim.edit(&claim.namespace().unwrap(), &claim.name_any(), bind).unwrap();
    }

    fn run(&self, job: &Job) {
        let argument = &json!(job)["spec"]["template"]["spec"]["containers"][0]["args"][4];
        let task: Order = serde_json::from_str(argument.as_str().unwrap()).unwrap();
        let mut data = self.data();
        let mut report = Report::default();
        if data.damaged.contains(&task.name) {
            report = Report::new(
                &[Damage { object: "data/x".into(), reason: "missing".into() }],
                std::slice::from_ref(&(0..4096)),
            );
        }
        let fails = if matches!(task.action, Work::Undo { .. }) { data.undo_fails } else { data.jobs_fail };
        match task.action {
            Work::Undo { .. } if fails => {}
            Work::Undo { volume, base, step } => {
                assert!(data.snapshots[&volume.id].iter().any(|held| held.snapshot == base.to_bytes()));
                data.is_unfenced = false;
                data.is_marked = step == UndoStep::Fence;
                if step == UndoStep::CopyBack {
                    data.present = data.images[&base].clone();
                }
            }
            Work::Revert { volume, base, snapshot, headroom, .. } => {
                data.is_marked = fails;
                data.is_unfenced = fails;
                let name = &job.labels()[crate::job::object::VOLUME];
                assert!(
                    self.sim.get::<CStorVolume>(OWN, name).unwrap().annotations().contains_key(labels::REVERT_WRITING)
                );
                assert!(self.sim.get::<Deployment>(OWN, &format!("{name}-target")).is_none(), "the target still runs");
                assert!(data.snapshots[&volume.id].iter().any(|held| held.snapshot == base.to_bytes()));
                assert_eq!(task.address.is_none(), snapshot.is_some());
                match snapshot {
                    _ if data.jobs_fail => data.present = "partial".into(),
                    _ if headroom.unwrap().1 == 0 => report = Report::cancelled("no space"),
                    Some(snapshot) => data.present = data.images[&snapshot].clone(),
                    None if report.damage.is_some() => report = Report::cancelled("damaged"),
                    None => data.present = task.name,
                }
            }
            _ if data.jobs_fail => {}
            Work::Backup { volume, snapshot, labels, full } => {
                data.full_backups += usize::from(full);
                let held = data.snapshots[&volume.id].iter().find(|held| held.snapshot == snapshot.to_bytes());
                let taken = (volume.id, held.unwrap().taken_ms);
                data.taken.insert(task.name.clone(), taken);
                assert_eq!(volume.pools.len(), 1);
                data.bucket.insert(task.name, Stored { size: 1 << 30, uploaded: 7, labels });
            }
            Work::Restore { volume, skip_damaged } => {
                assert!(skip_damaged || report.damage.is_none());
                let object =
                    self.sim.list::<CStorVolume>().into_iter().find(|object| volume_id(object) == Some(volume.id));
                assert!(object.unwrap().annotations().contains_key(RESTORING), "a served volume was erased");
                data.restored.insert(volume.id, task.name);
            }
            Work::Ship { .. } | Work::Follow { .. } | Work::Promote { .. } => panic!("a worker is not a Job"),
            Work::Purge => _ = data.bucket.remove(&task.name),
            Work::Expire { successors } => {
                assert!(!successors.is_empty() && !successors.contains(&task.name));
                assert!(successors.iter().all(|name| data.bucket.contains_key(name)));
                data.bucket.remove(&task.name);
            }
            Work::List { .. } => {}
            Work::Verify => data.verified.push(task.name),
        }
        if !fails {
            let state = json!({"terminated": {"exitCode": 0, "message": json!(report).to_string()}});
            let container =
                json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
            let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": job.name_any(), "uid": job.uid()});
            let metadata = json!({"labels": job.labels(), "ownerReferences": [owner]});
            let status = json!({"phase": "Succeeded", "containerStatuses": [container]});
            self.add::<Pod>(OWN, &job.uid().unwrap(), json!({"metadata": metadata, "status": status}));
        }
        let condition =
            json!({"type": if fails { "Failed" } else { "Complete" }, "status": "True", "message": "bad luck"});
        let finish = |job: &mut Job| job.status = from_value(json!({"conditions": [condition]})).ok();
        self.sim.edit(OWN, &job.name_any(), finish).unwrap();
    }
}
