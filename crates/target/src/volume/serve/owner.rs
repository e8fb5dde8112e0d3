//! Queries a volume's Raft leader for the target that owns the volume.

use std::net::SocketAddr;
use std::time::Duration;

use ballast_api::replica::detour_client::DetourClient;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::succession_client::SuccessionClient;
use ballast_api::replica::{LeaveRequest, OwnerReply, OwnerRequest, WatchReply, WatchRequest};
use ballast_api::{BlockCount, Epoch, VolumeId};
use ballast_rpc::Endpoint;
use tonic::Code;
use tonic::transport::Channel;

/// The timeout for connecting to one replica, and for each request.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The target that owns a volume, as reported by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    /// The newest epoch; 0 if the volume has never been served.
    pub(super) epoch: Epoch,
    /// Whether the owner of that epoch is connected to the leader.
    pub(super) present: bool,
    /// The owner's portal, if it registered one.
    pub(super) portal: Option<SocketAddr>,
}

impl From<OwnerReply> for Owner {
    fn from(reply: OwnerReply) -> Self {
        Self { epoch: Epoch(reply.epoch), present: reply.present, portal: reply.portal.parse().ok() }
    }
}

/// What the leader knows of a target that could take the volume over.
pub(super) enum Successor {
    Present,
    Unknown,
    /// The leader's pool is too old to pass notices between targets.
    Unsupported,
}

/// Looks up a volume's owner, and caches the connection to the leader between lookups.
pub(super) struct OwnerLookup {
    volume: VolumeId,
    leader: Option<Channel>,
    reached: bool,
}

impl OwnerLookup {
    pub(super) fn new(volume: VolumeId) -> Self {
        Self { volume, leader: None, reached: false }
    }

    /// Whether any replica responded during the last lookup.
    pub(super) fn reached_any(&self) -> bool {
        self.reached
    }

    /// Whether the leader itself responded during the last lookup.
    pub(super) fn reached_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Queries the cached leader, then every replica. `None` if no leader can be reached.
    pub(super) async fn find(&mut self, replicas: &[Endpoint]) -> Option<Owner> {
        self.reached = false;
        if let Some(leader) = self.leader.take()
            && let Some(owner) = self.query(leader).await
        {
            return Some(owner);
        }
        let mut followers = Vec::new();
        for endpoint in replicas {
            let client = tokio::time::timeout(TIMEOUT, endpoint.connect()).await;
            let Ok(Ok(channel)) = client else { continue };
            if let Some(owner) = self.query(channel.clone()).await {
                return Some(owner);
            }
            followers.push(DetourClient::new(channel));
        }
        // The group may have a leader that only this target cannot reach.
        for mut follower in followers {
            let call = follower.find_owner(OwnerRequest { volume: self.volume.to_bytes() });
            if let Ok(Ok(reply)) = tokio::time::timeout(TIMEOUT, call).await
                && reply.get_ref().failure.is_none()
            {
                return Some(reply.into_inner().into());
            }
        }
        None
    }

    /// Offers this target as a successor, to the leader of the last lookup.
    pub(super) async fn watch(&self) -> Option<WatchReply> {
        self.report(false).await
    }

    /// The volume's size according to the leader of the last lookup.
    pub(super) async fn blocks(&self) -> Option<BlockCount> {
        self.report(true).await.map(|report| BlockCount(report.blocks))
    }

    async fn report(&self, is_owner: bool) -> Option<WatchReply> {
        let mut client = SuccessionClient::new(self.leader.clone()?);
        let mut request = WatchRequest::default();
        request.volume = self.volume.to_bytes();
        request.is_owner = is_owner;
        Some(tokio::time::timeout(TIMEOUT, client.watch(request)).await.ok()?.ok()?.into_inner())
    }

    /// Tells the leader of the last lookup that the owner of `epoch` is leaving.
    pub(super) async fn leave(&self, epoch: Epoch, hosts: Vec<String>) -> Successor {
        let Some(mut client) = self.leader.clone().map(SuccessionClient::new) else { return Successor::Unknown };
        let mut request = LeaveRequest::default();
        request.volume = self.volume.to_bytes();
        request.epoch = epoch.0;
        request.hosts = hosts;
        match tokio::time::timeout(TIMEOUT, client.leave(request)).await {
            Ok(Ok(reply)) if reply.get_ref().has_successor => Successor::Present,
            Ok(Err(status)) if status.code() == Code::Unimplemented => Successor::Unsupported,
            _ => Successor::Unknown,
        }
    }

    /// Queries one replica. Only the leader reports the owner.
    async fn query(&mut self, channel: Channel) -> Option<Owner> {
        let mut client = ReplicaClient::new(channel.clone());
        let request = OwnerRequest { volume: self.volume.to_bytes() };
        let reply = tokio::time::timeout(TIMEOUT, client.owner(request)).await.ok()?;
        let reply = match reply {
            Ok(reply) => reply.into_inner(),
            Err(status) => {
                if status.code() == Code::Unimplemented {
                    tracing::warn!(volume = %self.volume, "a pool is older than this target and cannot report the volume's owner: upgrade the pool");
                }
                return None;
            }
        };
        self.reached = true;
        if reply.failure.is_some() {
            return None;
        }
        self.leader = Some(channel);
        Some(reply.into())
    }
}
