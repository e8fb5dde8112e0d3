//! Creates the Kubernetes client of a controller process.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kube::{Client, Config};

/// Why a Kubernetes client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Neither an in-cluster configuration nor a kubeconfig could be loaded.
    #[error("no Kubernetes API server is configured: run in a pod with a service account, or set KUBECONFIG ({0})")]
    Config(Box<kube::config::InferConfigError>),
    /// The configuration is invalid.
    #[error("invalid Kubernetes client configuration: check KUBECONFIG or the service account's token ({0})")]
    Client(Box<kube::Error>),
}

/// Creates a client from a kubeconfig or the pod's service account. Does not contact the API server.
///
/// The future is boxed so that it is compiled once, here, instead of in each calling crate.
pub fn connect() -> BoxFuture<'static, Result<Client, ConnectError>> {
    Box::pin(async {
        let mut config = Config::infer().await.map_err(|error| ConnectError::Config(Box::new(error)))?;
        // Fail early on an unreachable server, so that the caller can retry.
        config.connect_timeout = Some(Duration::from_secs(10));
        Client::try_from(config).map_err(|error| ConnectError::Client(Box::new(error)))
    })
}
