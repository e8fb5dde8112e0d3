//! The provisioner of in-tree iSCSI volumes. It creates a CStorVolume and a PersistentVolume for each claim, and
//! reclaims them (docs/start/kubernetes.md, "Volume lifecycle", "In-tree iSCSI volumes").
//!
//! Each volume's key is `pvc-<uid of the claim>`, the name of both its CStorVolume and its PersistentVolume.
//! `plan::next` computes the next step from a key's objects, without I/O. The worker executes that step, and the
//! resulting watch event triggers the next one.
//!
//! Invariants:
//! * The caches may be stale, so they only determine whether there is work. A step is planned again from live reads
//!   before it is executed, and each deletion has a uid precondition.
//! * Each step is idempotent, and the process may crash between any two steps.
//! * Data is deleted in only two cases: its PersistentVolume has the reclaim policy Delete and is released or being
//!   deleted, or its claim was deleted or bound elsewhere before the PersistentVolume was created.
//! * Under any other policy, the CStorVolume is first marked as retained. It is then never deleted here, unless the
//!   policy is changed to Delete.

mod cache;
mod claim;
mod controller;
mod objects;
mod plan;
mod worker;

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_kubeutil::Stop;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use kube::Client;
use tokio::sync::mpsc;

/// The finalizer on PersistentVolumes with the reclaim policy Delete. It keeps a manually deleted PersistentVolume
/// until its CStorVolume is gone.
pub const FINALIZER: &str = "persistentvolume.openebs.io/finalizer";
/// The provisioner's field manager.
pub const MANAGER: &str = "ballast-provisioner";

/// Settings of the provisioner.
#[derive(Clone, Debug)]
pub struct Options {
    /// The namespace of the CStorVolumes, which is the operator's namespace.
    pub namespace: String,
    /// The provisioner name in StorageClasses; by default `openebs.io/provisioner-iscsi`.
    pub provisioner: String,
    /// Identifies this process in events and in the annotation `openEBSProvisionerIdentity`.
    pub identity: String,
    /// The maximum number of volumes that are reconciled concurrently.
    pub at_once: usize,
    /// The grace period before a volume with neither a claim nor a PersistentVolume is deleted.
    pub orphan_after: Duration,
}

impl Options {
    /// Uses the default provisioner name, concurrency and grace period.
    pub fn new(namespace: &str, identity: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            provisioner: "openebs.io/provisioner-iscsi".to_owned(),
            identity: identity.to_owned(),
            at_once: 16,
            orphan_after: Duration::from_secs(60),
        }
    }
}

/// Runs until `stop` is requested and the steps in flight have finished. All work runs inside the returned future.
///
/// Only the leader should call this (see [`ballast_kubeutil::lease`]), but a brief overlap of two instances is safe.
///
/// The future is boxed so that it is compiled once, here, instead of in each calling crate.
pub fn run(client: Client, options: Options, stop: Stop) -> BoxFuture<'static, ()> {
    Box::pin(provision(client, options, stop))
}

async fn provision(client: Client, options: Options, stop: Stop) {
    let (sender, mut changed) = mpsc::unbounded_channel();
    let (cache, watches) = cache::start(&client, &options, sender);
    let worker = worker::Worker::new(client, options.clone(), cache.clone());
    let work = async {
        // A set, because one watch may fail for hours while the others keep reporting changes.
        let mut initial = BTreeSet::new();
        let mut ready = std::pin::pin!(cache.ready());
        loop {
            tokio::select! {
                () = &mut ready => break,
                Some(name) = changed.recv() => initial.insert(name),
                () = stop.clone().requested() => return,
            };
        }
        tracing::info!(provisioner = options.provisioner, namespace = options.namespace, "provisioning");
        let changes = stream::iter(initial).chain(stream::poll_fn(move |context| changed.poll_recv(context)));
        controller::run(worker, cache.clone(), changes.boxed(), options.at_once, stop).await;
    };
    tokio::select! {
        () = watches => {}
        () = work => {}
    }
}
