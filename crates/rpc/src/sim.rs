//! Lets a simulator replace TCP on its thread. Only tests enable this module.

use std::io;

use tokio::io::DuplexStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Error;
use tonic::transport::server::Router;

use crate::framed::{Handler, route};
pub use crate::sim_network::{Network, blocks_for_ever, install, plant_blocked_send};
use crate::tls::Caller;

/// Serves simulated connections.
pub async fn serve(router: Router, incoming: UnboundedReceiver<DuplexStream>) -> Result<(), Error> {
    router.serve_with_incoming(UnboundedReceiverStream::new(incoming).map(io::Result::Ok)).await
}

/// Like [`serve`], and passes framed streams to `framed`.
pub async fn serve_with(
    router: Router,
    framed: Handler,
    incoming: UnboundedReceiver<DuplexStream>,
) -> Result<(), Error> {
    let incoming = UnboundedReceiverStream::new(incoming).map(io::Result::Ok);
    router.serve_with_incoming(route(incoming, |_| Caller::LOCAL, framed)).await
}
