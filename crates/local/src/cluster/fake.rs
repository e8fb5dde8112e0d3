//! Fake pools and a fake target for tests: in-process gRPC servers that record requests in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ballast_api::control::pool_control_server::{PoolControl, PoolControlServer};
use ballast_api::control::target_control_server::{TargetControl, TargetControlServer};
use ballast_api::control::{
    AddDevicesRequest, AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, Empty, FormGroupRequest,
    GrowVolumeRequest, LatencyReport, LatencyRequest, MemberStatus, PeerTable, PoolStatus, RemoveLearnerRequest,
    ReplicaStatus, ScrubRequest, ScrubStatus, SnapshotRequest, SnapshotStatus, SnapshotUsageReply, TargetStatus,
    TargetVolumeStatus, VolumeRef, VolumeTable,
};
use ballast_api::{PoolId, VolumeId};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

use super::*;
use crate::supervisor::TARGET;

/// The state of a fake process. It survives restarts.
#[derive(Default)]
pub(crate) struct FakeState {
    pub(crate) pool: Option<PoolId>,
    pub(crate) replicas: BTreeMap<VolumeId, ReplicaStatus>,
    pub(crate) formed: Vec<VolumeId>,
    pub(crate) peers: Vec<PeerTable>,
    pub(crate) volumes: Vec<VolumeTable>,
    pub(crate) refuse_create: bool,
    pub(crate) refuse_delete: bool,
    pub(crate) hang: bool,
    /// The sessions that a target reports for each volume.
    pub(crate) sessions: u32,
}

#[derive(Clone, Default)]
pub(crate) struct Fake(Arc<Mutex<FakeState>>);

impl Fake {
    pub(crate) fn state(&self) -> MutexGuard<'_, FakeState> {
        self.0.lock().unwrap()
    }
}

fn id(bytes: &[u8]) -> VolumeId {
    VolumeId::from_slice(bytes).unwrap()
}

fn founding_member(member: ballast_api::control::Member) -> MemberStatus {
    MemberStatus { replica: member.replica, pool: member.pool, voter: true, ..MemberStatus::default() }
}

#[tonic::async_trait]
impl PoolControl for Fake {
    async fn set_peers(&self, request: Request<PeerTable>) -> Result<Response<Empty>, Status> {
        self.state().peers.push(request.into_inner());
        Ok(Response::new(Empty {}))
    }

    async fn create_replica(&self, request: Request<CreateReplicaRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let mut state = self.state();
        if state.refuse_create {
            return Err(Status::resource_exhausted("the pool is full"));
        }
        let status = ReplicaStatus {
            volume: request.volume.clone(),
            name: request.name,
            blocks: request.blocks,
            replica: request.replica,
            role: "learner".to_owned(),
            members: request.members.into_iter().map(founding_member).collect(),
            ..ReplicaStatus::default()
        };
        state.replicas.insert(id(&request.volume), status);
        Ok(Response::new(Empty {}))
    }

    async fn form_group(&self, request: Request<FormGroupRequest>) -> Result<Response<Empty>, Status> {
        let volume = id(&request.into_inner().volume);
        let mut state = self.state();
        let replica = state.replicas.get_mut(&volume).ok_or_else(|| Status::not_found("no such replica"))?;
        replica.role = "leader".to_owned();
        replica.term = 1;
        state.formed.push(volume);
        Ok(Response::new(Empty {}))
    }

    async fn delete_replica(&self, request: Request<VolumeRef>) -> Result<Response<Empty>, Status> {
        let mut state = self.state();
        if state.refuse_delete {
            return Err(Status::unavailable("busy"));
        }
        match state.replicas.remove(&id(&request.into_inner().volume)) {
            Some(_) => Ok(Response::new(Empty {})),
            None => Err(Status::not_found("no such replica")),
        }
    }

