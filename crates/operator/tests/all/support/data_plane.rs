//! Fake pools, Raft groups and targets. They follow the rules of the real ones and record each
//! safety violation by the operator.
//!
//! A pool runs while its Deployment exists and the test has not stopped it, and is reached at its
//! Service's address. Its contents survive a restart. A group has a leader while a majority of its
//! voters runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};

use ballast_api::attachment::{ProbeRequest, ReplaceRequest, VersionRequest};
use ballast_api::control::{
    ActiveSecond, AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, DeviceStatus, FormGroupRequest,
    FreezeHistoryRequest, GrowVolumeRequest, HistoryReport, MemberStatus, Peer, PeerTable, PoolReport, PoolStatus,
    RemoveLearnerRequest, ReplicaStatus, RetireReplicaRequest, RewindStatus, RewindWindowRequest, SideStatus,
    TargetStatus, TargetVolume, TargetVolumeStatus, Timeline, TransferLeadershipRequest, VolumeRef, VolumeTable,
};
use ballast_api::k8s::pool::CStorPool;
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
        let exists =
            self.sim.get::<CStorPool>("", &name).is_some() && self.sim.get::<Deployment>(NAMESPACE, &name).is_some();
        if !exists || self.lock().stopped.contains(&name) {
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

fn id(bytes: &[u8]) -> VolumeId {
    VolumeId::from_slice(bytes).unwrap()
}

#[tonic::async_trait]
impl Processes for FakeDataPlane {
    async fn pool_status(&self, endpoint: &str) -> CallResult<PoolStatus> {
        let name = self.pool_at(endpoint)?;
        let devices = self.devices(&name);
        let capacity = (devices.len() as u64) << 30;
        let mut state = self.lock();
        let disk = state.disks[&name].clone();
        let mut replicas = Vec::new();
        for (volume, replica) in &disk.replicas {
            let leader = self.leader(&state, *volume);
            let mut members = Vec::new();
            if let Some(group) = state.groups.get(volume).cloned() {
                for (id, pool) in &group.voters {
                    let up = self.is_up(&state, *volume, *id, *pool) && !state.behind.contains(pool);
                    let (matched_index, in_contact) = (Some(if up { 100 } else { 50 }), Some(up));
                    members.push(MemberStatus {
                        replica: *id,
                        pool: pool.to_bytes(),
                        voter: true,
                        matched_index,
                        in_contact,
                        lag: state
                            .lagging
                            .contains(pool)
                            .then(|| ballast_api::control::Lag { bytes: 1 << 30, ..Default::default() }),
                        ..MemberStatus::default()
                    });
                }
                for (id, (pool, polls)) in &group.learners {
                    let up = self.is_up(&state, *volume, *id, *pool);
                    let caught_up = up && *polls >= CATCH_UP_POLLS;
                    let snapshot = (!caught_up).then(|| ballast_api::control::SnapshotProgress {
                        blocks_sent: u64::from(*polls),
                        blocks_total: 3,
                    });
                    members.push(MemberStatus {
                        replica: *id,
                        pool: pool.to_bytes(),
                        voter: false,
                        matched_index: Some(if caught_up { 100 } else { 0 }),
                        in_contact: Some(up),
                        snapshot,
                        ..MemberStatus::default()
                    });
                }
            }
            if leader == Some(replica.id)
                && let Some(group) = state.groups.get_mut(volume)
            {
                group.learners.values_mut().for_each(|(_, polls)| *polls += 1);
            }
            let role = if leader == Some(replica.id) { "leader" } else { "follower" };
            let learner = state.groups.get(volume).is_some_and(|group| group.learners.contains_key(&replica.id));
            replicas.push(ReplicaStatus {
                volume: volume.to_bytes(),
                replica: replica.id,
                name: replica.name.clone(),
                role: String::from(if learner { "learner" } else { role }),
                blocks: state.groups.get(volume).map_or(0, |group| group.blocks),
                allocated_bytes: state.data_bytes.get(&replica.name).copied().unwrap_or(0),
                term: 1,
                last_index: 100,
                applied_index: 100,
                epoch: u64::from(self.was_opened(*volume)),
                leader: leader.unwrap_or(0),
                members,
                damaged_blocks: state.damaged_blocks,
                rewind: state.groups.get(volume).and_then(|group| group.rewind.clone()),
                ..ReplicaStatus::default()
            });
        }
        let allocated_bytes = replicas.iter().map(|replica| replica.allocated_bytes).sum();
        Ok(PoolStatus {
            pool: disk.pool.to_bytes(),
            protocol: if state.upgraded.contains(&name) { ballast_api::protocol::CURRENT } else { 0 },
            name,
            capacity_bytes: capacity,
            allocated_bytes,
            free_bytes: capacity - allocated_bytes,
            devices,
            read_only: state.read_only.contains(&disk.pool),
            replicas,
            peers: disk.peers,
            ..PoolStatus::default()
        })
    }

    async fn set_peers(&self, endpoint: &str, peers: PeerTable) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        self.lock().disks.get_mut(&name).unwrap().peers = peers.peers;
        Ok(())
    }

    async fn create_replica(&self, endpoint: &str, request: CreateReplicaRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let (volume, pool) = (id(&request.volume), state.disks[&name].pool);
        let members: Vec<u64> = request.members.iter().map(|member| member.replica).collect();
        if let Some(old) = state.disks[&name].replicas.get(&volume) {
            if old.id == request.replica && old.members == members {
                return Ok(());
            }
            return Err(refused(endpoint, Code::AlreadyExists, "the pool holds another replica of the volume"));
        }
        let group = state.groups.entry(volume).or_default();
        let was_member = group.voters.contains_key(&request.replica) || group.learners.contains_key(&request.replica);
        let created = group.created.insert(request.replica, pool);
        if was_member || (created.is_some() && !group.voters.is_empty()) {
            state.violations.push(format!("replica {} of {volume} was created twice", request.replica));
        }
        let replica = Replica { id: request.replica, name: request.name, members };
        // Founding replicas must all have the same size, and later ones the group's.
        let others = state.disks.values().any(|disk| disk.replicas.contains_key(&volume));
        let group = state.groups.entry(volume).or_default();
        if others && group.blocks != 0 && group.blocks != request.blocks {
            let text =
                format!("a replica of {volume} was created with {} blocks, not {}", request.blocks, group.blocks);
            state.violations.push(text);
        } else if group.voters.is_empty() {
            group.blocks = request.blocks;
        }
        state.disks.get_mut(&name).unwrap().replicas.insert(volume, replica);
        Ok(())
    }

    async fn form_group(&self, endpoint: &str, request: FormGroupRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        let formed = state.groups.get(&volume).is_some_and(|group| !group.voters.is_empty());
        if formed {
            return Ok(());
        }
        let mut voters = BTreeMap::new();
        for member in &request.members {
            let pool = PoolId::from_slice(&member.pool).unwrap();
            let exists = state.disks.values().any(|disk| {
                disk.pool == pool && disk.replicas.get(&volume).is_some_and(|replica| replica.id == member.replica)
            });
            if !exists {
                state.violations.push(format!("group of {volume} formed without replica {}", member.replica));
            }
            voters.insert(member.replica, pool);
        }
        state.groups.entry(volume).or_default().voters = voters;
        Ok(())
    }

    async fn delete_replica(&self, endpoint: &str, request: VolumeRef) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        let volumes = self.sim.list::<CStorVolume>();
        let object = volumes.iter().find(|object| object.uid() == Some(volume.to_string()));
        let replicas = &mut state.disks.get_mut(&name).unwrap().replicas;
        let is_addressed = |held: &Replica| request.replica == 0 || held.id == request.replica;
        if !replicas.get(&volume).is_some_and(is_addressed) {
            return Ok(()); // a different replica, or none
        }
        let target = object.map(|object| format!("{}-target", object.name_any())).unwrap_or_default();
        if request.unused && self.sim.get::<Deployment>(NAMESPACE, &target).is_some() {
            return Err(refused(endpoint, Code::PermissionDenied, "a target has opened this volume"));
        }
        let Some(replica) = replicas.remove(&volume) else { return Ok(()) };
        let alive = object.is_some_and(|object| object.metadata.deletion_timestamp.is_none());
        let formed = object.and_then(|object| object.status.as_ref()).is_some_and(|status| status.formed);
        let votes = state.groups.get(&volume).is_some_and(|group| group.voters.contains_key(&replica.id));
        if alive && formed && votes {
            state.violations.push(format!("voter {} of {volume} was deleted", replica.id));
        }
        if alive && !formed && votes {
            // The group was formed, but `formed` was never recorded. No data was written, so the
            // operator starts over.
            state.groups.remove(&volume);
        }
        Ok(())
    }

    async fn retire_replica(&self, endpoint: &str, request: RetireReplicaRequest) -> CallResult<()> {
        let (name, replica) = (self.pool_at(endpoint)?, request.replica.unwrap());
        {
            let state = self.lock();
            Self::check_pool_id(&state, &name, endpoint, &replica.pool)?;
            let error = state.audit_error.or(request.keepers.is_empty().then_some(Code::Unavailable));
            if let Some(code) = error
                && state.disks[&name].replicas.contains_key(&id(&replica.volume))
            {
                return Err(refused(endpoint, code, "the audit has not passed"));
            }
        }
        self.delete_replica(endpoint, replica).await
    }

    async fn add_learner(&self, endpoint: &str, request: AddLearnerRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        let member = request.member.unwrap();
        let pool = PoolId::from_slice(&member.pool).unwrap();
        if !state.disks[&name].peers.iter().any(|peer| peer.pool == member.pool) {
            return Err(refused(endpoint, Code::FailedPrecondition, "the leader has no address for this pool"));
        }
        let group = state.groups.get_mut(&volume).unwrap();
        if !group.voters.contains_key(&member.replica) {
            group.learners.entry(member.replica).or_insert((pool, 0));
        }
        Ok(())
    }

    async fn change_voters(&self, endpoint: &str, request: ChangeVotersRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        let mut group = state.groups[&volume].clone();
        let mut voters = BTreeMap::new();
        for wanted in &request.voters {
            match (group.voters.get(wanted), group.learners.remove(wanted)) {
                (Some(pool), _) => voters.insert(*wanted, *pool),
                (None, Some((pool, polls))) if polls >= CATCH_UP_POLLS => voters.insert(*wanted, pool),
                _ => return Err(refused(endpoint, Code::FailedPrecondition, "not a member, or not caught up")),
            };
        }
        let up = voters.iter().filter(|(id, pool)| self.is_up(&state, volume, **id, **pool)).count();
        if up * 2 <= voters.len() {
            return Err(refused(endpoint, Code::FailedPrecondition, "a majority of the new voters is unreachable"));
        }
        group.voters = voters;
        state.groups.insert(volume, group);
        Ok(())
    }

    async fn remove_learner(&self, endpoint: &str, request: RemoveLearnerRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        state.groups.get_mut(&volume).unwrap().learners.remove(&request.replica);
        Ok(())
    }

    async fn grow_volume(&self, endpoint: &str, request: GrowVolumeRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        let group = state.groups.get_mut(&volume).unwrap();
        if request.blocks < group.blocks {
            return Err(refused(endpoint, Code::InvalidArgument, "a volume cannot shrink"));
        }
        group.blocks = request.blocks;
        Ok(())
    }

    async fn pool_report(&self, endpoint: &str) -> CallResult<PoolReport> {
        let status = self.pool_status(endpoint).await?;
        let state = self.lock();
        let mut report = PoolReport::default();
        for replica in status.replicas.iter().filter(|replica| replica.rewind.is_some()) {
            let mut history = HistoryReport::default();
            history.volume = replica.volume.clone();
            history.frozen = state.groups[&id(&replica.volume)].frozen;
            report.histories.push(history);
        }
        report.storage_network.clone_from(&state.storage_network);
        report.clock_offset_ms = state.clock_offset_ms;
        report.status = Some(status);
        Ok(report)
    }

    async fn rewind_timeline(&self, endpoint: &str, request: VolumeRef) -> CallResult<Timeline> {
        let state = self.lock();
        let group = &state.groups[&id(&request.volume)];
        group.rewind.as_ref().ok_or_else(|| refused(endpoint, Code::OutOfRange, ""))?;
        let (mut timeline, mut second) = (Timeline::default(), ActiveSecond::default());
        (second.time_s, second.written_bytes, second.trimmed_bytes) = (90, 1, 2);
        (timeline.seconds, timeline.now_s, timeline.frozen) = (vec![second], 100, group.frozen);
        Ok(timeline)
    }

    async fn freeze_history(&self, _: &str, request: FreezeHistoryRequest) -> CallResult<()> {
        self.lock().groups.get_mut(&id(&request.volume)).unwrap().frozen = request.frozen;
        Ok(())
    }

    async fn set_rewind_window(&self, endpoint: &str, request: RewindWindowRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        if !state.upgraded.contains(&name) {
            return Err(refused(endpoint, Code::Unimplemented, ""));
        }
        self.check_leader(&state, endpoint, &name, id(&request.volume))?;
        let RewindWindowRequest { window_s, budget_bytes, .. } = request;
        let status = RewindStatus { window_s, budget_bytes, ..RewindStatus::default() };
        state.groups.get_mut(&id(&request.volume)).unwrap().rewind = (window_s > 0).then_some(status);
        Ok(())
    }

    async fn transfer_leadership(&self, endpoint: &str, request: TransferLeadershipRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        if !state.upgraded.contains(&name) {
            return Err(refused(endpoint, Code::Unimplemented, ""));
        }
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        self.check_leader(&state, endpoint, &name, id(&request.volume))?;
        state.groups.get_mut(&id(&request.volume)).unwrap().successor = Some(request.replica);
        Ok(())
    }

    async fn target_status(&self, endpoint: &str) -> CallResult<TargetStatus> {
        if self.lock().timed_out.as_mut().map(|polled| polled.insert(endpoint.to_owned())).is_some() {
            tokio::time::sleep(std::time::Duration::from_secs(10)).await;
            return Err(CallError::Unreachable { endpoint: endpoint.to_owned(), reason: String::from("timed out") });
        }
        let name = self.target_at(endpoint)?;
        let table = self.lock().targets.get(&name).cloned().unwrap_or_else(|| self.target_file(&name));
        let initiators = self.lock().initiators.clone();
        let served = |volume: &TargetVolume| TargetVolumeStatus {
            iqn: volume.iqn.clone(),
            volume: volume.volume.clone(),
            replicas: volume.replicas.clone(),
            blocks: volume.blocks,
            state: String::from("online"),
            sessions: initiators.len().try_into().unwrap(),
            initiators: initiators.clone(),
            ..TargetVolumeStatus::default()
        };
        Ok(TargetStatus { volumes: table.volumes.iter().map(served).collect(), ..TargetStatus::default() })
    }

    async fn attachments_version(&self, endpoint: &str, _: VersionRequest) -> CallResult<u64> {
        let name = self.target_at(endpoint)?;
        Ok(self.lock().attachments.entry(name).or_default().0)
    }

    async fn replace_attachments(&self, endpoint: &str, request: ReplaceRequest) -> CallResult<()> {
        let name = self.target_at(endpoint)?;
        let mut state = self.lock();
        let current = state.attachments.entry(name).or_default();
        if current.0 != request.version {
            return Err(refused(endpoint, Code::Aborted, "the attachments have changed"));
        }
        *current = (request.version + 1, request.users);
        Ok(())
    }

    async fn probe_initiator(&self, endpoint: &str, request: ProbeRequest) -> CallResult<bool> {
        self.target_at(endpoint)?;
        if !self.lock().alive.contains(&request.user) {
            tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        }
        Ok(self.lock().alive.contains(&request.user))
    }

    /// A server is stopped as `VOLUME-nfs`, and its watch as `VOLUME-nfs-watch`.
    async fn probe_nfs_client(&self, server: SocketAddr, client: &str) -> CallResult<ClientState> {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let has_address =
            |volume: &CStorVolume| Server::read(volume).unwrap().unwrap_or_default().address == Some(server.ip());
        let volume = self.sim.list::<CStorVolume>().into_iter().find(has_address).unwrap();
        let (name, clients, mut state) = (volume.name_any(), Clients::read(&volume).unwrap().unwrap(), self.lock());
        if state.stopped.contains(&format!("{name}-nfs")) {
            return Err(CallError::Unreachable { endpoint: server.to_string(), reason: String::from("refused") });
        }
        Ok(match clients.node_with_id(client) {
            None => ClientState::Unknown,
            Some(node) if clients.fence_of(node).is_some() && !state.stopped.contains(&format!("{name}-nfs-watch")) => {
                state.attachments.remove(&format!("{name}-target"));
                ClientState::Fenced
            }
            Some(_) if state.alive.contains(&name) => ClientState::Alive,
            Some(_) => ClientState::Silent,
        })
    }

    async fn set_volumes(&self, endpoint: &str, volumes: VolumeTable) -> CallResult<()> {
        let name = self.target_at(endpoint)?;
        self.lock().targets.insert(name, volumes);
        Ok(())
    }
}
