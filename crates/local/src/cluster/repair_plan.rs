//! Presents a volume to [`ballast_planner`], and translates its next action. No I/O.
//!
//! The operator keeps an object for each replica. Here the leader's member list takes that role,
//! and a replica that a pool holds outside of that list is a stray, to be retired.

use std::time::Duration;

use ballast_api::control::{PoolStatus, ReplicaStatus};
use ballast_api::findings::Finding;
use ballast_api::health::ReplicaHealth;
use ballast_api::{PoolId, ReplicaId, ReplicaRole, protocol};
use ballast_planner::internal::membership::{Action, Goal, Pools, is_damaged};
use ballast_planner::internal::removal::predates_salvage;
use ballast_planner::internal::space;
use ballast_planner::moves::{Move, Progress};
use ballast_planner::repair::Role;
use ballast_planner::step::Step;
use ballast_planner::view::{Group, Replica, State, View};

use super::Scans;
use super::error::RepairError;
use super::leader::{leader_among, replicas_of};
use super::model::{MAX_REPLICAS, Member, Position, Table, Volume};
use super::placement::Candidates;
use crate::report::RepairProgress;
use crate::size::ByteSize;

/// One membership change.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    Add(Member),
    SetVoters(Vec<u64>),
    RemoveLearner(u64),
}

/// What to do about a volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Apply(Change),
    Report(RepairProgress),
}

/// A member as the planner sees it.
pub(super) fn recorded(member: &Member, table: &Table, state: State) -> Replica {
    Replica {
        name: String::new(),
        pool: table.pool_name(member.pool),
        id: member.replica.0,
        pool_id: Some(member.pool),
        founding: false,
        made: true,
        deleting: table.is_draining(member.pool),
        state,
    }
}

/// The volume whose blocks a replica shares, unless that was deleted.
pub(super) fn origin_of<'a>(replica: &ReplicaStatus, table: &'a Table) -> Option<&'a Volume> {
    let origin = replica.origin.as_ref()?;
    table.served().find(|volume| volume.id.to_bytes() == origin.volume)
}

/// A volume whose leader has a quorum.
pub(super) struct Observed<'a> {
    /// The volume's record, with the members that the leader reports.
    pub(super) volume: Volume,
    pub(super) leader: &'a ReplicaStatus,
    pub(super) leader_pool: PoolId,
    pub(super) group: Group,
    /// Its replicas in the pools that responded, strays included.
    pub(super) replicas: Vec<(PoolId, &'a ReplicaStatus)>,
    scans: &'a Scans,
}

impl<'a> Observed<'a> {
    pub(super) fn new(volume: &Volume, scans: &'a Scans) -> Option<Self> {
        let replicas = replicas_of(volume, scans);
        let (leader_pool, leader) = leader_among(&replicas, volume)?;
        let (group, position) = (Group::led_by(leader, leader_pool.to_string()), Position::of(leader));
        if !group.has_quorum() || position < volume.repair.members_at {
            return None;
        }
        let members = leader.members.iter().map(|member| {
            Some(Member { replica: ReplicaId(member.replica), pool: PoolId::from_slice(&member.pool).ok()? })
        });
        let members: Vec<Member> = members.collect::<Option<_>>()?;
        let mut volume = volume.clone();
        volume.adopt_members(&members, position);
        // A replica that has come back is no longer abandoned.
        let responds = |pool| scans.iter().any(|(scan, _)| scan.pool == pool);
        volume
            .repair
            .abandoned
            .retain(|id| members.iter().any(|member| member.replica == *id && !responds(member.pool)));
        Some(Self { volume, leader, leader_pool, group, replicas, scans })
    }

    pub(super) fn wanted(&self) -> usize {
        self.volume.wanted(Some(&self.group))
    }

    /// The replica count to record, given the volume's progress. The voters vary during a change, so it is needed then.
    /// Afterwards it is not kept, because an old copy of the registry would scale the volume back to it.
    pub(super) fn count_to_record(&self, decision: &Decision) -> Option<usize> {
        let is_reached = matches!(decision, Decision::Report(RepairProgress::Done { .. }))
            && self.volume.repair.moving.is_none()
            && !self.group.changing
            && self.volume.replicas().all(|member| self.group.is_voter(member.replica.0))
            && self.volume.replicas().count() == self.wanted();
        (!is_reached).then(|| self.wanted())
    }

    /// Whether a member may have the only good copy of a block.
    pub(super) fn is_damaged(&self) -> bool {
        is_damaged(self.statuses().filter(|status| self.group.member(status.replica).is_some()))
    }

