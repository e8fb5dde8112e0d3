//! RPCs to pool and target processes. [`Grpc`] implements them; tests substitute a fake through the
//! [`Processes`] trait.

use std::net::SocketAddr;
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::attachment::target_attachments_client::TargetAttachmentsClient;
use ballast_api::attachment::target_sessions_client::TargetSessionsClient;
use ballast_api::attachment::{ProbeRequest, ReplaceRequest, VersionRequest};
use ballast_api::control::pool_recovery_client::PoolRecoveryClient;
use ballast_api::control::{
    AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, Empty, FormGroupRequest, FreezeHistoryRequest,
    GrowVolumeRequest, PeerTable, PoolReport, PoolStatus, RemoveLearnerRequest, ReplicaStatus, RetireReplicaRequest,
    RewindWindowRequest, SalvageRequest, TargetStatus, Timeline, TransferLeadershipRequest, VolumeRef, VolumeTable,
};
use ballast_rpc::Endpoint;
use ballast_rpc::control::{self, CHANGE_TIMEOUT};
use ballast_rpc::tls::Role;
use ballast_share::probe::{self, ClientState};
use tonic::Code;
use tonic::transport::Channel;

/// The timeout for status polls and peer updates.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a probe, which a target gives up after 5 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// A failed RPC.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The connection failed or the call timed out.
    #[error("{endpoint} cannot be reached: {reason}")]
    Unreachable {
        /// The process's address, as `host:port`.
        endpoint: String,
        /// The root cause of the failure.
        reason: String,
    },
    /// The process returned an error status.
    #[error("{endpoint} refused the request: {message}")]
    Refused {
        /// The process's address, as `host:port`.
        endpoint: String,
        /// The gRPC status code.
        code: Code,
        /// The gRPC status message.
        message: String,
    },
}

impl CallError {
    /// Whether the process returned this status code.
    pub fn is(&self, wanted: Code) -> bool {
        matches!(self, Self::Refused { code, .. } if *code == wanted)
    }
}

/// The result of an RPC.
pub type CallResult<T> = Result<T, CallError>;

/// The RPCs that the controllers send. `endpoint` is `host:port`.
#[tonic::async_trait]
pub trait Processes: Send + Sync + 'static {
    /// Returns the status of a pool and its replicas.
    async fn pool_status(&self, endpoint: &str) -> CallResult<PoolStatus>;
    /// Returns that status with its later additions, which an older pool leaves empty. Each replica may
    /// list only its newest snapshot.
    async fn pool_report(&self, endpoint: &str) -> CallResult<PoolReport> {
        let mut report = PoolReport::default();
        report.status = Some(self.pool_status(endpoint).await?);
        Ok(report)
    }
    /// Returns the status of a volume's replica, with all its snapshots.
    async fn replica_status(&self, endpoint: &str, volume: VolumeId) -> CallResult<Option<ReplicaStatus>> {
        Ok(replica_in(self.pool_status(endpoint).await?, volume))
    }
    /// Sends a pool the addresses of its peers.
    async fn set_peers(&self, endpoint: &str, peers: PeerTable) -> CallResult<()>;
    /// Creates a replica.
    async fn create_replica(&self, endpoint: &str, request: CreateReplicaRequest) -> CallResult<()>;
    /// Initializes a volume's Raft group.
    async fn form_group(&self, endpoint: &str, request: FormGroupRequest) -> CallResult<()>;
    /// Deletes a replica. A missing replica counts as success.
    async fn delete_replica(&self, endpoint: &str, volume: VolumeRef) -> CallResult<()>;
    /// Deletes a former member, once its volume is shown not to need it.
    async fn retire_replica(&self, endpoint: &str, _request: RetireReplicaRequest) -> CallResult<()> {
        Err(unsupported(endpoint, "an audit"))
    }
    /// Adds a non-voting member to a Raft group.
    async fn add_learner(&self, endpoint: &str, request: AddLearnerRequest) -> CallResult<()>;
    /// Changes the voters of a Raft group.
    async fn change_voters(&self, endpoint: &str, request: ChangeVotersRequest) -> CallResult<()>;
    /// Removes a non-voting member from a Raft group.
    async fn remove_learner(&self, endpoint: &str, request: RemoveLearnerRequest) -> CallResult<()>;
    /// Expands a volume. `endpoint` must be the leader's pool.
    async fn grow_volume(&self, endpoint: &str, request: GrowVolumeRequest) -> CallResult<()>;
    /// Makes a replica the only member of its group.
    async fn salvage(&self, endpoint: &str, _request: SalvageRequest) -> CallResult<()> {
        Err(unsupported(endpoint, "salvage"))
    }
    /// Transfers the leadership to another replica. `endpoint` must be the leader's pool.
    async fn transfer_leadership(&self, endpoint: &str, _request: TransferLeadershipRequest) -> CallResult<()> {
        Err(unsupported(endpoint, "leadership transfer"))
    }
    /// Sets a volume's rewind window.
    async fn set_rewind_window(&self, endpoint: &str, _request: RewindWindowRequest) -> CallResult<()> {
        Err(unsupported(endpoint, "a rewind window"))
    }
    /// Returns a volume's history, second by second.
    async fn rewind_timeline(&self, endpoint: &str, _volume: VolumeRef) -> CallResult<Timeline> {
        Err(unsupported(endpoint, "a timeline"))
    }
    /// Freezes or releases a volume's history.
    async fn freeze_history(&self, endpoint: &str, _request: FreezeHistoryRequest) -> CallResult<()> {
        Err(unsupported(endpoint, "frozen history"))
    }
    /// Returns the status of a target and its volumes.
    async fn target_status(&self, endpoint: &str) -> CallResult<TargetStatus>;
    /// Sets the volumes that a target serves.
    async fn set_volumes(&self, endpoint: &str, volumes: VolumeTable) -> CallResult<()>;
    /// Returns the version of the list of CHAP users that a target admits.
    async fn attachments_version(&self, endpoint: &str, _request: VersionRequest) -> CallResult<u64> {
        Err(unsupported(endpoint, "fencing"))
    }
    /// Replaces that list. When the call returns, no write of another user can take effect.
    async fn replace_attachments(&self, endpoint: &str, _request: ReplaceRequest) -> CallResult<()> {
        Err(unsupported(endpoint, "fencing"))
    }
    /// Returns whether the initiator of a CHAP user is alive.
    async fn probe_initiator(&self, endpoint: &str, _request: ProbeRequest) -> CallResult<bool> {
        Err(unsupported(endpoint, "probing"))
    }
    /// Asks an NFS server about one of its clients.
    async fn probe_nfs_client(&self, server: SocketAddr, _client: &str) -> CallResult<ClientState> {
        Err(unsupported(&server.to_string(), "probing"))
    }
}

