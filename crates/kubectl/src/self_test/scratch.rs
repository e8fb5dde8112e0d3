//! The namespace of a self-test, and the objects in it.
//!
//! A namespace of its own keeps the scratch volume out of other volumes' schedules, groups and quotas. It also owns
//! the two classes, so deleting it removes everything but a volume that was never bound, even after the command was killed.

use std::time::{Duration, SystemTime};

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::labels::PVC_NAMESPACE;
use ballast_kubeutil::decode::from_value;
use ballast_overview::kubernetes::DRIVER;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Pod, Secret, ServiceAccount};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, PostParams};
use kube::{Api, Resource as _, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::SelfTest;
use super::objects::{self, LABEL, SNAPSHOT_GROUP};
use crate::args::Options;
use crate::error::Error;
use crate::mover::cluster::{Cluster, Object, POLL, unless};
use crate::mover::pod::{Mount, Mover, PodArgs};
use crate::mover::state::warning;

const DIRECTORY: &str = "/data";
/// More than a test has. The pods of a killed command end after this many time limits.
const MAX_WAITS: u32 = 20;

/// What a wait has found: its result, or why there is none yet.
pub(super) type Poll<T> = Result<T, String>;

pub(super) struct Scratch {
    pub(super) cluster: Cluster,
    /// Of the namespace, its classes and the snapshot.
    pub(super) name: String,
    pub(super) ballast_namespace: String,
    /// The user's class.
    pub(super) class: StorageClass,
    pod_options: PodArgs,
    image: String,
    timeout: Duration,
}

impl Scratch {
    /// Reads what the test needs, and creates nothing.
    pub(super) async fn plan(cluster: Cluster, args: &SelfTest, options: &Options) -> Result<Self, Error> {
        let ballast_namespace = cluster.ballast_namespace(options).await?;
        let class = objects::choose_class(cluster.list(&cluster.all(), "", |_| true).await?, args.class.as_deref())?;
        let pod_options = PodArgs {
            image: args.image.clone(),
            image_pull_secret: args.image_pull_secret.clone(),
            node: args.node.clone(),
            privileged: false,
        };
        let image = pod_options.find_image(&cluster, Some(&ballast_namespace)).await?;
        let image = image.ok_or_else(|| Error::NoMatch(String::from("cannot find the operator; add --image")))?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let name = format!("ballast-self-test-{:08x}", now.as_micros() as u32);
        Ok(Self { cluster, name, ballast_namespace, class, pod_options, image, timeout: args.step_timeout() })
    }

    pub(super) fn api<K: Object<Scope = NamespaceResourceScope>>(&self) -> Api<K> {
        self.cluster.within(&self.name)
    }

    /// Polls until there is a result, for at most the time limit of a step.
    pub(super) async fn wait<T>(&self, mut poll: impl AsyncFnMut() -> Result<Poll<T>, Error>) -> Result<T, Error> {
        let began = Instant::now();
        loop {
            match poll().await? {
                Ok(found) => return Ok(found),
                Err(why) if began.elapsed() > self.timeout => {
                    return Err(Error::SelfTest(format!("after {}s, {why}", self.timeout.as_secs())));
                }
                Err(_) => sleep(POLL).await,
            }
        }
    }

    pub(super) async fn get<K: Object>(&self, api: &Api<K>, name: &str) -> Result<K, Error> {
        let found = self.cluster.get(api, name).await?;
        found.ok_or_else(|| Error::SelfTest(format!("{} {name} does not exist", K::kind(&()))))
    }

    /// Creates the namespace and the StorageClass.
    pub(super) async fn create(&self) -> Result<(), Error> {
        let cluster = &self.cluster;
        let labels = json!({LABEL: "true", "pod-security.kubernetes.io/enforce": "baseline"});
        let namespace: Namespace = from_value(json!({"metadata": {"name": self.name, "labels": labels}}))?;
        cluster.create(&cluster.all(), &namespace, false).await?;
        cluster.create(&cluster.all(), &objects::class(&self.class, &self.class_metadata().await?)?, false).await?;
        if let Some(name) = &self.pod_options.image_pull_secret {
            let secret: Secret = self.get(&cluster.within(&self.ballast_namespace), name).await?;
            let copy = Secret { metadata: from_value(json!({"name": name}))?, ..secret };
            cluster.create(&self.api(), &copy, false).await?;
        }
        // Pods are refused until it exists.
        self.wait(async || {
            let account = cluster.get(&self.api::<ServiceAccount>(), "default").await?;
            Ok(account.map(drop).ok_or_else(|| String::from("the namespace has no ServiceAccount")))
        })
        .await
    }

    async fn class_metadata(&self) -> Result<Value, Error> {
        let namespace: Namespace = self.get(&self.cluster.all(), &self.name).await?;
        Ok(json!({"name": self.name, "labels": {LABEL: "true"}, "ownerReferences": [namespace.owner_ref(&())]}))
    }

    /// Creates a PVC, and a pod of the same name that runs `ballast mover probe` on it.
    pub(super) async fn start(&self, name: &str, snapshot: Option<&str>, flags: &[String]) -> Result<(), Error> {
        self.cluster.create(&self.api(), &objects::claim(name, &self.name, snapshot)?, false).await?;
        // The scheduler can miss the binding, and then tries a pod again only after five minutes.
        if self.class.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer") {
            self.wait(async || self.binding(name).await).await?;
        }
        let args = [&["probe", "--directory", DIRECTORY].map(String::from), flags].concat();
        let mounts = [Mount { claim: name, path: DIRECTORY, block: false, read_only: false }];
        let (image, options) = (&self.image, &self.pod_options);
        let mut pod: Pod =
            Mover { name, image, args: &args, mounts: &mounts, capabilities: &[], options }.manifest()?;
        if let Some(spec) = &mut pod.spec {
            spec.active_deadline_seconds = (self.timeout * MAX_WAITS).as_secs().try_into().ok();
        }
        self.cluster.create(&self.api(), &pod, false).await
    }

    async fn binding(&self, name: &str) -> Result<Poll<()>, Error> {
        let claim: PersistentVolumeClaim = self.get(&self.api(), name).await?;
        if claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound")) {
            return Ok(Ok(()));
        }
        let why = warning(&self.cluster, &claim)
            .await
            .unwrap_or_else(|| String::from("do enough pools take replicas, and does the CSI controller run?"));
        Ok(Err(format!("PVC {name} is not bound: {why}")))
    }

    /// Requests a snapshot of a PVC. Returns false if the cluster has no API for snapshots.
    pub(super) async fn request_snapshot(&self, claim: &str) -> Result<bool, Error> {
        let class = json!({"metadata": self.class_metadata().await?, "driver": DRIVER, "deletionPolicy": "Delete"});
        let kind = snapshot_kind("VolumeSnapshotClass");
        match self.post(&Api::all_with(self.cluster.client.clone(), &kind), &kind, class).await {
            Err(Error::Request { code: Some(404), .. }) => return Ok(false),
            other => other?,
        }
        let spec = json!({"source": {"persistentVolumeClaimName": claim}, "volumeSnapshotClassName": self.name});
        let snapshot = json!({"metadata": {"name": self.name}, "spec": spec});
        self.post(&self.snapshots(), &snapshot_kind("VolumeSnapshot"), snapshot).await.map(|()| true)
    }

    pub(super) async fn snapshot_status(&self) -> Result<Value, Error> {
        let api = self.snapshots();
        Ok(self.cluster.call("read the VolumeSnapshot", async || api.get(&self.name).await).await?.data["status"]
            .take())
    }

    fn snapshots(&self) -> Api<DynamicObject> {
        Api::namespaced_with(self.cluster.client.clone(), &self.name, &snapshot_kind("VolumeSnapshot"))
    }

    async fn post(&self, api: &Api<DynamicObject>, kind: &ApiResource, mut object: Value) -> Result<(), Error> {
        (object["apiVersion"], object["kind"]) = (json!(kind.api_version), json!(kind.kind));
        let object: DynamicObject = from_value(object)?;
        let create = async || api.create(&PostParams::default(), &object).await;
        unless(&[409], self.cluster.call(&format!("create a {}", kind.kind), create).await)
    }

    /// Deletes the namespace, and waits until it, its volumes and its StorageClass are gone.
    pub(super) async fn remove(&self) -> Result<(), Error> {
        let (cluster, name) = (&self.cluster, &self.name);
        let (namespaces, volumes) =
            (cluster.all::<Namespace>(), cluster.within::<CStorVolume>(&self.ballast_namespace));
        if let Some(namespace) = cluster.get(&namespaces, name).await? {
            cluster.delete(&namespaces, &namespace).await?;
        }
        self.wait(async || {
            if cluster.get(&namespaces, name).await?.is_some() {
                return Ok(Err(String::from("the namespace still exists")));
            }
            if cluster.get(&cluster.all::<StorageClass>(), name).await?.is_some() {
                return Ok(Err(format!("StorageClass {name} still exists")));
            }
            let left = cluster.list(&volumes, &format!("{PVC_NAMESPACE}={name}"), |_| true).await?;
            for volume in &left {
                // Without the class, the provisioner can neither finish nor undo a creation.
                if cluster.get(&cluster.all::<PersistentVolume>(), &volume.name_any()).await?.is_none() {
                    cluster.delete(&volumes, volume).await?;
                }
            }
            Ok(left.first().map_or(Ok(()), |volume| Err(format!("CStorVolume {} still exists", volume.name_any()))))
        })
        .await
    }
}

fn snapshot_kind(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(SNAPSHOT_GROUP, "v1", kind))
}
