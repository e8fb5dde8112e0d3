//! The CSI node plugin: logs in to volumes with the node's iSCSI or NVMe/TCP initiator and mounts them.
//!
//! `service` validates requests and `runner` serialises them per volume. `volume` holds the rules,
//! written against two traits: `Host`, implemented by `linux`, and `Catalog`, the API server.

mod catalog;
mod error;
pub mod freeze_guard;
mod freezer;
mod host;
mod linux;
mod locks;
mod monitor;
mod mount_options;
mod paths;
mod registration;
mod request;
mod runner;
mod service;
mod shares;
mod superblock;
#[cfg(test)]
mod tests;
mod trimmer;
mod volume;

use std::path::PathBuf;
use std::sync::Arc;
use std::{future, io};

use ballast_api::k8s::CStorVolume;
use ballast_kubeutil::Reporter;
use ballast_rpc::{Endpoint, EndpointError, Listener};
use kube::{Api, Client};
use tonic::transport::Server;

use self::freezer::Freezer;
use self::linux::Linux;
use self::paths::KubeletDir;
use self::runner::Runner;
use self::service::NodeService;
use self::shares::Shares;
use self::trimmer::Trimmer;
use crate::calls::{Observed, Observer};
use crate::identity::{DRIVER, IdentityService};
use crate::proto::identity_server::IdentityServer;
use crate::proto::node_server::NodeServer;

/// Settings of the node plugin.
#[derive(Clone, Debug)]
pub struct Options {
    /// A Unix socket in the directory that the host knows as `<kubelet_dir>/plugins/<driver>`.
    pub endpoint: Endpoint,
    /// The namespace of the CStorVolumes.
    pub namespace: String,
    /// The name of this node's Node object, which is also its CSI node ID.
    pub node_name: String,
    /// The kubelet's root directory, mounted at the same path as on the host.
    pub kubelet_dir: PathBuf,
    /// Where the host's root directory is mounted.
    pub host_root: PathBuf,
    /// Where to serve `grpc.health.v1`.
    pub health_listen: Option<Endpoint>,
}

/// Why the node plugin could not start or continue.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The Node service has no authentication, so it must not listen on the network.
    #[error("--endpoint must be a Unix socket, not {0}")]
    NotUnix(Endpoint),
    /// The kubelet directory is missing or inaccessible.
    #[error("cannot open --kubelet-dir {0}: {1}")]
    KubeletDir(PathBuf, io::Error),
    /// The registration socket could not be created, or was deleted.
    #[error("registration socket {0}: {1}; check that --kubelet-dir is the kubelet's root directory")]
    Registration(PathBuf, io::Error),
    /// The CSI or health socket could not be bound.
    #[error(transparent)]
    Listen(#[from] EndpointError),
    /// A gRPC server failed.
    #[error(transparent)]
    Serve(#[from] tonic::transport::Error),
}

/// Serves until `stop` resolves and the calls in flight have ended. Volumes stay mounted.
pub async fn run(client: Client, options: Options, stop: impl Future<Output = ()>) -> Result<(), Error> {
    run_with(client, options, None, stop).await
}

/// Like [`run`], and reports each call to `observer`.
pub async fn run_with(
    client: Client,
    options: Options,
    observer: Option<Observer>,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let Options { endpoint, namespace, node_name, kubelet_dir, host_root, health_listen } = options;
    let Endpoint::Unix(socket) = &endpoint else { return Err(Error::NotUnix(endpoint)) };
    let socket_on_host = kubelet_dir.join("plugins").join(DRIVER).join(socket.file_name().unwrap_or_default());
    let registration_socket = registration::socket_path(&kubelet_dir);
    let kubelet = KubeletDir::open(&kubelet_dir).map_err(|error| Error::KubeletDir(kubelet_dir, error))?;

    let host = Linux::new(host_root, kubelet.path().to_owned());
    let catalog = Api::<CStorVolume>::namespaced(client.clone(), &namespace);
    let runner = Arc::new(Runner::new(Arc::new(host), Arc::new(catalog.clone())));
    let freezer = Freezer::new(catalog.clone(), runner.clone());
    let trimmer = Trimmer::new(catalog.clone(), Reporter::new(client.clone(), DRIVER, &node_name), runner.clone());
    let grants = kubelet.path().join("plugins").join(DRIVER).join("nfs");
    let shares = Shares::open(catalog.clone(), runner.clone(), grants).await;
    let node = NodeService { node_name: node_name.clone(), kubelet, runner: runner.clone(), shares };
    let node = Observed::new(NodeServer::new(node), observer);
    let csi = Server::builder().add_service(IdentityServer::new(IdentityService)).add_service(node);
    let listener = Listener::bind(&endpoint).await?;

    let (health, health_service) = tonic_health::server::health_reporter();
    let serve_health = async {
        let Some(address) = health_listen else { return future::pending().await };
        let router = ballast_rpc::server().add_service(health_service);
        Ok(Listener::bind(&address).await?.serve(router, future::pending()).await?)
    };
    tokio::select! {
        result = listener.serve(csi, stop) => Ok(result?),
        result = serve_health => result,
        result = registration::serve(&registration_socket, socket_on_host, health) => {
            result.map_err(|error| Error::Registration(registration_socket.clone(), error))
        }
        never = trimmer.run() => match never {},
        never = freezer.run(&node_name) => match never {},
        never = shares::expand_servers(catalog, &runner) => match never {},
        never = monitor::run(client, &node_name, runner.clone()) => match never {},
    }
}
