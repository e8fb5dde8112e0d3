//! Asks the leader of a volume's group which target serves the volume.

use std::net::SocketAddr;
use std::time::Duration;

use ballast_api::replica::detour_client::DetourClient;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::{OwnerReply, OwnerRequest};
use ballast_api::{Epoch, VolumeId};
use ballast_rpc::Endpoint;
use tonic::Code;
use tonic::transport::Channel;

/// A replica that takes longer is passed over.
const PATIENCE: Duration = Duration::from_secs(1);

/// Who serves a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    /// The newest epoch; 0: nobody has served the volume yet.
    pub(super) epoch: Epoch,
    /// Whether its owner is there.
    pub(super) present: bool,
    /// Where initiators reach it, if it said so.
    pub(super) portal: Option<SocketAddr>,
}

impl From<OwnerReply> for Owner {
    fn from(reply: OwnerReply) -> Self {
        Self { epoch: Epoch(reply.epoch), present: reply.present, portal: reply.portal.parse().ok() }
    }
}

/// Remembers who leads from one question to the next.
pub(super) struct Inquiry {
    volume: VolumeId,
    leader: Option<ReplicaClient<Channel>>,
    reached: bool,
}

impl Inquiry {
    pub(super) fn new(volume: VolumeId) -> Self {
        Self { volume, leader: None, reached: false }
    }

    /// Whether any replica answered the last question.
    pub(super) fn reached_any(&self) -> bool {
        self.reached
    }

    /// Asks who led last, then everybody; `None` when nobody leads, or nobody can be reached.
    pub(super) async fn ask(&mut self, replicas: &[Endpoint]) -> Option<Owner> {
        self.reached = false;
        if let Some(leader) = self.leader.take()
            && let Some(owner) = self.question(leader).await
        {
            return Some(owner);
        }
        let mut followers = Vec::new();
        for endpoint in replicas {
            let client = tokio::time::timeout(PATIENCE, endpoint.connect()).await;
            let Ok(Ok(channel)) = client else { continue };
            if let Some(owner) = self.question(ReplicaClient::new(channel.clone())).await {
                return Some(owner);
            }
            followers.push(DetourClient::new(channel));
        }
        // The group may have a leader that only this target cannot reach.
        for mut follower in followers {
            let asked = follower.find_owner(OwnerRequest { volume: self.volume.to_bytes() });
            if let Ok(Ok(reply)) = tokio::time::timeout(PATIENCE, asked).await
                && reply.get_ref().failure.is_none()
            {
                return Some(reply.into_inner().into());
            }
        }
        None
    }

    /// Only the leader answers.
    async fn question(&mut self, mut client: ReplicaClient<Channel>) -> Option<Owner> {
        let request = OwnerRequest { volume: self.volume.to_bytes() };
        let reply = tokio::time::timeout(PATIENCE, client.owner(request)).await.ok()?;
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
