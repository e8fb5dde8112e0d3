//! The one client through which Ballast's control planes call pools and targets. It carries no compatibility promise.
//!
//! `control.proto` and `attachment.proto` describe the calls. Each has one timeout for all callers, except that a
//! caller chooses how soon a process that does not report its status counts as down.

use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::attachment::target_attachments_client::TargetAttachmentsClient;
use ballast_api::attachment::target_sessions_client::TargetSessionsClient;
use ballast_api::attachment::{self, ProbeRequest, ReplaceRequest, VersionRequest};
use ballast_api::control::pool_recovery_client::PoolRecoveryClient;
use ballast_api::control::{self as wire, Empty, PoolReport, VolumeRef, snapshot_request};
use ballast_api::snapshot::snapshot_reader_client::SnapshotReaderClient;
use ballast_api::snapshot::{ChangesReply, ChangesRequest};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::Endpoint;
use crate::control::{self, CHANGE_TIMEOUT, Error, STATUS_TIMEOUT, pool, target};
use crate::tls::Role::{self, Pool, Target};

/// The leader waits up to ten minutes for the replicas' hashes, and compares twice if they differ.
pub const VERIFY_TIMEOUT: Duration = Duration::from_secs(1300);

/// The timeout of a call. `None` is the caller's timeout for a status.
type Limit = Option<Duration>;

const STATUS: Limit = None;
const CHANGE: Limit = Some(CHANGE_TIMEOUT);
const VERIFY: Limit = Some(VERIFY_TIMEOUT);
/// Adding a device writes its journal once, and takes two checkpoints.
const GROWTH: Limit = Some(Duration::from_secs(600));
/// A rollback reverts every leaf of the map that changed since the snapshot. The leader responds earlier if its group
/// cannot do it.
const ROLLBACK: Limit = Some(Duration::from_secs(24 * 3600));
/// A target gives up a probe after 5 s.
const PROBE: Limit = Some(Duration::from_secs(8));

/// Calls the process at one address, and reports failures as the caller's error type `E`.
#[derive(Debug)]
pub struct Client<E> {
    process: String,
    endpoint: Endpoint,
    status_timeout: Duration,
    failure: fn(&str, Error) -> E,
}

impl<E> Clone for Client<E> {
    fn clone(&self) -> Self {
        Self { process: self.process.clone(), endpoint: self.endpoint.clone(), ..*self }
    }
}

/// Each line is: method(request), its response if it has one, the server's role, its service, its RPC, and the timeout.
macro_rules! calls {
    ($($name:ident($request:ty) $(-> $response:ty)?: $role:ident, $service:path, $rpc:ident, $limit:ident;)*) => {
        impl<E> Client<E> {$(
            #[doc = concat!("Calls `", stringify!($rpc), "`.")]
            pub async fn $name(&self, request: $request) -> Result<calls!(@type $($response)?), E> {
                let response = self.call($role, $limit, async |channel| $service(channel).$rpc(request).await).await;
                calls!(@value response $($response)?)
            }
        )*}
    };
    (@type) => { () };
    (@type $response:ty) => { $response };
    (@value $value:ident) => { $value.map(|Empty {}| ()) };
    (@value $value:ident $response:ty) => { $value };
}

