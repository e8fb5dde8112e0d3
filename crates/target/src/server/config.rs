//! Settings of the server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::iscsi::keys::Offer;
use crate::iscsi::login::ChapAccount;

/// Settings of the server. [`ServerConfig::new`] has defaults for everything but the portals.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// Addresses to listen on. Port 0 selects a free port.
    pub portals: Vec<SocketAddr>,
    /// The TargetAddress reported in discovery; by default the connection's local address. Required
    /// behind a Service, where the local address is the pod's.
    pub advertised: Option<SocketAddr>,
    /// Whether targets are still being added. Logins to unknown targets then fail with a retryable
    /// status, until [`super::TargetServer::settle`].
    pub starting: bool,
    /// The initial CHAP account for discovery sessions. `None` allows unauthenticated discovery.
    pub discovery_chap: Option<Arc<ChapAccount>>,
    /// The digests and transfer limits offered at login.
    pub offer: Offer,
    /// An initiator is pinged after this much silence, and disconnected after the same time again.
    pub nop_interval: Duration,
    /// The timeout for a whole login.
    pub login_timeout: Duration,
    /// Time for initiators to log out at shutdown, and to reconnect elsewhere.
    pub logout_grace: Duration,
    /// Time for commands in flight to finish when a session is replaced or the server stops.
    pub drain_timeout: Duration,
    /// The connection limit across all targets, including logins in progress. It is capped at half
    /// of the file descriptor limit.
    pub max_connections: usize,
    /// The session limit per target.
    pub max_sessions: usize,
    /// The limit in bytes for the buffered data of all sessions. At the limit, each session runs
    /// one command at a time.
    pub max_memory: usize,
    /// Pause after a failed accept.
    pub accept_backoff: Duration,
}

impl ServerConfig {
    /// A session may be stale if its initiator is silent for this long, and then does not respond
    /// to a ping within the same time.
    pub(super) fn idle_threshold(&self) -> Duration {
        self.nop_interval / 3
    }

    /// Defaults with these portals.
    pub fn new(portals: Vec<SocketAddr>) -> Self {
        Self {
            portals,
            advertised: None,
            starting: false,
            discovery_chap: None,
            offer: Offer::default(),
            nop_interval: Duration::from_secs(15),
            login_timeout: Duration::from_secs(15),
            logout_grace: Duration::from_secs(3),
            drain_timeout: Duration::from_secs(20),
            max_connections: 1024,
            max_sessions: 64,
            max_memory: 512 << 20,
            accept_backoff: Duration::from_millis(100),
        }
    }
}
