//! The verdict on a volume.

use ballast_api::control::ReplicaStatus;
use ballast_api::findings::{self, Finding};
use ballast_api::health::{Redundancy, ReplicaHealth};
use ballast_api::{Cause, ReplicaId, ReplicaRole};

use crate::internal::removal::predates_salvage;
use crate::step::why_no_leader;
use crate::view::{Group, Replica, State, View};

/// What a controller has seen of a volume.
#[derive(Debug)]
pub struct Observed<'a> {
    /// Its members, its group and its full pools. [`View::target`] is not read.
    pub view: &'a View,
    /// Its replicas in the pools that respond, former ones included, with the names of those pools.
    pub found: &'a [(String, ReplicaStatus)],
    /// The configured number of data replicas.
    pub wanted: usize,
    /// How far its creation has come.
    pub stage: Stage,
    /// The state of its target.
    pub target: Target,
    /// What keeps it from being served on purpose.
    pub hold: Option<Hold>,
}

/// How far the creation of a volume has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Its group does not exist yet.
    Forming,
    /// No target has opened it, so its group may still be electing its first leader.
    New,
    /// It has data, and waits for its first target.
    Starting,
    /// It has been served.
    Running,
}

/// The state of a volume's target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// It serves the volume.
    Serving,
    /// There is none, because nothing uses the volume. An attachment starts one.
    Unneeded,
    /// It does not serve the volume, for this reason.
    Down(String),
}

/// A restore, revert or standby that keeps applications from a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Which of them it is, and whether it has failed.
    pub cause: Cause,
    /// What ends it, in the commands of the controller's mode.
    pub text: String,
}

impl Hold {
    fn has_failed(&self) -> bool {
        matches!(self.cause, Cause::RestoreFailed | Cause::RevertAbandoned)
    }
}

/// Whether an application can do I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// It can, or can as soon as it attaches the volume.
    Available,
    /// Not yet.
    Creating,
    /// It cannot, for this reason.
    Unavailable(Cause),
    /// Too few pools have been asked.
    Unknown,
}

/// The released names of a volume's states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It is being created. Local mode calls this Offline.
    Init,
    /// An application can write to it, and it has all its replicas and blocks.
    Healthy,
    /// It is served, but lacks a replica, a block or free space.
    Degraded,
    /// It is not served.
    Offline,
    /// Too few pools have been asked.
    Unknown,
}

/// The result of [`judge`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether an application can do I/O.
    pub service: Service,
    /// `None` without a leader. It counts the witness.
    pub redundancy: Option<Redundancy>,
    /// Why it has less redundancy than configured.
    pub shortage: Option<(Cause, String)>,
    /// Why it refuses new writes although it is served.
    pub refusal: Option<String>,
    /// The replicas that a salvage has left behind.
    pub kept: Option<String>,
    /// Slow members, lost blocks and replicas that differ.
    pub findings: Vec<Finding>,
    /// Why it is not [`Service::Available`].
    reasons: Vec<String>,
}

/// Judges a volume.
pub fn judge(observed: &Observed<'_>) -> Verdict {
    let view = observed.view;
    let counts = view.group.as_ref().map(|group| Counts::of(observed, group));
    let (service, reason) = observed.service(counts.as_ref());
    let hold = observed.hold.as_ref().filter(|_| observed.stage != Stage::Forming).map(|hold| hold.text.clone());
    let is_refusing = service == Service::Available && !view.full.is_empty();
    Verdict {
        service,
        redundancy: counts.as_ref().map(|counts| counts.redundancy),
        shortage: counts.as_ref().and_then(Counts::shortage),
        refusal: is_refusing.then(|| findings::writes_refused(&view.full)),
        kept: observed.kept(),
        findings: observed.findings(),
        reasons: reason.into_iter().chain(hold).collect(),
    }
}

