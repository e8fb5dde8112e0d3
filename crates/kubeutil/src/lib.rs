//! What all controllers of Ballast need of Kubernetes, each in one place:
//!
//! * [`connect`]: a client, and an error that says what to do when there is none;
//! * [`lease`]: one active controller among several processes;
//! * [`Stop`]: how work hears that it should end;
//! * [`Workers`]: a fair limit on concurrent reconciliations;
//! * [`Reporter`]: events that people see in `kubectl describe`;
//! * [`mod@write`]: server-side apply;
//! * [`decode`]: JSON decoders that are compiled only once;
//! * [`finalizer`]: adding and removing finalizers;
//! * [`queue`]: a work queue, deprecated in favour of kube's controller runtime.

mod client;
mod compat;
pub mod decode;
mod events;
pub mod finalizer;
pub mod lease;
pub mod queue;
mod stop;
mod workers;
pub mod write;

pub use client::{ConnectError, connect};
pub use events::Reporter;
pub use stop::{Stop, Stopper};
pub use workers::{Priority, Turn, Workers};