    pub(super) fn statuses(&self) -> impl Iterator<Item = &'a ReplicaStatus> + Clone {
        self.replicas.iter().map(|(_, status)| *status)
    }

    /// Pools refuse new writes above `threshold_percent`.
    pub(super) fn decide(&self, table: &Table, threshold_percent: u64) -> Decision {
        let (mut view, moving) = (self.view(table), self.moving(table));
        if let Some((moving, progress)) = moving {
            moving.mark(&mut view, progress);
        }
        // A pool that is merely down is never abandoned without `ballast volume repair`.
        let goal = Goal::new(&view, self.wanted(), self.is_damaged(), Duration::MAX);
        let goal = goal.with_move(moving.map(|(moving, _)| moving));
        let mut pools = FreePools { observed: self, table, threshold_percent };
        let action = goal.resolve(&view, goal.plan(&view).step, &mut pools);
        match action {
            Action::Add(Role::Data, _) | Action::NoFreePool if self.awaits_origin(table, threshold_percent) => {
                Decision::Report(RepairProgress::Working(space::AWAITS_ORIGIN.to_owned()))
            }
            Action::Add(role, pool) => {
                Decision::Apply(Change::Add(Member { replica: role.replica_id(self.unused_id().0), pool }))
            }
            Action::Take(Step::ChangeVoters { voters }) => Decision::Apply(Change::SetVoters(voters)),
            Action::Take(Step::RemoveLearner { replica }) => Decision::Apply(Change::RemoveLearner(replica)),
            Action::NoFreePool => Decision::Report(RepairProgress::Blocked(self.why_no_pool(table))),
            _ => Decision::Report(self.progress(table)),
        }
    }

    /// Whether this is a clone whose origin is getting a new replica, or is about to.
    fn awaits_origin(&self, table: &Table, threshold_percent: u64) -> bool {
        let Some(origin) = origin_of(self.leader, table).and_then(|origin| Observed::new(origin, self.scans)) else {
            return false;
        };
        let is_next = |decision| match decision {
            Decision::Apply(Change::Add(member)) => !member.replica.is_witness(),
            Decision::Report(RepairProgress::Working(_)) => origin.awaits_origin(table, threshold_percent),
            _ => false,
        };
        space::is_origin_arriving(origin.leader) || is_next(origin.decide(table, threshold_percent))
    }

    /// The recorded move, and its state.
    pub(super) fn moving(&self, table: &Table) -> Option<(Move, Progress)> {
        let moving = self.volume.repair.moving.map(|(from, to)| Move::new(from.0, to.0))?;
        Some((moving, moving.progress(&self.view(table))))
    }

    pub(super) fn view(&self, table: &Table) -> View {
        let members = self.volume.members.iter().map(|member| recorded(member, table, self.state(member)));
        View { replicas: members.collect(), group: Some(self.group.clone()), ..View::default() }
    }

    fn state(&self, member: &Member) -> State {
        match self.replicas.iter().find(|(pool, replica)| *pool == member.pool && member.is(replica)) {
            Some((_, replica)) => State::from(*replica),
            None if self.scans.iter().any(|(scan, _)| scan.pool == member.pool) => State::Absent,
            None if self.volume.repair.abandoned.contains(&member.replica) => State::PoolGone,
            None => State::NotAsked,
        }
    }

    /// Whether a stray is expected to go without an administrator.
    pub(super) fn has_leaving_stray(&self) -> bool {
        let strays = self.strays();
        let mut held = self.replicas.iter().filter(|(pool, _)| strays.iter().any(|stray| stray.pool == *pool));
        held.any(|(_, replica)| replica.role() != ReplicaRole::Forked && !predates_salvage(replica, self.statuses()))
    }

    pub(super) fn strays(&self) -> Vec<Member> {
        let strays = self.replicas.iter().filter_map(|&(pool, replica)| {
            let is_member = self.volume.members.iter().any(|member| member.pool == pool && member.is(replica));
            (!is_member).then_some(Member { replica: ReplicaId(replica.replica), pool })
        });
        strays.collect()
    }

    /// Every addition lengthens the log, so an id derived from its length is never used twice, even
    /// if the registry is lost. The offset skips the ids of the founding members.
    pub(super) fn unused_id(&self) -> ReplicaId {
        ReplicaId(self.leader.last_index + MAX_REPLICAS as u64 + 1)
    }

    fn why_no_pool(&self, table: &Table) -> String {
        match self.replicas.iter().find(|(_, replica)| predates_salvage(replica, self.statuses())) {
            Some((pool, _)) => format!(
                "no pool is free while the replicas from before the salvage are kept; once you have checked the \
                 volume, run `ballast volume discard-replica {} --pool {}`",
                self.volume.name,
                table.pool_name(*pool)
            ),
            None => format!(
                "no pool can hold another replica of {}; free some space, or add a pool with `ballast up --pools N`",
                ByteSize(space::essential_bytes(self.leader))
            ),
        }
    }

    /// The progress when there is no step to take. Replacements have the highest ids and come first.
    fn progress(&self, table: &Table) -> RepairProgress {
        let is_forked = |replica: &ReplicaStatus| {
            replica.role() == ReplicaRole::Forked && !predates_salvage(replica, self.statuses())
        };
        if let Some((pool, _)) = self.replicas.iter().find(|(_, replica)| is_forked(replica)) {
            return RepairProgress::Blocked(Finding::Forked(table.pool_name(*pool)).to_string());
        }
        let mut blocked = None;
        for (member, status) in self.volume.members.iter().zip(&self.group.members).rev() {
            let health = self.group.health(status);
            let text = format!("{}: {health}", table.pool_name(member.pool));
            match health {
                ReplicaHealth::Current => {}
                ReplicaHealth::Unreachable | ReplicaHealth::Stalled(_) => blocked = blocked.or(Some(text)),
                _ => return RepairProgress::Working(text),
            }
        }
        let is_held_back = self.is_damaged() && self.volume.replicas().count() > self.wanted();
        let damaged = self.leader.fault().map(|_| self.leader.detail.clone());
        let damaged = damaged.or_else(|| is_held_back.then(|| RepairError::Damaged.to_string()));
        blocked.or(damaged).map_or(RepairProgress::Done { replicas: self.wanted() }, RepairProgress::Blocked)
    }
}

