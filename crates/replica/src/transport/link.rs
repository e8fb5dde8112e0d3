//! The client side of a connection to another pool process: one stream, shared by all groups. It is a
//! framed stream, or gRPC for an older peer.
//!
//! Each caller registers a route under a unique number, and the reader task delivers each response
//! to its route. When the connection ends, its routes are dropped and their owners see
//! [`LinkError::Lost`]; openraft then retries with backoff. A route never outlives its connection,
//! so a response can never reach a later request.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::replica::peer_request::Op;
use ballast_api::replica::peer_response;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::{PeerRequest, PeerResponse};
use ballast_api::{PoolId, ReplicaId, VolumeId};
use futures_util::stream::{BoxStream, PollNext, Stream, StreamExt, select_with_strategy};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use ballast_rpc::framed::{self, Service};
use ballast_rpc::{Endpoint, EndpointError};

/// Messages queued towards a peer before senders wait. Memory is bounded by this times the size of an append.
const QUEUE: usize = 32;

/// The same for heartbeats and votes. They overtake what waits in the other queue: payloads of some volumes must not
/// cost the others their leaders.
const URGENT: usize = 256;

/// A connection that is not up after this time is not coming up soon; openraft backs off and asks again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The metadata entry that names the sending pool, so that the receiver knows whose connection broke.
pub const SENDER: &str = "ballast-pool-bin";

/// The response header in which a pool states its [`ballast_api::protocol`] version.
pub(crate) const PROTOCOL: &str = "ballast-protocol";

/// Why a message got no response.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Nobody told this process where the peer listens.
    #[error("the address of pool {0} is not known yet")]
    Unknown(PoolId),
    /// It cannot be reached.
    #[error("cannot connect to {endpoint}: {source}")]
    Connect {
        /// The peer's address.
        endpoint: String,
        /// The connection error.
        source: EndpointError,
    },
    /// It refused the stream.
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

/// The peer ends its side when nobody holds this any more.
struct Connection {
    out: mpsc::Sender<PeerRequest>,
    urgent: mpsc::Sender<PeerRequest>,
    responses: Arc<Responses>,
}

/// Routes responses to their callers. The reader task holds only this.
struct Responses {
    routes: Mutex<Option<HashMap<u64, Route>>>,
    /// See [`Link::is_full`]; shared with it.
    full: Arc<AtomicBool>,
}

impl Connection {
    fn routes(&self) -> MutexGuard<'_, Option<HashMap<u64, Route>>> {
        self.responses.routes()
    }

    fn register(&self, stream: u64, route: Route) -> Result<(), LinkError> {
        self.routes().as_mut().ok_or(LinkError::Lost)?.insert(stream, route);
        Ok(())
    }

    fn forget(&self, stream: u64) {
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
        let mut routes = self.routes();
        let Some(routes) = routes.as_mut() else { return };
        match routes.get(&response.stream) {
            Some(Route::Many(route)) => _ = route.send(response),
            Some(Route::Once(_)) => {
                if let Some(Route::Once(route)) = routes.remove(&response.stream) {
                    _ = route.send(response);
                }
            }
            // The asker gave up; nothing waits for this any more.
            None => {}
        }
    }
}

/// The link to one peer. Connects on first use and again after each loss.
pub struct Link {
    /// Who we are, told to the peer.
    own: PoolId,
    endpoint: Endpoint,
    next_stream: AtomicU64,
    /// The last attempt to connect failed.
    down: AtomicBool,
    full: Arc<AtomicBool>,
    protocol: Mutex<Option<u32>>,
    connection: AsyncMutex<Option<Arc<Connection>>>,
    channel: AsyncMutex<Option<Channel>>,
}

