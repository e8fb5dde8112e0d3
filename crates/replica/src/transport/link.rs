//! The client side of the connections to another pool process, which all groups share. One carries
//! appends. Heartbeats, votes and probes have their own, so that they never wait behind payload in a
//! socket buffer. Each is a framed stream, or gRPC for an older peer.
//!
//! Each caller registers a route under a unique number, and the reader task delivers each response
//! to its route. When the connection ends, its routes are dropped and their owners see
//! [`LinkError::Lost`]; openraft then retries with backoff. A route never outlives its connection,
//! so a response can never reach a later request.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::replica::peer_request::Op;
use ballast_api::replica::peer_response;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::{PeerRequest, PeerResponse};
use ballast_api::{PoolId, ReplicaId, VolumeId, protocol};
use ballast_shard::Shard;
use futures_util::future::{AbortHandle, FutureExt, abortable};
use futures_util::stream::{BoxStream, StreamExt};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use ballast_rpc::framed::{self, Service};
use ballast_rpc::{Endpoint, EndpointError, Tether};

use super::lane::{self, Lanes, Network};
use super::outgoing::Outgoing;
use super::probe::{self, PeerHealth, Probe, Prober};
use super::storage_network;

/// Messages queued for a gRPC peer before senders wait. Memory is bounded by this times the size of an
/// append.
const QUEUE: usize = 32;

/// Like [`QUEUE`], for heartbeats, votes and probes.
const URGENT: usize = 256;
/// Appends that get no response for this many probes are stalled.
const STALLED_PROBES: u32 = 3;

/// The connection timeout, after which openraft retries with backoff.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The metadata entry that names the sending pool, so that the receiver can attribute a broken
/// connection.
pub const SENDER: &str = "ballast-pool-bin";

/// The response header in which a pool states its [`ballast_api::protocol`] version.
pub(crate) const PROTOCOL: &str = "ballast-protocol";

/// Why a message got no response.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The directory has no address for the peer.
    #[error("the address of pool {0} is not known yet")]
    Unknown(PoolId),
    /// The peer is unreachable.
    #[error("cannot connect to {endpoint}: {source}")]
    Connect {
        /// The peer's address.
        endpoint: String,
        /// The connection error.
        source: EndpointError,
    },
    /// The peer refused the stream.
    #[error("{endpoint} refused the peer stream: {source}")]
    Refused {
        /// The peer's address.
        endpoint: String,
        /// The peer's status.
        source: Box<tonic::Status>,
    },
    /// The connection ended before the response arrived.
    #[error("the connection to the peer was lost")]
    Lost,
    /// The peer could not serve the message.
    #[error("peer: {0}")]
    Peer(String),
}

enum Route {
    Once(oneshot::Sender<PeerResponse>),
    Many(mpsc::UnboundedSender<PeerResponse>),
}

/// One stream to the peer. Dropping the last reference closes it on the peer too.
struct Connection {
    out: Outgoing<PeerRequest>,
    responses: Arc<Responses>,
    reader: AbortHandle,
}

/// Routes responses to their callers. The reader task holds only this.
struct Responses {
    routes: Mutex<Option<HashMap<u64, Route>>>,
    /// Shared with the link; see [`Link::is_full`].
    full: Arc<AtomicBool>,
    /// 0 after a response. An append makes it 1, and each probe then adds 1.
    stalled_for: AtomicU32,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

impl Connection {
    fn close(&self) {
        self.reader.abort();
        self.responses.full.store(false, Ordering::Relaxed);
        *self.routes() = None;
    }

    async fn call(&self, stream: u64, volume: VolumeId, to: ReplicaId, op: Op) -> Result<bytes::Bytes, LinkError> {
        let (route, wait) = oneshot::channel();
        self.register(stream, Route::Once(route))?;
        let _guard = RouteGuard { connection: self, stream };
        let request = PeerRequest { volume: volume.to_bytes(), to: to.0, stream, seq: 0, op: Some(op) };
        self.out.send(request).await.map_err(|_| LinkError::Lost)?;
        result_of(wait.await.map_err(|_| LinkError::Lost)?)
    }

