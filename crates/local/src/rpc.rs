//! gRPC clients for the control services of pool and target processes.
//!
//! One connection per call: calls are rare, a unix socket costs microseconds, and a connection that is kept would have
//! to be watched while nothing happens.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::pool_recovery_client::PoolRecoveryClient;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::target_control_client::TargetControlClient;
use ballast_api::control::{
    AddDevicesRequest, AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, Empty, FormGroupRequest,
    GrowVolumeRequest, LatencyReport, LatencyRequest, PeerTable, PoolStatus, RemoveLearnerRequest, SalvageRequest,
    ScrubRequest, ScrubStatus, SnapshotRequest, SnapshotUsageReply, TargetStatus, Verification, VolumeRef, VolumeTable,
};
use ballast_rpc::Endpoint;
use ballast_rpc::tls::Role;
use tonic::transport::Channel;

/// A status that takes longer is unknown. On a busy machine a process may stand still for seconds.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// Changes are durable when they are answered: a busy disk takes its time.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// The journal of a new device is written once, and two checkpoints are made.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(600);

/// Every leaf of the map that was changed since the snapshot is changed back. The leader answers earlier when its group cannot do it.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The leader waits up to ten minutes for the replicas' hashes, and compares twice if they differ.
pub(crate) const VERIFY_TIMEOUT: Duration = Duration::from_secs(1300);

/// Nothing is written for this: a pool that takes longer is told again when it has recovered.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);

/// A process did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    /// No connection.
    #[error("{process} cannot be reached: {}; check its log and `ballast status`", root_cause(source))]
    Connect {
        /// Which process.
        process: String,
        /// Why.
        source: tonic::transport::Error,
    },
    /// No answer.
    #[error("{process} did not respond within {} s; check its log and `ballast status`", after.as_secs())]
    Timeout {
        /// Which process.
        process: String,
        /// How long we waited.
        after: Duration,
    },
    /// It refused.
    #[error("{process}: {}", status.message())]
    Refused {
        /// Which process.
        process: String,
        /// What it said.
        status: Box<tonic::Status>,
    },
}

