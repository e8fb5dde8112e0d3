//! The accept loop that every listener uses.
//!
//! A connection starts in its handshake, which has a deadline. The server then marks it as anonymous
//! or trusted. At the connection limit, a new connection takes the place of an old one that is not
//! trusted, so idle sockets cannot lock a real client out. `docs/operate/security.md` lists the limits.

mod connection;
mod descriptors;
mod opening;
mod slot;
mod table;
#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::{Instant, sleep_until, timeout};

pub use self::connection::Connection;
pub use self::descriptors::raise_descriptor_limit;
use self::slot::Shared;
pub use self::slot::{Expired, Slot};
use self::table::{Admission, GRACE, Table};

/// Each listener logs at most one warning in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The bounds of one listener.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// The listener's name in logs.
    pub name: &'static str,
    /// The maximum number of open connections.
    pub connections: usize,
    /// The time in which a connection must complete its handshake.
    pub handshake: Duration,
    /// The pause after `accept` has failed.
    pub backoff: Duration,
}

impl Limits {
    /// For the one listener that carries a process's I/O. It may use half of the file descriptors.
    pub fn data(name: &'static str, connections: usize, handshake: Duration) -> Self {
        Self::new(name, connections.min(descriptors::share(2)), handshake)
    }

    /// For any other listener. It may use a sixteenth of the file descriptors, which leaves more than a
    /// quarter of them for disks and outgoing connections.
    pub fn auxiliary(name: &'static str, connections: usize, handshake: Duration) -> Self {
        Self::new(name, connections.min(descriptors::share(16)), handshake)
    }

    fn new(name: &'static str, connections: usize, handshake: Duration) -> Self {
        Self { name, connections, handshake, backoff: Duration::from_millis(100) }
    }
}

/// A listening socket.
pub trait Listen {
    /// An accepted socket, with its peer's address if it has one.
    type Socket;

    /// Accepts the next connection.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Socket>>;
}

impl Listen for TcpListener {
    type Socket = (TcpStream, SocketAddr);

    /// With Nagle's algorithm on, a small response would wait for the peer's delayed ACK.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Socket>> {
        Self::poll_accept(self, cx).map_ok(|(socket, peer)| {
            _ = socket.set_nodelay(true);
            (socket, peer)
        })
    }
}

impl Listen for UnixListener {
    type Socket = UnixStream;

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<UnixStream>> {
        Self::poll_accept(self, cx).map_ok(|(socket, _)| socket)
    }
}

/// Several sockets with one set of limits. They take turns, so a busy one does not starve the others.
impl<L: Listen> Listen for Vec<L> {
    type Socket = L::Socket;

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<L::Socket>> {
        for _ in 0..self.len() {
            self.rotate_left(1);
            if let ready @ Poll::Ready(_) = self[0].poll_accept(cx) {
                return ready;
            }
        }
        Poll::Pending
    }
}

/// A listener with [`Limits`].
pub struct Acceptor<L: Listen> {
    listener: L,
    limits: Limits,
    shared: Arc<Shared>,
    /// Accepted, and waiting for another connection to close.
    waiting: Option<L::Socket>,
    paused_until: Option<Instant>,
    logged: Option<Instant>,
    suppressed: u64,
}

impl<L: Listen> Acceptor<L> {
    /// Accepts nothing until [`Self::accept`] is called.
    pub fn new(listener: L, limits: Limits) -> Self {
        let shared = Arc::new(Shared::new(Table::new(limits.connections)));
        Self { listener, limits, shared, waiting: None, paused_until: None, logged: None, suppressed: 0 }
    }

    /// The listening socket.
    pub fn listener(&self) -> &L {
        &self.listener
    }

    /// The next connection. Keep the slot as long as the socket, and close the socket when the slot
    /// expires; a [`Connection`] does both. It is safe to cancel.
    pub async fn accept(&mut self) -> (L::Socket, Slot) {
        loop {
            if let Some(end) = self.paused_until {
                sleep_until(end).await;
                self.paused_until = None;
            }
            let socket = match self.waiting.take() {
                Some(socket) => socket,
                None => match std::future::poll_fn(|cx| self.listener.poll_accept(cx)).await {
                    Ok(socket) => socket,
                    Err(error) => {
                        self.back_off(&error);
                        continue;
                    }
                },
            };
            match Slot::admit(&self.shared, self.limits.handshake) {
                Ok(slot) => return (socket, slot),
                Err(Admission::Refused) => {
                    self.warn(&"refusing connections: the limit is reached");
                    // Refusals are ready at once, and must not keep other tasks from running.
                    tokio::task::yield_now().await;
                }
                Err(Admission::Wait) => {
                    self.waiting = Some(socket);
                    self.warn(&"closing idle connections: the limit is reached");
                    _ = timeout(GRACE / 4, self.shared.released.notified()).await;
                }
            }
        }
    }

    fn back_off(&mut self, error: &io::Error) {
        // The client gave up while it was in the backlog.
        if !matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) {
            self.warn(&format_args!("cannot accept a connection: {error}"));
            // The usual cause is a lack of file descriptors.
            self.shared.evict();
            self.paused_until = Some(Instant::now() + self.limits.backoff);
        }
    }

    fn warn(&mut self, problem: &dyn std::fmt::Display) {
        if self.logged.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            self.suppressed += 1;
            return;
        }
        self.logged = Some(Instant::now());
        let (Limits { name, connections, .. }, suppressed) = (self.limits, std::mem::take(&mut self.suppressed));
        tracing::warn!(listener = name, limit = connections, suppressed, "{problem}");
    }

    /// The connections as a stream, which never ends.
    pub fn into_stream(self) -> impl futures_util::Stream<Item = (L::Socket, Slot)> {
        futures_util::stream::unfold(self, async |mut acceptor| Some((acceptor.accept().await, acceptor)))
    }
}
