//! The CSI controller service.
//!
//! It keeps no state of its own. Each call first records its intent on the volume's CStorVolume
//! and then carries it out, so a call that is repeated after a crash continues where it stopped.
//! The operator creates replicas, targets and Services; snapshots and attachments are requested
//! directly from pools and targets.

mod capacity;
mod cluster;
mod create;
mod create_snapshot;
mod data_plane;
mod delete;
mod freezing;
mod group_service;
mod groups;
mod instant;
mod keep;
mod list;
mod metadata;
mod modify;
mod pools;
mod publish;
mod records;
mod service;
mod share;
mod snapshot_options;
mod snapshots;
#[cfg(test)]
mod tests;
mod unrecorded;

use std::sync::Arc;

use ballast_rpc::{Endpoint, EndpointError, Listener};

use crate::calls::{Observed, Observer};
use crate::identity::IdentityService;
use crate::proto::controller_server::ControllerServer;
use crate::proto::group_controller_server::GroupControllerServer;
use crate::proto::identity_server::IdentityServer;
use crate::proto::snapshot_metadata_server::SnapshotMetadataServer;

/// Why the controller stopped serving.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControllerError {
    /// The socket cannot be bound.
    #[error(transparent)]
    Listen(#[from] EndpointError),
    /// The gRPC server failed.
    #[error("the CSI controller failed: {0}")]
    Serve(#[from] tonic::transport::Error),
}

/// Serves the volumes of `namespace` until `stop` resolves.
pub async fn run(
    client: kube::Client,
    namespace: &str,
    endpoint: &Endpoint,
    stop: impl Future<Output = ()>,
) -> Result<(), ControllerError> {
    run_with(client, namespace, endpoint, None, stop).await
}

/// Like [`run`], and reports each call to `observer`.
pub async fn run_with(
    client: kube::Client,
    namespace: &str,
    endpoint: &Endpoint,
    observer: Option<Observer>,
    stop: impl Future<Output = ()>,
) -> Result<(), ControllerError> {
    let cluster = Arc::new(cluster::Cluster::new(client, namespace, Arc::new(data_plane::Grpc)));
    let groups = GroupControllerServer::new(group_service::GroupService(cluster.clone()));
    let metadata = SnapshotMetadataServer::new(metadata::MetadataService(cluster.clone()));
    let router = tonic::transport::Server::builder()
        .add_service(IdentityServer::new(IdentityService))
        .add_service(Observed::new(groups, observer.clone()))
        .add_service(Observed::new(metadata, observer.clone()))
        .add_service(Observed::new(ControllerServer::new(service::ControllerService(cluster)), observer));
    let listener = Listener::bind(endpoint).await?;
    tracing::info!(%endpoint, namespace, "CSI controller is serving");
    // Every call is safe to interrupt, so there is nothing to drain.
    tokio::select! {
        result = listener.serve(router, std::future::pending()) => Ok(result?),
        () = stop => Ok(()),
    }
}
