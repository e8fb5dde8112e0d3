//! Finds the pods that use claims.

use std::collections::BTreeSet;

use ballast_api::k8s::labels;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::fetch::{FetchError, Fetcher, Query};
use super::objects::Object;
use crate::users::{User, Users};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSpec {
    node_name: Option<String>,
    volumes: Vec<PodVolume>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodVolume {
    name: String,
    persistent_volume_claim: Option<ClaimSource>,
    ephemeral: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ClaimSource {
    claim_name: String,
}

pub(super) async fn users(fetcher: &Fetcher, namespace: Option<&str>) -> Result<Users, FetchError> {
    // There is a target for each volume, and none has a claim.
    let mut query = Query::new("v1", "pods")
        .labels(&format!("{}!=cstor-target", labels::TARGET))
        .fields("status.phase!=Succeeded,status.phase!=Failed");
    // A claim's namespace may come from an annotation, and becomes part of a path.
    if let Some(namespace) = namespace.filter(|name| super::is_namespace_name(name)) {
        query = query.within(namespace);
    }
    let mut users = Users::default();
    for Object { metadata, spec, .. } in fetcher.list::<Object<PodSpec, IgnoredAny>>(query).await? {
        let claims = spec.volumes.into_iter().filter_map(|volume| match volume.ephemeral {
            Some(_) => Some(format!("{}-{}", metadata.name, volume.name)),
            None => Some(volume.persistent_volume_claim?.claim_name),
        });
        for claim in claims.collect::<BTreeSet<_>>() {
            let key = format!("{}/{claim}", metadata.namespace.as_deref().unwrap_or_default());
            users.0.entry(key).or_default().push(User { name: metadata.name.clone(), node: spec.node_name.clone() });
        }
    }
    Ok(users)
}
