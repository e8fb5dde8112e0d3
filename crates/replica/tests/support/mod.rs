//! An in-process replica group on sparse files, and a minimal volume client.
// In tests, a failed unwrap is a test failure.
#![allow(dead_code, missing_docs, unreachable_pub, clippy::unwrap_used)]

pub mod load;
pub mod operator;
pub mod relay;

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::{CreateReplicaRequest, Empty, FormGroupRequest, Member, Peer, PeerTable, ReplicaStatus};
use ballast_api::replica::failure::Code;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::volume_request::Op;
use ballast_api::replica::volume_response::Result as Reply;
use ballast_api::replica::{self as wire, VolumeRequest, VolumeResponse};
use ballast_api::{BLOCK_SIZE, PoolId, TargetId, VolumeId};
use ballast_pool::{DeviceConfig, OpenOptions, Pool, PoolConfig, Stamp};
use ballast_replica::members::Members;
use ballast_replica::{ServeOptions, serve_with};
use ballast_rpc::Endpoint;
use bytes::Bytes;
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

pub const VOLUME_BLOCKS: u64 = 65536;

pub struct Node {
    pub id: PoolId,
    pub device: PathBuf,
    pub endpoint: Endpoint,
    pub pool: Option<Pool>,
    pub members: Weak<Members>,
    stop: Option<oneshot::Sender<()>>,
    task: Option<tokio::task::JoinHandle<()>>,
}

pub struct Group {
    pub dir: TempDir,
    pub nodes: Vec<Node>,
    pub volume: VolumeId,
}

impl Node {
    pub async fn start(&mut self) {
        self.serve(Pool::open(std::slice::from_ref(&self.device), OpenOptions::default()).unwrap()).await;
    }

    pub async fn serve(&mut self, pool: Pool) {
        self.pool = Some(pool.clone());
        let (stop, stopped) = oneshot::channel::<()>();
        let options = ServeOptions {
            pool,
            name: "test".to_owned(),
            listen: self.endpoint.clone(),
            peers: Vec::new(),
            shutdown: Box::pin(async move { _ = stopped.await }),
        };
        self.stop = Some(stop);
        let (started, members) = oneshot::channel();
        let serving = serve_with(options, Box::new(move |members| _ = started.send(members)));
        self.task = Some(tokio::spawn(async move { serving.await.unwrap() }));
        self.members = members.await.unwrap();
        for _ in 0..100 {
            if self.endpoint.connect().await.is_ok() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("the server does not accept connections");
    }

    pub async fn stop(&mut self) {
        self.pool = None;
        if let Some(stop) = self.stop.take() {
            _ = stop.send(());
        }
        if let Some(task) = self.task.take() {
            task.await.unwrap();
        }
    }

    pub async fn control(&self) -> PoolControlClient<tonic::transport::Channel> {
        PoolControlClient::new(self.endpoint.connect().await.unwrap())
    }
}

impl Group {
    pub async fn new(count: usize) -> Self {
        Self::with_pools(count, 2 << 30).await
    }

    pub async fn with_pools(count: usize, bytes: u64) -> Self {
        Self::with_spares(count, 0, bytes).await
    }

