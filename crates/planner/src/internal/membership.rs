//! The next change to a volume's members: [`crate::step`], with the rules around it.

use std::time::Duration;

use ballast_api::control::ReplicaStatus;

use crate::moves::Move;
use crate::repair::{self, Role};
use crate::step::{self, Plan, Step};
use crate::view::{Replica, View};

/// What a controller does next. `P` is its name for a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<P> {
    /// Add a member in this pool.
    Add(Role, P),
    /// Record this voter again; see [`repair::dropped_voter`].
    Readmit(u64),
    /// Take this step, which is never [`Step::AddReplica`].
    Take(Step),
    /// A replica is missing, and no pool can take it.
    NoFreePool,
    /// Nothing can or needs to be done now.
    Wait,
}

/// What only the controller knows about the pools.
pub trait Pools {
    /// Its name for a pool.
    type Pool;

    /// A pool for a new member.
    fn free(&mut self, role: Role) -> Option<Self::Pool>;
    /// Whether the pool of this witness could take a data replica instead.
    fn could_hold_data(&self, witness: &Replica) -> bool;
    /// Whether the voter with this id, whose record was dropped, can be recorded again.
    fn can_readmit(&self, replica: u64) -> bool;
}

/// The members that a volume should have.
#[derive(Clone, Copy, Debug)]
pub struct Goal {
    /// The number of data replicas.
    pub replicas: usize,
    grace: Duration,
    moving: Option<Move>,
}

/// Whether one of a volume's replicas may have the only good copy of a block, so that none may be given up.
///
/// Damage is reported only while no reachable replica has a good copy, and a leader with a fault is the source of
/// every rebuild.
pub fn is_damaged<'a>(mut members: impl Iterator<Item = &'a ReplicaStatus>) -> bool {
    members.any(|member| member.damaged_blocks > 0 || (member.is_leader() && member.fault().is_some()))
}

impl Goal {
    /// `wanted` replicas, except that a volume which [`is_damaged`] is not scaled down. A replica whose pool has
    /// not responded for `grace` is replaced.
    pub fn new(view: &View, wanted: usize, is_damaged: bool, grace: Duration) -> Self {
        let staying = view.group.iter().flat_map(|group| view.voters(group));
        let staying = staying.filter(|replica| !replica.is_witness() && !replica.deleting).count();
        Self { replicas: if is_damaged { wanted.max(staying) } else { wanted }, grace, moving: None }
    }

    /// The same goal during a move, which must have [marked](Move::mark) the view.
    #[must_use]
    pub fn with_move(self, moving: Option<Move>) -> Self {
        Self { moving, ..self }
    }

    /// The next step, or what the volume waits for.
    pub fn plan(self, view: &View) -> Plan {
        match self.moving {
            Some(moving) => moving.plan(view, self.replicas, self.grace),
            None => step::plan(view, self.replicas, self.grace),
        }
    }

    /// Combines the `step` of [`Self::plan`] with the pools that are free.
    pub fn resolve<T: Pools>(self, view: &View, step: Option<Step>, pools: &mut T) -> Action<T::Pool> {
        let lacks_replica = step == Some(Step::AddReplica);
        let pools = std::cell::RefCell::new(pools);
        let find_pool = |role| pools.borrow_mut().free(role);
        let can_hold_data = |witness: &Replica| pools.borrow().could_hold_data(witness);
        let action = repair::resolve(view, self.replicas, step, find_pool, can_hold_data);
        let dropped = repair::dropped_voter(view).filter(|id| lacks_replica && pools.borrow().can_readmit(*id));
        match (action, dropped) {
            (repair::Action::Add(role, pool), _) => Action::Add(role, pool),
            (_, Some(replica)) => Action::Readmit(replica),
            (repair::Action::Take(step), None) => Action::Take(step),
            (repair::Action::NoFreePool, None) => Action::NoFreePool,
            (repair::Action::Wait, None) => Action::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::status;
    use crate::view::{Group, State};

    struct Free(Option<&'static str>);

    impl Pools for Free {
        type Pool = &'static str;

        fn free(&mut self, _: Role) -> Option<&'static str> {
            self.0
        }

        fn could_hold_data(&self, _: &Replica) -> bool {
            true
        }

        fn can_readmit(&self, _: u64) -> bool {
            true
        }
    }

    /// Three voters, of which these have a record.
    fn view(recorded: &[u64]) -> View {
        let replica = |id: &u64| Replica {
            name: format!("r{id}"),
            pool: format!("p{id}"),
            id: *id,
            pool_id: None,
            founding: true,
            made: true,
            deleting: false,
            state: State::from(&status(*id, "follower", 1, &[])),
        };
        let group = Group::led_by(&status(1, "leader", 1, &[1, 2, 3]), String::from("p1"));
        View { replicas: recorded.iter().map(replica).collect(), group: Some(group), ..View::default() }
    }

    #[test]
    fn neither_lost_blocks_nor_a_damaged_leader_allow_scaling_down() {
        let leader = status(1, "leader", 1, &[1, 2, 3]);
        let step = |member: ReplicaStatus| {
            let view = view(&[1, 2, 3]);
            Goal::new(&view, 1, is_damaged([member].iter()), Duration::MAX).plan(&view).step
        };
        assert_eq!(step(leader.clone()), Some(Step::ChangeVoters { voters: vec![1] }));
        assert_eq!(step(ReplicaStatus { damaged_blocks: 1, ..status(2, "follower", 1, &[]) }), None);
        assert_eq!(step(ReplicaStatus { detail: String::from("its map is corrupt"), ..leader }), None);
    }

    #[test]
    fn a_dropped_voter_is_recorded_again_only_if_no_pool_is_free() {
        let view = view(&[1, 2]);
        let goal = Goal::new(&view, 3, false, Duration::MAX);
        let action = |free| goal.resolve(&view, goal.plan(&view).step, &mut Free(free));
        assert_eq!([action(Some("p4")), action(None)], [Action::Add(Role::Data, "p4"), Action::Readmit(3)]);
    }
}