impl Link {
    /// A link from pool `own` to `endpoint`, not yet connected.
    pub fn new(own: PoolId, endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            own,
            endpoint,
            next_stream: AtomicU64::new(1),
            down: AtomicBool::new(false),
            full: Arc::default(),
            protocol: Mutex::default(),
            connection: AsyncMutex::new(None),
            channel: AsyncMutex::new(None),
        })
    }

    /// The peer's address.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether the peer said last that it takes no new writes. Unknown, and false, without a connection.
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
        let mut channel = self.channel.lock().await;
        if let Some(channel) = channel.as_ref() {
            return Ok(channel.clone());
        }
        let new = self.connect().await?;
        *channel = Some(new.clone());
        Ok(new)
    }

    /// Returns when the peer accepts a connection.
    pub async fn reach(&self) -> Result<(), LinkError> {
        self.connection().await.map(drop)
    }

    /// Sends one message to member `to` of a group and waits for the response.
    pub async fn call(&self, volume: VolumeId, to: ReplicaId, op: Op) -> Result<bytes::Bytes, LinkError> {
        let connection = self.connection().await?;
        let stream = self.next_stream.fetch_add(1, Ordering::Relaxed);
        let (route, wait) = oneshot::channel();
        connection.register(stream, Route::Once(route))?;
        // Who is to lead needs the entries that were sent before.
        let way = if matches!(op, Op::TransferLeader(_)) { &connection.out } else { &connection.urgent };
        let request = PeerRequest { volume: volume.to_bytes(), to: to.0, stream, seq: 0, op: Some(op) };
        let guard = Forget { connection: &connection, stream };
        way.send(request).await.map_err(|_| LinkError::Lost)?;
        let response = wait.await.map_err(|_| LinkError::Lost)?;
        drop(guard);
        result_of(response)
    }

    /// Opens an ordered sequence of appends to member `to` of a group.
    pub async fn open_stream(
        &self,
        volume: VolumeId,
        to: ReplicaId,
    ) -> Result<(StreamSender, StreamReceiver), LinkError> {
        let connection = self.connection().await?;
        let stream = self.next_stream.fetch_add(1, Ordering::Relaxed);
        let (route, responses) = mpsc::unbounded_channel();
        connection.register(stream, Route::Many(route))?;
        let sender = StreamSender { connection: connection.clone(), volume: volume.to_bytes(), to, stream, seq: 0 };
        Ok((sender, StreamReceiver { responses, seq: 0 }))
    }

    async fn connect(&self) -> Result<Channel, LinkError> {
        let result = match tokio::time::timeout(CONNECT_TIMEOUT, self.endpoint.connect()).await {
            Ok(result) => result,
            Err(_) => Err(EndpointError::TimedOut(CONNECT_TIMEOUT)),
        };
        self.note_attempt(result)
    }

    fn note_attempt<T>(&self, result: Result<T, EndpointError>) -> Result<T, LinkError> {
        // All groups ask again and again; the log tells only of changes.
        let was_down = self.down.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Err(error) if !was_down => tracing::warn!(endpoint = %self.endpoint, %error, "peer unreachable"),
            Ok(_) if was_down => tracing::info!(endpoint = %self.endpoint, "peer reachable again"),
            _ => {}
        }
        result.map_err(|source| LinkError::Connect { endpoint: self.endpoint.to_string(), source })
    }

    /// Returns the responses and the peer's protocol version.
    async fn open(
        &self,
        requests: impl Stream<Item = PeerRequest> + Send + Unpin + 'static,
    ) -> Result<(BoxStream<'static, Result<PeerResponse, tonic::Status>>, u32), LinkError> {
        let framed = framed::Connection::open(&self.endpoint, Service::Peer(self.own), CONNECT_TIMEOUT).await;
        if let Some(result) = framed.transpose() {
            let connection = self.note_attempt(result)?;
            let version = connection.protocol();
            return Ok((connection.start(requests).boxed(), version));
        }
        let mut client = ReplicaClient::new(self.connect().await?)
            .max_decoding_message_size(ballast_rpc::MAX_MESSAGE)
            .max_encoding_message_size(ballast_rpc::MAX_MESSAGE);
        let refused = |source| LinkError::Refused { endpoint: self.endpoint.to_string(), source: Box::new(source) };
        let mut call = tonic::Request::new(requests);
        call.metadata_mut().insert_bin(SENDER, tonic::metadata::MetadataValue::from_bytes(self.own.as_bytes()));
        let response = client.peer(call).await.map_err(refused)?;
        let version = response.metadata().get(PROTOCOL).and_then(|value| value.to_str().ok()?.parse().ok());
        Ok((response.into_inner().boxed(), version.unwrap_or(0)))
    }

    async fn connection(&self) -> Result<Arc<Connection>, LinkError> {
        let mut slot = self.connection.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| connection.routes().is_some()) {
            return Ok(connection.clone());
        }
        let ((out, requests), (urgent, first)) = (mpsc::channel(QUEUE), mpsc::channel(URGENT));
        let requests =
            select_with_strategy(ReceiverStream::new(first), ReceiverStream::new(requests), |()| PollNext::Left);
        let (mut responses, version) = self.open(requests).await?;
        *self.protocol.lock().unwrap_or_else(PoisonError::into_inner) = Some(version);
        let reader = Arc::new(Responses { routes: Mutex::new(Some(HashMap::new())), full: self.full.clone() });
        let connection = Arc::new(Connection { out, urgent, responses: reader.clone() });
        let endpoint = self.endpoint.to_string();
        tokio::spawn(async move {
            let why = loop {
                match responses.next().await.transpose() {
                    Ok(Some(response)) => reader.deliver(response),
                    Ok(None) => break "closed by the peer".to_owned(),
                    Err(status) => break status.message().to_owned(),
                }
            };
            tracing::info!(%endpoint, why, "connection to peer ended");
            // Dropping the routes wakes everybody who waits.
            *reader.routes() = None;
            reader.full.store(false, Ordering::Relaxed);
        });
        *slot = Some(connection.clone());
        Ok(connection)
    }
}

struct Forget<'a> {
    connection: &'a Connection,
    stream: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.connection.forget(self.stream);
    }
}

fn result_of(response: PeerResponse) -> Result<bytes::Bytes, LinkError> {
    match response.answer {
        Some(peer_response::Answer::Result(bytes)) => Ok(bytes),
        Some(peer_response::Answer::Error(error)) => Err(LinkError::Peer(error)),
        None => Err(LinkError::Peer("empty response".to_owned())),
    }
}

/// The sending half of a sequence of appends. Dropping it tells the peer that no more will come.
pub struct StreamSender {
    connection: Arc<Connection>,
    volume: bytes::Bytes,
    to: ReplicaId,
    stream: u64,
    seq: u64,
}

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
        self.connection.out.send(request).await.map_err(|_| LinkError::Lost)
    }
}

impl Drop for StreamSender {
    fn drop(&mut self) {
        self.connection.forget(self.stream);
        let close = PeerRequest {
            volume: self.volume.clone(),
            to: self.to.0,
            stream: self.stream,
            seq: self.seq,
            op: Some(Op::CloseStream(self.stream)),
        };
        if let Err(mpsc::error::TrySendError::Full(close)) = self.connection.out.try_send(close) {
            // The peer must learn of it, or it keeps the sequence's task for as long as the connection lives.
            let out = self.connection.out.clone();
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(async move { out.send(close).await });
            }
        }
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
