//! An in-memory Kubernetes API server for controller tests.
//!
//! It serves a real `kube::Client` and stores objects of any kind as JSON. It implements optimistic concurrency,
//! generations, the status subresource, finalizers, owner references, server-side apply, selectors, pagination, and
//! watches with resumption, bookmarks and expiry.
//!
//! It does not implement schema validation, admission, authorization, JSON and strategic merge patches, dry runs or the
//! kubelet. Its only controllers are the garbage collector and the namespace controller. `metadata.managedFields` is
//! stored as a client writes it, and has no effect.
//!
//! Tests can inject rejected requests, lost responses, stale caches, broken watches, and a client crash at a given
//! request ([`Fault`], [`Connection::freeze`]). With tokio's clock paused (`start_paused`), waits take no real time and
//! a seed reproduces a run.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use ballast_apisim::{ApiSim, Fault, Verb};
//! use k8s_openapi::api::core::v1::ConfigMap;
//! use kube::api::{Api, PostParams};
//!
//! let sim = ApiSim::default();
//! sim.fault(Fault::first(1).on(Verb::Create).status(503).applied());
//! let maps: Api<ConfigMap> = Api::namespaced(sim.client("test"), "default");
//! let map = ConfigMap { metadata: kube::api::ObjectMeta { name: Some("a".into()), ..Default::default() }, ..Default::default() };
//! assert!(maps.create(&PostParams::default(), &map).await.is_err());
//! assert!(sim.get::<ConfigMap>("default", "a").is_some());
//! # Ok(())
//! # }
//! ```

mod admit;
mod collect;
mod error;
mod faults;
mod fields;
mod kinds;
mod owners;
mod route;
mod select;
mod serve;
mod shared;
mod sim;
mod store;
mod watch;
mod write;

pub use error::ApiError;
pub use faults::Fault;
pub use kinds::Kind;
pub use route::Verb;
pub use shared::LogEntry;
pub use sim::{ApiSim, Connection};
