//! Collects an [`Overview`] from the Kubernetes API. It only reads.

mod advice;
mod assemble;
mod departure;
mod fetch;
mod io;
mod locate;
mod nodes;
mod objects;
mod orphans;
mod pods;
mod replica_ids;
mod volumes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ballast_api::Frontend;
use ballast_api::k8s::labels;
use ballast_api::rewind::{STATUS_ANNOTATION, Window};
pub use ballast_share::records::Server as NfsServer;

use self::assemble::Seen;
pub use self::fetch::{FetchError, Fetcher, Query};
pub use self::locate::{LocateError, is_namespace_name, locate};
#[doc(hidden)]
pub use self::orphans::SUBJECT as ORPHANS;
pub use self::replica_ids::ReplicaIds;
use crate::command::Flags;
use crate::model::{Event, Gap, IoSample, Overview, now_ms};
use crate::names::use_claim_names;
use crate::users::Users;

/// The name of Ballast's CSI driver.
pub const DRIVER: &str = "cstor.csi.openebs.io";
/// Selects the chart's objects.
pub const PART_OF: &str = "app.kubernetes.io/part-of=ballast";
/// The label that names one of the chart's workloads.
pub const COMPONENT: &str = "app.kubernetes.io/component";
/// The API version of VolumeSnapshots.
pub const SNAPSHOT_API: &str = "snapshot.storage.k8s.io/v1";

/// With more volumes than this, listing all replicas is no slower than selecting theirs.
const MAX_SELECTED: usize = 25;
/// Selects the operator's events about Kubernetes' own objects, such as pods and nodes.
const CORE_EVENTS: &str = "reportingComponent=ballast-operator,involvedObject.apiVersion=v1";
const FAILOVER_REASONS: [&str; 3] = ["FailedOver", "NotFailedOver", "FailoverSuspended"];

/// The optional parts of an overview. Health does not depend on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Detail {
    /// The replicas and current claims of healthy volumes too. Those of other volumes are always read.
    pub replicas: bool,
    /// Snapshots.
    pub snapshots: bool,
    /// Events.
    pub events: bool,
}

impl Detail {
    /// Everything.
    pub const ALL: Self = Self { replicas: true, snapshots: true, events: true };
}

/// Reads one installation of Ballast.
#[derive(Clone)]
pub struct Collector {
    fetcher: Fetcher,
    cluster: String,
    namespace: String,
    flags: Flags,
    /// By volume name, as of the last overview. Clones share it.
    windows: Arc<Mutex<BTreeMap<String, Window>>>,
    /// Likewise.
    servers: Arc<Mutex<BTreeMap<String, NfsServer>>>,
    /// Likewise.
    protocols: Arc<Mutex<BTreeMap<String, Frontend>>>,
}

impl Collector {
    /// `cluster` is a name for display, and `namespace` is where Ballast is installed; see [`locate`].
    pub fn new(fetcher: Fetcher, cluster: &str, namespace: &str) -> Self {
        let (cluster, namespace) = (cluster.to_owned(), namespace.to_owned());
        Self {
            fetcher,
            cluster,
            namespace,
            flags: Flags::default(),
            windows: Arc::default(),
            servers: Arc::default(),
            protocols: Arc::default(),
        }
    }

    /// Adds `flags` to the commands that an overview suggests.
    #[must_use]
    pub fn with_flags(self, flags: Flags) -> Self {
        Self { flags, ..self }
    }

    /// Ballast's namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// For reading other objects.
    pub fn fetcher(&self) -> &Fetcher {
        &self.fetcher
    }

    /// The whole overview. What cannot be read is listed in [`Overview::gaps`].
    pub async fn overview(&self) -> Overview {
        self.collect(Detail::ALL).await
    }

    /// An overview with only some of the optional parts.
    pub async fn collect(&self, detail: Detail) -> Overview {
        self.collect_with_ids(detail).await.0
    }

