//! Lets a simulator replace TCP on its thread. Only tests enable this module.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::server::Router;
use tonic::transport::{Channel, Endpoint, Error, Uri};

use crate::framed::{Handler, route};
use crate::tls::Caller;

/// A simulated network.
pub trait Network {
    /// Opens a connection to a host.
    fn connect(&self, host: &str) -> io::Result<DuplexStream>;
}

thread_local! {
    static NETWORK: RefCell<Option<Rc<dyn Network>>> = const { RefCell::new(None) };
    static BLOCKS_FOR_EVER: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Plants a bug on this thread, which the simulator must catch: a blocked send has no deadline.
pub fn plant_blocked_send() {
    BLOCKS_FOR_EVER.set(true);
}

/// Whether [`plant_blocked_send`] was called.
pub fn blocks_for_ever() -> bool {
    BLOCKS_FOR_EVER.get()
}

/// Routes the connections that this thread opens through `network`.
pub fn install(network: Rc<dyn Network>) {
    NETWORK.set(Some(network));
}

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

pub(crate) fn is_installed() -> bool {
    NETWORK.with_borrow(Option::is_some)
}

pub(crate) fn dial(host: &str) -> io::Result<DuplexStream> {
    NETWORK.with_borrow(Clone::clone).ok_or(io::ErrorKind::NetworkDown)?.connect(host)
}

pub(crate) async fn connect(endpoint: Endpoint) -> Result<Channel, Error> {
    let connector = |uri: Uri| std::future::ready(dial(uri.host().unwrap_or_default()).map(TokioIo::new));
    endpoint.connect_with_connector(tower::service_fn(connector)).await
}