    fn routes(&self) -> MutexGuard<'_, Option<HashMap<u64, Route>>> {
        self.responses.routes()
    }

    fn register(&self, stream: u64, route: Route) -> Result<(), LinkError> {
        self.routes().as_mut().ok_or(LinkError::Lost)?.insert(stream, route);
        Ok(())
    }

    fn unregister(&self, stream: u64) {
        if let Some(routes) = self.routes().as_mut() {
            routes.remove(&stream);
        }
    }
}

impl Responses {
    /// `None` once the connection has ended.
    fn routes(&self) -> MutexGuard<'_, Option<HashMap<u64, Route>>> {
        // The map is changed in single steps; a panic elsewhere cannot leave it half changed.
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deliver(&self, response: PeerResponse) {
        self.full.store(response.full, Ordering::Relaxed);
        self.stalled_for.store(0, Ordering::Relaxed);
        let mut routes = self.routes();
        let Some(routes) = routes.as_mut() else { return };
        match routes.get(&response.stream) {
            Some(Route::Many(route)) => _ = route.send(response),
            Some(Route::Once(_)) => {
                if let Some(Route::Once(route)) = routes.remove(&response.stream) {
                    _ = route.send(response);
                }
            }
            // The caller has stopped waiting.
            None => {}
        }
    }
}

type Incoming = BoxStream<'static, Result<PeerResponse, tonic::Status>>;

type Lane = lane::Lane<Connection>;

type Slot = AsyncMutex<Option<Arc<Connection>>>;

/// The connection in a slot, if it is up.
fn established(slot: &Slot) -> Option<Arc<Connection>> {
    slot.try_lock().ok()?.clone().filter(|connection| connection.routes().is_some())
}

/// The link to one peer. Connects on first use and again after each loss.
pub struct Link {
    /// This pool's id, which is sent to the peer.
    own: PoolId,
    endpoint: Endpoint,
    /// Runs the readers.
    shard: Shard,
    next_stream: AtomicU64,
    /// The last attempt to connect failed.
    down: AtomicBool,
    full: Arc<AtomicBool>,
    protocol: Mutex<Option<u32>>,
    /// The peer's id and this pool's prober, if the id is known.
    probes: Option<(PoolId, Arc<Prober>)>,
    health: Mutex<PeerHealth>,
    is_probing: AsyncMutex<()>,
    lanes: Mutex<Lanes<Connection>>,
}

impl Link {
    /// A link from pool `own` to `endpoint`, not yet connected.
    pub fn new(own: PoolId, endpoint: Endpoint) -> Arc<Self> {
        Self::to_peer(own, endpoint, None, Shard::default())
    }

    pub(super) fn to_peer(
        own: PoolId,
        endpoint: Endpoint,
        probes: Option<(PoolId, Arc<Prober>)>,
        shard: Shard,
    ) -> Arc<Self> {
        Arc::new(Self {
            own,
            lanes: Mutex::new(Lanes::new(endpoint.clone())),
            endpoint,
            shard,
            next_stream: AtomicU64::new(1),
            down: AtomicBool::new(false),
            full: Arc::default(),
            protocol: Mutex::default(),
            probes,
            health: Mutex::default(),
            is_probing: AsyncMutex::new(()),
        })
    }

