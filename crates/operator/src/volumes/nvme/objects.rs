//! The NVMe/TCP parts of a volume's Kubernetes objects. No I/O.
//!
//! All TCP connections of a controller must reach one pod. The Service's ports therefore name their target port, and
//! Kubernetes routes them only to pods that declare that name. A single target does; two get EndpointSlices instead.

use std::sync::Arc;

use ballast_api::Frontend;
use ballast_api::k8s::{CStorVolume, frontend};
use ballast_api::nvme::{PORT, SERVICE_PORTS};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use crate::api::MANAGER;
use crate::objects::{ROUTED, SLICE_MANAGER, container_port, service_port, text_map};
use crate::options::Options;
use crate::volumes::objects::meta;

const TARGET_PORT: &str = "nvme";
const PORTAL_FLAG: &str = "--nvme-portal";
/// The value of [`ROUTED`] on a pod that listens on both of the Service's ports. Those of 0.2.0 have only the first.
const BOTH_PORTS: &str = "both-ports";

fn port_name(port: u16) -> String {
    format!("nvme-{port}")
}

pub(in crate::volumes) fn extend_service(mut service: Service, volume: &CStorVolume) -> Service {
    if frontend::current(volume) == Frontend::Nvme {
        let ports = SERVICE_PORTS.map(|port| ServicePort {
            target_port: Some(IntOrString::String(TARGET_PORT.to_owned())),
            ..service_port(&port_name(port), port)
        });
        service.spec.get_or_insert_default().ports.get_or_insert_default().extend(ports);
    }
    service
}

pub(in crate::volumes) fn extend_deployment(deployment: &mut Deployment, volume: &CStorVolume) {
    if frontend::current(volume) != Frontend::Nvme {
        return;
    }
    let has_standby = deployment.spec.replicas.is_some_and(|count| count > 1);
    let template = &mut deployment.spec.template;
    let Some(container) = template.spec.as_mut().and_then(|pod| pod.containers.first_mut()) else { return };
    container.args.get_or_insert_default().extend([PORTAL_FLAG.to_owned(), format!("[::]:{PORT}")]);
    if has_standby {
        container.args.get_or_insert_default().extend([PORTAL_FLAG.to_owned(), format!("[::]:{}", SERVICE_PORTS[1])]);
        template
            .metadata
            .get_or_insert_default()
            .labels
            .get_or_insert_default()
            .extend(text_map([(ROUTED, BOTH_PORTS)]));
    } else {
        container.ports.get_or_insert_default().push(container_port(TARGET_PORT, PORT));
    }
}

/// Whether the Deployment is for the volume's previous protocol. No node uses it, so it may restart at once.
pub(in crate::volumes) fn changes_protocol(current: &Deployment, volume: &CStorVolume) -> bool {
    let containers = current.spec.template.spec.iter().flat_map(|pod| &pod.containers);
    let has_portal = containers.flat_map(|container| container.args.iter().flatten()).any(|arg| arg == PORTAL_FLAG);
    has_portal != (frontend::current(volume) == Frontend::Nvme)
}

pub(super) fn slice_name(volume: &CStorVolume, port: u16) -> String {
    format!("{}-{}", volume.name_any(), port_name(port))
}

pub(super) fn is_ipv6(volume: &CStorVolume) -> bool {
    volume.spec.target_ip.as_ref().is_some_and(|ip| ip.contains(':'))
}

/// Routes one port of the volume's Service.
///
/// The two slices use different ports of a pod. Cilium would take them for one backend, and delete that when either
/// slice drops it.
pub(super) fn slice(
    options: &Options,
    volume: &CStorVolume,
    port: u16,
    backend: Option<&(Endpoint, Arc<Pod>)>,
) -> EndpointSlice {
    let is_old = backend.is_some_and(|(_, pod)| pod.labels().get(ROUTED).is_none_or(|ports| ports != BOTH_PORTS));
    let mut metadata = meta(options, volume, &slice_name(volume, port));
    let labels = text_map([("kubernetes.io/service-name", volume.name_any().as_str()), (SLICE_MANAGER, MANAGER)]);
    metadata.labels.get_or_insert_default().extend(labels);
    let port = EndpointPort {
        name: Some(port_name(port)),
        port: Some(i32::from(if is_old { PORT } else { port })),
        protocol: Some(String::from("TCP")),
        app_protocol: None,
    };
    EndpointSlice {
        metadata,
        address_type: String::from(if is_ipv6(volume) { "IPv6" } else { "IPv4" }),
        endpoints: Some(backend.iter().map(|(endpoint, _)| endpoint.clone()).collect()),
        ports: Some(vec![port]),
    }
}
