//! Opens gRPC channels on the storage network.
//!
//! All pools share one certificate, and a reboot can give a node another's address. An audit or a rebuild must
//! not reach the wrong pool, so a channel first asks who responds, and never reconnects.

use ballast_api::PoolId;
use ballast_api::replica::PeerRequest;
use ballast_api::replica::peer_request::Op;
use ballast_api::replica::peer_response::Answer;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_rpc::{Endpoint, Tether};
use tonic::Status;
use tonic::transport::Channel;

use super::probe::{self, Probe, Prober};

/// Returns a channel on which `peer` has responded to a large probe.
pub(super) async fn connect(
    endpoint: &Endpoint,
    tether: &Tether,
    peer: PoolId,
    prober: &Prober,
) -> Result<Channel, Status> {
    let question = prober.compose_for_stranger(peer).ok_or_else(|| Status::unavailable("this pool is closed"))?;
    let op = Some(Op::IdleCheck(question.encode_padded().into()));
    let request = PeerRequest { volume: probe::ADDRESS.to_bytes(), op, ..PeerRequest::default() };
    let identify = async {
        let channel = endpoint.connect_once(tether).await.map_err(|error| Status::unavailable(error.to_string()))?;
        // The stream names no sender, so its end starts no election.
        let mut responses = ReplicaClient::new(channel.clone()).peer(tokio_stream::once(request)).await?.into_inner();
        let response = match responses.message().await?.and_then(|response| response.answer) {
            Some(Answer::Result(bytes)) => Probe::decode(&bytes),
            _ => None,
        };
        match response {
            Some(response) if response.pool() != peer => Err(Status::not_found(probe::WRONG_POOL)),
            Some(response) if !response.is_duplicate => Ok(channel),
            _ => Err(Status::unavailable("the probe was refused")),
        }
    };
    tokio::time::timeout(probe::TIMEOUT, identify).await.map_err(|_| Status::deadline_exceeded("no response"))?
}