    /// The peer's address on the primary network.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether the peer's last response reported that it refuses new writes; `false` without a
    /// connection.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// The peer's protocol version when it was last connected.
    pub(crate) fn protocol(&self) -> Option<u32> {
        *self.protocol.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A channel for rebuilds and repairs. It has its own connection, so that bulk data does not
    /// delay appends.
    pub async fn bulk_channel(&self) -> Result<Channel, LinkError> {
        let lane = self.lane();
        self.channel(&lane, &lane.bulk).await
    }

    /// A channel for small calls that I/O may be waiting for, which must not queue behind a rebuild.
    pub(crate) async fn call_channel(&self) -> Result<Channel, LinkError> {
        let lane = self.lane();
        self.channel(&lane, &lane.calls).await
    }

    async fn channel(&self, lane: &Lane, slot: &AsyncMutex<Option<Channel>>) -> Result<Channel, LinkError> {
        let mut channel = slot.lock().await;
        if let Some(channel) = channel.as_ref() {
            return Ok(channel.clone());
        }
        let new = match (self.storage_peer(), lane.network) {
            (Some((peer, prober)), Network::Storage) => {
                let connected = Box::pin(storage_network::connect(&lane.endpoint, &lane.tether, peer, prober)).await;
                connected.map_err(|status| {
                    lane.note_failure();
                    LinkError::Refused { endpoint: lane.endpoint.to_string(), source: Box::new(status) }
                })?
            }
            _ => self.connect(lane).await?,
        };
        *channel = Some(new.clone());
        Ok(new)
    }

    /// Returns when the peer accepts a connection.
    pub async fn reach(&self) -> Result<(), LinkError> {
        let lane = self.lane();
        self.connection(&lane, &lane.control, URGENT).await.map(drop)
    }

    fn lanes(&self) -> MutexGuard<'_, Lanes<Connection>> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lane(&self) -> Arc<Lane> {
        self.lanes().current()
    }

    /// The peer's id and this pool's prober, if this pool runs with a storage network.
    fn storage_peer(&self) -> Option<(PoolId, &Prober)> {
        let (peer, prober) = self.probes.as_ref()?;
        prober.storage.get().is_some().then_some((*peer, &**prober))
    }

    /// The peer's address on the storage network, if both pools have one in the same subnet.
    fn storage_address(&self) -> Option<SocketAddr> {
        let storage = self.storage_peer()?.1.storage.get()?;
        let address = self.health().storage_address()?;
        (storage.subnet.contains(address.ip()) && (storage.locate)().is_some()).then_some(address)
    }

    pub(super) fn is_on_storage_network(&self) -> bool {
        self.lane().network == Network::Storage
    }

    pub(super) fn has_fallen_back(&self) -> bool {
        self.storage_address().is_some() && self.lanes().has_fallen_back()
    }

    /// The address for [`Self::test_storage_network`], if a test is due.
    pub(crate) fn storage_address_to_test(&self) -> Option<SocketAddr> {
        let is_silent = self.health().is_silent();
        let is_due = self.lanes().is_test_due(is_silent, Instant::now());
        if is_due { self.storage_address() } else { None }
    }

