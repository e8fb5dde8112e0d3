//! Registers the plugin with the kubelet, in place of the node-driver-registrar sidecar.

mod authority;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_rpc::accept::{Acceptor, Connection, Limits};
use futures_util::StreamExt;
use tokio::net::UnixListener;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::identity::DRIVER;
use crate::proto::registration::registration_server::{Registration, RegistrationServer};
use crate::proto::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};

const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const MAX_CONNECTIONS: usize = 16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn socket_path(kubelet_dir: &Path) -> PathBuf {
    kubelet_dir.join(format!("plugins_registry/{DRIVER}-reg.sock"))
}

/// Serves until the future is dropped, which deregisters the plugin. `endpoint` is the CSI socket as
/// the kubelet sees it. Fails if the registration socket is deleted, so that a restart recreates it.
pub(super) async fn serve(path: &Path, endpoint: PathBuf, health: HealthReporter) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    let _socket = RemoveOnDrop(path);
    let sockets = Acceptor::new(listener, Limits::auxiliary("registration", MAX_CONNECTIONS, HANDSHAKE_TIMEOUT));
    let connections = sockets
        .into_stream()
        .map(|(socket, slot)| io::Result::Ok(authority::relay(Connection::rpc(socket, slot, true))));
    let router = Server::builder().add_service(RegistrationServer::new(Registrar { endpoint, health }));
    tokio::select! {
        result = router.serve_with_incoming(connections) => result.map_err(io::Error::other),
        result = watch_socket(path) => result,
    }
}

async fn watch_socket(path: &Path) -> io::Result<()> {
    loop {
        tokio::time::sleep(SOCKET_CHECK_INTERVAL).await;
        path.metadata()?;
    }
}

struct RemoveOnDrop<'a>(&'a Path);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        _ = fs::remove_file(self.0);
    }
}

struct Registrar {
    endpoint: PathBuf,
    health: HealthReporter,
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: DRIVER.into(),
            endpoint: self.endpoint.to_string_lossy().into_owned(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        let status = if plugin_registered {
            tracing::info!("registered with the kubelet");
            ServingStatus::Serving
        } else {
            tracing::error!(error, "the kubelet rejected the registration");
            ServingStatus::NotServing
        };
        self.health.set_service_status("", status).await;
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
