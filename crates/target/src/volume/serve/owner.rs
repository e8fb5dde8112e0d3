//! Queries a volume's Raft leader for the target that owns the volume.

use std::net::SocketAddr;
use std::time::Duration;

use ballast_api::replica::detour_client::DetourClient;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::{OwnerReply, OwnerRequest};
use ballast_api::{Epoch, VolumeId};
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

/// Looks up a volume's owner, and caches the connection to the leader between lookups.
pub(super) struct OwnerLookup {
    volume: VolumeId,
    leader: Option<ReplicaClient<Channel>>,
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
            if let Some(owner) = self.query(ReplicaClient::new(channel.clone())).await {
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

    /// Queries one replica. Only the leader reports the owner.
    async fn query(&mut self, mut client: ReplicaClient<Channel>) -> Option<Owner> {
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
        self.leader = Some(client);
        Some(reply.into())
    }
}
