//! A simulated cluster with cStor's objects, and a repository in a directory.

use ballast_apisim::ApiSim;
use ballast_backup::volume::SnapshotInfo;
use ballast_backup::{BackupInfo, BackupName, CreateRequest, Location, Repository, Settings};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch};
use kube::client::Body;
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, from_value, json};

use super::{arguments, shop};
use crate::export::Export;
use crate::export::inventory::Inventory;
use crate::export::record::{Claim, Name, Record};
use crate::mover::cluster::Cluster;

pub(super) struct Site {
    pub(super) sim: ApiSim,
    pub(super) cluster: Cluster,
    directory: tempfile::TempDir,
}

impl Site {
    pub(super) fn new() -> Self {
        Self::with_version("v1.34.1")
    }

    /// Adds the version and the discovery of CloudNativePG, which the simulator does not serve.
    pub(super) fn with_version(version: &'static str) -> Self {
        let (sim, Cluster { client, request_timeout }) = shop();
        sim.namespace("openebs").unwrap();
        sim.cluster_scoped("snapshot.storage.k8s.io", "volumesnapshotcontents");
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let client = client.clone();
            async move {
                let resource = |name: &str| json!({"name": name, "kind": "Cluster", "namespaced": true});
                let response = match request.uri().path() {
                    "/version" => json!({"gitVersion": version}),
                    "/apis/postgresql.cnpg.io/v1" => {
                        json!({"resources": [resource("clusters/scale"), resource("clusters")]})
                    }
                    _ => return client.send(request).await,
                };
                Ok(http::Response::new(Body::from(response.to_string().into_bytes())))
            }
        });
        let cluster = Cluster { client: Client::new(service, "shop"), request_timeout };
        Self { sim, cluster, directory: tempfile::tempdir().unwrap() }
    }

    /// Creates an object with its status, and returns its UID.
    pub(super) async fn create(&self, api_version: &str, kind: &str, mut object: Value) -> String {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        let api: Api<DynamicObject> = match object["metadata"]["namespace"].as_str() {
            Some(namespace) => Api::namespaced_with(self.sim.client("test"), namespace, &resource),
            None => Api::all_with(self.sim.client("test"), &resource),
        };
        object["apiVersion"] = json!(api_version);
        object["kind"] = json!(kind);
        let created = api.create(&Default::default(), &from_value(object.clone()).unwrap()).await.unwrap();
        if let Some(status) = object.get("status") {
            let patch = Patch::Merge(json!({"status": status}));
            api.patch_status(&created.name_any(), &Default::default(), &patch).await.unwrap();
        }
        created.uid().unwrap()
    }

    /// A bound claim of 20 GiB. `engine` is its class, and its volume's `openebs.io/cas-type`.
    pub(super) fn claim(&self, namespace: &str, name: &str, volume: &str, engine: &str) {
        let mode = if engine == "nfs-kernel" { "ReadWriteMany" } else { "ReadWriteOnce" };
        let claim = json!({
            "metadata": {"namespace": namespace, "name": name},
            "spec": {"volumeName": volume, "storageClassName": engine, "accessModes": [mode]},
            "status": {"capacity": {"storage": "20Gi"}},
        });
        let uid = self.sim.insert::<PersistentVolumeClaim>(&from_value(claim).unwrap()).unwrap().uid();
        let metadata = json!({"name": volume, "labels": {"openebs.io/cas-type": engine}});
        let volume = json!({"metadata": metadata, "spec": {"claimRef": {"uid": uid}}});
        self.sim.insert::<PersistentVolume>(&from_value(volume).unwrap()).unwrap();
    }

    pub(super) async fn select(&self, line: &str, namespace: Option<&str>) -> Vec<Claim> {
        arguments::<Export>(line).select(&Inventory::read(&self.cluster).await.unwrap(), namespace).unwrap()
    }

    fn settings(&self) -> Settings {
        Settings::new(Location::parse(self.directory.path().to_str().unwrap()).unwrap())
    }

    pub(super) async fn repository(&self) -> Repository {
        Repository::open_or_init(&self.settings()).await.unwrap()
    }

    /// Two blocks of data, and two of zeroes.
    async fn backup(&self, name: BackupName) -> BackupInfo {
        let snapshot = SnapshotInfo {
            volume_id: name.to_string(),
            volume_name: name.to_string(),
            snapshot_id: String::from("1"),
            snapshot_name: String::from("export"),
            taken_ms: 1,
            size: 0,
        };
        let (repository, request) = (self.repository().await, CreateRequest::new(name));
        let chunks = futures_util::stream::iter([Ok([[1; 8192], [0; 8192]].concat().into())]);
        Box::pin(repository.create_from_stream(&request, &snapshot, chunks, &|_| {})).await.unwrap();
        repository.describe(&request.name).await.unwrap()
    }

    /// Stores an export. Its `number` is also its time.
    pub(super) async fn export(&self, claim: Claim, number: u32, tree: Value) {
        let name = Name { stem: claim.stem(), number };
        let backup = self.backup(name.data().unwrap()).await;
        let data = json!({"backup": backup.name, "digest": backup.digest(), "bytes": 16384, "tree": tree});
        let record = Record { exported_ms: number.into(), ..Record::new(claim, from_value(data).unwrap()) };
        record.store(&self.repository().await, &name).await.unwrap();
    }

    pub(super) async fn dry_run(&self, flags: &str, options: &str) -> String {
        let export = arguments::<Export>(&format!("--dry-run {flags}"));
        Box::pin(export.run_on(&self.cluster, &arguments(options), self.settings(), &|_| {})).await.unwrap().text
    }

    pub(super) async fn report(&self, flags: &str) -> Value {
        serde_json::from_str(&self.dry_run(flags, "-A -o json").await).unwrap()
    }

    pub(super) async fn blockers(&self, flags: &str) -> Vec<Value> {
        let report = self.report(flags).await;
        let blocking = report["left_behind"].as_array().unwrap().iter().filter(|finding| finding["blocks"] == true);
        blocking.map(|finding| finding["object"].clone()).collect()
    }
}
