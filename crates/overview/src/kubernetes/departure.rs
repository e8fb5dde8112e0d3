//! A pool whose node is being replaced is a problem until it is empty, because providers limit how long a drain may take.

use super::advice::Host;
use super::objects;
use crate::model::{Pool, State};

const ANNOTATION: &str = "openebs.io/departure";

pub(super) fn apply(pool: &mut Pool, listed: &objects::Pool, host: Host<'_>) {
    let node = match host {
        Host::Cordoned(node) | Host::NotReady(node) => node,
        // An autoscaler's taint is not a cordon.
        Host::Usable => &listed.spec.host_name,
        Host::Gone => return,
    };
    let is_down = matches!(pool.state, State::Offline | State::Unknown);
    match listed.metadata.annotation(ANNOTATION) {
        Some("emptied") if is_down && host != Host::Usable => {
            pool.state = State::Deleting;
            pool.cause = Some(format!("it is empty, so node {node} may be deleted"));
            pool.next_step = None;
        }
        Some("emptying") if is_down => {
            let warning = "Do not delete the node: this pool may hold data, and must run to be emptied.";
            pool.next_step = Some(format!("{warning} {}", pool.next_step.take().unwrap_or_default()));
        }
        Some("emptying") if pool.state == State::Healthy => {
            let cause = format!("node {node} is being replaced, and the pool is not empty yet");
            pool.state = State::Degraded;
            pool.cause = Some([cause].into_iter().chain(pool.cause.take()).collect::<Vec<_>>().join("; "));
            pool.next_step = Some(String::from(
                "Do not delete the node yet. If replicas stay, `kubectl ballast volumes -A` says why; they may need \
                 another node with a pool.",
            ));
        }
        _ => {}
    }
}
