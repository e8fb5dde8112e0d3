//! Reads the objects that tell what depends on cStor. Most of their kinds may not exist.

use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::Api;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};

use crate::error::Error;
use crate::mover::cluster::Cluster;

/// The server of one of Ballast's shared volumes has a second PVC and PersistentVolume for the same data.
const NOT_OF_NFS_SERVERS: &str = "app!=ballast-nfs";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    SnapshotContent,
    /// Of the snapshot operator that came before CSI.
    LegacySnapshot,
    Volume,
    Backup,
    VeleroSchedule,
}

/// The kind, its group, the versions to try in turn, and its plural.
const RESOURCES: [(Kind, &str, &[&str], &str); 9] = [
    (Kind::SnapshotContent, "snapshot.storage.k8s.io", &["v1", "v1beta1"], "volumesnapshotcontents"),
    (Kind::LegacySnapshot, "volumesnapshot.external-storage.k8s.io", &["v1"], "volumesnapshots"),
    (Kind::Volume, "cstor.openebs.io", &["v1"], "cstorvolumes"),
    (Kind::Volume, "openebs.io", &["v1alpha1"], "cstorvolumes"),
    (Kind::Backup, "cstor.openebs.io", &["v1"], "cstorbackups"),
    (Kind::Backup, "cstor.openebs.io", &["v1"], "cstorcompletedbackups"),
    (Kind::Backup, "openebs.io", &["v1alpha1"], "cstorbackups"),
    (Kind::Backup, "openebs.io", &["v1alpha1"], "cstorcompletedbackups"),
    (Kind::VeleroSchedule, "velero.io", &["v1"], "schedules"),
];

/// The objects of one kind, or why they cannot be listed.
pub(super) struct Listed {
    pub(super) kind: Kind,
    /// `PLURAL.GROUP`
    pub(super) resource: String,
    pub(super) objects: Result<Vec<DynamicObject>, Error>,
}

/// Of all namespaces, because all lose their data together.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) namespaces: Vec<Namespace>,
    pub(super) claims: Vec<PersistentVolumeClaim>,
    pub(super) volumes: Vec<PersistentVolume>,
    pub(super) others: Vec<Listed>,
}

impl Inventory {
    pub(super) async fn read(cluster: &Cluster) -> Result<Self, Error> {
        let claims = cluster.list(&cluster.all(), NOT_OF_NFS_SERVERS, |_| true).await?;
        let volumes = cluster.list(&cluster.all(), NOT_OF_NFS_SERVERS, |_| true).await?;
        let namespaces = cluster.list(&cluster.all(), "", |_| true).await?;
        let mut others = Vec::new();
        for (kind, group, versions, plural) in RESOURCES {
            let objects = list(cluster, group, versions, plural).await;
            others.push(Listed { kind, resource: format!("{plural}.{group}"), objects });
        }
        Ok(Self { namespaces, claims, volumes, others })
    }
}

async fn list(cluster: &Cluster, group: &str, versions: &[&str], plural: &str) -> Result<Vec<DynamicObject>, Error> {
    for version in versions {
        let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, ""), plural);
        let api = Api::<DynamicObject>::all_with(cluster.client.clone(), &resource);
        match cluster.call("list them", async || api.list(&ListParams::default()).await).await {
            Err(Error::Request { code: Some(404), .. }) => {}
            listed => return Ok(listed?.items),
        }
    }
    Ok(Vec::new())
}