impl Verdict {
    /// The volume's state.
    pub fn phase(&self) -> Phase {
        let is_whole = self.shortage.is_none() && self.refusal.is_none() && !self.findings.iter().any(Finding::is_loss);
        match self.service {
            Service::Available if is_whole => Phase::Healthy,
            Service::Available => Phase::Degraded,
            Service::Creating => Phase::Init,
            Service::Unavailable(_) => Phase::Offline,
            Service::Unknown => Phase::Unknown,
        }
    }

    /// Everything that there is to say, the most serious first. `notes` are the controller's own.
    pub fn message(&self, notes: &[String]) -> String {
        let is_explained = matches!(self.service, Service::Creating | Service::Unavailable(Cause::NoQuorum));
        let shortage = self.shortage.as_ref().filter(|_| !is_explained).map(|(_, text)| text);
        let warning = self.redundancy.filter(|_| self.phase() == Phase::Healthy).and_then(Redundancy::warning);
        let own = self.reasons.iter().chain(&self.refusal).chain(shortage).chain(&self.kept);
        let mut parts: Vec<&str> = Vec::new();
        for part in own.chain(notes).map(String::as_str).chain(warning) {
            if !parts.contains(&part) {
                parts.push(part);
            }
        }
        findings::append(parts.join("; "), &self.findings)
    }
}

impl Observed<'_> {
    fn service(&self, counts: Option<&Counts>) -> (Service, Option<String>) {
        let unavailable = |cause, text: String| (Service::Unavailable(cause), Some(text));
        let held = |hold: &Hold| (Service::Unavailable(hold.cause), None);
        let group = self.view.group.as_ref().zip(counts);
        let has_quorum = group.is_some_and(|(group, _)| self.can_commit(group));
        match (&self.hold, group, &self.target) {
            _ if self.stage == Stage::Forming => (Service::Creating, None),
            (Some(hold), ..) if hold.has_failed() => held(hold),
            _ if self.stage == Stage::New && !has_quorum => (Service::Creating, None),
            (_, None, _) if self.view.replicas.iter().any(|replica| replica.state == State::NotAsked) => {
                (Service::Unknown, Some(String::from("waiting for the pools' status")))
            }
            (_, None, _) if self.members().any(|member| member.recovering) => {
                let text = "no leader: a replica may have lost writes; start all pools, and if this persists, \
                            salvage the volume";
                unavailable(Cause::NoLeader, text.to_owned())
            }
            (_, None, _) => unavailable(Cause::NoLeader, why_no_leader(self.view)),
            // The target cannot serve without a quorum, so it is not the cause.
            (_, Some((_, Counts { current, voters, .. })), _) if !has_quorum => unavailable(
                Cause::NoQuorum,
                format!("no quorum: {current} of {voters} replicas are healthy; restore their pools"),
            ),
            (Some(hold), ..) => held(hold),
            (None, _, Target::Serving | Target::Unneeded) => (Service::Available, None),
            (None, _, Target::Down(reason)) if self.stage == Stage::Running => {
                unavailable(Cause::TargetNotServing, reason.clone())
            }
            (None, _, Target::Down(reason)) => (Service::Creating, Some(reason.clone())),
        }
    }

    /// Whether a quorum would acknowledge a write. A member can respond to its leader without doing that.
    fn can_commit(&self, group: &Group) -> bool {
        let is_out = |id| {
            self.view.replicas.iter().filter(|replica| replica.id == id).any(|replica| {
                matches!(replica.state, State::Absent | State::PoolReplaced)
                    || replica.role() == Some(ReplicaRole::Forked)
            })
        };
        let mut able = group.clone();
        for member in &mut able.members {
            let is_far_behind =
                matches!(group.health(member), ReplicaHealth::Rebuilding { .. } | ReplicaHealth::Stalled(_));
            if is_far_behind || is_out(member.replica) {
                member.in_contact = Some(false);
            }
        }
        able.has_quorum()
    }

    fn is_member(&self, pool: &str, status: &ReplicaStatus) -> bool {
        // A replica that cannot start reports id 0.
        self.view.replicas.iter().any(|replica| replica.pool == pool && [0, replica.id].contains(&status.replica))
    }

    fn members(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.found.iter().filter(|(pool, status)| self.is_member(pool, status)).map(|(_, status)| status)
    }

    fn predates_salvage(&self, replica: &ReplicaStatus) -> bool {
        predates_salvage(replica, self.found.iter().map(|(_, status)| status))
    }

    fn findings(&self) -> Vec<Finding> {
        let view = self.view;
        let leader = self.members().find(|status| view.group.as_ref().is_some_and(|g| g.leader == status.replica));
        let mut found = findings::of_volume(leader, self.members(), |id| {
            let replica = view.replicas.iter().find(|replica| replica.id == id);
            replica.map_or_else(|| format!("replica {id}"), |replica| replica.pool.clone())
        });
        // Without a leader no audit runs, so a former member is not marked as forked.
        let suspects_all =
            view.replicas.len() == 1 && view.group.is_none() && self.members().any(|member| member.recovering);
        for (pool, status) in self.found.iter().filter(|(pool, status)| !self.is_member(pool, status)) {
            let is_suspect = suspects_all && !ReplicaId(status.replica).is_witness();
            if (status.role() == ReplicaRole::Forked || is_suspect) && !self.predates_salvage(status) {
                found.push(Finding::Forked(pool.clone()));
            }
        }
        found
    }

    fn kept(&self) -> Option<String> {
        let kept = self.found.iter().filter(|(_, status)| self.predates_salvage(status));
        let pools: Vec<&str> = kept.map(|(pool, _)| pool.as_str()).collect();
        (!pools.is_empty()).then(|| {
            format!("a replica from before the salvage is kept in {} until you discard it", pools.join(" and "))
        })
    }
}

