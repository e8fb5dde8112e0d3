//! RPCs to pool and target processes. [`Grpc`] implements them; tests substitute a fake through the
//! [`Processes`] trait.

use std::net::SocketAddr;
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::attachment::{ProbeRequest, ReplaceRequest, VersionRequest};
use ballast_api::control::{
    AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, Description, FormGroupRequest, FreezeHistoryRequest,
    GrowVolumeRequest, PeerTable, PoolReport, PoolStatus, RemoveLearnerRequest, ReplicaStatus, RetireReplicaRequest,
    RewindWindowRequest, SalvageRequest, SetDescriptionRequest, TargetStatus, Timeline, TransferLeadershipRequest,
    VolumeRef, VolumeTable,
};
use ballast_rpc::control;
use ballast_rpc::internal::Client;
use ballast_share::probe::{self, ClientState};
use tonic::Code;

/// The timeout for status polls and peer updates.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Stores the Kubernetes objects of a volume beside its replica.
    #[doc(hidden)]
    async fn set_description(&self, endpoint: &str, _request: SetDescriptionRequest) -> CallResult<()> {
        Err(unsupported(endpoint, "a description"))
    }
    /// Returns what [`Self::set_description`] has stored.
    #[doc(hidden)]
    async fn description(&self, endpoint: &str, _volume: VolumeRef) -> CallResult<Description> {
        Err(unsupported(endpoint, "a description"))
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

fn client(endpoint: &str) -> CallResult<Client<CallError>> {
    let address = endpoint.parse().map_err(|error| unreachable(endpoint, error))?;
    Ok(Client::new(endpoint, address, failure).with_status_timeout(STATUS_TIMEOUT))
}

fn unreachable(endpoint: &str, reason: impl ToString) -> CallError {
    CallError::Unreachable { endpoint: endpoint.to_owned(), reason: reason.to_string() }
}

fn failure(endpoint: &str, error: control::Error) -> CallError {
    match &error {
        control::Error::Connect(error) => unreachable(endpoint, control::root_cause(error)),
        control::Error::Timeout(_) => unreachable(endpoint, error),
        control::Error::Status(status) => match status.code() {
            // The connection broke during the call.
            Code::Unavailable if status.metadata().is_empty() => unreachable(endpoint, error),
            code => CallError::Refused { endpoint: endpoint.to_owned(), code, message: error.to_string() },
        },
    }
}

/// Implements [`Processes`] for [`Grpc`]. The methods before the braces only call the client's of the same name.
macro_rules! forward {
    ($($name:ident($request:ty) -> $response:ty;)* { $($others:tt)* }) => {
        #[tonic::async_trait]
        impl Processes for Grpc {
            $(async fn $name(&self, endpoint: &str, request: $request) -> CallResult<$response> {
                client(endpoint)?.$name(request).await
            })*
            $($others)*
        }
    };
}

forward! {
    set_peers(PeerTable) -> ();
    create_replica(CreateReplicaRequest) -> ();
    form_group(FormGroupRequest) -> ();
    delete_replica(VolumeRef) -> ();
    retire_replica(RetireReplicaRequest) -> ();
    add_learner(AddLearnerRequest) -> ();
    change_voters(ChangeVotersRequest) -> ();
    remove_learner(RemoveLearnerRequest) -> ();
    grow_volume(GrowVolumeRequest) -> ();
    salvage(SalvageRequest) -> ();
    transfer_leadership(TransferLeadershipRequest) -> ();
    set_rewind_window(RewindWindowRequest) -> ();
    rewind_timeline(VolumeRef) -> Timeline;
    freeze_history(FreezeHistoryRequest) -> ();
    set_description(SetDescriptionRequest) -> ();
    description(VolumeRef) -> Description;
    set_volumes(VolumeTable) -> ();
    {
        async fn pool_status(&self, endpoint: &str) -> CallResult<PoolStatus> {
            client(endpoint)?.pool_status().await
        }

        async fn pool_report(&self, endpoint: &str) -> CallResult<PoolReport> {
            let mut report = client(endpoint)?.brief_report(None).await?;
            // An older pool sends all snapshots.
            for replica in report.status.iter_mut().flat_map(|status| &mut status.replicas) {
                replica.snapshots = replica.snapshots.split_off(replica.snapshots.len().saturating_sub(1));
            }
            Ok(report)
        }

        async fn replica_status(&self, endpoint: &str, volume: VolumeId) -> CallResult<Option<ReplicaStatus>> {
            Ok(replica_in(client(endpoint)?.brief_report(Some(volume)).await?.status.unwrap_or_default(), volume))
        }

        async fn target_status(&self, endpoint: &str) -> CallResult<TargetStatus> {
            client(endpoint)?.target_status().await
        }

        async fn attachments_version(&self, endpoint: &str, request: VersionRequest) -> CallResult<u64> {
            Ok(client(endpoint)?.attachments_version(request).await?.version)
        }

        async fn replace_attachments(&self, endpoint: &str, request: ReplaceRequest) -> CallResult<()> {
            client(endpoint)?.replace_attachments(request).await.map(drop)
        }

        async fn probe_initiator(&self, endpoint: &str, request: ProbeRequest) -> CallResult<bool> {
            Ok(client(endpoint)?.probe_initiator(request).await?.alive)
        }

        async fn probe_nfs_client(&self, server: SocketAddr, client: &str) -> CallResult<ClientState> {
            probe::send(server, client).await.map_err(|error| unreachable(&server.to_string(), error))
        }
    }
}
