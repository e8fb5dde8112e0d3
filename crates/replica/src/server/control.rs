//! `ballast.control.v1.PoolControl` and `PoolRecovery`: requests from the supervisor or the operator.

use std::sync::Arc;

use ballast_api::control::pool_control_server::PoolControl;
use ballast_api::control::pool_recovery_server::PoolRecovery;
use ballast_api::control::{
    AddDevicesRequest, AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, Description, Empty,
    FormGroupRequest, FreezeHistoryRequest, GrowVolumeRequest, Member as WireMember, NewDevice, PauseRequest,
    PeerTable, PoolReport, PoolStamp, PoolStatus, RemoveLearnerRequest, RepairBlocksReply, RepairBlocksRequest,
    ReplicaStatus, RetireReplicaRequest, RewindWindowRequest, SalvageRequest, ScrubRequest, ScrubStatus,
    SetDescriptionRequest, SnapshotAtRequest, SnapshotRef, SnapshotRequest, SnapshotUsageReply, TakePausedRequest,
    Timeline, TransferLeadershipRequest, Verification, VolumeRef,
};
use ballast_api::{BlockCount, PoolId, ReplicaId, ReplicaRole, VolumeId};
use ballast_pool::{DeviceConfig, PoolError};
use ballast_rpc::control::SNAPSHOTS_OF;
use tonic::{Request, Response, Status};

use super::rebuild::detached;
use super::status::{device_status, replica_status, wire_peer};
use super::{
    change, description, group_snapshot, grow, history, integrity, lost_blocks, retire, rewind, scrub, snapshots,
};
use crate::group::handover::Reason;
use crate::group::member::{Member, MemberConfig, MemberError};
use crate::group::members::{Members, Only};
use crate::group::salvage::SalvageError;

/// The service over the members of this process.
pub struct ControlService {
    name: String,
    members: Arc<Members>,
}

impl ControlService {
    /// Creates the service for the pool called `name`.
    pub fn new(name: String, members: Arc<Members>) -> Self {
        Self { name, members }
    }

    /// Refuses a call meant for another pool. A blank disk creates a new pool at an old address,
    /// and a replica must not be recreated there under an id that has voted.
    fn check_pool(&self, expected: &[u8]) -> Result<(), Status> {
        if expected.is_empty() {
            return Ok(());
        }
        let own = self.members.pool().id();
        match pool_id(expected)? {
            expected if expected == own => Ok(()),
            expected => Err(Status::failed_precondition(format!(
                "this is pool {own}, not pool {expected}: the device at this address was replaced; remove the replicas \
                 of the lost pool from their groups, and use this one as a new pool"
            ))),
        }
    }

    fn member(&self, volume: &[u8]) -> Result<Arc<Member>, Status> {
        let volume = volume_id(volume)?;
        self.members.get(volume).ok_or_else(|| Status::not_found("this pool holds no replica of the volume"))
    }

    fn member_in(&self, pool: &[u8], volume: &[u8]) -> Result<Arc<Member>, Status> {
        self.check_pool(pool)?;
        self.member(volume)
    }

    /// Replaces the pool's id of a clone's origin with the one that users know.
    fn name_origin(&self, origin: &mut SnapshotRef) {
        let known = self.member(&origin.volume).map(|source| source.view().stored_snapshots()).unwrap_or_default();
        if let Some((note, _)) = known.iter().find(|(_, stored)| stored.to_bytes() == origin.snapshot) {
            origin.snapshot = note.id.to_bytes();
        }
    }
}

