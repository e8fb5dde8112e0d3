//! The simulated network of this thread, which replaces TCP for outgoing connections.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tonic::transport::{Channel, Endpoint, Error, Uri};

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
