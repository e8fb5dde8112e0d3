//! The read-only web dashboard.
//!
//! Each module imports only from the rows below its own.
//!
//! ```text
//! local             the collector for `ballast up`
//! routes            the embedded files and `/api`
//! feed              one poll of the cluster, shared by all pages
//! history           I/O rates for the charts
//! sampling          the volumes whose counters are read
//! timelines         the seconds of a rewind window, on request
//! guard, listener   checks on requests, and the connection limit
//! ```
//!
//! The page in `assets/` is plain JavaScript modules, with no build step.

mod feed;
mod guard;
mod history;
mod listener;
mod local;
mod routes;
mod sampling;
mod timelines;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::rewind::{Timeline, Window};
use ballast_local::datadir::DataDir;
use ballast_overview::command::Flags;
use ballast_overview::users::Users;
use ballast_overview::{IoSample, Overview};

use crate::feed::{Feed, Lookup, Lookups};
use crate::listener::LimitedListener;
pub use crate::sampling::Sampling;
use crate::timelines::Timelines;

/// The default listen address.
pub const DEFAULT_ADDRESS: &str = "127.0.0.1:8260";

/// The dashboard cannot be served.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve the dashboard on {address}: {cause}")]
pub struct DashboardError {
    address: SocketAddr,
    cause: io::Error,
}

/// A dashboard whose port is open.
#[derive(Debug)]
pub struct Dashboard {
    listener: TcpListener,
    address: SocketAddr,
    lookups: Lookups,
}

impl Dashboard {
    /// Opens the port, and logs a warning if other machines can reach it. Port 0 picks a free one.
    pub fn bind(address: SocketAddr) -> Result<Self, DashboardError> {
        let failed = |cause| DashboardError { address, cause };
        let listener = TcpListener::bind(address).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        if !address.ip().to_canonical().is_loopback() {
            tracing::warn!(%address, "the dashboard has no authentication; anyone who reaches this address can read it");
        }
        Ok(Self { listener, address, lookups: Lookups::default() })
    }

    /// Shows the rewind window that `lookup` returns for a volume's name. It must not block.
    #[must_use]
    pub fn with_rewind_windows(self, lookup: impl Fn(&str) -> Option<Window> + Send + Sync + 'static) -> Self {
        Self { lookups: Lookups { windows: Some(Lookup::new(lookup)), ..self.lookups }, ..self }
    }

    /// Calls `fetch` with a volume's name when a user zooms in on its rewind window. Calls do not overlap.
    #[must_use]
    pub fn with_rewind_timelines<F>(self, fetch: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Timeline, String>> + Send + 'static,
    {
        let timelines = Some(Timelines::new(Box::new(move |volume| Box::pin(fetch(volume)))));
        Self { lookups: Lookups { timelines, ..self.lookups }, ..self }
    }

    /// Adds `flags` to the rewind commands that a page suggests.
    #[must_use]
    pub fn with_flags(self, flags: Flags) -> Self {
        Self { lookups: Lookups { flags, ..self.lookups }, ..self }
    }

    /// Shows the state of an NFS server that `lookup` returns for a volume's name. It must not block.
    #[must_use]
    pub fn with_nfs_servers(self, lookup: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { lookups: Lookups { nfs_servers: Some(Lookup::new(lookup)), ..self.lookups }, ..self }
    }

    /// Shows the pods that `current` returns after each overview, or `None` if they are unknown. It must not block.
    #[must_use]
    pub fn with_users(self, current: impl Fn() -> Option<Users> + Send + Sync + 'static) -> Self {
        Self { lookups: Lookups { users: Some(AssertUnwindSafe(Box::new(current))), ..self.lookups }, ..self }
    }

    /// A bounded selection of volumes for the `io` argument of [`Self::serve`].
    pub fn sampling(&self) -> Sampling {
        self.lookups.sampling.clone()
    }

    /// The address to open in a browser on this machine.
    pub fn url(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        format!("http://{address}/")
    }

    /// Serves a cluster until the future is dropped.
    ///
    /// While a page is open, `overview` and `io` are each called at most once per `interval`. Otherwise
    /// `overview` is called rarely and `io` never. An overview with an essential gap and neither pools
    /// nor volumes means that the cluster is unreachable.
    pub async fn serve(
        self,
        interval: Duration,
        overview: impl AsyncFnMut() -> Overview,
        io: impl AsyncFnMut() -> IoSample,
    ) -> Result<(), DashboardError> {
        let address = self.address;
        let failed = |cause| DashboardError { address, cause };
        let listener = LimitedListener::new(tokio::net::TcpListener::from_std(self.listener).map_err(failed)?);
        let feed = Arc::new(Feed::new(self.lookups));
        let server = axum::serve(listener, routes::router(Arc::clone(&feed)));
        tokio::select! {
            served = server.into_future() => served.map_err(failed),
            never = feed.poll_overview(interval, overview) => match never {},
            never = feed.poll_io(interval, io) => match never {},
        }
    }

    /// Serves the `ballast up` that runs in `dir`, also across its restarts, until the future is dropped.
    pub async fn serve_local(self, dir: DataDir) -> Result<(), DashboardError> {
        let mut collector = local::Collector::new(dir.clone());
        let source = dir.clone();
        self.with_rewind_windows(collector.rewind_windows())
            .with_rewind_timelines(move |volume| local::timeline(source.clone(), volume))
            .with_flags(Flags::local(&dir.root().to_string_lossy()))
            .serve(Duration::from_secs(1), async || collector.overview().await, async || local::io(&dir).await)
            .await
    }
}