fn replica_in(status: PoolStatus, volume: VolumeId) -> Option<ReplicaStatus> {
    status.replicas.into_iter().find(|replica| replica.volume == volume.to_bytes())
}

fn unsupported(endpoint: &str, what: &str) -> CallError {
    let message = format!("{what} is not supported");
    CallError::Refused { endpoint: endpoint.to_owned(), code: Code::Unimplemented, message }
}

/// Sends the RPCs over gRPC.
#[derive(Clone, Copy, Debug, Default)]
pub struct Grpc;

async fn call<T, F>((role, endpoint): (Role, &str), timeout_after: Duration, rpc: F) -> CallResult<T>
where
    F: AsyncFnOnce(Channel) -> Result<tonic::Response<T>, tonic::Status>,
{
    let unreachable = |reason: String| CallError::Unreachable { endpoint: endpoint.to_owned(), reason };
    let address = endpoint.parse::<Endpoint>().map_err(|error| unreachable(error.to_string()))?;
    control::call(role, &address, timeout_after, rpc).await.map_err(|error| match &error {
        control::Error::Connect(error) => unreachable(control::root_cause(error)),
        control::Error::Timeout(_) => unreachable(error.to_string()),
        control::Error::Status(status) => match status.code() {
            // The connection broke during the call.
            Code::Unavailable if status.metadata().is_empty() => unreachable(error.to_string()),
            code => CallError::Refused { endpoint: endpoint.to_owned(), code, message: error.to_string() },
        },
    })
}

#[tonic::async_trait]
impl Processes for Grpc {
    async fn attachments_version(&self, endpoint: &str, request: VersionRequest) -> CallResult<u64> {
        let rpc = async |channel| TargetAttachmentsClient::new(channel).get_version(request).await;
        Ok(call((Role::Target, endpoint), STATUS_TIMEOUT, rpc).await?.version)
    }

    async fn replace_attachments(&self, endpoint: &str, request: ReplaceRequest) -> CallResult<()> {
        let rpc = async |channel| TargetAttachmentsClient::new(channel).replace(request).await;
        call((Role::Target, endpoint), CHANGE_TIMEOUT, rpc).await.map(drop)
    }

