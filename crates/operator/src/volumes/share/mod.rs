//! Reconciles the NFS server of a shared volume.
//!
//! Its Deployment exists while the volume has clients. Its Service, PersistentVolume and claim stay
//! until the volume is deleted.

mod objects;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::Published;
use ballast_api::k8s::records::{Record as _, SNAPSHOTS_ONLY, is_set};
use ballast_share::handle::is_server_user;
use ballast_share::records::{Clients, Server, ServerState};
use ballast_share::server::EXIT_VOLUME_FAILED;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ContainerStatus, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::context::{Context, Restart};
use crate::error::Error;
use crate::options::ShareOptions;
use crate::{api, pods};

/// Returns a note for the volume's status if the server is blocked.
pub(super) async fn reconcile(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    context: &Context,
) -> Result<Option<String>, Error> {
    let Some(clients) = Clients::read(volume)? else { return Ok(None) };
    let (name, old) = (objects::name(volume), Server::read(volume)?);
    let mut server = old.clone().unwrap_or_default();
    let attached = Published::read(volume)?.unwrap_or_default().nodes.into_iter();
    server.node = attached.filter(|(_, one)| is_server_user(&one.chap_user)).map(|(node, _)| node).next();
    (server.clients, server.state, server.problem) = (clients.nodes().count(), ServerState::Stopped, None);
    if is_set(volume, SNAPSHOTS_ONLY) {
        // After an undelete, clients must wait for the address of the new Service.
        server.address = None;
        if context.cached(&context.services, &name).is_some() {
            remove(volume, context).await?;
        }
    } else if clients.is_empty() {
        if context.cached(&context.deployments, &name).is_some() {
            api::delete(&own::<Deployment>(context), &name).await?;
        }
    } else {
        server.problem = match run(volume, &mut server, context).await {
            Err(error) => Some(error.rejection().ok_or(error)?),
            Ok(problem) => problem,
        };
        if server.problem.is_some() {
            server.state = ServerState::Blocked;
        }
    }
    if old.as_ref() != Some(&server) {
        let annotations = json!({ Server::KEY: json!(server).to_string() });
        api::merge(volumes, &volume.name_any(), &json!({ "metadata": { "annotations": annotations } })).await?;
    }
    Ok(server.problem.map(|problem| format!("its NFS server is not running: {problem}")))
}

/// Whether the server's pod has to be polled.
pub(super) fn is_starting(volume: &CStorVolume) -> bool {
    Server::read(volume).ok().flatten().is_some_and(|server| server.state == ServerState::Starting)
}

/// Sets the server's address and state. Returns what blocks it.
async fn run(volume: &CStorVolume, server: &mut Server, context: &Context) -> Result<Option<String>, Error> {
    let Some(options) = &context.features.shares else {
        return Ok(Some(String::from("shared volumes are disabled; set the chart value sharedVolumes.enabled")));
    };
    let name = objects::name(volume);
    let current = context.unpacked(&context.services, &name);
    let wanted = objects::service(&context.options, volume, server.address);
    let service = api::ensure(&own::<Service>(context), &wanted, current.as_deref()).await?;
    server.address = server.address.or_else(|| service.spec?.cluster_ip?.parse().ok());
    if let Some(problem) = ensure_claim(volume, context).await? {
        return Ok(Some(problem));
    }
    if ensure_deployment(volume, options, context).await? {
        server.state = ServerState::Running;
        return Ok(None);
    }
    server.state = ServerState::Starting;
    replace_failed_pods(volume, context).await?;
    Ok(pods::obstacle(&name, context).await.map(|obstacle| obstacle.message))
}

/// The server's PersistentVolume copies the application's, which has the mount options and Secrets.
async fn ensure_claim(volume: &CStorVolume, context: &Context) -> Result<Option<String>, Error> {
    let (name, all) = (objects::name(volume), Api::<PersistentVolume>::all(context.client.clone()));
    let current = context.persistent_volumes.get(&ObjectRef::new(&name)).map(|packed| packed.unpack());
    let phase = current.as_ref().map(|found| found.status.as_ref().and_then(|status| status.phase.as_deref()));
    match phase {
        Some(Some("Bound")) => return Ok(None),
        // Its claim was deleted, and it will bind to no other.
        Some(Some("Released" | "Failed")) => {
            let same = Preconditions { uid: current.as_ref().and_then(|found| found.uid()), resource_version: None };
            all.delete(&name, &DeleteParams::default().preconditions(same)).await?;
            return Ok(None);
        }
        Some(_) => {}
        None => {
            let cached = context.persistent_volumes_with(&volume.name_any());
            let source = cached.iter().find_map(|found| found.spec.as_ref());
            let Some(source) = source else { return Ok(Some(String::from("the volume has no PersistentVolume"))) };
            api::create(&all, &objects::persistent_volume(&context.options, volume, source)).await?;
        }
    }
    api::create(&own::<PersistentVolumeClaim>(context), &objects::claim(&context.options, volume)).await?;
    Ok(None)
}

/// Returns whether a pod is ready.
async fn ensure_deployment(volume: &CStorVolume, options: &ShareOptions, context: &Context) -> Result<bool, Error> {
    let current = context.unpacked(&context.deployments, &objects::name(volume));
    let wanted = objects::deployment(&context.options, options, volume, current.as_deref());
    if current
        .as_deref()
        .is_none_or(|current| api::differs(&wanted, current) && context.restarts.try_start(Restart::NfsServer))
    {
        api::ensure(&own::<Deployment>(context), &wanted, current.as_deref()).await?;
    }
    Ok(current.and_then(|current| current.status.as_ref()?.ready_replicas).is_some_and(|ready| ready > 0))
}

/// A restarted container would get the same failed mount.
async fn replace_failed_pods(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let has_failed = |container: &ContainerStatus| {
        let is_running = container.state.as_ref().is_some_and(|state| state.running.is_some());
        let mut exits =
            container.state.iter().chain(&container.last_state).filter_map(|state| state.terminated.as_ref());
        !is_running && exits.next().is_some_and(|exit| exit.exit_code == i32::from(EXIT_VOLUME_FAILED))
    };
    let selector: Vec<String> = objects::selector(volume).iter().map(|(key, value)| format!("{key}={value}")).collect();
    let pods = own::<Pod>(context);
    for pod in pods.list(&ListParams::default().labels(&selector.join(","))).await? {
        let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        if pod.metadata.deletion_timestamp.is_none() && containers.any(has_failed) {
            let note = format!("replacing pod {}, whose file system has failed", pod.name_any());
            context.publish_event(volume, true, "NFSServerFailed", &note).await;
            api::delete(&pods, &pod.name_any()).await?;
        }
    }
    Ok(())
}

/// Deletes the server's objects, the Service last.
pub(super) async fn remove(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let name = objects::name(volume);
    if volume.annotations().contains_key(Clients::KEY) && context.features.shares.is_some() {
        api::delete(&own::<Deployment>(context), &name).await?;
        api::delete(&own::<PersistentVolumeClaim>(context), &name).await?;
        api::delete(&Api::<PersistentVolume>::all(context.client.clone()), &name).await?;
        api::delete(&own::<Service>(context), &name).await?;
    }
    Ok(())
}

fn own<K: api::Object + kube::Resource<Scope = k8s_openapi::NamespaceResourceScope>>(context: &Context) -> Api<K> {
    api::namespaced(&context.client, &context.options.namespace)
}
