//! Refuses a volume that its class's pools could never hold.
//!
//! The operator would wait for such a volume for ever, and its CStorVolume would outlive the claim.

use std::collections::BTreeSet;

use ballast_api::k8s::records::AllowedTopologies;
use ballast_api::k8s::{CStorPool, StoragePoolClaim, labels};
use ballast_api::placement::Rules;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use tonic::Status;

use super::cluster::{Cluster, api_error, get};
use crate::new_volume::class_name;

/// The `allowedTopologies` of the claim's class. A request's topology cannot replace them: the
/// provisioner accepts only the keys that the node plugin reported when it started.
pub(super) async fn allowed_topologies(
    cluster: &Cluster,
    claim: Option<&PersistentVolumeClaim>,
) -> Result<Option<AllowedTopologies>, Status> {
    let Some(name) = claim.and_then(class_name) else { return Ok(None) };
    let class = get(&Api::<StorageClass>::all(cluster.client.clone()), name).await?;
    Ok(class.as_ref().and_then(AllowedTopologies::of_class))
}

/// The replicas that a volume needs.
#[derive(Clone, Copy)]
pub(super) struct Demand<'a> {
    /// The parameter that named the pools, for messages.
    pub pools_parameter: &'static str,
    pub pool_claim: &'a str,
    pub replicas: u32,
}

/// Returns the pools of the class. `listed` are the pools that the volume's policy names.
pub(super) async fn check(
    cluster: &Cluster,
    demand: Demand<'_>,
    listed: &[String],
    rules: &Rules,
) -> Result<Vec<CStorPool>, Status> {
    let Demand { pools_parameter, pool_claim, replicas } = demand;
    let claim = get(&Api::<StoragePoolClaim>::all(cluster.client.clone()), pool_claim).await?;
    let invalid =
        |problem: &str| Status::invalid_argument(format!("parameter {pools_parameter}: {pool_claim} {problem}"));
    let claim = claim
        .filter(|claim| pools_parameter == "storagePoolClaim" || claim.labels().contains_key(labels::POOL_CLUSTER));
    if claim.ok_or_else(|| invalid("does not exist or was rejected"))?.is_closing() {
        return Err(invalid("is being deleted"));
    }
    let require = |count: usize, what: &str| match count < replicas as usize {
        true => Err(Status::resource_exhausted(format!(
            "parameter replicaCount is {replicas}, but {pool_claim} has {count} {what}"
        ))),
        false => Ok(()),
    };
    let pools = cluster.pools_of(pool_claim).await?;
    let usable: Vec<_> = pools.iter().filter(|pool| listed.is_empty() || listed.contains(&pool.name_any())).collect();
    require(usable.len(), if listed.is_empty() { "pools" } else { "pools listed in the policy's replicaPoolInfo" })?;
    if *rules == Rules::default() {
        return Ok(pools);
    }
    let nodes = Api::<Node>::all(cluster.client.clone()).list(&ListParams::default()).await.map_err(api_error)?;
    let node_of = |pool: &CStorPool| {
        let host = Some(&pool.spec.host_name);
        nodes.iter().find(|node| node.labels().get(labels::HOSTNAME).or(node.metadata.name.as_ref()) == host)
    };
    let mut usable: Vec<_> = usable.into_iter().filter_map(|pool| Some((pool, node_of(pool)?.labels()))).collect();
    usable.retain(|(_, node)| rules.allows_node(node));
    require(usable.len(), "pools on nodes in the class's allowedTopologies")?;
    usable.retain(|(pool, node)| rules.selects_pool(pool.labels(), node));
    require(usable.len(), "usable pools that match poolSelector")?;
    if rules.domain_required {
        let domains: BTreeSet<_> = usable.iter().filter_map(|(_, node)| rules.domain_of(node)).collect();
        require(domains.len(), &format!("usable failure domains by the node label {}", rules.domain_key()))?;
    }
    Ok(pools)
}
