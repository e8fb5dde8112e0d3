//! Fake pools, Raft groups and targets. They follow the rules of the real ones and record each
//! safety violation by the operator.
//!
//! A pool runs while its Deployment exists and the test has not stopped it, and is reached at its
//! Service's address. Its contents survive a restart. A group has a leader while a majority of its
//! voters runs.

mod calls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};

use ballast_api::attachment::{ProbeRequest, ReplaceRequest, VersionRequest};
use ballast_api::control::{
    ActiveSecond, AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, Description, DeviceStatus,
    FormGroupRequest, FreezeHistoryRequest, GrowVolumeRequest, HistoryReport, MemberStatus, Peer, PeerTable,
    PoolReport, PoolStatus, RemoveLearnerRequest, ReplicaStatus, RetireReplicaRequest, RewindStatus,
    RewindWindowRequest, SalvageRequest, SetDescriptionRequest, SideStatus, TargetStatus, TargetVolume,
    TargetVolumeStatus, Timeline, TransferLeadershipRequest, VolumeRef, VolumeTable,
};
use ballast_api::k8s::records::Record as _;
use ballast_api::k8s::volume::CStorVolume;
use ballast_api::{PoolId, VolumeId};
use ballast_apisim::ApiSim;
use ballast_operator::Processes;
use ballast_operator::processes::{CallError, CallResult};
use ballast_share::probe::ClientState;
use ballast_share::records::{Clients, Server};
use bytes::Bytes;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::ResourceExt as _;
use serde_json::Value;
use tonic::Code;

use super::NAMESPACE;

/// The number of status polls of the leader after which a learner has caught up.
const CATCH_UP_POLLS: u32 = 3;

#[derive(Clone, Debug)]
struct Replica {
    id: u64,
    name: String,
    members: Vec<u64>,
    /// The number of salvages that it has seen.
    generation: u32,
    description: Description,
}

#[derive(Clone, Debug)]
struct Disk {
    pool: PoolId,
    replicas: BTreeMap<VolumeId, Replica>,
    peers: Vec<Peer>,
}

#[derive(Clone, Debug, Default)]
struct Group {
    /// The pool of each voter.
    voters: BTreeMap<u64, PoolId>,
    /// The pool of each learner, and the number of polls since it was added.
    learners: BTreeMap<u64, (PoolId, u32)>,
    /// The pool of every replica that was ever created.
    created: BTreeMap<u64, PoolId>,
    /// The volume's size.
    blocks: u64,
    /// The recipient of the last leadership transfer, which leads while it runs.
    successor: Option<u64>,
    rewind: Option<RewindStatus>,
    frozen: bool,
    generation: u32,
}

#[derive(Debug, Default)]
struct State {
    clock_offset_ms: Option<i64>,
    storage_network: Option<ballast_api::control::StorageNetworkReport>,
    disks: BTreeMap<String, Disk>,
    stopped: BTreeSet<String>,
    /// Whether the pools cannot reach each other.
    separated: bool,
    read_only: BTreeSet<PoolId>,
    /// Pools whose replicas are out of contact with the leader and lack entries.
    behind: BTreeSet<PoolId>,
    /// Pools whose replicas respond and lack few entries, but many bytes.
    lagging: BTreeSet<PoolId>,
    groups: BTreeMap<VolumeId, Group>,
    /// Pools that report the current protocol version. The others report none.
    upgraded: BTreeSet<String>,
    /// Initiators that are logged in to every target.
    initiators: Vec<String>,
    next_pool: u8,
    violations: Vec<String>,
    targets: BTreeMap<String, VolumeTable>,
    /// The data in each replica, by the name of the volume.
    data_bytes: BTreeMap<String, u64>,
    /// The version and the CHAP users of each target's attachments.
    attachments: BTreeMap<String, (u64, Vec<String>)>,
    /// The CHAP users whose initiators respond to a probe.
    alive: BTreeSet<String>,
    /// The unrepaired blocks that every replica reports.
    damaged_blocks: u64,
    /// The error of every audit.
    audit_error: Option<Code>,
    /// While polls of targets time out: the endpoints that were polled.
    timed_out: Option<BTreeSet<String>>,
}

/// Implements [`Processes`] without real processes.
pub(crate) struct FakeDataPlane {
    sim: ApiSim,
    state: Mutex<State>,
}

fn refused(endpoint: &str, code: Code, message: &str) -> CallError {
    CallError::Refused { endpoint: endpoint.to_owned(), code, message: message.to_owned() }
}

