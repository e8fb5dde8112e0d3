//! Server addresses: TCP, or a Unix socket when all processes run on one machine.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::transport::Channel;

use crate::socket::Socket;
use crate::tether::Tether;
use crate::tls::{self, Role};

/// Flow-control windows. The defaults of HTTP/2 (64 KiB) would stop a stream after half of one 128 KiB write.
pub(crate) const STREAM_WINDOW: u32 = 8 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 32 << 20;
/// With HTTP/2's default of 16 KiB, each frame of a large response costs both sides a system call.
const MAX_RESPONSE_FRAME: u32 = 256 << 10;

/// Long enough for any reachable host to respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest path that fits into a `sockaddr_un` with its final zero byte.
const MAX_SOCKET_PATH: usize = 107;

/// The address of a gRPC server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Endpoint {
    /// `unix:/path/to/socket`
    Unix(PathBuf),
    /// `host:port`, with an IPv6 address in brackets. `[::]` listens on all addresses.
    Tcp(String),
}

/// An error parsing, connecting to or listening on an address.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The address is malformed.
    #[error("`{0}` is not a valid address: use `unix:/path`, `host:port` or `[ipv6]:port`")]
    Form(String),
    /// The socket path exceeds the operating system's limit.
    #[error("the socket path {path} has {len} bytes, but the limit is {MAX_SOCKET_PATH}: use a shorter directory")]
    TooLong {
        /// The path.
        path: String,
        /// Its length in bytes.
        len: usize,
    },
    /// The connection failed.
    #[error("{0}")]
    Transport(#[from] tonic::transport::Error),
    /// The server did not respond in time.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// The address cannot be bound.
    #[error("cannot listen on {endpoint}: {source}")]
    Listen {
        /// The address.
        endpoint: String,
        /// The I/O error.
        source: std::io::Error,
    },
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(path) = text.strip_prefix("unix:") {
            let path = path.strip_prefix("//").unwrap_or(path);
            if path.len() > MAX_SOCKET_PATH {
                return Err(EndpointError::TooLong { path: path.to_owned(), len: path.len() });
            }
            if path.is_empty() {
                return Err(EndpointError::Form(text.to_owned()));
            }
            return Ok(Self::Unix(path.into()));
        }
        let address = text.strip_prefix("http://").unwrap_or(text);
        match address.rsplit_once(':') {
            Some((host, port)) if is_host(host) && port.parse::<u16>().is_ok() => Ok(Self::Tcp(address.to_owned())),
            _ => Err(EndpointError::Form(text.to_owned())),
        }
    }
}

/// A name, an IPv4 address, or an IPv6 address in brackets (RFC 3986, section 3.2.2).
fn is_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains([':', '[', ']', '/', '@']),
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Tcp(address) => f.write_str(address),
        }
    }
}

impl Endpoint {
    /// Opens a connection to a pool.
    pub async fn connect(&self) -> Result<Channel, EndpointError> {
        Ok(self.connect_to(Role::Pool).await?)
    }

    /// Opens a byte stream to a pool.
    pub(crate) async fn dial(&self) -> std::io::Result<Box<dyn Socket>> {
        Ok(match self {
            #[cfg(feature = "sim")]
            Self::Tcp(address) if crate::sim_network::is_installed() => {
                Box::new(crate::sim_network::dial(address.rsplit_once(':').map_or(address, |(host, _)| host))?)
            }
            Self::Tcp(address) => Box::new(tls::dial(address, Role::Pool).await?),
            Self::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
        })
    }

    /// Opens a connection. With TLS, the server must prove that it has this role.
    pub async fn connect_to(&self, server: Role) -> Result<Channel, tonic::transport::Error> {
        let endpoint = self.settings()?;
        #[cfg(feature = "sim")]
        if crate::sim_network::is_installed() {
            return crate::sim_network::connect(endpoint).await;
        }
        let Self::Tcp(address) = self.clone() else { return endpoint.connect().await };
        let dial = move |_| {
            let address = address.clone();
            async move { tls::dial(&address, server).await.map(TokioIo::new) }
        };
        endpoint.connect_with_connector(tower::service_fn(dial)).await
    }

    /// Like [`Self::connect`]. The channel and its calls in flight fail once `tether` is cut.
    pub async fn connect_tethered(&self, tether: &Tether) -> Result<Channel, EndpointError> {
        self.tethered_channel(tether.clone(), true).await
    }

    /// Like [`Self::connect_tethered`], but the channel cuts `tether` instead of reconnecting. All its calls
    /// therefore reach the same process, even if the address moves to another.
    pub async fn connect_once(&self, tether: &Tether) -> Result<Channel, EndpointError> {
        self.tethered_channel(tether.clone(), false).await
    }

    fn tethered_channel(&self, tether: Tether, reconnects: bool) -> BoxFuture<'static, Result<Channel, EndpointError>> {
        let (address, settings) = (self.clone(), self.settings());
        let mut has_dialed = false;
        let dial = move |_: tonic::transport::Uri| {
            if std::mem::replace(&mut has_dialed, true) && !reconnects {
                tether.cut();
            }
            let (address, tether) = (address.clone(), tether.clone());
            async move {
                let socket = tether.guard(address.dial()).await.ok_or(std::io::ErrorKind::ConnectionAborted)??;
                std::io::Result::Ok(TokioIo::new(tether.attach(socket)))
            }
        };
        Box::pin(async move { Ok(settings?.connect_with_connector(tower::service_fn(dial)).await?) })
    }

    fn settings(&self) -> Result<tonic::transport::Endpoint, tonic::transport::Error> {
        let uri = match self {
            Self::Unix(path) => format!("unix://{}", path.display()),
            Self::Tcp(address) => format!("http://{address}"),
        };
        let endpoint = tonic::transport::Endpoint::from_shared(uri)?
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(MAX_RESPONSE_FRAME)
            // This also applies to automatic reconnects. A powered-off host does not even refuse the connection.
            .connect_timeout(CONNECT_TIMEOUT)
            // Detects a peer that hangs without closing its socket, for which TCP would need about 15 minutes.
            .http2_keep_alive_interval(Duration::from_secs(5))
            .keep_alive_timeout(Duration::from_secs(5));
        Ok(endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_parse_and_print() {
        for text in
            ["unix:/run/ballast/pool-0.sock", "127.0.0.1:7000", "pool-0.ballast.svc:7000", "0.0.0.0:7000", "[::]:7000"]
        {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), text);
        }
        assert_eq!("unix:///a".parse::<Endpoint>().unwrap(), Endpoint::Unix("/a".into()));
        assert_eq!("http://h:1".parse::<Endpoint>().unwrap(), Endpoint::Tcp("h:1".into()));
    }

    #[test]
    fn malformed_and_overlong_addresses_are_rejected() {
        for text in ["", "unix:", "nohost", ":1", "h:", "h:99999", "::1:7000", "[::1]", "[x]:1", "a/b:1"] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
        let long = format!("unix:/{}", "x".repeat(120));
        assert!(matches!(long.parse::<Endpoint>(), Err(EndpointError::TooLong { .. })));
    }
}
