//! Decides whether a pool runs on the host network, and reports when it replicates outside the storage network.
//!
//! The operator knows no storage addresses. Each pool finds its own, and sends it to its peers through their Services.

use ballast_api::k8s::conditions::{NETWORK_FALLBACK, problem};
use ballast_api::k8s::{CStorPool, Condition};
use ballast_api::{Cause, PoolId};
use ballast_rpc::Subnet;
use bytes::Bytes;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use super::objects;
use crate::context::Context;
use crate::host_ports;

const MAX_LISTED_NODES: usize = 5;

fn is_tls_required(context: &Context) -> bool {
    context.tls.as_ref().is_some_and(|tls| tls.is_required())
}

fn recorded_port(pool: &CStorPool, context: &Context) -> Option<u16> {
    let deployment = context.unpacked(&context.deployments, &pool.name_any())?;
    host_ports::recorded(&deployment)
}

/// `None` if the pool belongs on the pod network.
pub(super) fn subnet_and_port(pool: &CStorPool, context: &Context) -> Option<(Subnet, u16)> {
    let options = context.features.storage_network?;
    if !is_tls_required(context) {
        return None;
    }
    let cached = context.pools.state();
    let mut on_node: Vec<&CStorPool> = cached.iter().map(|other| &**other).collect();
    on_node.retain(|other| other.spec.host_name == pool.spec.host_name && other.metadata.name != pool.metadata.name);
    // A new pool may not be in the cache yet.
    on_node.push(pool);
    on_node.sort_by_key(|other| (other.creation_timestamp(), other.name_any()));
    let own = on_node.iter().position(|other| other.metadata.name == pool.metadata.name)?;
    let recorded: Vec<_> = on_node.iter().map(|other| recorded_port(other, context)).collect();
    Some((options.subnet, host_ports::assign(options.first_port, &recorded, own)?))
}

/// The pool's Service. Once it names its target port, it always does. While the last pod on the host network
/// terminates, the usual number could lead to another pool of that node.
pub(super) fn service(pool: &CStorPool, current: Option<&Service>, context: &Context) -> Service {
    let mut service = objects::service(&context.options, pool);
    let was_named = match current.and_then(|current| current.spec.as_ref()?.ports.as_ref()?.first()) {
        Some(port) => matches!(port.target_port, Some(IntOrString::String(_))),
        None => recorded_port(pool, context).is_some(),
    };
    if was_named || context.features.storage_network.is_some() {
        objects::target_port_by_name(&mut service);
    }
    service
}

/// `None` if there is no storage network, if the pool uses it, or if the pool does not respond.
pub(super) fn condition(pool: &CStorPool, context: &Context) -> Option<Condition> {
    let subnet = context.features.storage_network?.subnet.to_string();
    let report = context.observations.report(&pool.name_any())?;
    let (cause, why) = match report.storage_network.as_ref().filter(|network| network.subnet == subnet) {
        None if !is_tls_required(context) => {
            (Cause::StorageNetworkPending, String::from("mutual TLS is not required yet"))
        }
        None => (Cause::StorageNetworkPending, String::from("the pool has yet to restart with this setting")),
        Some(network) if network.address.is_none() => {
            (Cause::NoStorageAddress, format!("node {} has no address in it, or no route to it", pool.spec.host_name))
        }
        Some(network) if network.fallen_back.is_empty() => return None,
        Some(network) => {
            let nodes = nodes_of(&network.fallen_back, context);
            (
                Cause::StoragePeerUnreachable,
                format!("connections to {nodes} failed there; check links, firewalls and MTUs"),
            )
        }
    };
    Some(problem(NETWORK_FALLBACK, cause, format!("it replicates outside the storage network {subnet}: {why}")))
}

fn nodes_of(ids: &[Bytes], context: &Context) -> String {
    let mut pools = context.pools.state();
    pools.retain(|pool| {
        let id = pool.status.as_ref().and_then(|status| status.pool_id.as_ref()?.parse::<PoolId>().ok());
        id.is_some_and(|id| ids.contains(&id.to_bytes()))
    });
    let mut nodes: Vec<&str> = pools.iter().map(|pool| pool.spec.host_name.as_str()).collect();
    nodes.sort_unstable();
    nodes.dedup();
    if nodes.is_empty() || nodes.len() > MAX_LISTED_NODES {
        return format!("{} pools", ids.len());
    }
    nodes.join(", ")
}
