//! The next step for an administrator. `namespace` is always Ballast's.

use ballast_api::k8s::labels;

use super::COMPONENT;
use super::volumes::Diagnosis;
use crate::model::{Node, Pool, Replica, State, Volume};

pub(super) fn component(name: &str, namespace: &str) -> String {
    format!("See `kubectl -n {namespace} describe pods -l {COMPONENT}={name}`.")
}

pub(super) fn pool(pool: &Pool, node: &Node, namespace: &str) -> Option<String> {
    let pods = format!("-l {}={}", labels::CSTOR_POOL, pool.name);
    Some(match pool.state {
        State::Healthy if pool.read_only || pool.nearly_full => {
            String::from("Delete snapshots or volumes, run fstrim in the volumes, or add a device to the pool.")
        }
        State::Healthy | State::Deleting => return None,
        _ if node.state == State::Offline => {
            format!("Bring node {0} back. See `kubectl describe node {0}`.", node.name)
        }
        State::Degraded | State::Rebuilding => {
            format!("Check its devices, and replace a failed one. See `kubectl -n {namespace} logs {pods}`.")
        }
        State::Pending | State::Offline | State::Unknown => {
            format!("Find out why its pod is not serving: `kubectl -n {namespace} describe pods {pods}`.")
        }
    })
}

pub(super) fn volume(volume: &Volume, diagnosis: &Diagnosis, pools: &[Pool], namespace: &str) -> Option<String> {
    let pool_of = |replica: &Replica| pools.iter().find(|pool| pool.name == replica.pool);
    let own_pools = || volume.replicas.iter().filter_map(pool_of);
    let see = |pool: &str| format!("See `kubectl ballast describe pool {pool}`.");
    if volume.read_only {
        let full = own_pools().find(|pool| pool.read_only).map(|pool| see(&pool.name));
        let see = full.unwrap_or_else(|| String::from("See `kubectl ballast pools`."));
        return Some(format!("Free space in the full pool, or add a device to it. {see}"));
    }
    if matches!(volume.state, State::Healthy | State::Deleting) {
        return None;
    }
    if diagnosis.target_not_serving {
        let pods = format!("-l {}={}", labels::PERSISTENT_VOLUME, volume.name);
        return Some(format!("Find out why its target is not serving: `kubectl -n {namespace} describe pods {pods}`."));
    }
    if let Some(stalled) = volume.replicas.iter().find(|replica| diagnosis.stalled_pools.contains(&replica.pool)) {
        return Some(format!("Remove the cause of the stall, usually a lack of space. {}", see(&stalled.pool)));
    }
    let down: Vec<&Pool> = own_pools().filter(|pool| matches!(pool.state, State::Offline | State::Unknown)).collect();
    let restore = down.first().map(|first| {
        let names: Vec<&str> = down.iter().map(|pool| pool.name.as_str()).collect();
        format!("Bring back pool {}. {}", names.join(" and pool "), see(&first.name))
    });
    Some(match (volume.state, restore) {
        (State::Rebuilding, _) => String::from("Wait for the rebuild. The volume stays in service."),
        (State::Offline, Some(restore)) => {
            format!("{restore} If the disks are lost, salvage the volume as described in docs/operate/recovery.md.")
        }
        (State::Degraded, Some(restore)) => {
            format!("{restore} If it stays down, the operator rebuilds the replica in another pool, if one is free.")
        }
        (_, Some(restore)) => restore,
        (State::Pending, None) => {
            String::from("Wait. If it stays Pending, check that enough pools have space: `kubectl ballast pools`.")
        }
        (_, None) => format!(
            "If this persists, check that enough pools have space, and read `kubectl -n {namespace} logs -l \
             {COMPONENT}=operator`."
        ),
    })
}