/// The members of a group. Only `redundancy` counts the witness.
struct Counts {
    redundancy: Redundancy,
    current: usize,
    voters: usize,
    wanted: usize,
    /// Whether a voter with data is being rebuilt, which may have emptied it.
    is_voter_rebuilding: bool,
}

impl Counts {
    fn of(observed: &Observed<'_>, group: &Group) -> Self {
        let is_current = |replica: &&Replica| {
            let is_in_step = replica.role() == Some(ReplicaRole::Follower)
                || (replica.role() == Some(ReplicaRole::Leader) && replica.id == group.leader);
            let is_recovering = observed.members().any(|status| status.replica == replica.id && status.recovering);
            is_in_step && replica.is_intact(group) && !is_recovering
        };
        let current: Vec<&Replica> = observed.view.voters(group).filter(is_current).collect();
        let witnesses = group.voters().filter(|member| ReplicaId(member.replica).is_witness()).count();
        let voters = group.voters().count();
        Self {
            redundancy: Redundancy { wanted: observed.wanted + witnesses, voters, current: current.len() },
            current: current.iter().filter(|replica| !replica.is_witness()).count(),
            voters: voters - witnesses,
            wanted: observed.wanted.max(voters - witnesses),
            is_voter_rebuilding: group.voters().any(|it| it.snapshot.is_some() && !ReplicaId(it.replica).is_witness()),
        }
    }

    fn shortage(&self) -> Option<(Cause, String)> {
        let Self { current, wanted, .. } = self;
        if self.redundancy.is_healthy() {
            None
        } else if current >= wanted {
            Some((Cause::WitnessMissing, String::from("the witness is unavailable or behind")))
        } else if *current == 1 && self.is_voter_rebuilding {
            let text =
                format!("1 of {wanted} replicas are healthy, and it has the only complete copy until a rebuild ends");
            Some((Cause::ReplicasMissing, text))
        } else {
            Some((Cause::ReplicasMissing, format!("{current} of {wanted} replicas are healthy")))
        }
    }
}