/// tonic's own text is "transport error"; what happened stands at the end of the chain.
fn root_cause(error: &tonic::transport::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

/// A way to one process.
#[derive(Clone, Debug)]
pub struct Rpc {
    process: String,
    endpoint: Endpoint,
}

/// How a unix socket is written in peer tables and `--listen`.
pub(crate) fn unix_endpoint(socket: &Path) -> String {
    format!("unix:{}", socket.display())
}

impl Rpc {
    /// The process `process` listens on `socket`.
    pub fn new(process: &str, socket: PathBuf) -> Self {
        Self { process: process.to_owned(), endpoint: Endpoint::Unix(socket) }
    }

    /// The process `process` listens there.
    pub fn at(process: &str, endpoint: &Endpoint) -> Self {
        Self { process: process.to_owned(), endpoint: endpoint.clone() }
    }

    /// What the pool says about itself.
    pub async fn pool_status(&self) -> Result<PoolStatus, RpcError> {
        self.call(STATUS_TIMEOUT, async |channel| PoolControlClient::new(channel).status(Empty {}).await).await
    }

    /// Tells the pool who the others are.
    pub(crate) async fn set_peers(&self, peers: PeerTable) -> Result<(), RpcError> {
        self.call(PEERS_TIMEOUT, async |channel| PoolControlClient::new(channel).set_peers(peers).await).await?;
        Ok(())
    }

    /// Makes an empty replica in the pool.
    pub(crate) async fn create_replica(&self, request: CreateReplicaRequest) -> Result<(), RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).create_replica(request).await)
            .await?;
        Ok(())
    }

    /// Forms a Raft group from members that were all created.
    pub(crate) async fn form_group(&self, request: FormGroupRequest) -> Result<(), RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).form_group(request).await).await?;
        Ok(())
    }

    /// Asks the leader to rebuild a new member.
    pub(crate) async fn add_learner(&self, request: AddLearnerRequest) -> Result<(), RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).add_learner(request).await).await?;
        Ok(())
    }

    /// Asks the leader to replace the set of voters.
    pub(crate) async fn change_voters(&self, request: ChangeVotersRequest) -> Result<(), RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).change_voters(request).await).await?;
        Ok(())
    }

    /// Asks the leader to remove a member that does not vote.
    pub(crate) async fn remove_learner(&self, request: RemoveLearnerRequest) -> Result<(), RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).remove_learner(request).await)
            .await?;
        Ok(())
    }

    /// Asks the leader to compare the replicas' maps.
    pub(crate) async fn verify_volume(&self, request: VolumeRef) -> Result<Verification, RpcError> {
        self.call(VERIFY_TIMEOUT, async |channel| PoolControlClient::new(channel).verify_volume(request).await).await
    }

    /// Makes the pool's replica the only member of its group.
    pub(crate) async fn salvage(&self, request: SalvageRequest) -> Result<(), RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolRecoveryClient::new(channel).salvage(request).await).await?;
        Ok(())
    }

    /// Makes a volume larger; answered by the leader of its group alone.
    pub(crate) async fn grow_volume(&self, request: GrowVolumeRequest) -> Result<(), RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).grow_volume(request).await).await?;
        Ok(())
    }

    /// Takes, deletes or goes back to a snapshot; answered by the leader of the volume's group alone.
    pub(crate) async fn change_snapshot(&self, request: SnapshotRequest) -> Result<(), RpcError> {
        let limit = if request.action() == Action::Rollback { ROLLBACK_TIMEOUT } else { CHANGE_TIMEOUT };
        self.call(limit, async |channel| PoolControlClient::new(channel).change_snapshot(request).await).await?;
        Ok(())
    }

    /// What each snapshot of a volume holds alone.
    pub(crate) async fn snapshot_usage(&self, volume: VolumeRef) -> Result<SnapshotUsageReply, RpcError> {
        self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).snapshot_usage(volume).await).await
    }

    /// Adds devices to a pool in use.
    pub async fn add_devices(&self, request: AddDevicesRequest) -> Result<(), RpcError> {
        self.call(GROWTH_TIMEOUT, async |channel| PoolControlClient::new(channel).add_devices(request).await).await?;
        Ok(())
    }

    /// Steers the pool's scrub and asks how it is getting on.
    pub(crate) async fn scrub(&self, request: ScrubRequest) -> Result<ScrubStatus, RpcError> {
        self.call(STATUS_TIMEOUT, async |channel| PoolControlClient::new(channel).scrub(request).await).await
    }

    /// Deletes a replica. One that is not there counts as deleted.
    pub(crate) async fn delete_replica(&self, volume: VolumeRef) -> Result<(), RpcError> {
        let deleted =
            self.call(CHANGE_TIMEOUT, async |channel| PoolControlClient::new(channel).delete_replica(volume).await);
        match deleted.await {
            Err(RpcError::Refused { status, .. }) if status.code() == tonic::Code::NotFound => Ok(()),
            other => other.map(|_| ()),
        }
    }

    /// What the target says about itself.
    pub(crate) async fn target_status(&self) -> Result<TargetStatus, RpcError> {
        self.call_as(Role::Target, STATUS_TIMEOUT, async |channel| {
            TargetControlClient::new(channel).status(Empty {}).await
        })
        .await
    }

    /// How long the target's commands took, of all volumes.
    pub async fn latencies(&self) -> Result<LatencyReport, RpcError> {
        let all = LatencyRequest::default();
        self.call_as(Role::Target, STATUS_TIMEOUT, async |channel| {
            // Larger than the default takes, with hundreds of volumes.
            let client = TargetControlClient::new(channel).max_decoding_message_size(ballast_rpc::MAX_MESSAGE);
            { client }.latencies(all).await
        })
        .await
    }

    /// Tells the target what to serve.
    pub(crate) async fn set_volumes(&self, volumes: VolumeTable) -> Result<(), RpcError> {
        self.call_as(Role::Target, CHANGE_TIMEOUT, async |channel| {
            TargetControlClient::new(channel).set_volumes(volumes).await
        })
        .await?;
        Ok(())
    }

    /// Calls a pool.
    async fn call<T, F>(&self, limit: Duration, ask: F) -> Result<T, RpcError>
    where
        F: AsyncFnOnce(Channel) -> Result<tonic::Response<T>, tonic::Status>,
    {
        self.call_as(Role::Pool, limit, ask).await
    }

    /// Connects and calls, all within `limit`.
    async fn call_as<T, F>(&self, server: Role, limit: Duration, ask: F) -> Result<T, RpcError>
    where
        F: AsyncFnOnce(Channel) -> Result<tonic::Response<T>, tonic::Status>,
    {
        let connect = |source| RpcError::Connect { process: self.process.clone(), source };
        let conversation = async {
            let channel = self.endpoint.connect_to(server).await.map_err(connect)?;
            let refused = |status| RpcError::Refused { process: self.process.clone(), status: Box::new(status) };
            ask(channel).await.map(tonic::Response::into_inner).map_err(refused)
        };
        match tokio::time::timeout(limit, conversation).await {
            Ok(result) => result,
            Err(_) => Err(RpcError::Timeout { process: self.process.clone(), after: limit }),
        }
    }
}
