//! `ballast.control.v1.TargetControl`: sets the volumes to serve and reports their status.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ballast_api::VolumeId;
use ballast_api::control::target_control_server::TargetControl;
use ballast_api::control::{Empty, LatencyReport, LatencyRequest, TargetStatus, VolumeTable};
use tonic::{Request, Response, Status};

use super::volumes::{Volumes, invalid};

/// The control service of this process.
pub(super) struct ControlService {
    portals: Vec<SocketAddr>,
    volumes: Arc<Volumes>,
    /// Serializes SetVolumes calls.
    update_lock: tokio::sync::Mutex<()>,
}

impl ControlService {
    pub(super) fn new(portals: Vec<SocketAddr>, volumes: Arc<Volumes>) -> Self {
        Self { portals, volumes, update_lock: tokio::sync::Mutex::default() }
    }
}

#[tonic::async_trait]
impl TargetControl for ControlService {
    async fn set_volumes(&self, request: Request<VolumeTable>) -> Result<Response<Empty>, Status> {
        let _guard = self.update_lock.lock().await;
        let mut desired = HashMap::new();
        for volume in request.into_inner().volumes {
            desired.insert(VolumeId::from_slice(&volume.volume).map_err(invalid)?, volume);
        }
        self.volumes.replace(desired)?;
        Ok(Response::new(Empty {}))
    }

    async fn status(&self, _request: Request<Empty>) -> Result<Response<TargetStatus>, Status> {
        self.volumes.table().values().for_each(|entry| entry.demand.polls.send_modify(|polls| *polls += 1));
        let volumes = self.volumes.status();
        let portal = self.portals.first().map(SocketAddr::to_string).unwrap_or_default();
        Ok(Response::new(TargetStatus { portal, volumes }))
    }

    async fn latencies(&self, request: Request<LatencyRequest>) -> Result<Response<LatencyReport>, Status> {
        let volume = request.into_inner().volume;
        let volume = (!volume.is_empty()).then(|| VolumeId::from_slice(&volume)).transpose().map_err(invalid)?;
        Ok(Response::new(self.volumes.latencies(volume)))
    }
}
