//! Creates a volume in pools that have no control plane. A repeated call finds the volume by its name.
//!
//! The first member is created first, and forms the group. While it exists and has not done so, no member
//! has voted, and the missing ones can be created. In every other case, a missing replica counts as lost.

pub(crate) mod status;

use std::collections::BTreeMap;

use ballast_api::control::{CreateReplicaRequest, FormGroupRequest, PoolStatus};
use ballast_api::{BLOCK_SIZE, PoolId, VolumeId};
use ballast_rpc::Endpoint;

use super::found_replica;
use super::model::Member;
use super::reconcile::PoolScan;
use super::volumes::{DEFAULT_REPLICAS, MAX_BYTES, choose_members, wire_member};
use crate::names::VolumeName;
use crate::rpc::{Client, Rpc, RpcError};
use crate::size::ByteSize;

/// What a target needs to serve a volume.
#[derive(Debug)]
#[non_exhaustive]
pub struct StandaloneVolume {
    /// The volume's UUID.
    pub id: VolumeId,
    /// The pools that hold data. A witness is left out.
    pub pools: Vec<PoolId>,
    /// False if the volume was complete before the call.
    pub is_new: bool,
}

/// A volume was not created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StandaloneError {
    /// A call to a pool failed.
    #[error("{0}\nrun the command again once every pool in the peer file works")]
    Rpc(#[from] RpcError),
    /// The size is out of range.
    #[error("invalid volume size {0}; use a size from 4Ki to 1Pi")]
    Size(ByteSize),
    /// Another pool responds at this pool's endpoint.
    #[error("another pool runs at the endpoint of pool {0}; check its devices and the peer file")]
    Replaced(PoolId),
    /// Too few pools can take a replica.
    #[error("the volume needs {0} pools with free space; add pools to the peer file, or lower --replicas")]
    TooFewPools(usize),
    /// A replica that does not run reports no name.
    #[error("volume {0} has only failed replicas, and may have this name; see the logs of the pools")]
    Unidentified(VolumeId),
    /// The name belongs to a volume with other settings, or to several volumes.
    #[error("the pools already hold a different volume {0}; use its size and replica count, or another name")]
    Exists(VolumeName),
    /// A member of the existing volume is missing.
    #[error("the volume exists, but its replica in pool {0} is lost or not in the peer file; nothing was changed")]
    Lost(PoolId),
}

struct Plan {
    id: VolumeId,
    /// Ordered by replica id.
    members: Vec<Member>,
    is_formed: bool,
}

impl Plan {
    fn data_pools(&self) -> Vec<PoolId> {
        self.members.iter().filter(|member| !member.replica.is_witness()).map(|member| member.pool).collect()
    }
}

/// Creates the volume, finishes its creation, or finds it complete. All `peers` must respond.
pub async fn create(
    peers: &BTreeMap<PoolId, Endpoint>,
    name: &VolumeName,
    size: ByteSize,
    replicas: Option<usize>,
) -> Result<StandaloneVolume, StandaloneError> {
    if !(1..=MAX_BYTES).contains(&size.0) {
        return Err(StandaloneError::Size(size));
    }
    let blocks = size.0.div_ceil(BLOCK_SIZE as u64);
    let scans = scan(peers).await?;
    let plan = match find(&scans, name, blocks)? {
        Some(plan) => plan,
        None => {
            let count = replicas.unwrap_or(peers.len().clamp(1, DEFAULT_REPLICAS));
            let members = choose_members(&scans, count).map_err(|_| StandaloneError::TooFewPools(count))?;
            Plan { id: VolumeId::random(), members, is_formed: false }
        }
    };
    let pools = plan.data_pools();
    if replicas.is_some_and(|count| count != pools.len()) {
        return Err(StandaloneError::Exists(name.clone()));
    }
    if !plan.is_formed {
        form(peers, &plan, name, blocks).await?;
    }
    Ok(StandaloneVolume { id: plan.id, pools, is_new: !plan.is_formed })
}

fn client(endpoint: &Endpoint) -> Client {
    Rpc::at(&format!("the pool at {endpoint}"), endpoint).0
}

async fn scan(peers: &BTreeMap<PoolId, Endpoint>) -> Result<Vec<(PoolScan, PoolStatus)>, StandaloneError> {
    let mut scans = Vec::new();
    for (&pool, endpoint) in peers {
        let mut status = client(endpoint).pool_status().await?;
        if status.pool != pool.to_bytes() {
            return Err(StandaloneError::Replaced(pool));
        }
        // Pools on different machines may have the same name.
        status.name = endpoint.to_string();
        let replicas = status.replicas.iter().filter_map(found_replica).collect();
        scans.push((PoolScan { pool, replicas }, status));
    }
    Ok(scans)
}

