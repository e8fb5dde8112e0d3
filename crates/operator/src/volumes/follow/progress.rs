//! Decides how far a volume has followed its attachment, and whether its target should move. No I/O.

use ballast_api::k8s::Condition;
use ballast_planner::layout::Obstacle;
use ballast_planner::locality::Blocker;

use crate::context::Stay;

/// The condition of an attached volume with locality. Being remote is no fault, so its reasons are not causes.
pub(super) const LOCAL: &str = "Local";

/// Where the serving target runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TargetSite {
    /// On the attachment's node.
    Local,
    BesideReplica,
    /// Beside neither, so that each read crosses the network twice.
    Apart,
}

/// The state of the one restart that a target gets for each attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    Possible,
    /// The node's labels or taints keep the target away.
    Futile,
    /// The Deployment is rolling out, for any reason.
    InFlight,
    Spent,
}

/// A volume, as seen from the node of its attachment.
pub(super) struct Facts {
    pub(super) stay: Stay,
    pub(super) is_cordoned: bool,
    pub(super) may_move_replica: bool,
    /// Whether a data replica on the node votes.
    pub(super) has_replica: bool,
    pub(super) has_leader: bool,
    /// `None` while a pod of the target starts or stops.
    pub(super) target: Option<TargetSite>,
    pub(super) attempt: Attempt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    RecentlyAttached,
    ReplicaPending,
    TargetPending,
    LeaderPending,
    Local,
    NodeCordoned,
    RebalancingOff,
    ReplicaBlocked(Blocker),
    TargetNotAllowed,
    TargetElsewhere,
}

impl Facts {
    /// `None` if it is not known at the moment.
    pub(super) fn progress(&self) -> Option<Progress> {
        if self.has_leader && self.target? == TargetSite::Local {
            return Some(Progress::Local);
        }
        if self.is_cordoned {
            return Some(Progress::NodeCordoned);
        }
        if !self.stay.is_preferred {
            return Some(Progress::RecentlyAttached);
        }
        if !self.has_replica {
            return Some(match self.stay.verdict? {
                Err(blocker) => Progress::ReplicaBlocked(blocker),
                Ok(()) if self.may_move_replica => Progress::ReplicaPending,
                Ok(()) => Progress::RebalancingOff,
            });
        }
        Some(match (self.target?, self.attempt) {
            (TargetSite::Local, _) => Progress::LeaderPending,
            (_, Attempt::Possible | Attempt::InFlight) => Progress::TargetPending,
            (_, Attempt::Futile) => Progress::TargetNotAllowed,
            (_, Attempt::Spent) => Progress::TargetElsewhere,
        })
    }

    /// A restart pauses I/O, so it must save a hop.
    pub(super) fn should_move_target(&self) -> bool {
        let saves_hop = match self.target {
            Some(TargetSite::Apart) => true,
            Some(TargetSite::BesideReplica) => self.has_replica,
            Some(TargetSite::Local) | None => false,
        };
        let has_settled = self.stay.is_preferred && self.stay.has_lasted && !self.is_cordoned;
        saves_hop && has_settled && self.attempt == Attempt::Possible
    }
}

impl Progress {
    /// Whether waiting will not make the volume local.
    pub(super) fn is_blocked(self) -> bool {
        !matches!(
            self,
            Self::RecentlyAttached | Self::ReplicaPending | Self::TargetPending | Self::LeaderPending | Self::Local
        )
    }

    /// The messages contain no times or sizes, which would cause status writes.
    pub(super) fn condition(self, node: &str) -> Condition {
        let (reason, message) = match self {
            Self::Local => return Condition::new(LOCAL, "True", "Local", ""),
            Self::RecentlyAttached => ("RecentlyAttached", format!("the data follows if it stays attached to {node}")),
            Self::ReplicaPending => ("ReplicaPending", format!("a replica is moving to {node}, or waits for its turn")),
            Self::TargetPending => ("TargetPending", format!("the target is moving to {node}, or waits for its turn")),
            Self::LeaderPending => ("LeaderPending", format!("the replica on {node} does not lead yet")),
            Self::NodeCordoned => ("NodeCordoned", format!("nothing moves to {node} while it is cordoned")),
            Self::RebalancingOff => ("RebalancingOff", format!("no replica moves to {node}: rebalancing is off")),
            Self::ReplicaBlocked(blocker) => (reason_of(blocker), format!("no replica can move to {node}: {blocker}")),
            Self::TargetNotAllowed => {
                ("TargetNotAllowed", format!("the target's node selector or tolerations exclude {node}"))
            }
            Self::TargetElsewhere => {
                ("TargetElsewhere", format!("the target was restarted to run on {node}, but serves from another node"))
            }
        };
        Condition::new(LOCAL, "False", reason, message)
    }
}

fn reason_of(blocker: Blocker) -> &'static str {
    match blocker {
        Blocker::NoPool => "NoLocalPool",
        Blocker::Pool(Obstacle::Full | Obstacle::OverProvisioned) => "NoLocalSpace",
        Blocker::Pool(Obstacle::Unreachable | Obstacle::Closed) => "LocalPoolUnavailable",
        Blocker::Witness => "LocalWitness",
        Blocker::SharedBlocks => "SharedBlocks",
        _ => "PlacementRule",
    }
}
