//! Connections to a volume's replicas.

use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::replica::detour_client::DetourClient;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::replica::{TakeLeadRequest, VolumeRequest, VolumeResponse};
use ballast_rpc::Endpoint;
use ballast_rpc::framed::{Connection, Sender, Service};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// Longer than any reachable machine takes to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The sending half of a stream. The pending operations bound its queue.
pub(crate) enum Requests {
    Framed(Sender<VolumeRequest>),
    Grpc(mpsc::UnboundedSender<VolumeRequest>),
}

impl Requests {
    /// A closed stream is detected on the receiving side.
    pub(crate) fn send(&self, request: VolumeRequest) {
        match self {
            Self::Framed(sender) => _ = sender.push(request),
            Self::Grpc(sender) => _ = sender.send(request),
        }
    }
}

pub(crate) type Responses = BoxStream<'static, Result<VolumeResponse, tonic::Status>>;

pub(crate) type Connected = Result<(Requests, Responses), String>;

pub(crate) async fn connect(endpoint: Option<Endpoint>, pool: PoolId, pause: Duration) -> Connected {
    tokio::time::sleep(pause).await;
    let endpoint = endpoint.ok_or_else(|| format!("the address of pool {pool} is not known"))?;
    let failed = |error| format!("{endpoint}: {error}");
    if let Some(connection) = Connection::open(&endpoint, Service::Volume, DIAL_TIMEOUT).await.map_err(failed)? {
        let (sender, responses) = connection.split();
        return Ok((Requests::Framed(sender), responses.boxed()));
    }
    let mut client = ReplicaClient::new(endpoint.connect().await.map_err(failed)?)
        .max_decoding_message_size(ballast_rpc::MAX_MESSAGE)
        .max_encoding_message_size(ballast_rpc::MAX_MESSAGE);
    let (sender, requests) = mpsc::unbounded_channel();
    let requests = UnboundedReceiverStream::new(requests);
    let response = client.volume(requests).await.map_err(|status| format!("{endpoint}: {}", status.message()))?;
    Ok((Requests::Grpc(sender), response.into_inner().boxed()))
}

pub(crate) async fn request_leadership(endpoint: Option<Endpoint>, request: TakeLeadRequest) -> Result<(), String> {
    let endpoint = endpoint.ok_or("its address is not known")?;
    let channel = endpoint.connect().await.map_err(|error| error.to_string())?;
    DetourClient::new(channel).take_lead(request).await.map(drop).map_err(|status| status.message().to_owned())
}