    /// A group on the first `count` pools, and `spares` more pools.
    pub async fn with_spares(count: usize, spares: usize, bytes: u64) -> Self {
        // Shown with `RUST_LOG=info cargo test -- --nocapture`.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let dir = std::env::var_os("BALLAST_GROUP_DIR").map_or_else(tempfile::tempdir, tempfile::tempdir_in).unwrap();
        let mut nodes = Vec::new();
        for n in 0..count + spares {
            let device = dir.path().join(format!("{n}.img"));
            let config = PoolConfig {
                name: format!("pool-{n}"),
                devices: vec![DeviceConfig { path: device.clone(), size: Some(bytes) }],
                journal_bytes: Some(32 << 20),
                ..PoolConfig::default()
            };
            let id = Pool::create(&config).unwrap();
            let endpoint = Endpoint::Unix(dir.path().join(format!("{n}.sock")));
            nodes.push(Node { id, device, endpoint, pool: None, members: Weak::new(), stop: None, task: None });
        }
        let mut group = Self { dir, nodes, volume: VolumeId::random() };
        for node in &mut group.nodes {
            node.start().await;
        }
        group.set_peers().await;
        let members: Vec<Member> = (0..count).map(|n| group.member(n, n as u64 + 1)).collect();
        for n in 0..count {
            group.create(n, n as u64 + 1, members.clone()).await.unwrap();
        }
        let pool = group.nodes[0].id.to_bytes();
        let form = FormGroupRequest { volume: group.volume.to_bytes(), members, pool };
        group.nodes[0].control().await.form_group(form).await.unwrap();
        group
    }

    /// Replica `replica` on pool number `n`.
    pub fn member(&self, n: usize, replica: u64) -> Member {
        Member { replica, pool: self.nodes[n].id.to_bytes() }
    }

    /// Creates a replica on pool number `n`.
    pub async fn create(&self, n: usize, replica: u64, members: Vec<Member>) -> Result<(), Status> {
        let request = CreateReplicaRequest {
            volume: self.volume.to_bytes(),
            name: "demo".to_owned(),
            blocks: VOLUME_BLOCKS,
            replica,
            members,
            pool: self.nodes[n].id.to_bytes(),
            origin: None,
        };
        self.nodes[n].control().await.create_replica(request).await.map(drop)
    }

    pub async fn set_peers(&self) {
        let peers: Vec<Peer> = self
            .nodes
            .iter()
            .map(|node| Peer { pool: node.id.to_bytes(), endpoint: node.endpoint.to_string() })
            .collect();
        for node in self.nodes.iter().filter(|node| node.pool.is_some()) {
            node.control().await.set_peers(PeerTable { peers: peers.clone() }).await.unwrap();
        }
    }