fn pool_id(bytes: &[u8]) -> Result<PoolId, Status> {
    PoolId::from_slice(bytes).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn volume_id(bytes: &[u8]) -> Result<VolumeId, Status> {
    VolumeId::from_slice(bytes).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn group(members: Vec<WireMember>) -> Result<Vec<(ReplicaId, PoolId)>, Status> {
    members.into_iter().map(|member| Ok((ReplicaId(member.replica), pool_id(&member.pool)?))).collect()
}

fn status_of(error: MemberError) -> Status {
    match &error {
        MemberError::Pool(PoolError::NoSpace { .. }) => Status::resource_exhausted(error.to_string()),
        MemberError::Pool(PoolError::ReplicaExists { .. }) => Status::already_exists(error.to_string()),
        MemberError::Pool(PoolError::UnknownReplica { .. } | PoolError::UnknownSnapshot { .. }) => {
            Status::not_found(error.to_string())
        }
        MemberError::Pool(PoolError::Fenced { .. }) => Status::unavailable(error.to_string()),
        MemberError::Joins => Status::failed_precondition(error.to_string()),
        MemberError::Used => Status::permission_denied(error.to_string()),
        _ => Status::internal(error.to_string()),
    }
}

#[tonic::async_trait]
impl PoolControl for ControlService {
    async fn set_peers(&self, request: Request<PeerTable>) -> Result<Response<Empty>, Status> {
        let mut peers = Vec::new();
        for peer in request.into_inner().peers {
            let endpoint = peer.endpoint.parse().map_err(|e| Status::invalid_argument(format!("{e}")))?;
            peers.push((pool_id(&peer.pool)?, endpoint));
        }
        self.members.directory().set(peers);
        Ok(Response::new(Empty {}))
    }

    async fn create_replica(&self, request: Request<CreateReplicaRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let volume = volume_id(&request.volume)?;
        let config =
            MemberConfig { name: request.name, replica: ReplicaId(request.replica), members: group(request.members)? };
        let origin = request
            .origin
            .map(|origin| Ok::<_, Status>((volume_id(&origin.volume)?, snapshots::id(&origin.snapshot)?)));
        self.members
            .create(volume, &config, BlockCount(request.blocks), origin.transpose()?)
            .await
            .map_err(status_of)?;
        Ok(Response::new(Empty {}))
    }

    async fn form_group(&self, request: Request<FormGroupRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let member = self.member(&request.volume)?;
        member.form(&group(request.members)?).await.map_err(status_of)?;
        Ok(Response::new(Empty {}))
    }

    async fn delete_replica(&self, request: Request<VolumeRef>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let replica = (request.replica != 0).then_some(ReplicaId(request.replica));
        let only = Only { replica, unused: request.unused };
        self.members.delete(volume_id(&request.volume)?, only).await.map_err(status_of)?;
        Ok(Response::new(Empty {}))
    }

    async fn retire_replica(&self, request: Request<RetireReplicaRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let replica = request.replica.ok_or_else(|| Status::invalid_argument("the replica is missing"))?;
        self.check_pool(&replica.pool)?;
        let (members, volume, keepers) = (self.members.clone(), volume_id(&replica.volume)?, group(request.keepers)?);
        let expected = (replica.replica != 0).then_some(ReplicaId(replica.replica));
        detached(async move { retire::retire(&members, volume, expected, keepers).await.map(|()| Empty {}) }).await
    }

    async fn repair_blocks(
        &self,
        request: Request<RepairBlocksRequest>,
    ) -> Result<Response<RepairBlocksReply>, Status> {
        let request = request.into_inner();
        lost_blocks::repair(&*self.member_in(&request.pool, &request.volume)?, &request).await.map(Response::new)
    }

    async fn set_description(&self, request: Request<SetDescriptionRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let new = request.description.ok_or_else(|| Status::invalid_argument("the description is missing"))?;
        description::set(self.members.pool(), volume_id(&request.volume)?, new).await?;
        Ok(Response::new(Empty {}))
    }

    async fn get_description(&self, request: Request<VolumeRef>) -> Result<Response<Description>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        Ok(Response::new(description::get(self.members.pool(), volume_id(&request.volume)?).await?))
    }

    async fn add_learner(&self, request: Request<AddLearnerRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let new = request.member.ok_or_else(|| Status::invalid_argument("the new member is missing"))?;
        let member = self.member(&request.volume)?;
        change::add_learner(&member, ReplicaId(new.replica), pool_id(&new.pool)?).await?;
        Ok(Response::new(Empty {}))
    }

    async fn change_voters(&self, request: Request<ChangeVotersRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let member = self.member(&request.volume)?;
        change::change_voters(&member, request.voters.into_iter().map(ReplicaId).collect()).await?;
        Ok(Response::new(Empty {}))
    }

    async fn remove_learner(&self, request: Request<RemoveLearnerRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let member = self.member(&request.volume)?;
        change::remove_learner(&member, ReplicaId(request.replica)).await?;
        Ok(Response::new(Empty {}))
    }

    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let member = self.member(&request.volume)?;
        // In its own task, so that a leader that has stepped down notifies its successor if the caller hangs up.
        let transfer = tokio::spawn(async move {
            change::transfer_leadership(&member, ReplicaId(request.replica), Reason::Requested).await
        });
        transfer.await.map_err(|error| Status::internal(error.to_string()))??;
        Ok(Response::new(Empty {}))
    }

    async fn verify_volume(&self, request: Request<VolumeRef>) -> Result<Response<Verification>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        integrity::verify(self.member(&request.volume)?).await.map(Response::new)
    }

    async fn grow_volume(&self, request: Request<GrowVolumeRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let member = self.member(&request.volume)?;
        grow::grow(&member, BlockCount(request.blocks)).await?;
        Ok(Response::new(Empty {}))
    }

    async fn change_snapshot(&self, request: Request<SnapshotRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let member = self.member(&request.volume)?;
        snapshots::change(&member, &request).await?;
        Ok(Response::new(Empty {}))
    }

    async fn snapshot_usage(&self, request: Request<VolumeRef>) -> Result<Response<SnapshotUsageReply>, Status> {
        let request = request.into_inner();
        let member = self.member_in(&request.pool, &request.volume)?;
        Ok(Response::new(SnapshotUsageReply { snapshots: snapshots::usage(&member).await? }))
    }

    async fn set_rewind_window(&self, request: Request<RewindWindowRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        rewind::set_window(&*self.member_in(&request.pool, &request.volume)?, &request).await?;
        Ok(Response::new(Empty {}))
    }

    async fn snapshot_at(&self, request: Request<SnapshotAtRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        rewind::snapshot_at(&*self.member_in(&request.pool, &request.volume)?, &request).await?;
        Ok(Response::new(Empty {}))
    }

    async fn rewind_timeline(&self, request: Request<VolumeRef>) -> Result<Response<Timeline>, Status> {
        let member = self.member_in(&request.get_ref().pool, &request.get_ref().volume)?;
        snapshots::lead(&member).await?;
        history::timeline(&member).map(Response::new).ok_or_else(rewind::no_window)
    }

    async fn freeze_history(&self, request: Request<FreezeHistoryRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        rewind::freeze(&*self.member_in(&request.pool, &request.volume)?, request.frozen).await?;
        Ok(Response::new(Empty {}))
    }

    async fn pause_writes(&self, request: Request<PauseRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        group_snapshot::pause(&*self.member_in(&request.pool, &request.volume)?, &request).await?;
        Ok(Response::new(Empty {}))
    }

    async fn take_paused(&self, request: Request<TakePausedRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        group_snapshot::take(&*self.member_in(&request.pool, &request.volume)?, request).await?;
        Ok(Response::new(Empty {}))
    }

    async fn resume_writes(&self, request: Request<PauseRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        group_snapshot::resume(&*self.member_in(&request.pool, &request.volume)?, &request).await?;
        Ok(Response::new(Empty {}))
    }

    async fn add_devices(&self, request: Request<AddDevicesRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let device = |device: NewDevice| DeviceConfig {
            path: device.path.into(),
            size: (device.bytes > 0).then_some(device.bytes),
        };
        let devices: Vec<DeviceConfig> = request.devices.into_iter().map(device).collect();
        let pool = self.members.pool().clone();
        let added = tokio::task::spawn_blocking(move || pool.add_devices(&devices)).await;
        match added.map_err(|error| Status::internal(error.to_string()))? {
            Ok(()) => Ok(Response::new(Empty {})),
            Err(error @ (PoolError::Fenced { .. } | PoolError::Closed)) => Err(Status::unavailable(error.to_string())),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }

    async fn scrub(&self, request: Request<ScrubRequest>) -> Result<Response<ScrubStatus>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        scrub::run(self.members.pool(), request.action()).map(Response::new)
    }

    async fn report(&self, request: Request<Empty>) -> Result<Response<PoolReport>, Status> {
        let (status, mut report) = (self.status(request).await?.into_inner(), PoolReport::default());
        let history = |replica: &ReplicaStatus| {
            let rewind = replica.rewind.as_ref()?;
            history::report(&*self.member_in(&[], &replica.volume).ok()?, rewind)
        };
        report.histories = status.replicas.iter().filter_map(history).collect();
        let is_incomplete = |replica: &&ReplicaStatus| {
            replica.role() == ballast_api::ReplicaRole::Leader
                && self.member_in(&[], &replica.volume).is_ok_and(|member| member.view().is_incomplete())
        };
        report.incomplete = status.replicas.iter().filter(is_incomplete).map(|it| it.volume.clone()).collect();
        report.status = Some(status);
        report.clock_offset_ms = self.members.directory().prober().clock().offset();
        report.storage_network = self.members.directory().storage_network_report();
        report.spare_bytes = Some(self.members.pool().spare_blocks().bytes());
        report.writable_bytes = Some(self.members.pool().writable_blocks().bytes());
        let (own, stamp) = (self.members.pool().lasting_stamp(), report.stamp.insert(PoolStamp::default()));
        (stamp.opening, stamp.batch) = (own.opening, own.batch);
        report.dropped_writes = self.members.dropped_writes();
        Ok(Response::new(report))
    }

    async fn status(&self, request: Request<Empty>) -> Result<Response<PoolStatus>, Status> {
        let (running, failed) = self.members.inventory();
        if self.members.is_stopping() {
            // A replica that is missing from the list would be treated as lost, and rebuilt.
            return Err(Status::unavailable("the pool is shutting down"));
        }
        let snapshots_of = request.metadata().get_bin(SNAPSHOTS_OF).and_then(|value| value.to_bytes().ok());
        let max_snapshots = |member: &Member| match &snapshots_of {
            // Placement needs to know whether there is any.
            Some(volume) if *volume != member.volume().to_bytes() => 1,
            _ => usize::MAX,
        };
        let mut replicas: Vec<_> = running.iter().map(|member| replica_status(member, max_snapshots(member))).collect();
        replicas.iter_mut().flat_map(|replica| &mut replica.origin).for_each(|origin| self.name_origin(origin));
        replicas.extend(failed.into_iter().map(|(volume, why)| ReplicaStatus {
            volume: volume.to_bytes(),
            role: ReplicaRole::Failed.as_str().to_owned(),
            detail: why,
            ..ReplicaStatus::default()
        }));
        let pool = self.members.pool();
        let stats = pool.stats();
        let devices = stats.devices.iter().enumerate();
        let devices = devices.map(|(number, device)| device_status(device, pool.is_device_failing(number))).collect();
        let mirrored = stats.devices.iter().any(|device| !device.sides.is_empty());
        let (directory, latency) = (self.members.directory(), pool.latency());
        let micros = |time: Option<std::time::Duration>| time.map(|time| time.as_micros() as u64);
        Ok(Response::new(PoolStatus {
            slow: directory.prober().slowness().into(),
            write_latency_us: micros(latency.write),
            read_latency_us: micros(latency.read),
            slow_links: directory.slow_links().into_iter().map(PoolId::to_bytes).collect(),
            duplicate: directory.prober().is_duplicate(),
            pool: pool.id().to_bytes(),
            name: self.name.clone(),
            capacity_bytes: stats.capacity_bytes,
            allocated_bytes: stats.allocated_bytes,
            free_bytes: stats.free_bytes,
            journal_bytes: stats.journal_bytes,
            journal_used_bytes: stats.journal_used_bytes,
            layout: if mirrored { "mirrored" } else { "striped" }.to_owned(),
            devices,
            replicas,
            device_bytes_written: stats.devices.iter().map(|device| device.written_bytes).sum(),
            device_flushes: stats.device_flushes,
            mended_blocks: stats.mended_blocks,
            payload_bytes_written: stats.payload_bytes_written,
            prepare_bytes_written: stats.prepare_bytes_written,
            checkpoint_bytes_written: stats.checkpoint_bytes_written,
            read_only: stats.read_only,
            filling: stats.is_filling,
            deleted_bytes: stats.deleted_bytes,
            protocol: ballast_api::protocol::CURRENT,
            peers: self.members.directory().table().into_iter().map(wire_peer).collect(),
        }))
    }
}

#[tonic::async_trait]
impl PoolRecovery for ControlService {
    async fn salvage(&self, request: Request<SalvageRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        self.check_pool(&request.pool)?;
        let (volume, members) = (volume_id(&request.volume)?, self.members.clone());
        // In its own task, so that it completes if the caller hangs up.
        let salvage = tokio::spawn(async move { members.salvage(volume, request.generation).await });
        match salvage.await.map_err(|error| Status::internal(error.to_string()))? {
            Ok(()) => Ok(Response::new(Empty {})),
            Err(error @ SalvageError::NotRunning) => Err(Status::not_found(error.to_string())),
            Err(error @ (SalvageError::NotMember | SalvageError::Unusable(_) | SalvageError::Generation(_))) => {
                Err(Status::failed_precondition(error.to_string()))
            }
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }
}