/// `None` if no replica can belong to a volume of this name.
fn find(scans: &[(PoolScan, PoolStatus)], name: &VolumeName, blocks: u64) -> Result<Option<Plan>, StandaloneError> {
    let all = || scans.iter().flat_map(|(scan, _)| &scan.replicas);
    let named = || all().filter(|replica| replica.name == name.as_str());
    let Some(newest) = named().max_by_key(|replica| replica.position) else {
        let has_name = |id: VolumeId| all().any(|replica| replica.volume == id && !replica.name.is_empty());
        return match all().find(|replica| !has_name(replica.volume)) {
            Some(replica) => Err(StandaloneError::Unidentified(replica.volume)),
            None => Ok(None),
        };
    };
    let id = newest.volume;
    if newest.blocks != blocks || newest.members.is_empty() || named().any(|replica| replica.volume != id) {
        return Err(StandaloneError::Exists(name.clone()));
    }
    // A failed replica reports no members, and may have voted.
    let is_formed = all().any(|replica| replica.volume == id && (replica.formed || replica.members.is_empty()));
    // The missing replicas of an unfinished clone must not be created blank.
    if !is_formed && named().any(|replica| replica.origin.is_some()) {
        return Err(StandaloneError::Exists(name.clone()));
    }
    let mut members = newest.members.clone();
    members.sort_by_key(|member| member.replica);
    for (index, member) in members.iter().enumerate() {
        let pool = scans.iter().find(|(scan, _)| scan.pool == member.pool);
        let (scan, _) = pool.ok_or(StandaloneError::Lost(member.pool))?;
        let is_running = scan.replicas.iter().any(|replica| replica.volume == id && !replica.members.is_empty());
        if !is_running && (is_formed || index == 0) {
            return Err(StandaloneError::Lost(member.pool));
        }
    }
    Ok(Some(Plan { id, members, is_formed }))
}

async fn form(
    peers: &BTreeMap<PoolId, Endpoint>,
    plan: &Plan,
    name: &VolumeName,
    blocks: u64,
) -> Result<(), StandaloneError> {
    let rpc = |pool: PoolId| peers.get(&pool).map(client).ok_or(StandaloneError::Lost(pool));
    let members: Vec<_> = plan.members.iter().map(wire_member).collect();
    for member in &plan.members {
        let request = CreateReplicaRequest {
            volume: plan.id.to_bytes(),
            name: name.to_string(),
            blocks,
            replica: member.replica.0,
            members: members.clone(),
            pool: member.pool.to_bytes(),
            origin: None,
        };
        rpc(member.pool)?.create_replica(request).await?;
    }
    if let Some(first) = plan.members.first() {
        let request = FormGroupRequest { volume: plan.id.to_bytes(), members, pool: first.pool.to_bytes() };
        rpc(first.pool)?.form_group(request).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ballast_api::control::SnapshotRef;

    use super::*;
    use crate::cluster::fake::Fixture;

    fn peers_of(fixture: &Fixture) -> BTreeMap<PoolId, Endpoint> {
        let mut peers = BTreeMap::new();
        for (index, pool) in fixture.pools.iter().enumerate() {
            peers.insert(pool.state().pool.unwrap(), Endpoint::Unix(fixture.dir.socket(&format!("pool-{index}"))));
        }
        peers
    }

    #[tokio::test]
    async fn an_unfinished_clone_is_not_completed_with_blank_replicas() {
        let fixture = Fixture::new();
        let peers = peers_of(&fixture);
        let _servers = [0, 1, 2].map(|index| fixture.serve(index));
        let name: VolumeName = "db".parse().unwrap();
        let run = || create(&peers, &name, ByteSize(4096), None);
        let set_origin = |origin: Option<SnapshotRef>| {
            for pool in &fixture.pools {
                pool.state().replicas.values_mut().for_each(|replica| replica.origin.clone_from(&origin));
            }
        };
        fixture.pools[2].state().refuse_create = true;
        assert!(matches!(run().await, Err(StandaloneError::Rpc(_))));
        fixture.pools[2].state().refuse_create = false;

        set_origin(Some(SnapshotRef { volume: vec![7u8; 16].into(), snapshot: vec![8u8; 16].into() }));
        assert!(matches!(run().await, Err(StandaloneError::Exists(_))));
        assert_eq!(fixture.replicas(), [1, 1, 0]);
        assert!(fixture.pools.iter().all(|pool| pool.state().formed.is_empty()));

        // The origin was the only obstacle.
        set_origin(None);
        assert!(run().await.unwrap().is_new);
    }

    #[tokio::test]
    async fn a_repeated_creation_resumes_but_never_recreates_a_lost_replica() {
        let fixture = Fixture::new();
        let peers = peers_of(&fixture);
        let _servers = [0, 1, 2].map(|index| fixture.serve(index));
        let name: VolumeName = "db".parse().unwrap();
        let run = |bytes| create(&peers, &name, ByteSize(bytes), None);

        fixture.pools[2].state().refuse_create = true;
        assert!(matches!(run(4096).await, Err(StandaloneError::Rpc(_))));
        assert_eq!(fixture.replicas(), [1, 1, 0]);
        fixture.pools[2].state().refuse_create = false;
        let created = run(4096).await.unwrap();
        let repeated = run(4096).await.unwrap();
        assert!(created.is_new && !repeated.is_new && created.id == repeated.id);
        assert_eq!(fixture.replicas(), [1, 1, 1]);
        assert!(matches!(run(8192).await, Err(StandaloneError::Exists(_))));

        // Without pool-0, no replica shows that the group was formed.
        for lost in [2, 0] {
            fixture.pools[lost].state().replicas.clear();
            assert!(matches!(run(4096).await, Err(StandaloneError::Lost(_))));
        }
        assert_eq!(fixture.replicas(), [0, 1, 0]);
    }
}
