//! Assigns ports to the pools of one node, for the host network. No I/O.
//!
//! A pool serves gRPC on its port and metrics on the next. Its Deployment records the port, so that other pools
//! can come and go without restarting it.

use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;

const ANNOTATION: &str = "openebs.io/host-port";
const PER_POOL: u16 = 2;
const MAX_POOLS: u16 = 128;

/// `None` unless the Deployment is that of a pool on the host network.
pub(crate) fn recorded(deployment: &Deployment) -> Option<u16> {
    deployment.annotations().get(ANNOTATION)?.parse().ok()
}

pub(crate) fn record(deployment: &mut Deployment, port: u16) {
    deployment.annotations_mut().insert(ANNOTATION.to_owned(), port.to_string());
}

/// The port of pool number `pool`, given the recorded ports of the node's pools, oldest first. Concurrent
/// reconciliations agree, whether or not they see each other's records yet.
pub(crate) fn assign(first: u16, recorded: &[Option<u16>], pool: usize) -> Option<u16> {
    let range = first..first.saturating_add(MAX_POOLS * PER_POOL);
    let is_free = |port: u16, among: &[Option<u16>]| among.iter().flatten().all(|used| used.abs_diff(port) >= PER_POOL);
    let kept = |n: usize| recorded[n].filter(|port| range.contains(port) && is_free(*port, &recorded[..n]));
    kept(pool).or_else(|| {
        let waiting = (0..pool).filter(|n| kept(*n).is_none()).count();
        range.clone().step_by(usize::from(PER_POOL)).filter(|port| is_free(*port, recorded)).nth(waiting)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_keep_their_ports_and_never_share_one() {
        let ports = |recorded: [Option<u16>; 3]| [0, 1, 2].map(|pool| assign(100, &recorded, pool).unwrap());
        assert_eq!(ports([None, None, None]), [100, 102, 104]);
        assert_eq!(ports([None, Some(102), None]), [100, 102, 104]);
        assert_eq!(ports([Some(104), Some(102), None]), [104, 102, 100], "a deleted pool's port is reused");
        assert_eq!(ports([Some(100), Some(100), None]), [100, 102, 104], "the older pool wins a conflict");
        assert_eq!(ports([Some(99), Some(101), Some(9000)]), [104, 101, 106], "the first port was changed");
        assert_eq!(assign(u16::MAX - 1, &[None, None], 1), None);
    }
}