calls! {
    set_peers(wire::PeerTable): Pool, pool, set_peers, STATUS;
    create_replica(wire::CreateReplicaRequest): Pool, pool, create_replica, CHANGE;
    form_group(wire::FormGroupRequest): Pool, pool, form_group, CHANGE;
    retire_replica(wire::RetireReplicaRequest): Pool, pool, retire_replica, CHANGE;
    add_learner(wire::AddLearnerRequest): Pool, pool, add_learner, CHANGE;
    change_voters(wire::ChangeVotersRequest): Pool, pool, change_voters, CHANGE;
    remove_learner(wire::RemoveLearnerRequest): Pool, pool, remove_learner, CHANGE;
    transfer_leadership(wire::TransferLeadershipRequest): Pool, pool, transfer_leadership, CHANGE;
    grow_volume(wire::GrowVolumeRequest): Pool, pool, grow_volume, CHANGE;
    verify_volume(VolumeRef) -> wire::Verification: Pool, pool, verify_volume, VERIFY;
    salvage(wire::SalvageRequest): Pool, PoolRecoveryClient::new, salvage, CHANGE;
    snapshot_at(wire::SnapshotAtRequest): Pool, pool, snapshot_at, CHANGE;
    snapshot_usage(VolumeRef) -> wire::SnapshotUsageReply: Pool, pool, snapshot_usage, CHANGE;
    snapshot_changes(ChangesRequest) -> ChangesReply: Pool, SnapshotReaderClient::new, changes, CHANGE;
    set_rewind_window(wire::RewindWindowRequest): Pool, pool, set_rewind_window, CHANGE;
    freeze_history(wire::FreezeHistoryRequest): Pool, pool, freeze_history, CHANGE;
    rewind_timeline(VolumeRef) -> wire::Timeline: Pool, pool, rewind_timeline, CHANGE;
    repair_blocks(wire::RepairBlocksRequest) -> wire::RepairBlocksReply: Pool, pool, repair_blocks, CHANGE;
    set_description(wire::SetDescriptionRequest): Pool, pool, set_description, CHANGE;
    description(VolumeRef) -> wire::Description: Pool, pool, get_description, STATUS;
    add_devices(wire::AddDevicesRequest): Pool, pool, add_devices, GROWTH;
    scrub(wire::ScrubRequest) -> wire::ScrubStatus: Pool, pool, scrub, STATUS;

    set_volumes(wire::VolumeTable): Target, target, set_volumes, CHANGE;
    latencies(wire::LatencyRequest) -> wire::LatencyReport: Target, target, latencies, STATUS;
    attachments_version(VersionRequest) -> attachment::VersionResponse:
        Target, TargetAttachmentsClient::new, get_version, STATUS;
    replace_attachments(ReplaceRequest) -> attachment::ReplaceResponse:
        Target, TargetAttachmentsClient::new, replace, CHANGE;
    probe_initiator(ProbeRequest) -> attachment::ProbeResponse: Target, TargetSessionsClient::new, probe, PROBE;
}

impl<E> Client<E> {
    /// A client that waits for a status for [`STATUS_TIMEOUT`]. `failure` receives the name `process`.
    pub fn new(process: &str, endpoint: Endpoint, failure: fn(&str, Error) -> E) -> Self {
        Self { process: process.to_owned(), endpoint, status_timeout: STATUS_TIMEOUT, failure }
    }

    /// The same client with another limit for the calls that only read.
    #[must_use]
    pub fn with_status_timeout(self, status_timeout: Duration) -> Self {
        Self { status_timeout, ..self }
    }

    async fn call<T>(
        &self,
        server: Role,
        limit: Limit,
        rpc: impl AsyncFnOnce(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, E> {
        let result = control::call(server, &self.endpoint, limit.unwrap_or(self.status_timeout), rpc).await;
        result.map_err(|error| (self.failure)(&self.process, error))
    }

    /// The status of a pool and its replicas.
    pub async fn pool_status(&self) -> Result<wire::PoolStatus, E> {
        self.call(Pool, STATUS, async |channel| pool(channel).status(Empty {}).await).await
    }

    /// The status of a target and its volumes.
    pub async fn target_status(&self) -> Result<wire::TargetStatus, E> {
        self.call(Target, STATUS, async |channel| target(channel).status(Empty {}).await).await
    }

    /// See [`control::report`].
    pub async fn pool_report(&self) -> Result<PoolReport, E> {
        self.call(Pool, STATUS, async |channel| control::report(pool(channel)).await).await
    }

    /// See [`control::brief_report`].
    pub async fn brief_report(&self, snapshots_of: Option<VolumeId>) -> Result<PoolReport, E> {
        self.call(Pool, STATUS, async |channel| control::brief_report(pool(channel), snapshots_of).await).await
    }

    /// Takes, deletes or rolls back to a snapshot.
    pub async fn change_snapshot(&self, request: wire::SnapshotRequest) -> Result<(), E> {
        let limit = if request.action() == snapshot_request::Action::Rollback { ROLLBACK } else { CHANGE };
        self.call(Pool, limit, async |channel| pool(channel).change_snapshot(request).await).await.map(drop)
    }

    /// Succeeds if the replica does not exist.
    pub async fn delete_replica(&self, replica: VolumeRef) -> Result<(), E> {
        let rpc = async |channel| match pool(channel).delete_replica(replica).await {
            Err(status) if status.code() == Code::NotFound => Ok(Response::new(Empty {})),
            result => result,
        };
        self.call(Pool, CHANGE, rpc).await.map(drop)
    }
}