    /// Moves the link to `address` if the peer responds there. A failure does not disturb the link.
    pub(crate) async fn test_storage_network(&self, address: SocketAddr) {
        let Some((peer, prober)) = self.storage_peer() else { return };
        let (endpoint, tether) = (Endpoint::Tcp(address.to_string()), Tether::default());
        let result = storage_network::connect(&endpoint, &tether, peer, prober).await;
        tether.cut();
        let mut lanes = self.lanes();
        match result {
            Ok(_) => lanes.move_to_storage(address, Instant::now()),
            Err(_) if lanes.has_fallen_back() => {}
            Err(status) => {
                tracing::warn!(%address, error = status.message(), "peer unreachable on the storage network");
                lanes.note_failed_test();
            }
        }
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, PeerHealth> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends one probe, unless one is in flight, and records the result in [`Link::health`].
    pub(crate) async fn probe(&self) {
        let Ok(_one_at_a_time) = self.is_probing.try_lock() else { return };
        let mut lane = self.lane();
        let mut probed = self.probe_on(&lane).await;
        // The end of a lane says nothing about the peer.
        if lane.tether.is_cut() {
            lane = self.lane();
            probed = self.probe_on(&lane).await;
        }
        if probed.is_err() {
            self.health().failed();
        }
        // Small messages get through, and appends do not: typically a wrong MTU.
        let count = |probes: u32| (probes > 0).then(|| probes.saturating_add(1));
        let waiting = established(&lane.appends).and_then(|appends| {
            appends.responses.stalled_for.try_update(Ordering::Relaxed, Ordering::Relaxed, count).ok()
        });
        let mut health = self.health();
        let has_fast_disks = health.report().is_some_and(|report| report.latency().write < Some(probe::TIMEOUT / 10));
        health.observe_link(has_fast_disks && waiting.is_some_and(|probes| probes > STALLED_PROBES));
    }

    async fn probe_on(&self, lane: &Lane) -> Result<(), LinkError> {
        let connection = self.connection(lane, &lane.control, URGENT).await?;
        self.exchange(lane, &connection).await.map(drop).inspect_err(|_| lane.note_failure())
    }

    /// The [opening](ballast_pool::Stamp) of the pool that currently responds on the existing
    /// connection.
    pub(crate) async fn current_opening(&self) -> Option<u64> {
        let lane = self.lane();
        let connection = established(&lane.control)?;
        let response = timeout(CONNECT_TIMEOUT, self.exchange(&lane, &connection)).await.ok()?.ok()??;
        Some(response.stamp().opening)
    }

    async fn send_probe(&self, connection: &Connection, peer: PoolId, request: Vec<u8>) -> Result<Probe, LinkError> {
        let stream = self.next_stream.fetch_add(1, Ordering::Relaxed);
        let call = connection.call(stream, probe::ADDRESS, ReplicaId(0), Op::IdleCheck(request.into()));
        let response = timeout(probe::TIMEOUT, call).await.map_err(|_| LinkError::Lost)??;
        match Probe::decode(&response) {
            Some(response) if response.pool() == peer => Ok(response),
            Some(_) => Err(LinkError::Peer(probe::WRONG_POOL.to_owned())),
            None => Err(LinkError::Peer("malformed probe".to_owned())),
        }
    }

    /// Exchanges one probe; `None` if this pool or the peer does not support probes. An error
    /// closes the connection.
    async fn exchange(&self, lane: &Lane, connection: &Connection) -> Result<Option<Probe>, LinkError> {
        let Some((peer, prober)) = self.probes.as_ref().filter(|_| self.protocol() >= Some(protocol::INTEGRITY)) else {
            return Ok(None);
        };
        let Some(request) = prober.compose(*peer) else { return Ok(None) };
        let request = if lane.network == Network::Storage { request.encode_padded() } else { request.encode() };
        let (sent, sent_millis) = (Instant::now(), prober.clock().steady());
        let exchange = async {
            let response = self.send_probe(connection, *peer, request).await?;
            let refused = |reason: &str| LinkError::Peer(reason.to_owned());
            self.health().responded(response, sent);
            prober.note_response(&response);
            if let Some(theirs) = response.clock {
                prober.clock().observe(*peer, theirs, sent_millis);
            }
            if response.is_duplicate {
                return Err(refused("another running pool has this pool's id"));
            }
            prober.check(&response).await.map_err(|error| refused(&error.to_string()))?;
            Ok(Some(response))
        };
        exchange.await.inspect_err(|_| connection.close())
    }

    /// Sends one message to member `to` of a group and waits for the response.
    pub async fn call(&self, volume: VolumeId, to: ReplicaId, op: Op) -> Result<bytes::Bytes, LinkError> {
        let lane = self.lane();
        let connection = self.connection(&lane, &lane.control, URGENT).await?;
        connection.call(self.next_stream.fetch_add(1, Ordering::Relaxed), volume, to, op).await
    }

    /// Opens an ordered sequence of appends to member `to` of a group.
    pub async fn open_stream(
        &self,
        volume: VolumeId,
        to: ReplicaId,
    ) -> Result<(StreamSender, StreamReceiver), LinkError> {
        let lane = self.lane();
        let connection = self.connection(&lane, &lane.appends, QUEUE).await?;
        let stream = self.next_stream.fetch_add(1, Ordering::Relaxed);
        let (route, responses) = mpsc::unbounded_channel();
        connection.register(stream, Route::Many(route))?;
        let sender = StreamSender { connection: connection.clone(), volume: volume.to_bytes(), to, stream, seq: 0 };
        Ok((sender, StreamReceiver { responses, seq: 0 }))
    }

    async fn connect(&self, lane: &Lane) -> Result<Channel, LinkError> {
        let connect = async {
            match self.storage_peer() {
                Some(_) => lane.endpoint.connect_tethered(&lane.tether).await,
                None => lane.endpoint.connect().await,
            }
        };
        let result = match tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
            Ok(result) => result,
            Err(_) => Err(EndpointError::TimedOut(CONNECT_TIMEOUT)),
        };
        self.note_attempt(lane, result)
    }

