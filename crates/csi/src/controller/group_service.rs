//! Maps the CSI GroupController RPCs to [`groups`].

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::cluster::Cluster;
use super::groups;
use crate::proto as csi;
use crate::proto::group_controller_service_capability::{Rpc, Type, rpc};

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct GroupService(pub(super) Arc<Cluster>);

#[tonic::async_trait]
impl csi::group_controller_server::GroupController for GroupService {
    async fn group_controller_get_capabilities(
        &self,
        _: Request<csi::GroupControllerGetCapabilitiesRequest>,
    ) -> Reply<csi::GroupControllerGetCapabilitiesResponse> {
        let rpc = Rpc { r#type: rpc::Type::CreateDeleteGetVolumeGroupSnapshot.into() };
        let capabilities = vec![csi::GroupControllerServiceCapability { r#type: Some(Type::Rpc(rpc)) }];
        Ok(Response::new(csi::GroupControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn create_volume_group_snapshot(
        &self,
        request: Request<csi::CreateVolumeGroupSnapshotRequest>,
    ) -> Reply<csi::CreateVolumeGroupSnapshotResponse> {
        let group = groups::create(&self.0, request.into_inner()).await?;
        tracing::info!(group = group.group_snapshot_id, members = group.snapshots.len(), "group snapshot created");
        Ok(Response::new(csi::CreateVolumeGroupSnapshotResponse { group_snapshot: Some(group) }))
    }

    async fn delete_volume_group_snapshot(
        &self,
        request: Request<csi::DeleteVolumeGroupSnapshotRequest>,
    ) -> Reply<csi::DeleteVolumeGroupSnapshotResponse> {
        let csi::DeleteVolumeGroupSnapshotRequest { group_snapshot_id, snapshot_ids } = request.into_inner();
        if !super::delete::are_snapshots_lost(&self.0).await? {
            groups::delete(&self.0, &group_snapshot_id, &snapshot_ids).await?;
        }
        tracing::info!(group = group_snapshot_id, "group snapshot deleted");
        Ok(Response::new(csi::DeleteVolumeGroupSnapshotResponse {}))
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<csi::GetVolumeGroupSnapshotRequest>,
    ) -> Reply<csi::GetVolumeGroupSnapshotResponse> {
        let csi::GetVolumeGroupSnapshotRequest { group_snapshot_id, snapshot_ids } = request.into_inner();
        let group = groups::get(&self.0, &group_snapshot_id, &snapshot_ids).await?;
        Ok(Response::new(csi::GetVolumeGroupSnapshotResponse { group_snapshot: Some(group) }))
    }
}