/// The pools that could take a member of one volume.
struct FreePools<'a> {
    observed: &'a Observed<'a>,
    table: &'a Table,
    threshold_percent: u64,
}

impl FreePools<'_> {
    fn fits(&self, status: &PoolStatus) -> bool {
        let mut pool = space::describe(status, self.threshold_percent);
        let replicas = self.observed.scans.iter().flat_map(|(_, status)| &status.replicas);
        for leader in replicas.filter(|replica| replica.is_leader()) {
            let learners = leader.members.iter().filter(|one| !one.voter && !ReplicaId(one.replica).is_witness());
            if learners.clone().any(|learner| learner.pool == status.pool) {
                let arrived = status.replicas.iter().find(|replica| replica.volume == leader.volume);
                let shared =
                    arrived.filter(|it| it.origin.is_none()).map_or(0, |_| space::shared_bytes(leader, status));
                space::add_rebuild(&mut pool, space::copy_bytes(leader) - shared, arrived);
            }
        }
        let leader = self.observed.leader;
        pool.writable_bytes > space::essential_bytes(leader).saturating_sub(space::shared_bytes(leader, status))
    }
}

impl Pools for FreePools<'_> {
    type Pool = PoolId;

    fn free(&mut self, role: Role) -> Option<PoolId> {
        let Observed { volume, replicas, scans, .. } = self.observed;
        let is_taken = |id| {
            self.table.is_draining(id)
                || replicas.iter().any(|(pool, _)| *pool == id)
                || volume.members.iter().any(|member| member.pool == id)
        };
        let suits = |pool: &PoolStatus| match role {
            Role::Data => self.fits(pool),
            Role::Witness => pool.protocol >= protocol::WITNESS,
        };
        let free = scans.iter().filter(|(scan, status)| !is_taken(scan.pool) && suits(status));
        let shares = |pool: &PoolStatus| role == Role::Data && space::shared_bytes(self.observed.leader, pool) > 0;
        let beside_origin = Candidates::new(free.clone().filter(|(_, status)| shares(status))).place(1);
        beside_origin.or_else(|_| Candidates::new(free).place(1)).ok()?.first().map(|member| member.pool)
    }

    fn could_hold_data(&self, witness: &Replica) -> bool {
        // The witness stays while a stray may be about to free another pool.
        !self.observed.has_leaving_stray()
            && self.observed.scans.iter().any(|(scan, pool)| Some(scan.pool) == witness.pool_id && self.fits(pool))
    }

    /// The record follows the leader's member list, so it lacks no voter.
    fn can_readmit(&self, _: u64) -> bool {
        false
    }
}