    fn note_attempt<T>(&self, lane: &Lane, result: Result<T, EndpointError>) -> Result<T, LinkError> {
        // Every group retries repeatedly, so only changes are logged.
        let was_down = self.down.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Err(error) if !was_down => tracing::warn!(endpoint = %lane.endpoint, %error, "peer unreachable"),
            Ok(_) if was_down => tracing::info!(endpoint = %lane.endpoint, "peer reachable again"),
            _ => {}
        }
        result.map_err(|source| LinkError::Connect { endpoint: lane.endpoint.to_string(), source })
    }

    /// Returns both halves of a new stream, and the peer's protocol version.
    async fn open(&self, lane: &Lane, queue: usize) -> Result<(Outgoing<PeerRequest>, Incoming, u32), LinkError> {
        let framed = framed::Connection::open(&lane.endpoint, Service::Peer(self.own), CONNECT_TIMEOUT).await;
        if let Some(result) = framed.transpose() {
            let connection = self.note_attempt(lane, result)?;
            let version = connection.protocol();
            let (sender, responses) = connection.split();
            return Ok((Outgoing::Framed(sender), responses.boxed(), version));
        }
        let mut client = ReplicaClient::new(self.connect(lane).await?)
            .max_decoding_message_size(ballast_rpc::MAX_MESSAGE)
            .max_encoding_message_size(ballast_rpc::MAX_MESSAGE);
        let refused = |source| LinkError::Refused { endpoint: lane.endpoint.to_string(), source: Box::new(source) };
        let (sender, requests) = mpsc::channel(queue);
        let mut call =
            tonic::Request::new(tokio_stream::StreamExt::map_while(ReceiverStream::new(requests), Result::ok));
        call.metadata_mut().insert_bin(SENDER, tonic::metadata::MetadataValue::from_bytes(self.own.as_bytes()));
        let response = client.peer(call).await.map_err(refused)?;
        let version = response.metadata().get(PROTOCOL).and_then(|value| value.to_str().ok()?.parse().ok());
        Ok((Outgoing::Grpc(sender), response.into_inner().boxed(), version.unwrap_or(0)))
    }

    async fn connection(&self, lane: &Lane, slot: &Slot, queue: usize) -> Result<Arc<Connection>, LinkError> {
        let mut slot = slot.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| connection.routes().is_some()) {
            return Ok(connection.clone());
        }
        let opened = lane.tether.guard(Box::pin(self.establish(lane, queue))).await;
        let connection = opened.ok_or(LinkError::Lost)?.inspect_err(|_| lane.note_failure())?;
        *slot = Some(connection.clone());
        Ok(connection)
    }

    async fn establish(&self, lane: &Lane, queue: usize) -> Result<Arc<Connection>, LinkError> {
        let (out, mut responses, version) = self.open(lane, queue).await?;
        let routes = Mutex::new(Some(HashMap::new()));
        let shared = Arc::new(Responses { routes, full: self.full.clone(), stalled_for: AtomicU32::new(0) });
        let (reader, endpoint, tether) = (shared.clone(), lane.endpoint.to_string(), lane.tether.clone());
        let (task, abort) = abortable(async move {
            let deliver = async {
                loop {
                    match responses.next().await.transpose() {
                        Ok(Some(response)) => reader.deliver(response),
                        Ok(None) => break "closed by the peer".to_owned(),
                        Err(status) => break status.message().to_owned(),
                    }
                }
            };
            let why = tether.guard(deliver).await.unwrap_or_else(|| "the link changed networks".to_owned());
            tracing::info!(%endpoint, why, "connection to peer ended");
            // Dropping the routes wakes all waiting callers.
            *reader.routes() = None;
            reader.full.store(false, Ordering::Relaxed);
        });
        self.shard.spawn(task.map(drop));
        let connection = Arc::new(Connection { out, responses: shared, reader: abort });
        // An address can pass to another pool, which must not be shown this peer's stamp.
        if let Some((peer, prober)) = &self.probes
            && (lane.network == Network::Storage || version >= protocol::INTEGRITY)
            && let Some(question) = prober.compose_for_stranger(*peer)
        {
            self.send_probe(&connection, *peer, question.encode()).await?;
        }
        *self.protocol.lock().unwrap_or_else(PoisonError::into_inner) = Some(version);
        self.exchange(lane, &connection).await?;
        Ok(connection)
    }
}

