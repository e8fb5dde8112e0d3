//! Decides which owner references a restored PVC gets.
//!
//! Operators such as CloudNativePG find their PVCs only by owner. But the garbage collector deletes a PVC whose
//! owners are gone, so a reference is restored only if its owner has just been seen with the same UID.

use ballast_overview::command::quote;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use serde_json::json;

use super::record::Claim;
use crate::error::Error;
use crate::mover::cluster::Cluster;

#[derive(Default)]
pub(super) struct Owners {
    pub(super) existing: Vec<OwnerReference>,
    /// One for each reference that is left out.
    pub(super) warnings: Vec<String>,
}

impl Owners {
    /// An owner that cannot be read does not hold the data back: its conversion webhook may be scaled down.
    pub(super) async fn find(cluster: &Cluster, claim: &Claim) -> Self {
        let mut owners = Self::default();
        for owner in &claim.owners {
            let why = match current_uid(cluster, &claim.namespace, owner).await {
                Ok(Some(uid)) if uid == owner.uid => {
                    owners.existing.push(owner.clone());
                    continue;
                }
                Ok(Some(uid)) => {
                    let command = adoption(claim, &OwnerReference { uid, ..owner.clone() });
                    format!("it has another UID now. To give it the restored PVC, run {command}")
                }
                Ok(None) | Err(Error::Request { code: Some(404), .. }) => String::from(
                    "it is gone or being deleted. If you create it again, check that its operator adopts the PVC",
                ),
                Err(error) => {
                    format!("{error}. Only if it still has the UID {}, run {}", owner.uid, adoption(claim, owner))
                }
            };
            owners.warnings.push(format!("the owner {} {} is left out: {why}", owner.kind, owner.name));
        }
        owners
    }
}

/// A strategic merge patch, which keeps the other owners.
fn adoption(claim: &Claim, owner: &OwnerReference) -> String {
    let patch = json!({"metadata": {"ownerReferences": [owner]}}).to_string();
    format!("`kubectl patch pvc {} -n {} -p {}`", claim.name, claim.namespace, quote(&patch))
}

fn is_path_segment(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:".contains(c))
}

/// `None` if no such object exists, or if it is being deleted.
async fn current_uid(cluster: &Cluster, namespace: &str, owner: &OwnerReference) -> Result<Option<String>, Error> {
    if !owner.api_version.splitn(2, '/').chain([owner.name.as_str()]).all(is_path_segment) {
        return Err(Error::Export(String::from("its name or API version is not valid in a request")));
    }
    let (group, version) = owner.api_version.split_once('/').unwrap_or(("", &owner.api_version));
    let discover = async || match group {
        "" => cluster.client.list_core_api_resources(version).await,
        _ => cluster.client.list_api_group_resources(&owner.api_version).await,
    };
    let served = cluster.call("look up its kind", discover).await?.resources;
    // A subresource, such as `clusters/status`, has the same kind.
    let Some(found) = served.iter().find(|each| each.kind == owner.kind && !each.name.contains('/')) else {
        return Ok(None);
    };
    let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, &owner.kind), &found.name);
    let api: Api<DynamicObject> = match found.namespaced {
        true => Api::namespaced_with(cluster.client.clone(), namespace, &resource),
        false => Api::all_with(cluster.client.clone(), &resource),
    };
    let metadata = cluster.call("read it", async || api.get(&owner.name).await).await?.metadata;
    Ok(if metadata.deletion_timestamp.is_some() { None } else { metadata.uid })
}
