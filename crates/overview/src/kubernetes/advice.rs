//! The next step for an administrator. `namespace` is always Ballast's.
//!
//! The API server allows only DNS names for the objects that are named here, so they need no quoting.
//! Names from labels and annotations do.

use std::collections::BTreeSet;

use ballast_api::Cause;
use ballast_api::k8s::labels;
use ballast_api::k8s::records::SALVAGE_FROM;

use super::COMPONENT;
use super::volumes::Diagnosis;
use crate::command::quote;
use crate::model::{Pool, Replica, State, Volume};

/// What is known of a pool's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Host<'a> {
    /// Ready, or the nodes cannot be listed.
    Usable,
    Cordoned(&'a str),
    NotReady(&'a str),
    /// No Node has the pool's hostname.
    Gone,
}

/// A pod that was refused does not exist, so its controller is described too.
pub(super) fn component(name: &str, namespace: &str) -> String {
    format!("See `kubectl -n {namespace} describe ds,rs,pods -l {COMPONENT}={}`.", quote(name))
}

pub(super) fn pool(pool: &Pool, host: Host<'_>, causes: &[Cause], namespace: &str) -> Option<String> {
    let name = &pool.name;
    let pods = format!("-l {}={name}", labels::CSTOR_POOL);
    let describe = format!("`kubectl -n {namespace} describe pods {pods}`");
    let logs = format!("`kubectl -n {namespace} logs --tail=100 {pods}`");
    Some(match (pool.state, host) {
        (State::Healthy, _) if pool.read_only || pool.nearly_full => {
            String::from("Delete snapshots or volumes, run fstrim in the volumes, or add a device to the pool.")
        }
        (State::Healthy | State::Deleting, _) => return None,
        (_, Host::Gone) => format!(
            "Its Node no longer exists. If its disks are in another node now, `kubectl ballast disks` shows the \
             command that moves the pool. If they are lost for good, give up its data with `kubectl annotate csp \
             {name} {}=true --overwrite` and `kubectl delete csp {name}`.",
            labels::FORCE_DELETE
        ),
        (_, Host::NotReady(node)) => format!(
            "Bring node {node} back. See `kubectl describe node {node}`. If it is lost for good, replace the pool: \
             see \"A pool's node is gone\" in docs/runbook.md."
        ),
        (State::Degraded | State::Rebuilding, _) => format!("Check its devices, and replace a failed one. See {logs}."),
        _ if causes.contains(&Cause::PodRefused) => format!(
            "Change the quota or policy that refuses its pod, or the pool's resources. Kubernetes retries at \
             growing intervals; to retry at once, run `kubectl -n {namespace} rollout restart deployment/{name}`."
        ),
        _ if causes.contains(&Cause::ImageUnavailable) => {
            format!("Check the chart's image values, and the node's access to the registry. See {describe}.")
        }
        _ if causes.contains(&Cause::ContainerFailing) => format!("Find out why it fails: {logs} and {describe}."),
        (_, Host::Cordoned(node)) if causes.contains(&Cause::PodUnschedulable) => {
            format!(
                "Node {node} is cordoned. Run `kubectl uncordon {node}` after its maintenance, or at once if the \
                 node is about to be deleted with data in this pool."
            )
        }
        _ if causes.contains(&Cause::PodUnschedulable) => {
            format!(
                "Free resources on its node, or let the pool tolerate the node's taints. Never tolerate the taint of a \
                 node that is being deleted, because such a pool is not emptied first. See {describe}."
            )
        }
        _ => format!("Find out why its pod is not serving: {describe}."),
    })
}

/// `nodeless` names the pools whose Node no longer exists.
pub(super) fn volume(
    volume: &Volume,
    diagnosis: &Diagnosis,
    pools: &[Pool],
    nodeless: &BTreeSet<&str>,
    namespace: &str,
) -> Option<String> {
    let pool_of = |replica: &Replica| pools.iter().find(|pool| pool.name == replica.pool);
    let own_pools = || volume.replicas.iter().filter_map(pool_of);
    let see = |pool: &str| format!("See `kubectl ballast describe pool {}`.", quote(pool));
    if volume.read_only {
        let full = own_pools().find(|pool| pool.read_only).map(|pool| see(&pool.name));
        let see = full.unwrap_or_else(|| String::from("See `kubectl ballast pools`."));
        return Some(format!("Free space in the full pool, or add a device to it. {see}"));
    }
    let has = |cause| diagnosis.causes.contains(&cause);
    // The cause of a failed hold names the next step.
    let is_only_held = matches!(diagnosis.causes[..], [cause] if cause.is_planned());
    if is_only_held && diagnosis.lacks_standby && volume.state != State::Deleting {
        return Some(String::from("Create its VolumeStandby again with the same name and claims, or delete the PVC."));
    }
    if matches!(volume.state, State::Healthy | State::Deleting)
        || is_only_held
        || has(Cause::RestoreFailed)
        || has(Cause::RevertAbandoned)
    {
        return None;
    }
    if let (true, Some(claim), Some(namespace)) = (has(Cause::ReplicaKept), &volume.pvc, &volume.namespace) {
        let discard = format!("kubectl ballast salvage {} -n {} --discard POOL", quote(claim), quote(namespace));
        return Some(format!("Check the volume's data. Then free each pool that keeps a replica with `{discard}`."));
    }
    if has(Cause::TargetNotServing) || diagnosis.nfs_server_blocked {
        let part = if diagnosis.nfs_server_blocked { "NFS server" } else { "target" };
        return Some(format!(
            "Find out why its {part} is not serving: `kubectl -n {namespace} describe replicasets,pods -l {}={}`.",
            labels::PERSISTENT_VOLUME,
            volume.name
        ));
    }
    if let Some(stalled) = volume.replicas.iter().find(|replica| diagnosis.stalled_pools.contains(&replica.pool)) {
        return Some(format!("Remove the cause of the stall, usually a lack of space. {}", see(&stalled.pool)));
    }
    let down = own_pools().filter(|pool| matches!(pool.state, State::Offline | State::Unknown));
    let down: Vec<&str> = down.map(|pool| pool.name.as_str()).collect();
    let (homeless, stopped): (Vec<&str>, Vec<&str>) = down.iter().partition(|pool| nodeless.contains(**pool));
    let restore = match (stopped.first(), homeless.first()) {
        (Some(first), _) => Some(format!("Bring back pool {}. {}", stopped.join(" and pool "), see(first))),
        (None, Some(first)) => Some(format!("The Node of pool {first} no longer exists. {}", see(first))),
        (None, None) => None,
    };
    let has_lost_replica = volume.replicas.iter().any(|replica| replica.state == State::Offline);
    let state = if diagnosis.held().is_some() { State::Degraded } else { volume.state };
    Some(match (state, restore) {
        (State::Rebuilding, _) => String::from("Wait for the rebuild. The volume stays in service."),
        (State::Offline, Some(restore)) => {
            format!("{restore} If the disks are lost, {}", last_resort(volume, &down, namespace))
        }
        (State::Offline, None) if has_lost_replica => {
            format!("If its offline replicas cannot return, {}", last_resort(volume, &down, namespace))
        }
        (State::Offline, None) if has(Cause::NoLeader) || has(Cause::NoQuorum) => {
            String::from("Its pools run. If this persists, check the network between them, and their NetworkPolicies.")
        }
        (State::Degraded, Some(restore)) => {
            format!("{restore} If it stays down, the operator rebuilds the replica in another pool, if one is free.")
        }
        (_, Some(restore)) => restore,
        (State::Pending, None) => {
            String::from("Wait. If it stays Pending, check that enough pools have space: `kubectl ballast pools`.")
        }
        (_, None) => format!(
            "If this persists, check that enough pools have space, and read `kubectl -n {namespace} logs --tail=100 \
             -l {COMPONENT}=operator`."
        ),
    })
}

/// What remains for a volume that has lost its majority for good. A salvage needs a replica with data.
fn last_resort(volume: &Volume, down: &[&str], namespace: &str) -> String {
    let survives = |replica: &&Replica| {
        let has_data =
            !replica.witness && matches!(replica.state, State::Healthy | State::Degraded | State::Rebuilding);
        has_data && !down.contains(&replica.pool.as_str())
    };
    if let Some(survivor) = volume.replicas.iter().find(survives) {
        // cStor 3 may have left a kind with the same short names.
        return format!(
            "salvage the volume (docs/operate/recovery.md). This only reports what a salvage would lose: `kubectl -n \
             {namespace} annotate cstorvolumes.openebs.io {} {SALVAGE_FROM}={} --overwrite`.",
            volume.name,
            quote(&survivor.pool)
        );
    }
    let backups = match (&volume.namespace, &volume.pvc) {
        (Some(namespace), Some(pvc)) => format!("-n {} {}", quote(namespace), quote(pvc)),
        _ => String::from("-A"),
    };
    format!("restore a backup: no other replica has the data. See `kubectl ballast backups {backups}`.")
}
