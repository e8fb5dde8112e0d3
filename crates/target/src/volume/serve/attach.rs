//! `ballast.attachment.v1`: admitting, probing and fencing nodes.

use std::sync::Arc;

use ballast_api::VolumeId;
use ballast_api::attachment::target_attachments_server::TargetAttachments;
use ballast_api::attachment::target_sessions_server::TargetSessions;
use ballast_api::attachment::{
    ProbeRequest, ProbeResponse, ReplaceRequest, ReplaceResponse, VersionRequest, VersionResponse,
};
use ballast_client::{AttachmentsError, BlockDevice as _, RaftVolume, VolumeState};
use tonic::{Request, Response, Status};

use super::volumes::{Volumes, invalid};

#[derive(Clone)]
pub(super) struct AttachmentService(pub(super) Arc<Volumes>);

impl AttachmentService {
    /// The volume's IQN and device. Fails until the stored attachments have been loaded.
    fn served(&self, volume: &[u8]) -> Result<(String, Arc<RaftVolume>), Status> {
        let id = VolumeId::from_slice(volume).map_err(invalid)?;
        let table = self.0.table();
        let entry = table.get(&id).ok_or_else(|| Status::unavailable("the target does not know this volume"))?;
        match &entry.device {
            Some(device) if device.is_ready() => Ok((entry.iqn.clone(), device.clone())),
            Some(_) => Err(Status::unavailable("the target has not reached the volume's leader yet")),
            None => {
                // A replacement stops waiting, because the control plane no longer reaches its predecessor.
                entry.demand.call.notify_one();
                Err(Status::unavailable("this target is a standby"))
            }
        }
    }
}

#[tonic::async_trait]
impl TargetSessions for AttachmentService {
    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let ProbeRequest { volume, user } = request.into_inner();
        let (iqn, device) = self.served(&volume)?;
        let alive = self.0.server.is_alive(&iqn, &user).await;
        // The initiator may have followed the volume to another target.
        let alive = alive.filter(|_| device.stats().state != VolumeState::Fenced);
        let alive = alive.ok_or_else(|| Status::unavailable("this target no longer serves the volume"))?;
        Ok(Response::new(ProbeResponse { alive }))
    }
}

#[tonic::async_trait]
impl TargetAttachments for AttachmentService {
    async fn get_version(&self, request: Request<VersionRequest>) -> Result<Response<VersionResponse>, Status> {
        let (_, device) = self.served(&request.get_ref().volume)?;
        Ok(Response::new(VersionResponse { version: device.attachments().unwrap_or_default().version() }))
    }

    async fn replace(&self, request: Request<ReplaceRequest>) -> Result<Response<ReplaceResponse>, Status> {
        let request = request.into_inner();
        let (iqn, device) = self.served(&request.volume)?;
        let server = self.0.server.clone();
        let attachments = device.lock_attachments().await;
        // A separate task finishes the change even if the caller disconnects.
        let change = tokio::spawn(async move {
            let current = attachments.current();
            if current.version() != request.version {
                return Err(Status::aborted("the attachments have changed; read their version again"));
            }
            let next = current.replaced_by(&request.users).map_err(|error| match error {
                AttachmentsError::Users => invalid(error),
                AttachmentsError::Random(_) => Status::internal(error.to_string()),
            })?;
            let secrets = next.credentials().collect();
            // Drain before saving: the log entry then follows every write of the revoked sessions.
            // An unchanged list is saved too, which proves that this target still owns the volume.
            attachments.restrict_to(&next);
            server.close_revoked(&iqn).await;
            attachments.save(next).await.map_err(|error| Status::unavailable(error.to_string()))?;
            tracing::info!(iqn, users = ?request.users, "attachments replaced");
            Ok(Response::new(ReplaceResponse { secrets }))
        });
        change.await.map_err(|error| Status::internal(error.to_string()))?
    }
}
