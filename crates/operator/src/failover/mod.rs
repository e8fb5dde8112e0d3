//! Restarts the pods of a dead node elsewhere.
//!
//! ```text
//! Lease overdue -> sessions silent -> record the fence -> revoke in each volume's log or NFS server
//!   -> delete the pods -> release the attachments
//! ```
//!
//! Safety rests on the fence alone: a node that is wrongly thought dead loses its pods, but cannot
//! write again. The checks before it only avoid needless restarts. A recorded fence is always
//! carried out, even if the node returns, because its pods may already have lost their volumes.

mod detect;
mod fence;
pub(crate) mod install;
mod nfs;
mod node;
mod schedule;
mod workload;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use ballast_api::k8s::attachments::{Fence, Published};
use ballast_api::k8s::records::Record as _;
use ballast_share::handle::is_server_user;
use ballast_share::records::Clients;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kube::ResourceExt as _;
use tokio::time::MissedTickBehavior;

use self::schedule::Schedule;
use crate::context::Context;
use crate::error::Error;

const INTERVAL: Duration = Duration::from_millis(500);
/// The wait between two attempts for one node. After [`EAGER_FOR`] of silence it is [`SLOW_RETRY`].
const RETRY: Duration = Duration::from_millis(500);
const SLOW_RETRY: Duration = Duration::from_secs(10);
const EAGER_FOR: Duration = Duration::from_secs(90);
/// Cancels an attempt that hangs. Cancellation is safe at any point.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Which pods are failed over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    AllPods,
    NfsServers,
}

/// What the watch cache shows of a node's attachments.
#[derive(Default)]
struct Attached {
    /// The CHAP user of each attachment that is not fenced, by volume.
    users: BTreeMap<String, String>,
    /// Likewise the id of each NFS client.
    clients: BTreeMap<String, String>,
    /// Unfinished failovers.
    fences: Vec<Fence>,
}

impl Attached {
    fn count(&self) -> usize {
        let fenced: usize = self.fences.iter().map(|fence| fence.volumes.len() + fence.shares.len()).sum();
        self.users.len() + self.clients.len() + fenced
    }
}

/// Never returns. `grace` is how late a kubelet may be with the renewal of its Lease.
pub(crate) async fn run(grace: Duration, scope: Scope, context: &Context) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut attempts = FuturesUnordered::new();
    let mut schedule = Schedule::default();
    loop {
        tokio::select! {
            Some((node, retry)) = attempts.next() => schedule.finish(node, retry),
            _ = ticks.tick() => {
                let mut silences: HashMap<_, _> = context.node_heartbeats.overdue(grace).into_iter().collect();
                let others = node::tainted(context).into_iter().chain(fenced_nodes(context));
                let nodes = schedule.due(silences.keys().cloned().chain(others).collect());
                let mut attached = if nodes.is_empty() { HashMap::new() } else { attachments(scope, context) };
                for node in nodes {
                    let (silence, attached) = (silences.remove(&node), attached.remove(&node).unwrap_or_default());
                    if !schedule.try_start(&node, attached.count()) {
                        break;
                    }
                    attempts.push(attempt(node, silence, attached, context));
                }
            }
        }
    }
}

/// The nodes with an unfinished failover. This runs often, so it parses only records that may have one.
fn fenced_nodes(context: &Context) -> Vec<String> {
    let mut nodes = Vec::new();
    for volume in context.volumes.state() {
        let has_fence = |key: &str| volume.annotations().get(key).is_some_and(|text| text.contains("\"fence\""));
        if has_fence(Published::KEY)
            && let Ok(Some(published)) = Published::read(&volume)
        {
            nodes.extend(published.nodes.into_iter().filter(|(_, found)| found.fence.is_some()).map(|(node, _)| node));
        }
        if has_fence(Clients::KEY)
            && let Ok(Some(clients)) = Clients::read(&volume)
        {
            nodes.extend(clients.nodes().filter(|node| clients.fence_of(node).is_some()).map(str::to_owned));
        }
    }
    nodes
}

fn attachments(scope: Scope, context: &Context) -> HashMap<String, Attached> {
    let mut nodes = HashMap::<String, Attached>::new();
    for volume in context.volumes.state() {
        let clients = Clients::read(&volume).ok().flatten().unwrap_or_default();
        for node in clients.nodes() {
            let attached = nodes.entry(node.to_owned()).or_default();
            match clients.fence_of(node) {
                Some(fence) if attached.fences.contains(fence) => {}
                Some(fence) => attached.fences.push(fence.clone()),
                None if scope == Scope::NfsServers => {}
                None => attached.clients.extend(clients.id_of(node).map(|id| (volume.name_any(), id.to_owned()))),
            }
        }
        for (node, publication) in Published::read(&volume).ok().flatten().unwrap_or_default().nodes {
            let attached = nodes.entry(node).or_default();
            match publication.fence {
                Some(fence) if attached.fences.contains(&fence) => {}
                Some(fence) => attached.fences.push(fence),
                None if scope == Scope::NfsServers && !is_server_user(&publication.chap_user) => {}
                None => _ = attached.users.insert(volume.name_any(), publication.chap_user),
            }
        }
    }
    nodes
}

/// Returns the node and the wait before its next attempt.
async fn attempt(node: String, silence: Option<Duration>, attached: Attached, context: &Context) -> (String, Duration) {
    let reconciliation = tokio::time::timeout(ATTEMPT_TIMEOUT, reconcile(&node, silence.is_some(), &attached, context));
    match reconciliation.await.unwrap_or_else(|_| Err(Error::NotYet(String::from("timed out")))) {
        Ok(()) => {}
        Err(error) => {
            tracing::warn!(node, %error, "pod failover failed; will retry");
            if let Some(note) = error.rejection() {
                node::publish_event(&node, "FailoverRefused", &note, context).await;
            }
        }
    }
    (node, if silence.is_some_and(|silence| silence < EAGER_FOR) { RETRY } else { SLOW_RETRY })
}

async fn reconcile(node: &str, is_silent: bool, attached: &Attached, context: &Context) -> Result<(), Error> {
    // Unfinished failovers do not keep the taint: they may need a pool or the CSI controller on this node.
    if context.node_heartbeats.is_renewing(node) {
        node::set_taint(node, false, context).await?;
    }
    // A volume that cannot be fenced must not hold up the others.
    let unfinished: Vec<_> = attached.fences.iter().map(|fence| fence::resume(node, fence, context)).collect();
    let new = async {
        let (mut users, mut clients) = (attached.users.clone(), attached.clients.clone());
        for pending in &attached.fences {
            users.retain(|volume, _| !pending.volumes.contains_key(volume));
            clients.retain(|volume, _| !pending.shares.contains_key(volume));
        }
        if !is_silent || (users.is_empty() && clients.is_empty()) {
            return Ok(());
        }
        detect::fail_over(node, &detect::Access { users, clients }, context).await
    };
    let (unfinished, new) = futures_util::future::join(futures_util::future::join_all(unfinished), new).await;
    unfinished.into_iter().chain([new]).collect()
}
