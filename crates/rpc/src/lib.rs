//! Addresses, connections and listening sockets of Ballast's gRPC services.
//!
//! Pools, targets and the supervisor communicate over Unix sockets when they all run on one machine, and over TCP
//! otherwise. The transport settings are tuned for streams of block payloads.

pub mod accept;
pub mod busy_poll;
pub mod control;
mod endpoint;
pub mod framed;
pub mod group_snapshot;
#[doc(hidden)]
pub mod internal;
mod listen;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "sim")]
mod sim_network;
mod socket;
mod subnet;
mod tether;
pub mod tls;

pub use endpoint::{Endpoint, EndpointError};
pub use listen::{Listener, server};
pub use subnet::{Subnet, SubnetError};
pub use tether::Tether;

/// The maximum message size in bytes. It must cover 1 MiB of payload, one more entry that was already read, and
/// headers.
pub const MAX_MESSAGE: usize = 16 << 20;