impl FakeDataPlane {
    pub(crate) fn set_storage_network(&self, report: &ballast_api::control::StorageNetworkReport) {
        self.lock().storage_network = Some(report.clone());
    }

    pub(crate) fn set_clock_offset(&self, millis: i64) {
        self.lock().clock_offset_ms = Some(millis);
    }

    pub(crate) fn replicas_outside(&self, pool: &str) -> usize {
        self.lock().disks.iter().filter(|(name, _)| *name != pool).map(|(_, disk)| disk.replicas.len()).sum()
    }

    pub(crate) fn set_audit_error(&self, code: Option<Code>) {
        self.lock().audit_error = code;
    }

    /// Makes polls of all targets time out. Returns how many targets were polled since the last call.
    pub(crate) fn time_out_targets(&self) -> usize {
        self.lock().timed_out.replace(BTreeSet::new()).map_or(0, |polled| polled.len())
    }

    pub(crate) fn set_damaged_blocks(&self, blocks: u64) {
        self.lock().damaged_blocks = blocks;
    }

    pub(crate) fn new(sim: ApiSim) -> Self {
        Self { sim, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Stops a pool or target, even though its Deployment exists.
    pub(crate) fn stop(&self, pool: &str) {
        self.lock().stopped.insert(pool.to_owned());
    }

    /// Cuts the network between the pools. They still respond to the operator.
    pub(crate) fn separate_pools(&self) {
        self.lock().separated = true;
    }

    /// Sets whether the pool is over its read-only threshold.
    pub(crate) fn set_read_only(&self, pool: &str, enabled: bool) {
        let mut state = self.lock();
        let id = state.disks[pool].pool;
        if enabled {
            state.read_only.insert(id)
        } else {
            state.read_only.remove(&id)
        };
    }

    /// Sets whether the pool's replicas are behind their leaders.
    pub(crate) fn set_behind(&self, pool: &str, enabled: bool) {
        let mut state = self.lock();
        let id = state.disks[pool].pool;
        if enabled {
            state.behind.insert(id)
        } else {
            state.behind.remove(&id)
        };
    }

    /// Makes the replicas in exactly these pools lag by 1 GiB of writes.
    pub(crate) fn set_lagging(&self, pools: &[String]) {
        let mut state = self.lock();
        state.lagging = pools.iter().map(|pool| state.disks[pool].pool).collect();
    }

    /// Makes the pool support witnesses and leadership transfers.
    pub(crate) fn upgrade(&self, pool: &str) {
        self.lock().upgraded.insert(pool.to_owned());
    }

    pub(crate) fn log_in(&self, initiator: &str) {
        self.lock().initiators.push(initiator.to_owned());
    }

    /// Sets the amount of data in each replica of a volume.
    pub(crate) fn fill(&self, volume: &str, bytes: u64) {
        self.lock().data_bytes.insert(volume.to_owned(), bytes);
    }

    /// Makes a volume's target admit a CHAP user, whose initiator is alive.
    pub(crate) fn admit(&self, volume: &str, user: &str) {
        let mut state = self.lock();
        state.attachments.entry(format!("{volume}-target")).or_default().1.push(user.to_owned());
        state.alive.insert(user.to_owned());
    }

    /// The CHAP users that a volume's target admits.
    pub(crate) fn admitted(&self, volume: &str) -> Vec<String> {
        self.lock().attachments.get(&format!("{volume}-target")).cloned().unwrap_or_default().1
    }

    /// Makes all initiators ignore probes.
    pub(crate) fn silence_initiators(&self) {
        self.lock().alive.clear();
    }

    /// Undoes [`Self::stop`].
    pub(crate) fn restart(&self, pool: &str) {
        self.lock().stopped.remove(pool);
    }

    /// Replaces the pool's device with a blank one.
    pub(crate) fn blank(&self, pool: &str) {
        self.lock().disks.remove(pool);
    }

    /// Discards the pool's replicas, as a real pool does when their maps are corrupt.
    pub(crate) fn lose_replicas(&self, pool: &str) {
        self.lock().disks.get_mut(pool).unwrap().replicas.clear();
    }

    /// The number of replicas on all disks.
    pub(crate) fn replica_count(&self) -> usize {
        self.lock().disks.values().map(|disk| disk.replicas.len()).sum()
    }

    /// The safety violations recorded so far.
    pub(crate) fn violations(&self) -> Vec<String> {
        self.lock().violations.clone()
    }

    /// Raft ids of the voters of a volume.
    pub(crate) fn voters(&self, volume: &str) -> Vec<u64> {
        let id: VolumeId = self.sim.get::<CStorVolume>(NAMESPACE, volume).unwrap().uid().unwrap().parse().unwrap();
        self.lock().groups.get(&id).map(|group| group.voters.keys().copied().collect()).unwrap_or_default()
    }

    /// Whether every voter of the volume that has not lost its disk still has its replica, and a majority has.
    pub(crate) fn is_whole(&self, volume: VolumeId) -> bool {
        let state = self.lock();
        let held = |(id, pool): (&u64, &PoolId)| {
            let disk = state.disks.values().find(|disk| disk.pool == *pool)?;
            Some(disk.replicas.get(&volume).is_some_and(|replica| replica.id == *id))
        };
        let voters = &state.groups[&volume].voters;
        let held: Vec<bool> = voters.iter().filter_map(held).collect();
        held.iter().all(|is_held| *is_held) && 2 * held.len() > voters.len()
    }

    pub(crate) fn has_voter(&self, pool: &str, volume: VolumeId) -> bool {
        let state = self.lock();
        state.disks.get(pool).is_some_and(|disk| state.groups[&volume].voters.values().any(|id| *id == disk.pool))
    }

    /// Whether a target runs behind the volume's address, and reaches its leader.
    pub(crate) fn can_write(&self, volume: &CStorVolume) -> bool {
        let Ok(name) = self.target_at(&format!("{}:3260", volume.spec.target_ip.as_deref().unwrap_or_default())) else {
            return false;
        };
        let table = self.lock().targets.get(&name).cloned().unwrap_or_else(|| self.target_file(&name));
        let (id, state) = (ballast_api::k8s::records::volume_id(volume).unwrap(), self.lock());
        let Some(pool) = self.leader(&state, id).map(|leader| state.groups[&id].voters[&leader]) else { return false };
        table.volumes.iter().flat_map(|served| &served.replicas).any(|peer| peer.pool == pool.to_bytes())
    }

    /// The volume's size in blocks, according to its group and to its target.
    pub(crate) fn blocks(&self, volume: &str) -> (u64, u64) {
        let id: VolumeId = self.sim.get::<CStorVolume>(NAMESPACE, volume).unwrap().uid().unwrap().parse().unwrap();
        let state = self.lock();
        let served =
            state.targets.get(&format!("{volume}-target")).and_then(|table| Some(table.volumes.first()?.blocks));
        (state.groups.get(&id).map_or(0, |group| group.blocks), served.unwrap_or(0))
    }

    pub(crate) fn dump(&self) -> String {
        format!("{:#?}", self.lock())
    }

    /// The name of the running pool at `endpoint`.
    fn pool_at(&self, endpoint: &str) -> CallResult<String> {
        let unreachable = || CallError::Unreachable { endpoint: endpoint.to_owned(), reason: String::from("refused") };
        let address = endpoint.rsplit_once(':').map(|(ip, _)| ip.to_owned());
        let services = self.sim.list::<Service>();
        let of_address = |service: &&Service| service.spec.as_ref().and_then(|spec| spec.cluster_ip.clone()) == address;
        let name = services.iter().find(of_address).map(|service| service.name_any()).ok_or_else(unreachable)?;
        if self.sim.get::<Deployment>(NAMESPACE, &name).is_none() || self.lock().stopped.contains(&name) {
            return Err(unreachable());
        }
        let mut state = self.lock();
        if !state.disks.contains_key(&name) {
            state.next_pool += 1;
            let pool = PoolId::from_bytes([state.next_pool; 16]);
            state.disks.insert(name.clone(), Disk { pool, replicas: BTreeMap::new(), peers: Vec::new() });
        }
        Ok(name)
    }

    /// Whether there is a target that may have written to the volume.
    fn was_opened(&self, volume: VolumeId) -> bool {
        let objects = self.sim.list::<CStorVolume>();
        let object = objects.iter().find(|object| object.uid() == Some(volume.to_string()));
        object.is_some_and(|o| self.sim.get::<Deployment>(NAMESPACE, &format!("{}-target", o.name_any())).is_some())
    }

    /// The Deployment name of the running target at `endpoint`.
    fn target_at(&self, endpoint: &str) -> CallResult<String> {
        let unreachable = || CallError::Unreachable { endpoint: endpoint.to_owned(), reason: String::from("refused") };
        let address = endpoint.rsplit_once(':').map(|(ip, _)| ip.to_owned());
        let services = self.sim.list::<Service>();
        let of_address = |service: &&Service| service.spec.as_ref().and_then(|spec| spec.cluster_ip.clone()) == address;
        let volume = services.iter().find(of_address).map(|service| service.name_any()).ok_or_else(unreachable)?;
        let name = format!("{volume}-target");
        if self.sim.get::<Deployment>(NAMESPACE, &name).is_none() || self.lock().stopped.contains(&name) {
            return Err(unreachable());
        }
        Ok(name)
    }

    /// The volume table that a target reads from its ConfigMap at startup.
    fn target_file(&self, name: &str) -> VolumeTable {
        let map = self.sim.get::<ConfigMap>(NAMESPACE, name).and_then(|map| map.data).unwrap_or_default();
        let file: Value = map.get("volumes.json").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let volume = |volume: &Value| TargetVolume {
            volume: text(&volume["volume"]).parse::<VolumeId>().unwrap().to_bytes(),
            name: text(&volume["name"]),
            iqn: text(&volume["iqn"]),
            replicas: volume["replicas"]
                .as_array()
                .unwrap()
                .iter()
                .map(|peer| Peer {
                    pool: text(&peer["pool"]).parse::<PoolId>().unwrap().to_bytes(),
                    endpoint: text(&peer["endpoint"]),
                })
                .collect(),
            ..TargetVolume::default()
        };
        VolumeTable { volumes: file["volumes"].as_array().into_iter().flatten().map(volume).collect() }
    }

    /// The values of `option` in the pool's command line.
    fn arguments(&self, name: &str, option: &str) -> Vec<String> {
        let deployment = self.sim.get::<Deployment>(NAMESPACE, name);
        let pod = deployment.and_then(|deployment| deployment.spec.template.spec);
        let args = pod.and_then(|mut pod| pod.containers.remove(0).args).unwrap_or_default();
        args.windows(2).filter(|pair| pair[0] == option).map(|pair| pair[1].clone()).collect()
    }

    /// The status of the pool's devices, including their mirror legs.
    fn devices(&self, name: &str) -> Vec<DeviceStatus> {
        let paths = self.arguments(name, "--device");
        let legs = self.arguments(name, "--sides").first().map_or(1, |count| count.parse().unwrap());
        let leg = |path: &String| SideStatus { path: path.clone(), ..SideStatus::default() };
        let device = |paths: &[String]| DeviceStatus {
            path: paths.join(" + "),
            healthy: true,
            sides: if legs > 1 { paths.iter().map(leg).collect() } else { Vec::new() },
            ..DeviceStatus::default()
        };
        paths.chunks(legs).map(device).collect()
    }

    fn check_pool_id(state: &State, name: &str, endpoint: &str, expected: &Bytes) -> CallResult<()> {
        let pool = state.disks[name].pool;
        if !expected.is_empty() && expected[..] != pool.as_bytes()[..] {
            return Err(refused(endpoint, Code::FailedPrecondition, "pool id mismatch"));
        }
        Ok(())
    }

    /// The Raft id of the group's current leader.
    fn leader(&self, state: &State, volume: VolumeId) -> Option<u64> {
        let group = state.groups.get(&volume).filter(|_| !state.separated)?;
        let up: Vec<u64> = group
            .voters
            .iter()
            .filter(|(id, pool)| self.is_up(state, volume, **id, **pool))
            .map(|(id, _)| *id)
            .collect();
        let with_data = up.iter().copied().find(|id| !ballast_api::ReplicaId(*id).is_witness());
        group.successor.filter(|id| up.contains(id)).or(with_data).filter(|_| up.len() * 2 > group.voters.len())
    }

    fn is_up(&self, state: &State, volume: VolumeId, id: u64, pool: PoolId) -> bool {
        state.disks.iter().any(|(name, disk)| {
            disk.pool == pool
                && !state.stopped.contains(name)
                && self.sim.get::<Deployment>(NAMESPACE, name).is_some()
                && disk.replicas.get(&volume).is_some_and(|replica| replica.id == id)
        })
    }

    fn check_leader(&self, state: &State, endpoint: &str, name: &str, volume: VolumeId) -> CallResult<()> {
        let leader = self.leader(state, volume);
        let here = state.disks[name].replicas.get(&volume).map(|replica| replica.id);
        if leader.is_none() || leader != here {
            return Err(refused(endpoint, Code::FailedPrecondition, "not the leader"));
        }
        Ok(())
    }
}