    async fn probe_initiator(&self, endpoint: &str, request: ProbeRequest) -> CallResult<bool> {
        let rpc = async |channel| TargetSessionsClient::new(channel).probe(request).await;
        Ok(call((Role::Target, endpoint), PROBE_TIMEOUT, rpc).await?.alive)
    }

    async fn probe_nfs_client(&self, server: SocketAddr, client: &str) -> CallResult<ClientState> {
        let result = probe::send(server, client).await;
        result.map_err(|error| CallError::Unreachable { endpoint: server.to_string(), reason: error.to_string() })
    }

    async fn salvage(&self, endpoint: &str, request: SalvageRequest) -> CallResult<()> {
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, async |channel| {
            PoolRecoveryClient::new(channel).salvage(request).await
        })
        .await
        .map(drop)
    }

    async fn pool_status(&self, endpoint: &str) -> CallResult<PoolStatus> {
        call((Role::Pool, endpoint), STATUS_TIMEOUT, async |channel| control::pool(channel).status(Empty {}).await)
            .await
    }

    async fn pool_report(&self, endpoint: &str) -> CallResult<PoolReport> {
        let rpc = async |channel| control::brief_report(control::pool(channel), None).await;
        let mut report = call((Role::Pool, endpoint), STATUS_TIMEOUT, rpc).await?;
        // An older pool sends all snapshots.
        for replica in report.status.iter_mut().flat_map(|status| &mut status.replicas) {
            replica.snapshots = replica.snapshots.split_off(replica.snapshots.len().saturating_sub(1));
        }
        Ok(report)
    }

    async fn replica_status(&self, endpoint: &str, volume: VolumeId) -> CallResult<Option<ReplicaStatus>> {
        let rpc = async |channel| control::brief_report(control::pool(channel), Some(volume)).await;
        Ok(replica_in(call((Role::Pool, endpoint), STATUS_TIMEOUT, rpc).await?.status.unwrap_or_default(), volume))
    }

    async fn rewind_timeline(&self, endpoint: &str, volume: VolumeRef) -> CallResult<Timeline> {
        let rpc = async |channel| control::pool(channel).rewind_timeline(volume).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await
    }

    async fn freeze_history(&self, endpoint: &str, request: FreezeHistoryRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).freeze_history(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await.map(drop)
    }

    async fn set_peers(&self, endpoint: &str, peers: PeerTable) -> CallResult<()> {
        call((Role::Pool, endpoint), STATUS_TIMEOUT, async |channel| control::pool(channel).set_peers(peers).await)
            .await?;
        Ok(())
    }

    async fn create_replica(&self, endpoint: &str, request: CreateReplicaRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).create_replica(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }

    async fn form_group(&self, endpoint: &str, request: FormGroupRequest) -> CallResult<()> {
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, async |channel| control::pool(channel).form_group(request).await)
            .await?;
        Ok(())
    }

    async fn retire_replica(&self, endpoint: &str, request: RetireReplicaRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).retire_replica(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await.map(|_| ())
    }

    async fn delete_replica(&self, endpoint: &str, volume: VolumeRef) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).delete_replica(volume).await;
        match call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await {
            Err(error) if error.is(Code::NotFound) => Ok(()),
            other => other.map(|_| ()),
        }
    }

    async fn add_learner(&self, endpoint: &str, request: AddLearnerRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).add_learner(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }

    async fn change_voters(&self, endpoint: &str, request: ChangeVotersRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).change_voters(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }

    async fn remove_learner(&self, endpoint: &str, request: RemoveLearnerRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).remove_learner(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }

    async fn grow_volume(&self, endpoint: &str, request: GrowVolumeRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).grow_volume(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }

    async fn transfer_leadership(&self, endpoint: &str, request: TransferLeadershipRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).transfer_leadership(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }

    async fn set_rewind_window(&self, endpoint: &str, request: RewindWindowRequest) -> CallResult<()> {
        let rpc = async |channel| control::pool(channel).set_rewind_window(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }

    async fn target_status(&self, endpoint: &str) -> CallResult<TargetStatus> {
        call((Role::Target, endpoint), STATUS_TIMEOUT, async |channel| control::target(channel).status(Empty {}).await)
            .await
    }

    async fn set_volumes(&self, endpoint: &str, volumes: VolumeTable) -> CallResult<()> {
        let rpc = async |channel| control::target(channel).set_volumes(volumes).await;
        call((Role::Target, endpoint), CHANGE_TIMEOUT, rpc).await?;
        Ok(())
    }
}
