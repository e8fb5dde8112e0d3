//! Reads the objects that tell what depends on cStor. Most of their kinds may not exist.

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::labels::{CAS_TYPE, IQN_PREFIX};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, ResourceExt as _};

use super::helm::SnapshotCrds;
use crate::error::Error;
use crate::mover::cluster::{Cluster, PAGE};

/// The server of one of Ballast's shared volumes has a second PVC and PersistentVolume for the same data.
const NOT_OF_NFS_SERVERS: &str = "app!=ballast-nfs";
/// On a volume of OpenEBS's Local PV Device, whose disk is wiped when its BlockDeviceClaim is deleted.
const DEVICE_CLAIM: &str = "local.openebs.io/blockdeviceclaim";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    SnapshotContent,
    /// Of the snapshot operator that came before CSI.
    LegacySnapshot,
    Volume,
    Replica,
    PoolInstance,
    /// Of a StoragePoolClaim.
    LegacyPool,
    Backup,
    VeleroSchedule,
}

/// The kind, its group, the versions to try in turn, and its plural.
const RESOURCES: [(Kind, &str, &[&str], &str); 13] = [
    (Kind::SnapshotContent, "snapshot.storage.k8s.io", &["v1", "v1beta1"], "volumesnapshotcontents"),
    (Kind::LegacySnapshot, "volumesnapshot.external-storage.k8s.io", &["v1"], "volumesnapshots"),
    (Kind::Volume, "cstor.openebs.io", &["v1"], "cstorvolumes"),
    (Kind::Volume, "openebs.io", &["v1alpha1"], "cstorvolumes"),
    (Kind::Replica, "cstor.openebs.io", &["v1"], "cstorvolumereplicas"),
    (Kind::Replica, "openebs.io", &["v1alpha1"], "cstorvolumereplicas"),
    (Kind::PoolInstance, "cstor.openebs.io", &["v1"], "cstorpoolinstances"),
    (Kind::LegacyPool, "openebs.io", &["v1alpha1"], "cstorpools"),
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
    /// Of the API server, if it can be read.
    pub(super) version: Option<String>,
    /// Only read if other drivers have snapshots.
    pub(super) snapshot_crds: SnapshotCrds,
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
        let version = cluster.call("read the version", async || cluster.client.apiserver_version().await).await;
        let version = version.ok().map(|info| info.git_version);
        let mut inventory = Self { namespaces, claims, volumes, others, version, ..Self::default() };
        if inventory.foreign_snapshots() > 0 {
            inventory.snapshot_crds = SnapshotCrds::read(cluster).await;
        }
        Ok(inventory)
    }

    /// Those that could be listed.
    pub(super) fn objects(&self, kind: Kind) -> impl Iterator<Item = &DynamicObject> {
        self.others.iter().filter(move |listed| listed.kind == kind).flat_map(|listed| listed.objects.iter().flatten())
    }

    pub(super) fn foreign_snapshots(&self) -> usize {
        self.objects(Kind::SnapshotContent).filter(|content| content.data["spec"]["driver"] != DRIVER).count()
    }
}

pub(super) fn depends_on_cstor(volume: &PersistentVolume) -> bool {
    let spec = volume.spec.clone().unwrap_or_default();
    spec.csi.is_some_and(|csi| csi.driver == DRIVER)
        || spec.iscsi.is_some_and(|iscsi| iscsi.iqn.starts_with(IQN_PREFIX))
        || volume.labels().get(CAS_TYPE).is_some_and(|kind| kind == "cstor")
        || volume.annotations().contains_key(DEVICE_CLAIM)
}

/// The volume that the claim is bound to.
pub(super) fn volume_of<'a>(inventory: &'a Inventory, claim: &PersistentVolumeClaim) -> Option<&'a PersistentVolume> {
    let name = claim.spec.as_ref()?.volume_name.as_ref()?;
    let volume = inventory.volumes.iter().find(|volume| volume.metadata.name.as_ref() == Some(name))?;
    (volume.spec.as_ref()?.claim_ref.as_ref()?.uid == claim.metadata.uid).then_some(volume)
}

async fn list(cluster: &Cluster, group: &str, versions: &[&str], plural: &str) -> Result<Vec<DynamicObject>, Error> {
    for version in versions {
        let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, ""), plural);
        let api = Api::<DynamicObject>::all_with(cluster.client.clone(), &resource);
        match list_pages(cluster, &api).await {
            Err(Error::Request { code: Some(404), .. }) => {}
            listed => return listed,
        }
    }
    Ok(Vec::new())
}

async fn list_pages(cluster: &Cluster, api: &Api<DynamicObject>) -> Result<Vec<DynamicObject>, Error> {
    let (mut params, mut found) = (ListParams::default().limit(PAGE), Vec::new());
    loop {
        let mut page = cluster.call("list them", async || api.list(&params).await).await?;
        page.items.iter_mut().for_each(|object| object.metadata.managed_fields = None);
        found.append(&mut page.items);
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(found);
        }
    }
}