    // Membership changes are tested with real pools, in tests/system/replication.
    async fn add_learner(&self, _: Request<AddLearnerRequest>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn grow_volume(&self, request: Request<GrowVolumeRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let mut state = self.state();
        let replica =
            state.replicas.get_mut(&id(&request.volume)).ok_or_else(|| Status::not_found("no such replica"))?;
        if replica.role != "leader" {
            return Err(Status::failed_precondition("this pool does not lead the volume"));
        }
        replica.blocks = request.blocks;
        Ok(Response::new(Empty {}))
    }

    async fn change_snapshot(&self, request: Request<SnapshotRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let mut state = self.state();
        let replica =
            state.replicas.get_mut(&id(&request.volume)).ok_or_else(|| Status::not_found("no such replica"))?;
        if replica.role != "leader" {
            return Err(Status::failed_precondition("this pool does not lead the volume"));
        }
        let (name, blocks) = (request.name, replica.blocks);
        let snapshot = SnapshotStatus { snapshot: request.snapshot, name, blocks, ..SnapshotStatus::default() };
        replica.snapshots.push(snapshot);
        Ok(Response::new(Empty {}))
    }

    async fn snapshot_usage(&self, _: Request<VolumeRef>) -> Result<Response<SnapshotUsageReply>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn add_devices(&self, _: Request<AddDevicesRequest>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn scrub(&self, _: Request<ScrubRequest>) -> Result<Response<ScrubStatus>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn change_voters(&self, _: Request<ChangeVotersRequest>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn remove_learner(&self, _: Request<RemoveLearnerRequest>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn status(&self, _: Request<Empty>) -> Result<Response<PoolStatus>, Status> {
        if self.state().hang {
            tokio::time::sleep(Duration::from_secs(3600)).await;
        }
        let state = self.state();
        Ok(Response::new(PoolStatus {
            pool: state.pool.unwrap().to_bytes(),
            capacity_bytes: 100,
            free_bytes: 90,
            replicas: state.replicas.values().cloned().collect(),
            ..PoolStatus::default()
        }))
    }
}

#[tonic::async_trait]
impl TargetControl for Fake {
    async fn set_volumes(&self, request: Request<VolumeTable>) -> Result<Response<Empty>, Status> {
        self.state().volumes.push(request.into_inner());
        Ok(Response::new(Empty {}))
    }

    async fn status(&self, _: Request<Empty>) -> Result<Response<TargetStatus>, Status> {
        let state = self.state();
        let volumes = state.volumes.last().map(|table| table.volumes.clone()).unwrap_or_default();
        let status = |volume: ballast_api::control::TargetVolume| TargetVolumeStatus {
            volume: volume.volume,
            state: "online".to_owned(),
            sessions: state.sessions,
            ..TargetVolumeStatus::default()
        };
        let volumes = volumes.into_iter().map(status).collect();
        Ok(Response::new(TargetStatus { portal: "127.0.0.1:9".to_owned(), volumes }))
    }

    async fn latencies(&self, _: Request<LatencyRequest>) -> Result<Response<LatencyReport>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }
}

/// Three pools, a target and a data directory: the state that outlives a supervisor.
pub(crate) struct Fixture {
    _temp: tempfile::TempDir,
    pub(crate) dir: DataDir,
    pub(crate) pools: Vec<Fake>,
    pub(crate) target: Fake,
    pub(crate) nvme_portals: Vec<SocketAddr>,
}

/// One run of a supervisor.
pub(crate) struct Session {
    pub(crate) cluster: Arc<Cluster>,
    status: Vec<watch::Sender<ProcessStatus>>,
    servers: Vec<Option<JoinHandle<()>>>,
    _tasks: JoinSet<()>,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        dir.create().unwrap();
        let pools: Vec<Fake> = (0..3).map(|_| Fake::default()).collect();
        for (pool, n) in pools.iter().zip(1u8..) {
            pool.state().pool = Some(PoolId::from_bytes([n; 16]));
        }
        Self { _temp: temp, dir, pools, target: Fake::default(), nvme_portals: Vec::new() }
    }

    fn fake(&self, index: usize) -> Fake {
        self.pools.get(index).unwrap_or(&self.target).clone()
    }

    fn name(&self, index: usize) -> String {
        if index < self.pools.len() { format!("pool-{index}") } else { TARGET.to_owned() }
    }

    /// Starts a supervisor and the processes with the indices in `running`. The target has the last
    /// index.
    pub(crate) async fn up(&self, running: &[usize]) -> Session {
        // The previous session's last write may still be in flight and hold the registry's lock.
        let (registry, note) = loop {
            match Registry::open(&self.dir.registry()) {
                Ok(opened) => break opened,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        assert_eq!(note, None);
        let stopped =
            ProcessStatus { state: ProcessState::Stopped, pid: None, starts: 0, failures: 0, last_exit: None };
        let mut nodes = Vec::new();
        let mut status = Vec::new();
        for index in 0..=self.pools.len() {
            let (sender, receiver) = watch::channel(stopped.clone());
            let kind = if index < self.pools.len() { ProcessKind::Pool } else { ProcessKind::Target };
            nodes.push(Node::new(&self.dir, &self.name(index), kind, Vec::new(), receiver, watch::Sender::new(None)));
            status.push(sender);
        }
        let cluster = Cluster::new(self.dir.clone(), "127.0.0.1:9".parse().unwrap(), nodes, registry);
        let cluster = Arc::new(cluster.with_nvme_portals(self.nvme_portals.clone()));
        let tasks = spawn_tasks(&cluster);
        let servers = (0..=self.pools.len()).map(|_| None).collect();
        let mut session = Session { cluster, status, servers, _tasks: tasks };
        for index in running {
            session.start(self, *index).await;
        }
        session
    }

    pub(crate) async fn all_up(&self) -> Session {
        self.up(&[0, 1, 2, 3]).await
    }

    /// Serves the socket of a process until the task is aborted.
    pub(crate) fn serve(&self, index: usize) -> JoinHandle<()> {
        let path = self.dir.socket(&self.name(index));
        crate::protocol::remove_socket(&path).unwrap();
        let incoming = UnixListenerStream::new(UnixListener::bind(&path).unwrap());
        let fake = self.fake(index);
        tokio::spawn(async move {
            tonic::transport::Server::builder()
                .add_service(PoolControlServer::new(fake.clone()))
                .add_service(TargetControlServer::new(fake))
                .serve_with_incoming(incoming)
                .await
                .unwrap();
        })
    }

    /// The names of the volumes that the target serves.
    pub(crate) fn served(&self) -> Vec<String> {
        let state = self.target.state();
        let table = state.volumes.last().map(|table| table.volumes.clone()).unwrap_or_default();
        table.into_iter().map(|volume| volume.name).collect()
    }

    /// The number of replicas in each pool.
    pub(crate) fn replicas(&self) -> Vec<usize> {
        self.pools.iter().map(|pool| pool.state().replicas.len()).collect()
    }
}

impl Session {
    pub(crate) fn spawn(&mut self, fixture: &Fixture, index: usize) {
        self.servers[index] = Some(fixture.serve(index));
        self.status[index].send_modify(|status| {
            status.state = ProcessState::Running;
            status.starts += 1;
        });
    }

    /// Starts a process and waits until it is configured.
    pub(crate) async fn start(&mut self, fixture: &Fixture, index: usize) {
        self.spawn(fixture, index);
        let starts = self.status[index].borrow().starts;
        let mut configured = self.cluster.nodes()[index].configured();
        let wait = configured.wait_for(|start| *start == starts);
        tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the process should be configured").unwrap();
    }

    /// Simulates the crash of a process.
    pub(crate) async fn kill(&mut self, index: usize) {
        if let Some(server) = self.servers[index].take() {
            server.abort();
            assert!(server.await.unwrap_err().is_cancelled());
        }
        self.status[index].send_modify(|status| status.state = ProcessState::Restarting);
    }

    pub(crate) async fn create(&self, name: &str, replicas: usize) -> Result<bool, VolumeError> {
        let new = NewVolume { name: name.parse().unwrap(), bytes: 1 << 20, replicas: Some(replicas) };
        self.cluster.create_volume(new, Frontend::Iscsi).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<bool, VolumeError> {
        self.cluster.delete_volume(&name.parse().unwrap()).await
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.cluster.table().live().map(|volume| volume.name.to_string()).collect();
        names.sort();
        names
    }

    /// Stops the supervisor and releases the registry.
    pub(crate) async fn down(mut self) {
        for server in self.servers.drain(..).flatten() {
            server.abort();
            assert!(server.await.unwrap_err().is_cancelled());
        }
        self._tasks.shutdown().await;
        assert_eq!(Arc::strong_count(&self.cluster), 1);
    }
}
