//! Control-plane operations on a group. Membership steps are retried until they succeed, and then
//! repeated to check that they are idempotent.

use std::time::Duration;

use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{
    AddLearnerRequest, ChangeVotersRequest, Empty, RemoveLearnerRequest, ReplicaStatus, SnapshotRequest,
    TransferLeadershipRequest, VolumeRef,
};
use ballast_api::{PoolId, SnapshotId};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::Group;

/// The timeout for one step.
const TIMEOUT: Duration = Duration::from_secs(40);

impl Group {
    /// The pool number and status of the current leader.
    pub async fn leader(&self) -> (usize, ReplicaStatus) {
        let find = async {
            loop {
                let mut best: Option<(usize, ReplicaStatus)> = None;
                for n in (0..self.nodes.len()).filter(|n| self.nodes[*n].pool.is_some()) {
                    let Some(status) = self.status(n).await.filter(|status| status.role == "leader") else { continue };
                    if best.as_ref().is_none_or(|(_, best)| best.term < status.term) {
                        best = Some((n, status));
                    }
                }
                if let Some(best) = best {
                    return best;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, find).await.expect("a leader")
    }

    /// Transfers leadership to the replica on pool number `n`.
    pub async fn make_leader(&self, n: usize) {
        let replica = self.status(n).await.unwrap().replica;
        let request = TransferLeadershipRequest { volume: self.volume.to_bytes(), replica, ..Default::default() };
        let transfer = async {
            loop {
                let (leader, _) = self.leader().await;
                if leader == n {
                    return;
                }
                _ = self.nodes[leader].control().await.transfer_leadership(request.clone()).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, transfer).await.expect("a transfer of leadership");
    }

    /// Creates, deletes or rolls back to a snapshot, on the current leader.
    pub async fn change_snapshot(&self, action: Action, snapshot: SnapshotId, name: &str) -> Result<(), Status> {
        loop {
            let (n, _) = self.leader().await;
            let request = SnapshotRequest {
                volume: self.volume.to_bytes(),
                pool: self.nodes[n].id.to_bytes(),
                action: action.into(),
                snapshot: snapshot.to_bytes(),
                name: name.to_owned(),
            };
            match self.nodes[n].control().await.change_snapshot(request).await {
                Err(status)
                    if [Code::FailedPrecondition, Code::Unavailable, Code::Aborted].contains(&status.code()) => {}
                result => return result.map(drop),
            }
        }
    }

    pub async fn take_snapshot(&self, name: &str) -> SnapshotId {
        let id = SnapshotId::random();
        self.change_snapshot(Action::Take, id, name).await.unwrap();
        id
    }

    pub async fn try_add_learner(&self, n: usize, new: usize, replica: u64) -> Result<(), Status> {
        let request = AddLearnerRequest {
            volume: self.volume.to_bytes(),
            pool: self.nodes[n].id.to_bytes(),
            member: Some(self.member(new, replica)),
        };
        self.nodes[n].control().await.add_learner(request).await.map(drop)
    }

    pub async fn try_change_voters(&self, n: usize, voters: &[u64]) -> Result<(), Status> {
        let pool = self.nodes[n].id.to_bytes();
        let request = ChangeVotersRequest { volume: self.volume.to_bytes(), pool, voters: voters.to_vec() };
        self.nodes[n].control().await.change_voters(request).await.map(drop)
    }

    pub async fn try_remove_learner(&self, n: usize, replica: u64) -> Result<(), Status> {
        let pool = self.nodes[n].id.to_bytes();
        let request = RemoveLearnerRequest { volume: self.volume.to_bytes(), pool, replica };
        self.nodes[n].control().await.remove_learner(request).await.map(drop)
    }

    /// Creates a replica on pool number `new` and adds it as a learner.
    pub async fn add(&self, new: usize, replica: u64) {
        self.create(new, replica, Vec::new()).await.unwrap();
        self.create(new, replica, Vec::new()).await.unwrap();
        self.retry_on_leader(async |n| self.try_add_learner(n, new, replica).await).await;
    }

    /// Makes exactly these replicas the voters.
    pub async fn set_voters(&self, voters: &[u64]) {
        self.retry_on_leader(async |n| self.try_change_voters(n, voters).await).await;
        let (_, status) = self.leader().await;
        let mut found: Vec<u64> = status.members.iter().filter(|m| m.voter).map(|m| m.replica).collect();
        found.sort_unstable();
        assert_eq!(found, voters);
        assert!(!status.changing);
    }

    /// Deletes the replica of pool number `n`.
    pub async fn delete(&self, n: usize) {
        let (volume, pool) = (self.volume.to_bytes(), self.nodes[n].id.to_bytes());
        let volume = VolumeRef { volume, pool, ..VolumeRef::default() };
        for _ in 0..2 {
            self.nodes[n].control().await.delete_replica(volume.clone()).await.unwrap();
        }
    }

    /// Sends a request to the current leader until it succeeds twice in a row.
    async fn retry_on_leader(&self, request: impl AsyncFn(usize) -> Result<(), Status>) {
        let retry = async {
            let mut successes = 0;
            while successes < 2 {
                let (n, _) = self.leader().await;
                match request(n).await {
                    Ok(()) => successes += 1,
                    Err(status) => {
                        let codes = [Code::FailedPrecondition, Code::Aborted, Code::Unavailable];
                        assert!(codes.contains(&status.code()), "{status:?}");
                        successes = 0;
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            }
        };
        tokio::time::timeout(TIMEOUT, retry).await.expect("the group changes");
    }
}

/// The pool that a refusal names as the leader's.
pub fn named_leader(status: &Status) -> Option<PoolId> {
    let bytes = status.metadata().get_bin("ballast-leader-bin")?.to_bytes().unwrap();
    Some(PoolId::from_slice(&bytes).unwrap())
}

pub async fn pool_status(mut control: PoolControlClient<Channel>) -> ballast_api::control::PoolStatus {
    control.status(Empty {}).await.map(Response::into_inner).unwrap()
}
