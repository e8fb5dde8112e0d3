//! Routes each NVMe port of a volume's Service to one of its two targets.

use std::sync::Arc;

use ballast_api::Frontend;
use ballast_api::k8s::{CStorVolume, frontend};
use ballast_api::nvme::SERVICE_PORTS;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};
use kube::{Api, ResourceExt as _};

use super::objects::{is_ipv6, slice, slice_name};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::objects::ROUTED;
use crate::pods::selected_by;
use crate::volumes::objects::target_name;

/// Keeps the EndpointSlices for as long as a pod needs them. The volume must have its Service's address.
pub(in crate::volumes) async fn ensure_routes(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let names = SERVICE_PORTS.map(|port| slice_name(volume, port));
    let mut current = names.each_ref().map(|name| context.unpacked(&context.endpoint_slices, name));
    let pods = routed_pods(volume, context).await?;
    let slices: Api<EndpointSlice> = api::namespaced(&context.client, &context.options.namespace);
    for (name, found) in names.iter().zip(&mut current) {
        match (pods.is_empty(), found.is_some()) {
            (true, true) => api::delete(&slices, name).await?,
            // The cache may not be filled.
            (false, false) => *found = slices.get_opt(name).await?.map(Arc::new),
            _ => {}
        }
    }
    if pods.is_empty() {
        return Ok(());
    }
    let mut ready: Vec<_> = pods.into_iter().filter_map(|pod| Some((endpoint(&pod, is_ipv6(volume))?, pod))).collect();
    ready.sort_by(|(a, _), (b, _)| a.addresses.cmp(&b.addresses));
    let kept = current.each_ref().map(|found| {
        let old = found.as_ref()?.endpoints.as_ref()?.first()?;
        ready.iter().position(|(endpoint, _)| endpoint.addresses == old.addresses)
    });
    let chosen = assign(kept, ready.len());
    for (index, port) in SERVICE_PORTS.into_iter().enumerate() {
        let wanted = slice(&context.options, volume, port, ready.get(chosen[index]));
        api::ensure(&slices, &wanted, current[index].as_deref()).await?;
    }
    Ok(())
}

async fn routed_pods(volume: &CStorVolume, context: &Context) -> Result<Vec<Arc<Pod>>, Error> {
    if frontend::current(volume) != Frontend::Nvme {
        return Ok(Vec::new());
    }
    let mut pods = context.target_pods(&volume.name_any());
    // That cache may not be filled.
    if pods.is_empty()
        && let Some(deployment) = context.unpacked(&context.deployments, &target_name(volume))
    {
        let all: Api<Pod> = api::namespaced(&context.client, &context.options.namespace);
        pods.extend(all.list(&selected_by(&deployment)).await?.into_iter().map(Arc::new));
    }
    pods.retain(|pod| pod.labels().contains_key(ROUTED));
    Ok(pods)
}

/// `None` unless the pod should get new connections.
fn endpoint(pod: &Pod, is_ipv6: bool) -> Option<Endpoint> {
    let status = pod.status.as_ref()?;
    let is_ready = status.conditions.iter().flatten().any(|found| found.type_ == "Ready" && found.status == "True");
    if !is_ready || pod.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let address = status.pod_ips.iter().flatten().find(|address| address.ip.contains(':') == is_ipv6)?;
    Some(Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(true), serving: Some(true), terminating: Some(false) }),
        node_name: pod.spec.as_ref()?.node_name.clone(),
        target_ref: Some(ObjectReference {
            kind: Some(String::from("Pod")),
            namespace: pod.namespace(),
            name: Some(pod.name_any()),
            ..ObjectReference::default()
        }),
        ..Endpoint::default()
    })
}

/// The index of each port's pod, among `count`. A port keeps its pod, unless both have one and another is free.
fn assign(kept: [Option<usize>; 2], count: usize) -> [usize; 2] {
    let other = |taken: usize| (0..count).find(|index| *index != taken).unwrap_or(taken);
    match kept {
        [Some(first), Some(second)] if first != second => [first, second],
        [Some(first), _] => [first, other(first)],
        [None, Some(second)] => [other(second), second],
        [None, None] => [0, other(0)],
    }
}