    /// Opens the volume on the current leader. Returns the leader's pool number and the client.
    pub async fn open(&self, target: TargetId, take_over: bool) -> (usize, Client) {
        let find = async {
            loop {
                for (n, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.pool.is_some()) {
                    if let Ok(mut client) = Client::open(&node.endpoint, self.volume, target, take_over).await {
                        let endpoints = self.nodes.iter().map(|node| node.endpoint.clone()).collect();
                        client.reconnect = Some(Reconnect { endpoints, volume: self.volume, target });
                        return (n, client);
                    }
                }
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        };
        // A leader without a majority never responds.
        tokio::time::timeout(Duration::from_secs(60), find).await.expect("a leader that serves the volume")
    }

    /// The status of the replica on pool number `n`.
    pub async fn status(&self, n: usize) -> Option<ReplicaStatus> {
        let status = self.nodes[n].control().await.status(Empty {}).await.unwrap().into_inner();
        status.replicas.into_iter().find(|replica| replica.volume == self.volume.to_bytes())
    }

    /// Leaves a write in the log of the leader alone, and stops all three nodes. Returns the leader's earlier status.
    pub async fn stop_after_unreplicated_write(
        &mut self,
        leader: usize,
        mut client: Client,
        data: Bytes,
    ) -> ReplicaStatus {
        let [first, second] = [1, 2].map(|n| (leader + n) % 3);
        for _ in 0..10 {
            self.nodes[first].stop().await;
            // Closing the whole pool can outlast the leader's lease, and the write would then be refused.
            self.nodes[second].members.upgrade().unwrap().stop().await;
            let before = self.status(leader).await.unwrap();
            client.send(client.write_op(1, data.clone()));
            let is_appended = self.await_append(leader, before.last_index, &mut client).await;
            self.nodes[second].stop().await;
            if is_appended {
                drop(client);
                self.nodes[leader].stop().await;
                return before;
            }
            // On a busy machine, the lease can expire all the same.
            for n in [first, second] {
                self.nodes[n].start().await;
            }
            self.set_peers().await;
            self.make_leader(leader).await;
            client = self.open(TargetId::random(), true).await.1;
        }
        panic!("the leader refused every write");
    }

    /// Waits until the log on pool number `n` grows beyond `last_index`. Returns false if `client` is refused first.
    async fn await_append(&self, n: usize, last_index: u64, client: &mut Client) -> bool {
        let wait = async {
            loop {
                let has_response = tokio::time::timeout(Duration::from_millis(10), client.receive()).await.is_ok();
                let is_appended = self.status(n).await.unwrap().last_index > last_index;
                if is_appended || has_response {
                    return is_appended;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the write to be appended or refused")
    }

    /// Starts a node that has seen later batches of the `reverted` nodes, so that they find their disks reverted.
    pub async fn start_ahead_of(&mut self, n: usize, reverted: [usize; 2]) {
        self.nodes[n].start().await;
        let peers = reverted.map(|other| self.nodes[other].id);
        for peer in peers {
            self.nodes[n].pool.as_ref().unwrap().note_stamp(peer, Stamp::new(0, u64::MAX), &peers);
        }
        self.set_peers().await;
    }

    pub async fn stop(mut self) {
        for node in &mut self.nodes {
            node.stop().await;
        }
    }
}

/// The parameters for reopening the volume.
struct Reconnect {
    endpoints: Vec<Endpoint>,
    volume: VolumeId,
    target: TargetId,
}

/// A target's stream to a volume. On a busy machine the leader may change or lose its lease. A
/// client from [`Group::open`] then reopens the volume and retries; other clients return the error.
pub struct Client {
    pub epoch: u64,
    /// The volume's capacity when it was opened.
    pub blocks: u64,
    /// The saved target state when the volume was opened.
    pub saved_state: Bytes,
    next: u64,
    out: mpsc::UnboundedSender<VolumeRequest>,
    responses: Streaming<VolumeResponse>,
    reconnect: Option<Reconnect>,
}

/// Whether a request failed or has an unknown outcome, and can be retried on the current leader.
fn is_transient(refused: Option<Code>) -> bool {
    matches!(refused, None | Some(Code::NotLeader | Code::Unavailable))
}

impl Client {
    pub async fn open(
        endpoint: &Endpoint,
        volume: VolumeId,
        target: TargetId,
        take_over: bool,
    ) -> Result<Self, Option<Code>> {
        let mut client = Self::connect(endpoint).await?;
        let (volume, target) = (volume.to_bytes(), target.to_bytes());
        let open = wire::Open { volume, target, take_over, ..wire::Open::default() };
        match client.call(Op::Open(open)).await? {
            Reply::Opened(opened) => {
                (client.epoch, client.blocks, client.saved_state) = (opened.epoch, opened.blocks, opened.state);
                Ok(client)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Connects without opening a volume.
    pub async fn connect(endpoint: &Endpoint) -> Result<Self, Option<Code>> {
        let mut client = ReplicaClient::new(endpoint.connect().await.map_err(|_| None)?)
            .max_decoding_message_size(ballast_rpc::MAX_MESSAGE);
        let (out, requests) = mpsc::unbounded_channel();
        let responses = client.volume(UnboundedReceiverStream::new(requests)).await.map_err(|_| None)?.into_inner();
        Ok(Self { epoch: 0, blocks: 0, saved_state: Bytes::new(), next: 1, out, responses, reconnect: None })
    }

    /// Reopens the volume on the current leader, unless another target owns it.
    pub async fn reopen(&mut self) -> Result<(), Option<Code>> {
        let reconnect = self.reconnect.take().ok_or(None)?;
        let find = async {
            loop {
                for endpoint in &reconnect.endpoints {
                    match Self::open(endpoint, reconnect.volume, reconnect.target, false).await {
                        Err(refused) if is_transient(refused) => {}
                        other => return other,
                    }
                }
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(60), find).await.map_err(|_| None)??;
        *self = Self { reconnect: Some(reconnect), ..found };
        Ok(())
    }

    /// Sends the request that `op` builds. After a transient failure, reopens the volume and builds
    /// the request again with the new epoch.
    async fn call_with_retry(&mut self, op: impl Fn(&Self) -> Op) -> Result<Reply, Option<Code>> {
        loop {
            match self.call(op(self)).await {
                Err(refused) if is_transient(refused) && self.reconnect.is_some() => self.reopen().await?,
                other => return other,
            }
        }
    }

    pub fn send(&mut self, op: Op) -> u64 {
        let id = self.next;
        self.next += 1;
        _ = self.out.send(VolumeRequest { id, op: Some(op) });
        id
    }

    pub async fn receive(&mut self) -> Result<(u64, Result<Reply, Code>), Option<Code>> {
        let response = self.responses.message().await.map_err(|_| None)?.ok_or(None)?;
        Ok(match response.result.unwrap() {
            Reply::Failure(failure) => (response.id, Err(failure.code())),
            other => (response.id, Ok(other)),
        })
    }

    pub async fn call(&mut self, op: Op) -> Result<Reply, Option<Code>> {
        let id = self.send(op);
        let wait = tokio::time::timeout(Duration::from_secs(10), self.receive());
        let (response_id, result) = wait.await.map_err(|_| None)??;
        assert_eq!(response_id, id);
        result.map_err(Some)
    }

    pub fn write_op(&self, lba: u64, data: Bytes) -> Op {
        let crcs = data.chunks(BLOCK_SIZE).map(crc32fast::hash).collect();
        Op::Write(wire::Write { epoch: self.epoch, lba, crcs, payload: data })
    }

    pub async fn write(&mut self, lba: u64, data: Bytes) -> Result<(), Option<Code>> {
        self.call_with_retry(|client| client.write_op(lba, data.clone())).await.map(drop)
    }

    pub async fn read(&mut self, lba: u64, blocks: u32) -> Result<Bytes, Option<Code>> {
        match self.call_with_retry(|client| Op::Read(wire::Read { epoch: client.epoch, lba, blocks })).await? {
            Reply::Data(data) => {
                for (block, crc) in data.payload.chunks(BLOCK_SIZE).zip(&data.crcs) {
                    assert_eq!(crc32fast::hash(block), *crc);
                }
                Ok(data.payload)
            }
            other => panic!("{other:?}"),
        }
    }

    pub async fn extents(&mut self, lba: u64, blocks: u32) -> Result<wire::ExtentRuns, Option<Code>> {
        match self.call_with_retry(|client| Op::Extents(wire::Extents { epoch: client.epoch, lba, blocks })).await? {
            Reply::Extents(runs) => Ok(runs),
            other => panic!("{other:?}"),
        }
    }

    pub async fn save(&mut self, state: Bytes) -> Result<(), Option<Code>> {
        let save = |client: &Self| Op::SaveState(wire::SaveState { epoch: client.epoch, state: state.clone() });
        self.call_with_retry(save).await.map(drop)
    }

    pub async fn unmap(&mut self, lba: u64, blocks: u64) -> Result<(), Option<Code>> {
        self.call_with_retry(|client| Op::Unmap(wire::Unmap { epoch: client.epoch, lba, blocks })).await.map(drop)
    }
}

/// A block whose contents are derived from its address and version.
pub fn block(lba: u64, version: u64) -> Bytes {
    let mut data = vec![0u8; BLOCK_SIZE];
    for (n, chunk) in data.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let word = lba.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ version.wrapping_mul(0xff51_afd7_ed55_8ccd) ^ n as u64;
        chunk.copy_from_slice(&word.to_le_bytes());
    }
    data.into()
}
