//! Maps the CSI Controller RPCs to the modules that implement them.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::cluster::Cluster;
use super::{capacity, create, create_snapshot, delete, list, modify, publish};
use crate::capability::{Capability, missing, required};
use crate::proto as csi;
use crate::proto::controller_service_capability::rpc::Type as Kind;
use crate::proto::controller_service_capability::{Rpc, Type};

const CAPABILITIES: [Kind; 14] = [
    Kind::CreateDeleteVolume,
    Kind::PublishUnpublishVolume,
    Kind::ListVolumes,
    Kind::GetCapacity,
    Kind::CreateDeleteSnapshot,
    Kind::ListSnapshots,
    Kind::CloneVolume,
    Kind::PublishReadonly,
    Kind::ExpandVolume,
    Kind::ListVolumesPublishedNodes,
    Kind::VolumeCondition,
    Kind::GetVolume,
    Kind::SingleNodeMultiWriter,
    Kind::ModifyVolume,
];

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct ControllerService(pub(super) Arc<Cluster>);

#[tonic::async_trait]
impl csi::controller_server::Controller for ControllerService {
    async fn controller_get_capabilities(
        &self,
        _: Request<csi::ControllerGetCapabilitiesRequest>,
    ) -> Reply<csi::ControllerGetCapabilitiesResponse> {
        let capability =
            |kind: Kind| csi::ControllerServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: kind.into() })) };
        Ok(Response::new(csi::ControllerGetCapabilitiesResponse {
            capabilities: CAPABILITIES.map(capability).to_vec(),
        }))
    }

    async fn create_volume(&self, request: Request<csi::CreateVolumeRequest>) -> Reply<csi::CreateVolumeResponse> {
        let volume = create::create(&self.0, request.into_inner()).await?;
        tracing::info!(volume = volume.volume_id, "volume created");
        Ok(Response::new(csi::CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn delete_volume(&self, request: Request<csi::DeleteVolumeRequest>) -> Reply<csi::DeleteVolumeResponse> {
        let volume = required("volume_id", &request.get_ref().volume_id)?;
        delete::volume(&self.0, volume).await?;
        tracing::info!(volume, "volume deleted");
        Ok(Response::new(csi::DeleteVolumeResponse {}))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<csi::ControllerExpandVolumeRequest>,
    ) -> Reply<csi::ControllerExpandVolumeResponse> {
        capacity::expand(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn controller_modify_volume(
        &self,
        request: Request<csi::ControllerModifyVolumeRequest>,
    ) -> Reply<csi::ControllerModifyVolumeResponse> {
        modify::modify(&self.0, request.get_ref()).await?;
        tracing::info!(volume = request.get_ref().volume_id, "volume modified");
        Ok(Response::new(csi::ControllerModifyVolumeResponse {}))
    }

    async fn controller_publish_volume(
        &self,
        request: Request<csi::ControllerPublishVolumeRequest>,
    ) -> Reply<csi::ControllerPublishVolumeResponse> {
        let publish_context = publish::publish(&self.0, request.into_inner()).await?;
        Ok(Response::new(csi::ControllerPublishVolumeResponse { publish_context }))
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<csi::ControllerUnpublishVolumeRequest>,
    ) -> Reply<csi::ControllerUnpublishVolumeResponse> {
        publish::unpublish(&self.0, request.into_inner()).await?;
        Ok(Response::new(csi::ControllerUnpublishVolumeResponse {}))
    }

    async fn create_snapshot(
        &self,
        request: Request<csi::CreateSnapshotRequest>,
    ) -> Reply<csi::CreateSnapshotResponse> {
        let snapshot = create_snapshot::create(&self.0, request.into_inner()).await?;
        tracing::info!(snapshot = snapshot.snapshot_id, "snapshot created");
        Ok(Response::new(csi::CreateSnapshotResponse { snapshot: Some(snapshot) }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<csi::DeleteSnapshotRequest>,
    ) -> Reply<csi::DeleteSnapshotResponse> {
        let snapshot = required("snapshot_id", &request.get_ref().snapshot_id)?;
        delete::snapshot(&self.0, snapshot).await?;
        tracing::info!(snapshot, "snapshot deleted");
        Ok(Response::new(csi::DeleteSnapshotResponse {}))
    }

    async fn list_snapshots(&self, request: Request<csi::ListSnapshotsRequest>) -> Reply<csi::ListSnapshotsResponse> {
        list::snapshots(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn list_volumes(&self, request: Request<csi::ListVolumesRequest>) -> Reply<csi::ListVolumesResponse> {
        list::volumes(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn controller_get_volume(
        &self,
        request: Request<csi::ControllerGetVolumeRequest>,
    ) -> Reply<csi::ControllerGetVolumeResponse> {
        let object = self.0.live(required("volume_id", &request.get_ref().volume_id)?).await?;
        let csi::VolumeEntry { volume, status } = list::entry(&object)?;
        Ok(Response::new(csi::ControllerGetVolumeResponse { volume, status }))
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<csi::ValidateVolumeCapabilitiesRequest>,
    ) -> Reply<csi::ValidateVolumeCapabilitiesResponse> {
        let csi::ValidateVolumeCapabilitiesRequest { volume_id, volume_context, volume_capabilities } =
            request.into_inner();
        if volume_capabilities.is_empty() {
            return Err(missing("volume_capabilities"));
        }
        self.0.live(required("volume_id", &volume_id)?).await?;
        let (confirmed, message) = match volume_capabilities.iter().find_map(|one| Capability::parse(Some(one)).err()) {
            Some(problem) => (None, problem.message().to_owned()),
            None => (Some(csi::Confirmed { volume_context, volume_capabilities }), String::new()),
        };
        Ok(Response::new(csi::ValidateVolumeCapabilitiesResponse { confirmed, message }))
    }

    async fn get_capacity(&self, request: Request<csi::GetCapacityRequest>) -> Reply<csi::GetCapacityResponse> {
        let available_capacity = capacity::available(&self.0, request.into_inner()).await?;
        Ok(Response::new(csi::GetCapacityResponse { available_capacity }))
    }
}
