//! The CSI Node service.

use std::path::PathBuf;
use std::sync::Arc;

use ballast_share::handle;
use tonic::{Request, Response, Status};

use super::error::Fault;
use super::host::Usage;
use super::paths::KubeletDir;
use super::request::{Publish, Share, Stage, VolumeId, publish_paths};
use super::runner::Runner;
use super::shares::Shares;
use super::volume::{expand, publish, stage, stats};
use crate::attachment::Grant;
use crate::capability::{Capability, required};
use crate::identity::TOPOLOGY_NODE;
use crate::proto::node_server::Node;
use crate::proto::node_service_capability::{self, Rpc, rpc};
use crate::proto::volume_usage::Unit;
use crate::proto::*;

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct NodeService {
    pub node_name: String,
    pub kubelet: KubeletDir,
    pub runner: Arc<Runner>,
    pub shares: Shares,
}

impl NodeService {
    /// No volume is ever mounted outside the kubelet directory, so such a path is NOT_FOUND.
    fn volume_path(&self, path: &str) -> Result<PathBuf, Status> {
        let resolved = self.kubelet.resolve("volume_path", required("volume_path", path)?);
        resolved.map_err(|fault| Status::not_found(fault.to_string()))
    }
}

#[tonic::async_trait]
impl Node for NodeService {
    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Reply<NodeGetCapabilitiesResponse> {
        let kinds = [
            rpc::Type::StageUnstageVolume,
            rpc::Type::GetVolumeStats,
            rpc::Type::ExpandVolume,
            rpc::Type::VolumeCondition,
            rpc::Type::SingleNodeMultiWriter,
        ];
        let capabilities = kinds.map(|kind| NodeServiceCapability {
            r#type: Some(node_service_capability::Type::Rpc(Rpc { r#type: kind.into() })),
        });
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities: capabilities.into() }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Reply<NodeGetInfoResponse> {
        let segments = [(TOPOLOGY_NODE.to_owned(), label_value(&self.node_name))].into();
        Ok(Response::new(NodeGetInfoResponse {
            node_id: self.node_name.clone(),
            max_volumes_per_node: 0,
            accessible_topology: Some(Topology { segments }),
        }))
    }

    async fn node_stage_volume(&self, request: Request<NodeStageVolumeRequest>) -> Reply<NodeStageVolumeResponse> {
        let request = request.into_inner();
        if let Some(grant) = Grant::from_context(&request.publish_context)? {
            let path = self.kubelet.resolve("staging_target_path", &request.staging_target_path)?;
            self.shares.stage(Share::new(&request.volume_id, grant, path, request.volume_capability.as_ref())?).await?;
            return Ok(Response::new(NodeStageVolumeResponse {}));
        }
        let request = Stage::parse(&request, &self.kubelet)?;
        self.runner
            .change("stage", request.volume.clone(), move |host, catalog, _| stage::stage(host, catalog, &request))
            .await?;
        Ok(Response::new(NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Reply<NodeUnstageVolumeResponse> {
        let volume = VolumeId::parse(&request.get_ref().volume_id)?;
        let path = self.kubelet.resolve("staging_target_path", &request.get_ref().staging_target_path)?;
        let (_, is_server) = handle::split(&request.get_ref().volume_id);
        if !is_server && self.shares.unstage(&volume, path.clone()).await? {
            return Ok(Response::new(NodeUnstageVolumeResponse {}));
        }
        let unstage = self.runner.change("unstage", volume, move |host, catalog, volume| {
            if stage::is_staged_otherwise(host, volume, is_server)? {
                return Ok(());
            }
            stage::release(host, catalog, volume, &path)
        });
        unstage.await?;
        Ok(Response::new(NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Reply<NodePublishVolumeResponse> {
        let request = request.into_inner();
        if let Some(grant) = Grant::from_context(&request.publish_context)? {
            let (path, target) = publish_paths(&request, &self.kubelet)?;
            let share = Share::new(&request.volume_id, grant, path, request.volume_capability.as_ref())?;
            self.shares.publish(share, target, request.readonly).await?;
            return Ok(Response::new(NodePublishVolumeResponse {}));
        }
        let request = Publish::parse(&request, &self.kubelet)?;
        let volume = request.stage.volume.clone();
        self.runner
            .change("publish", volume, move |host, catalog, _| publish::publish(host, catalog, &request))
            .await?;
        Ok(Response::new(NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Reply<NodeUnpublishVolumeResponse> {
        let volume = VolumeId::parse(&request.get_ref().volume_id)?;
        let target = self.kubelet.resolve("target_path", &request.get_ref().target_path)?;
        if self.shares.is_mounted_at(&volume, &target).await? {
            self.shares.unpublish(&volume, target).await?;
            return Ok(Response::new(NodeUnpublishVolumeResponse {}));
        }
        self.runner
            .change("unpublish", volume, move |host, _, volume| publish::unpublish(host, volume, &target))
            .await?;
        Ok(Response::new(NodeUnpublishVolumeResponse {}))
    }

    async fn node_expand_volume(&self, request: Request<NodeExpandVolumeRequest>) -> Reply<NodeExpandVolumeResponse> {
        let request = request.into_inner();
        let volume = VolumeId::parse(&request.volume_id)?;
        let path = self.volume_path(&request.volume_path)?;
        if request.volume_capability.is_some() {
            Capability::parse(request.volume_capability.as_ref())?;
        }
        let bytes = required_bytes(request.capacity_range.unwrap_or_default())?;
        // The server's node has expanded the file system.
        if self.shares.is_mounted_at(&volume, &path).await? {
            return Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes: signed(bytes) }));
        }
        let size =
            self.runner.change("expand", volume, move |host, _, volume| expand::expand(host, volume, &path, bytes));
        Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes: signed(size.await?) }))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Reply<NodeGetVolumeStatsResponse> {
        let request = request.into_inner();
        let volume = VolumeId::parse(&request.volume_id)?;
        let path = self.volume_path(&request.volume_path)?;
        let stats = if self.shares.is_mounted_at(&volume, &path).await? {
            self.shares.stats(&volume, path).await?
        } else {
            self.runner.inspect(&request.volume_id, move |host| stats::stats(host, &volume, &path)).await?
        };
        let mut usage = vec![volume_usage(stats.bytes, Unit::Bytes)];
        usage.extend(stats.inodes.map(|inodes| volume_usage(inodes, Unit::Inodes)));
        let message = stats.problem.unwrap_or("the volume is healthy").to_owned();
        let volume_condition = Some(VolumeCondition { abnormal: stats.problem.is_some(), message });
        Ok(Response::new(NodeGetVolumeStatsResponse { usage, volume_condition }))
    }
}

/// The kubelet stores topology in a label. Its value has at most 63 characters; a node name has up to 253.
fn label_value(node_name: &str) -> String {
    node_name[..node_name.floor_char_boundary(63)].trim_end_matches(['.', '-']).to_owned()
}

fn required_bytes(range: CapacityRange) -> Result<u64, Status> {
    let (Ok(required), Ok(limit)) = (u64::try_from(range.required_bytes), u64::try_from(range.limit_bytes)) else {
        return Err(Fault::argument("capacity_range", "must not be negative").into());
    };
    if limit != 0 && required > limit {
        return Err(Status::out_of_range("capacity_range.required_bytes exceeds limit_bytes"));
    }
    Ok(required)
}

fn volume_usage(usage: Usage, unit: Unit) -> VolumeUsage {
    VolumeUsage {
        available: signed(usage.available),
        total: signed(usage.total),
        used: signed(usage.used),
        unit: unit.into(),
    }
}

fn signed(value: u64) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}