struct RouteGuard<'a> {
    connection: &'a Connection,
    stream: u64,
}

impl Drop for RouteGuard<'_> {
    fn drop(&mut self) {
        self.connection.unregister(self.stream);
    }
}

fn result_of(response: PeerResponse) -> Result<bytes::Bytes, LinkError> {
    match response.answer {
        Some(peer_response::Answer::Result(bytes)) => Ok(bytes),
        Some(peer_response::Answer::Error(error)) => Err(LinkError::Peer(error)),
        None => Err(LinkError::Peer("empty response".to_owned())),
    }
}

/// The sending half of a sequence of appends. Dropping it closes the sequence on the peer.
pub struct StreamSender {
    connection: Arc<Connection>,
    volume: bytes::Bytes,
    to: ReplicaId,
    stream: u64,
    seq: u64,
}

// Version 0.1.0 had these traits automatically, so callers may rely on them.
impl std::panic::UnwindSafe for StreamSender {}
impl std::panic::RefUnwindSafe for StreamSender {}

impl StreamSender {
    /// Sends the next append.
    pub async fn send(&mut self, append: ballast_api::replica::Append) -> Result<(), LinkError> {
        let request = PeerRequest {
            volume: self.volume.clone(),
            to: self.to.0,
            stream: self.stream,
            seq: self.seq,
            op: Some(Op::Append(append)),
        };
        self.seq += 1;
        self.connection.responses.stalled_for.fetch_max(1, Ordering::Relaxed);
        self.connection.out.send(request).await.map_err(|_| LinkError::Lost)
    }
}

impl Drop for StreamSender {
    fn drop(&mut self) {
        self.connection.unregister(self.stream);
        let close = PeerRequest {
            volume: self.volume.clone(),
            to: self.to.0,
            stream: self.stream,
            seq: self.seq,
            op: Some(Op::CloseStream(self.stream)),
        };
        // Without this message, the peer keeps the sequence's task until the connection ends.
        self.connection.out.send_detached(close);
    }
}

/// The responses to a sequence of appends, in order.
pub struct StreamReceiver {
    responses: mpsc::UnboundedReceiver<PeerResponse>,
    seq: u64,
}

impl StreamReceiver {
    /// The response to the oldest unacknowledged append.
    pub async fn next(&mut self) -> Result<bytes::Bytes, LinkError> {
        let response = self.responses.recv().await.ok_or(LinkError::Lost)?;
        if response.seq != self.seq {
            return Err(LinkError::Peer(format!("received response {}, expected {}", response.seq, self.seq)));
        }
        self.seq += 1;
        result_of(response)
    }
}
