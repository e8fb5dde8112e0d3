//! Finds out whether `helm uninstall` of cStor would delete the VolumeSnapshot CRDs, which all drivers share.
//!
//! Only the release's stored manifest can tell. An uninstall ignores `helm.sh/resource-policy` on the live object,
//! and a CRD that has left a release keeps the release's annotations.

use std::collections::BTreeSet;
use std::io::{BufReader, Read as _};

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::class::csi::is_object_name;
use ballast_overview::kubernetes::is_namespace_name;
use flate2::read::GzDecoder;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, ResourceExt as _};
use serde::Deserialize;

use crate::error::Error;
use crate::mover::cluster::Cluster;

pub(super) const SNAPSHOT_CRDS: [&str; 3] = [
    "volumesnapshots.snapshot.storage.k8s.io",
    "volumesnapshotcontents.snapshot.storage.k8s.io",
    "volumesnapshotclasses.snapshot.storage.k8s.io",
];
/// Of a release after decompression. Its Secret holds at most 1 MiB.
const MAX_RELEASE_BYTES: u64 = 64 << 20;

#[derive(Default)]
pub(super) enum SnapshotCrds {
    /// No Helm release of cStor would delete them.
    #[default]
    Independent,
    /// `NAMESPACE/RELEASE`
    DeletedWith(String),
    Unknown(Error),
}

impl SnapshotCrds {
    pub(super) async fn read(cluster: &Cluster) -> Self {
        let read = async {
            for (namespace, name) in named_releases(cluster).await? {
                let manifest = manifest(cluster, &namespace, &name).await?;
                if manifest.contains(DRIVER) && manifest.split("\n---").any(is_deleted_snapshot_crd) {
                    return Ok(Self::DeletedWith(format!("{namespace}/{name}")));
                }
            }
            Ok(Self::Independent)
        };
        read.await.unwrap_or_else(Self::Unknown)
    }
}

/// The namespaces and names of the releases in the CRDs' annotations.
async fn named_releases(cluster: &Cluster) -> Result<BTreeSet<(String, String)>, Error> {
    let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let crds = Api::<DynamicObject>::all_with(cluster.client.clone(), &ApiResource::from_gvk(&kind));
    let mut releases = BTreeSet::new();
    for name in SNAPSHOT_CRDS {
        if let Some(crd) = cluster.call(&format!("read CRD {name}"), async || crds.get_opt(name).await).await? {
            let annotation = |key: &str| crd.annotations().get(key).cloned();
            releases.extend(annotation("meta.helm.sh/release-namespace").zip(annotation("meta.helm.sh/release-name")));
        }
    }
    releases.retain(|(namespace, name)| is_namespace_name(namespace) && is_object_name(name));
    Ok(releases)
}

/// Of the last revision, which is the one that an uninstall deletes.
async fn manifest(cluster: &Cluster, namespace: &str, name: &str) -> Result<String, Error> {
    let selector = format!("owner=helm,name={name},status!=superseded");
    let revisions = cluster.list(&cluster.within::<Secret>(namespace), &selector, |_| true).await?;
    let last = revisions.iter().max_by_key(|secret| secret.labels().get("version")?.parse::<u64>().ok());
    last.and_then(decode)
        .ok_or_else(|| Error::Export(format!("their Helm release {namespace}/{name} has no readable Secret")))
}

/// Helm stores JSON, compressed with gzip, in a base64 encoding of its own within that of the Secret.
fn decode(secret: &Secret) -> Option<String> {
    #[derive(Deserialize)]
    struct Release {
        manifest: String,
    }
    let base64 = std::str::from_utf8(&secret.data.as_ref()?.get("release")?.0).ok()?;
    let ByteString(compressed) = serde_json::from_value(base64.into()).ok()?;
    let json = BufReader::new(GzDecoder::new(compressed.as_slice()).take(MAX_RELEASE_BYTES));
    serde_json::from_reader(json).ok().map(|release: Release| release.manifest)
}

fn is_deleted_snapshot_crd(document: &str) -> bool {
    let is_kept = |line: &str| line.replace(['"', '\'', ' '], "") == "helm.sh/resource-policy:keep";
    document.contains("CustomResourceDefinition")
        && SNAPSHOT_CRDS.iter().any(|name| document.contains(name))
        && !document.lines().any(is_kept)
}
