//! Kubernetes utilities shared by Ballast's controllers:
//!
//! * [`connect`]: creating a client;
//! * [`lease`]: leader election;
//! * [`Stop`]: a signal for graceful shutdown;
//! * [`Workers`]: a fair limit on concurrent reconciliations;
//! * [`Reporter`]: events for `kubectl describe`;
//! * [`mod@write`]: server-side apply;
//! * [`decode`]: JSON decoders that are compiled only once;
//! * [`finalizer`]: adding and removing finalizers;
//! * [`queue`]: a work queue, deprecated in favour of kube's controller runtime.

mod client;
mod compat;
pub mod decode;
mod events;
pub mod finalizer;
#[doc(hidden)]
pub mod internal;
pub mod lease;
pub mod queue;
mod stop;
mod workers;
pub mod write;

pub use client::{ConnectError, connect};
pub use events::Reporter;
pub use stop::{Stop, Stopper};
pub use workers::{Priority, Turn, Workers};