    /// Like [`Self::collect`], with the ids of the overview's replicas.
    pub async fn collect_with_ids(&self, detail: Detail) -> (Overview, ReplicaIds) {
        // The future holds all the requests, and would be copied through the stack of every caller.
        Box::pin(self.list_all(detail)).await
    }

    /// A volume's rewind window, as of the last overview.
    pub fn rewind_window(&self, volume: &str) -> Option<Window> {
        self.windows.lock().unwrap_or_else(PoisonError::into_inner).get(volume).cloned()
    }

    /// A shared volume's NFS server, as of the last overview.
    pub fn nfs_server(&self, volume: &str) -> Option<NfsServer> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner).get(volume).cloned()
    }

    /// The protocol that a volume has in effect, as of the last overview.
    pub fn protocol(&self, volume: &str) -> Frontend {
        self.protocols.lock().unwrap_or_else(PoisonError::into_inner).get(volume).copied().unwrap_or_default()
    }

    fn record_details(&self, volumes: &[objects::Volume]) {
        let protocols = volumes.iter().map(|one| (one.metadata.name.clone(), Frontend::of_name(&one.spec.iqn)));
        *self.protocols.lock().unwrap_or_else(PoisonError::into_inner) = protocols.collect();
        let servers = volumes.iter().filter_map(|one| Some((one.metadata.name.clone(), volumes::nfs_server(one)?)));
        *self.servers.lock().unwrap_or_else(PoisonError::into_inner) = servers.collect();
        let windows = volumes.iter().filter_map(|objects::Volume { metadata, .. }| {
            Some((metadata.name.clone(), serde_json::from_str(metadata.annotation(STATUS_ANNOTATION)?).ok()?))
        });
        *self.windows.lock().unwrap_or_else(PoisonError::into_inner) = windows.collect();
    }

    async fn list_all(&self, detail: Detail) -> (Overview, ReplicaIds) {
        let fetcher = &self.fetcher;
        let own = |query: Query| query.within(&self.namespace);
        let lease = own(Query::new("coordination.k8s.io/v1", "leases")).fields("metadata.name=ballast-operator");
        let snapshots = async {
            if !detail.snapshots {
                return (Ok(Vec::new()), Ok(Vec::new()));
            }
            tokio::join!(
                fetcher.list(Query::new(SNAPSHOT_API, "volumesnapshots")),
                fetcher.list(Query::new(SNAPSHOT_API, "volumesnapshotcontents")),
            )
        };
        let events = async {
            if !detail.events {
                return Ok(Vec::new());
            }
            // Events of cluster-scoped objects and of backups are outside Ballast's namespace.
            let elsewhere = format!("{CORE_EVENTS},metadata.namespace!={}", self.namespace);
            let (failovers, ours, warnings) = tokio::try_join!(
                fetcher.list::<objects::Event>(Query::new("v1", "events").fields(&elsewhere)),
                fetcher.list(Query::new("v1", "events").fields("involvedObject.apiVersion=openebs.io/v1alpha1")),
                fetcher.list(
                    own(Query::new("v1", "events"))
                        .fields("type=Warning,involvedObject.apiVersion!=openebs.io/v1alpha1")
                ),
            )?;
            Ok([failovers, ours, warnings].into_iter().flatten().collect())
        };
        let (volumes, pools, lease, deployments, daemon_sets, nodes, backups, snapshots, events) = tokio::join!(
            self.volumes(detail.replicas),
            fetcher.list(Query::ballast("cstorpools")),
            fetcher.list_dated(lease),
            fetcher.list(own(Query::new("apps/v1", "deployments")).labels(PART_OF)),
            fetcher.list(own(Query::new("apps/v1", "daemonsets")).labels(PART_OF)),
            fetcher.list(Query::new("v1", "nodes")),
            fetcher.list(Query::ballast("volumebackups")),
            snapshots,
            events,
        );
        let ((volumes, replicas, persistent_volumes), (snapshots, contents)) = (volumes, snapshots);
        volumes.iter().for_each(|volumes| self.record_details(volumes));
        // After the volumes, so that each standby that has created one is listed.
        let standbys = if volumes.iter().flatten().any(|volume| volumes::standby_of(volume).is_some()) {
            fetcher.list(Query::ballast("volumestandbys")).await
        } else {
            Ok(Vec::new())
        };
        let ids = ReplicaIds::of(replicas.as_deref().unwrap_or_default());
        let seen = Seen {
            volumes,
            replicas,
            persistent_volumes,
            pools,
            lease,
            deployments,
            daemon_sets,
            nodes,
            backups,
            standbys,
            snapshots,
            contents,
            events,
        };
        let mut overview = assemble::overview(seen, &self.cluster, &self.namespace, now_ms());
        self.flags.apply_to(&mut overview);
        (overview, ids)
    }

    async fn volumes(
        &self,
        all: bool,
    ) -> (Listed<objects::Volume>, Listed<objects::Replica>, Listed<objects::PersistentVolume>) {
        let volumes = self.fetcher.list::<objects::Volume>(Query::ballast("cstorvolumes").within(&self.namespace));
        let replicas = Query::ballast("cstorvolumereplicas").within(&self.namespace);
        let persistent = Query::new("v1", "persistentvolumes");
        if all {
            return tokio::join!(volumes, self.fetcher.list(replicas), self.fetcher.list(persistent));
        }
        let volumes = volumes.await;
        let troubled = volumes.iter().flatten().filter(|volume| volumes::is_troubled(volume));
        let names: Vec<&str> = troubled.map(|volume| volume.metadata.name.as_str()).collect();
        let replicas = match names.len() {
            // If the volumes were lost with their pools, only the PersistentVolumes show that.
            0 if volumes.as_ref().is_ok_and(Vec::is_empty) => {
                return (volumes, Ok(Vec::new()), self.fetcher.list(persistent).await);
            }
            0 => return (volumes, Ok(Vec::new()), Ok(Vec::new())),
            // A longer name is not a valid label value.
            1..=MAX_SELECTED if names.iter().all(|name| name.len() <= 63) => {
                replicas.labels(&format!("{} in ({})", labels::CSTOR_VOLUME, names.join(",")))
            }
            _ => replicas,
        };
        let (replicas, persistent) = tokio::join!(self.fetcher.list(replicas), self.fetcher.list(persistent));
        (volumes, replicas, persistent)
    }

    /// The events that match a field selector, newest first. `None` searches all namespaces.
    pub async fn events(&self, namespace: Option<&str>, fields: &str) -> Result<Vec<Event>, FetchError> {
        let query = Query::new("v1", "events").fields(fields);
        let query = match namespace {
            Some(namespace) => query.within(namespace),
            None => query,
        };
        Ok(assemble::events(self.fetcher.list(query).await?))
    }

    /// The events that say which pods were failed over, or why not. Newest first, with the overview's claim names.
    pub async fn failovers(&self, overview: &Overview) -> Result<Vec<Event>, Gap> {
        let mut events = self.events(None, CORE_EVENTS).await.map_err(|error| optional("failovers", &error))?;
        events.retain(|event| FAILOVER_REASONS.contains(&event.reason.as_str()));
        use_claim_names(&mut events, &overview.volumes);
        Ok(events)
    }

    /// The pods that use claims. `None` searches all namespaces.
    pub async fn users(&self, namespace: Option<&str>) -> Result<Users, Gap> {
        pods::users(&self.fetcher, namespace).await.map_err(|error| optional("pods", &error))
    }

    /// The I/O counters of all volumes, from their targets' metrics.
    pub async fn io(&self) -> IoSample {
        self.io_of(|_| true).await
    }

    /// The I/O counters of the volumes whose name is `wanted`. Volumes and gaps are sorted by name.
    pub async fn io_of(&self, wanted: impl Fn(&str) -> bool) -> IoSample {
        io::sample(&self.fetcher, &self.namespace, wanted).await
    }
}

fn optional(what: &str, error: &FetchError) -> Gap {
    Gap { what: what.to_owned(), why: error.to_string(), essential: false }
}

type Listed<T> = Result<Vec<T>, FetchError>;
